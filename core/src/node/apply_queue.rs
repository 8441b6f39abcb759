//! The queue of committed entries, which are applied in bounded slices. Entries that do not fit in one drain
//! wait for the next.
//!
//! A command that visits many rows ([`LargeCommand`](crate::state::LargeCommand)) runs on another thread. Until it finishes, no other
//! entry is applied and nothing is flushed.
//!
//! An entry whose rows are not in memory waits for its prefetch. Meanwhile the following entries start theirs, so that
//! the disk serves them in parallel.
//!
//! Invariant: entries are applied in log order, each exactly once.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use super::appends::Appends;
use super::replica::Replica;
use super::{AppliedOps, Config};
use crate::command::CommandId;
use crate::time::Time;
use crate::types::Index;
use crate::wal::{EntryKind, LogEntry};
use crate::work;

/// Only this many entries at the head of the queue are prefetched, so that their blocks stay in memory.
const PREFETCHED_MAX: usize = 128;

/// The data about a command that this member needs once the command is applied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) id: CommandId,
    /// The command is applied by etcd's rules.
    pub(crate) has_etcd_entry: bool,
    /// The command's index in [`super::APPLIED_OPS`], if it is counted.
    pub(crate) counter_index: Option<usize>,
}

/// The command that took the most work among some applied commands. A warning about slowness names it.
#[derive(Debug)]
pub struct CostliestCommand {
    /// The encoded command.
    pub data: Bytes,
    /// When the command was handed to another thread, if it was.
    pub offloaded_at: Option<Time>,
    work: u64,
}

/// The entries that are committed but not applied.
#[derive(Debug, Default)]
pub(crate) struct ApplyQueue {
    waiting: VecDeque<LogEntry>,
    waiting_bytes: usize,
    /// The command running on another thread, with its branch number.
    offloaded: Option<(u64, Origin)>,
    branches: u64,
    /// Whether no further entry will be applied.
    has_ended: bool,
    /// The entries whose prefetch is running.
    prefetching: BTreeSet<Index>,
    /// The last entry that was considered for a prefetch ahead of its turn.
    looked_ahead: Index,
    /// The last entry that was put back at its turn.
    postponed: Index,
    /// The value of the work counter at which the current slice ends.
    slice_end: u64,
    counts: AppliedOps,
    costliest: Option<CostliestCommand>,
    /// Becomes the costliest command when the other thread has finished.
    running: Option<CostliestCommand>,
}

impl ApplyQueue {
    /// Returns whether a command is running on another thread, in which case the store must not be flushed.
    pub(crate) fn is_offloaded(&self) -> bool {
        self.offloaded.is_some()
    }

    /// Returns whether the member must not accept more entries.
    pub(crate) fn is_full(&self, config: &Config) -> bool {
        self.waiting_bytes >= config.log_bytes_max
    }

    /// Discards the queue, because a snapshot supersedes it.
    pub(crate) fn clear(&mut self) {
        self.waiting.clear();
        self.waiting_bytes = 0;
        self.offloaded = None;
    }

    pub(crate) fn begin_slice(&mut self, config: &Config) {
        self.slice_end = work::done() + config.slice_work_max;
    }

    pub(crate) fn push(&mut self, entries: impl IntoIterator<Item = LogEntry>) {
        for entry in entries {
            self.waiting_bytes += entry.data.len();
            self.waiting.push_back(entry);
        }
    }

    /// Returns the next entry, if it may be applied in this slice.
    pub(crate) fn pop(&mut self, replica: &Replica, appends: &Appends) -> Option<LogEntry> {
        if !self.is_ready(replica, appends) || work::done() >= self.slice_end {
            return None;
        }
        let entry = self.waiting.pop_front()?;
        self.waiting_bytes -= entry.data.len();
        Some(entry)
    }

    /// Returns whether there is an entry that waits for neither a job nor the disk. A membership change waits until its
    /// commit is durable: an operator who sees a removal shuts that member down, and if this member then lost the commit
    /// in a crash, it could need the removed member's vote.
    pub(crate) fn is_ready(&self, replica: &Replica, appends: &Appends) -> bool {
        let Some(next) = self.waiting.front().filter(|_| self.offloaded.is_none()) else { return false };
        if self.has_ended || self.prefetching.contains(&next.index) {
            return false;
        }
        replica.may_apply() && (next.kind == EntryKind::Normal || appends.is_change_durable())
    }

    /// Returns whether an entry may be put back. That happens only once, so that a small cache cannot stop the queue.
    pub(crate) fn may_postpone(&self, index: Index) -> bool {
        index != self.postponed
    }

    /// Puts back the entry that was just taken.
    pub(crate) fn postpone(&mut self, entry: LogEntry) {
        self.postponed = entry.index;
        self.waiting_bytes += entry.data.len();
        self.waiting.push_front(entry);
    }

    /// Puts back the entry that was just taken, for good.
    pub(crate) fn end_before(&mut self, entry: LogEntry) {
        self.postpone(entry);
        self.has_ended = true;
    }

    /// While a prefetch runs, returns each of the entries behind the head once, as far as this slice allows.
    pub(crate) fn look_ahead(&mut self) -> Option<LogEntry> {
        if self.prefetching.is_empty() || work::done() >= self.slice_end {
            return None;
        }
        let position = self.waiting.partition_point(|entry| entry.index <= self.looked_ahead).max(1);
        let entry = self.waiting.get(position).filter(|_| position < PREFETCHED_MAX)?;
        self.looked_ahead = entry.index;
        Some(entry.clone())
    }

    pub(crate) fn start_prefetch(&mut self, index: Index) {
        self.prefetching.insert(index);
    }

    pub(crate) fn finish_prefetch(&mut self, index: Index) {
        self.prefetching.remove(&index);
    }

    /// Stops the queue for a command that runs on another thread, and returns the number of its branch.
    pub(crate) fn offload(&mut self, origin: Origin) -> u64 {
        self.branches += 1;
        self.offloaded = Some((self.branches, origin));
        self.branches
    }

    /// Resumes the queue after that command. Returns `None` if a snapshot that was installed meanwhile already contains
    /// the command's effect.
    pub(crate) fn resume(&mut self, number: u64) -> Option<Origin> {
        let (_, origin) = self.offloaded.take_if(|(offloaded, _)| *offloaded == number)?;
        self.costliest = self.running.take();
        Some(origin)
    }

    /// Records the entry that was just applied or offloaded.
    pub(crate) fn record_cost(&mut self, data: Bytes, work: u64, now: Time) {
        if self.is_offloaded() {
            self.running = Some(CostliestCommand { data, offloaded_at: Some(now), work: u64::MAX });
        } else if self.costliest.as_ref().is_none_or(|other| other.work < work) {
            self.costliest = Some(CostliestCommand { data, offloaded_at: None, work });
        }
    }

    pub(crate) fn take_costliest(&mut self) -> Option<CostliestCommand> {
        self.costliest.take()
    }

    pub(crate) fn count(&mut self, origin: Origin, has_succeeded: bool) {
        if let Some(index) = origin.counter_index {
            self.counts[index][usize::from(has_succeeded)] += 1;
        }
    }

    pub(crate) fn counts(&self) -> &AppliedOps {
        &self.counts
    }
}
