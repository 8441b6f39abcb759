//! When `HashKV` runs, and what a member remembers for it.
//!
//! A client that names the revision of the last compaction gets the hash from before that compaction, as from etcd.
//! A job therefore hashes the rows that each compaction may remove. Like etcd, a member keeps the result in memory only.

use super::Node;
use super::job::Work;
use super::request::Wait;
use crate::api::Request;
use crate::caller::Caller;
use crate::mvcc::CompactedHash;

/// The hash of the last compaction. One job runs at a time, however often clients compact.
#[derive(Debug, Default)]
pub(super) struct Hashing {
    /// The revision whose hash is awaited.
    wanted: Option<i64>,
    running: bool,
    queued: Option<Work>,
    last: Option<CompactedHash>,
}

impl Hashing {
    /// Drops what is known or awaited, because the store has lost more rows or was replaced.
    pub(super) fn forget(&mut self) {
        *self = Self { running: self.running, ..Self::default() };
    }

    /// The remembered hash, if it answers the request. Members that check each other for corruption never get it: they
    /// compare what is stored, whether or not they were restarted.
    pub(super) fn cached_for(&self, caller: &Caller, request: &Request) -> Option<CompactedHash> {
        self.last.filter(|last| {
            *caller != Caller::Internal && *request == Request::HashKv { revision: last.revision }
        })
    }
}

impl Node {
    /// Starts to hash the rows of a compaction that has just been applied.
    pub(super) fn hash_compacted(&mut self, previous: i64, revision: i64) {
        self.hashing.forget();
        // In a request, 0 means the current revision. The target of a migration may never have had the compacted rows.
        if revision > 0 && !self.state.is_migrating() {
            self.hashing.wanted = Some(revision);
            self.hashing.queued = Some(Work::Hash { previous, view: self.state.store().view() });
            self.start_hashing();
        }
    }

    fn start_hashing(&mut self) {
        if !self.hashing.running
            && let Some(work) = self.hashing.queued.take()
        {
            self.hashing.running = true;
            self.start_job(work);
        }
    }

    pub(super) fn handle_compacted_hash(&mut self, hash: CompactedHash) {
        self.hashing.running = false;
        if self.hashing.wanted == Some(hash.revision) {
            (self.hashing.wanted, self.hashing.last) = (None, Some(hash));
        }
        self.start_hashing();
        self.run_waiting_hashes();
    }

    /// Runs the requests for hashes once the last compaction is hashed and carried out, so that what is stored is
    /// exactly what the compact revision keeps.
    pub(super) fn run_waiting_hashes(&mut self) {
        if !self.requests.has_waiting_hashes()
            || self.state.store().compaction_pending()
            || self.hashing.wanted.is_some()
        {
            return;
        }
        for id in self.requests.waiting(|wait| *wait == Wait::CompactionIdle) {
            if let Some(pending) = self.requests.remove(id) {
                self.run_read(id, &pending.caller, pending.request);
            }
        }
    }
}
