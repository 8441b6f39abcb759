//! Keeps the revisions of an endpoint from decreasing, when the member answers from a state older than its peer's.

use std::sync::atomic::{AtomicI64, Ordering};

use cairn_core::api::{Request, Response, ResponseBody};
use cairn_core::node::condition::Need;

/// The highest revision that the member's clients have seen at a peer, until the member has that revision too.
#[derive(Debug, Default)]
pub(super) struct ShownRevision(AtomicI64);

impl ShownRevision {
    /// Returns `None` if no client can be ahead of the member.
    pub(super) fn get(&self) -> Option<i64> {
        Some(self.0.load(Ordering::SeqCst)).filter(|revision| *revision > 0)
    }

    /// Records a revision before a client gets it from a peer.
    pub(super) fn record(&self, revision: i64) {
        self.0.fetch_max(revision, Ordering::SeqCst);
    }

    /// Records that the member itself has `revision`. Returns the shown revision if that is higher.
    pub(super) fn reach(&self, revision: i64) -> Option<i64> {
        let forget = |shown| (shown <= revision).then_some(0);
        self.0.fetch_update(Ordering::SeqCst, Ordering::SeqCst, forget).err()
    }

    /// Corrects the header of a local response without keys. The body still describes the member itself.
    pub(super) fn correct(&self, response: &mut Response) {
        let Some(shown) = self.reach(response.header.revision) else { return };
        response.header.revision = match response.body {
            // Tools compare the hashes whose headers have the same revision, so this header has none.
            ResponseBody::Hash { .. } | ResponseBody::HashKv { .. } => 0,
            _ => shown,
        };
    }
}

/// Returns whether a request reads keys without asking the leader.
pub(super) fn reads_local_keys(request: &Request) -> bool {
    let reads_keys = match request {
        // No member reaches the last revision, so such a range only checks the caller's permission.
        Request::Range(range) => range.revision != i64::MAX,
        Request::Txn(_) => true,
        _ => false,
    };
    reads_keys && Need::of(request) == Some(Need::LocalRead)
}
