//! The cached hash of the last compaction.
//!
//! As in etcd, a request for the last compaction's revision returns the hash from before that compaction. A
//! job therefore hashes the rows that each compaction may remove. Like etcd, a member keeps the result only
//! in memory.

use crate::api::Request;
use crate::caller::Caller;
use crate::mvcc::{CompactedHash, StoreView};
use crate::node::job::Work;

/// The hash of the last compaction. Only one job runs at a time, however often clients compact.
#[derive(Debug, Default)]
pub(crate) struct CompactionHash {
    /// The compact revision whose hash is being computed.
    wanted: Option<i64>,
    running: bool,
    queued: Option<Work>,
    last: Option<CompactedHash>,
}

impl CompactionHash {
    /// Discards the cached and the pending hash, because the store was compacted again or replaced.
    pub(crate) fn forget(&mut self) {
        *self = Self { running: self.running, ..Self::default() };
    }

    /// Returns the cached hash if it matches the request. Corruption checks between members never use the
    /// cache: they compare the stored rows, so that a restart makes no difference.
    pub(crate) fn cached_for(&self, caller: &Caller, request: &Request) -> Option<CompactedHash> {
        self.last.filter(|last| {
            *caller != Caller::Internal && *request == Request::HashKv { revision: last.revision }
        })
    }

    /// Schedules the hash of a compaction from `previous` to `revision`, which `view` has just applied.
    pub(crate) fn schedule(&mut self, previous: i64, revision: i64, view: StoreView) {
        self.wanted = Some(revision);
        self.queued = Some(Work::Hash { previous, view });
    }

    /// Returns the job to start, unless one is running.
    pub(crate) fn take_job(&mut self) -> Option<Work> {
        let work = self.queued.take_if(|_| !self.running)?;
        self.running = true;
        Some(work)
    }

    pub(crate) fn record(&mut self, hash: CompactedHash) {
        assert!(std::mem::take(&mut self.running), "a hash comes from the running job");
        if self.wanted == Some(hash.revision) {
            (self.wanted, self.last) = (None, Some(hash));
        }
    }

    /// Returns whether the last compaction's hash is still being computed.
    pub(crate) fn is_pending(&self) -> bool {
        self.wanted.is_some()
    }
}
