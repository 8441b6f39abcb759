//! The recent part of the Raft log, kept in memory as the `raft` crate's storage.
//!
//! It holds the entries after `start` and the other data that the crate reads from its storage: the initial
//! hard state, the configuration, and the position of the snapshot that could be sent now. It is not
//! responsible for durability; the node emits appends to the write-ahead log for that.
//!
//! Invariant: the entries are contiguous from `start.index + 1`, and the write-ahead log receives all of them
//! in order.

use std::collections::VecDeque;

use raft::eraftpb::{Entry, HardState as RaftHardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::raft_types::{to_conf_state, to_raft};
use crate::identity::Return;
use crate::state::Voters;
use crate::types::{Index, MemberId};
use crate::wal::{HardState, LogEntry, LogStart};

/// How much of the applied log stays in memory. Entries are dropped in batches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    /// The number of entries to keep.
    pub(crate) entries: u64,
    /// The number of additional entries that accumulate before a batch is dropped.
    pub(crate) slack: u64,
    /// The maximum size of the log, which overrides the entry counts.
    pub(crate) bytes: usize,
    /// The maximum size of the log while its oldest entry is on every member.
    pub(crate) replicated_bytes: usize,
    /// The last index that every member is known to have.
    pub(crate) replicated_index: Index,
    /// A member needs all entries after this index, which overrides the entry counts.
    pub(crate) needed_after: Option<Index>,
}

impl Retention {
    /// Keeps as many entries as the maximum size allows.
    pub(crate) fn by_size_only(self) -> Self {
        Self { entries: u64::MAX, replicated_bytes: self.bytes, ..self }
    }
}

/// The in-memory log, with the Raft state that the crate reads from its storage.
#[derive(Debug)]
pub(crate) struct RaftLog {
    start: LogStart,
    entries: VecDeque<LogEntry>,
    bytes: usize,
    hard_state: HardState,
    voters: Voters,
    applied: LogStart,
    /// The returns among the unapplied entries, in order.
    returns: Vec<(Index, Return)>,
}

impl RaftLog {
    pub(crate) fn new(
        start: LogStart,
        entries: Vec<LogEntry>,
        hard_state: HardState,
        voters: Voters,
        applied: LogStart,
    ) -> Self {
        let bytes = entries.iter().map(LogEntry::size).sum();
        let returns = returns_in(&entries).filter(|(index, _)| *index > applied.index).collect();
        Self { start, entries: entries.into(), bytes, hard_state, voters, applied, returns }
    }

    /// Adds entries, replacing any at or after the first one's index (Raft 5.3).
    pub(crate) fn append(&mut self, entries: &[LogEntry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            first.index > self.start.index && first.index <= self.last() + 1,
            "cannot append at {} to a log that holds {}..={}",
            first.index,
            self.start.index + 1,
            self.last()
        );
        while self.last() >= first.index {
            let dropped = self.entries.pop_back().expect("the log reaches past its start");
            self.bytes -= dropped.size();
        }
        self.bytes += entries.iter().map(LogEntry::size).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
        self.returns.retain(|(index, _)| *index < first.index);
        self.returns.extend(returns_in(entries));
    }

    /// Discards all entries. The log now starts after `start`, which a snapshot covers.
    pub(crate) fn reset(&mut self, start: LogStart, voters: Voters) {
        self.entries.clear();
        self.returns.clear();
        self.bytes = 0;
        self.start = start;
        self.applied = start;
        self.voters = voters;
    }

    /// Records the applied position, which a snapshot taken now would cover.
    pub(crate) fn applied(&mut self, last: LogStart) {
        self.applied = last;
        self.returns.retain(|(index, _)| *index > last.index);
    }

    /// Returns a member's latest return among the unapplied entries.
    pub(crate) fn unapplied_return(&self, member: MemberId) -> Option<Return> {
        self.returns.iter().map(|(_, logged)| *logged).rfind(|logged| logged.member == member)
    }

    pub(crate) fn last_applied(&self) -> LogStart {
        self.applied
    }

    pub(crate) fn set_voters(&mut self, voters: Voters) {
        self.voters = voters;
    }

    pub(crate) fn voters(&self) -> &Voters {
        &self.voters
    }

