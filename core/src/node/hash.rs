//! Scheduling of `HashKV` requests, and the cached hash of the last compaction.
//!
//! As in etcd, a request for the last compaction's revision returns the hash from before that compaction. A
//! job therefore hashes the rows that each compaction may remove. Like etcd, a member keeps the result only
//! in memory.

use super::Node;
use super::job::Work;
use super::request::Wait;
use crate::api::Request;
use crate::caller::Caller;
use crate::mvcc::CompactedHash;

/// The hash of the last compaction. Only one job runs at a time, however often clients compact.
#[derive(Debug, Default)]
pub(super) struct CompactionHash {
    /// The compact revision whose hash is being computed.
    wanted: Option<i64>,
    running: bool,
    queued: Option<Work>,
    last: Option<CompactedHash>,
}

impl CompactionHash {
    /// Discards the cached and the pending hash, because the store was compacted again or replaced.
    pub(super) fn forget(&mut self) {
        *self = Self { running: self.running, ..Self::default() };
    }

    /// Returns the cached hash if it matches the request. Corruption checks between members never use the
    /// cache: they compare the stored rows, so that a restart makes no difference.
    pub(super) fn cached_for(&self, caller: &Caller, request: &Request) -> Option<CompactedHash> {
        self.last.filter(|last| {
            *caller != Caller::Internal && *request == Request::HashKv { revision: last.revision }
        })
    }
}

impl Node {
    /// Starts hashing the rows of a compaction that was just applied.
    pub(super) fn hash_compacted(&mut self, previous: i64, revision: i64) {
        self.hashing.forget();
        // In a request, 0 means the current revision. A migration target may never have had the compacted
        // rows.
        if revision > 0 && !self.state.is_migrating() && !self.is_read_only() {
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

    /// Runs the waiting hash requests once the last compaction is hashed and physically complete. The stored
    /// rows are then exactly those that the compact revision keeps.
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