    /// Drops old applied entries in batches, at most up to `limit`, and returns whether any were dropped.
    pub(crate) fn compact(&mut self, keep: &Retention, limit: Index) -> bool {
        let last = self.applied.index.min(limit);
        let held = |log: &Self| last.saturating_since(log.start.index);
        let over = |log: &Self, share: usize| {
            let bound =
                if log.start.index < keep.replicated_index { keep.replicated_bytes } else { keep.bytes };
            log.bytes > bound / 4 * share
        };
        let by_count = last.saturating_sub(keep.entries).min(keep.needed_after.unwrap_or(Index::MAX));
        let many = by_count.saturating_since(self.start.index) > keep.slack;
        if !many && !over(self, 4) {
            return false;
        }
        let before = self.start.index;
        while many && self.start.index < by_count || held(self) > 0 && over(self, 3) {
            let entry = self.entries.pop_front().expect("applied entries are in the log");
            self.bytes -= entry.size();
            self.start = LogStart { index: entry.index, term: entry.term };
        }
        self.start.index != before
    }

    pub(crate) fn first(&self) -> Index {
        self.start.index + 1
    }

    pub(crate) fn last(&self) -> Index {
        self.start.index + self.entries.len() as u64
    }

    /// Returns the entry at an index, if it is in memory.
    pub(crate) fn entry(&self, index: Index) -> Option<&LogEntry> {
        self.at(index)
    }

    /// Returns whether the entries from `first` on have more than `bytes`.
    pub(crate) fn exceeds_from(&self, first: Index, bytes: usize) -> bool {
        let mut entries = first.max(self.first()).through(self.last()).filter_map(|index| self.at(index));
        entries.try_fold(bytes, |left, entry| left.checked_sub(entry.size())).is_none()
    }

    fn at(&self, index: Index) -> Option<&LogEntry> {
        self.entries.get(usize::try_from(index.checked_since(self.start.index + 1)?).ok()?)
    }
}

fn returns_in(entries: &[LogEntry]) -> impl Iterator<Item = (Index, Return)> {
    entries.iter().filter_map(|entry| Some((entry.index, Return::of_entry(entry)?)))
}

impl Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let mut hard_state = RaftHardState::default();
        hard_state.term = self.hard_state.term.0;
        hard_state.vote = self.hard_state.vote.0;
        hard_state.commit = self.hard_state.commit.0;
        Ok(RaftState::new(hard_state, to_conf_state(&self.voters)))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first().0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        assert!(
            high <= self.last().next().0,
            "entries up to {high} requested from a log that ends at {}",
            self.last()
        );
        let max_size = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0;
        let mut out = Vec::new();
        for index in low..high {
            let entry = self.at(Index(index)).expect("the range was checked");
            size += entry.size() as u64;
            if size > max_size && !out.is_empty() {
                break;
            }
            out.push(to_raft(entry));
        }
        Ok(out)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let index = Index(index);
        if index == self.start.index {
            return Ok(self.start.term.0);
        }
        if index < self.start.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        self.at(index).map(|entry| entry.term.0).ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first().0)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last().0)
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        if self.applied.index < Index(request_index) || self.applied.index == Index::ZERO {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.applied.index.0;
        metadata.term = self.applied.term.0;
        *metadata.mut_conf_state() = to_conf_state(&self.voters);
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Term;
    use crate::wal::EntryKind;

    #[test]
    fn compaction_keeps_the_configured_number_of_entries() {
        let entry = |index| LogEntry {
            term: Term(1),
            index: Index(index),
            kind: EntryKind::Normal,
            data: Default::default(),
        };
        let applied = LogStart { index: Index(30), term: Term(1) };
        let entries = (1..=30).map(entry).collect();
        let mut log =
            RaftLog::new(LogStart::default(), entries, HardState::default(), Voters::default(), applied);
        let bytes = usize::MAX / 4;
        let keep = Retention {
            entries: 10,
            slack: 5,
            bytes,
            replicated_bytes: bytes,
            replicated_index: Index::ZERO,
            needed_after: None,
        };
        assert!(log.compact(&keep, Index::MAX));
        assert_eq!(log.first(), Index(21));
        assert!(!log.compact(&keep, Index::MAX), "too few entries for another batch");
    }
}
