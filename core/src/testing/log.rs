//! The write-ahead logs that a test driver can use.

use std::collections::BTreeMap;

use crate::disk::Disk;
use crate::error::Fatal;
use crate::node::Recovered;
use crate::types::Index;
use crate::wal::{self, Append, Damaged, HardState, LogEntry, LogStart, Wal};

/// A write-ahead log whose writes are durable when they return. Any error stops the node.
pub trait Log {
    /// Appends entries and a hard state.
    fn append(&mut self, append: &Append) -> Result<(), Fatal>;

    /// Overwrites damaged entries with intact copies.
    fn repair(&mut self, entries: &[(Damaged, LogEntry)]) -> Result<(), Fatal>;

    /// Allows the log to discard the entries up to `index`. By default it keeps them.
    fn release(&mut self, _index: Index) -> Result<(), Fatal> {
        Ok(())
    }
}

/// A log that stores nothing, for nodes that never restart.
#[derive(Clone, Copy, Debug)]
pub struct NoLog;

impl Log for NoLog {
    fn append(&mut self, _: &Append) -> Result<(), Fatal> {
        Ok(())
    }

    fn repair(&mut self, _: &[(Damaged, LogEntry)]) -> Result<(), Fatal> {
        Ok(())
    }
}

/// A log in a vector, which tests can inspect and modify. It keeps released entries. It is also the model that
/// [`Wal`] is compared with.
#[derive(Clone, Debug, Default)]
pub struct MemLog {
    /// The position before the first entry.
    pub start: LogStart,
    /// The latest term, vote and commit index.
    pub hard_state: HardState,
    /// The entries after `start`, with their original payloads even if they are marked as damaged.
    pub entries: Vec<LogEntry>,
    /// The entries that a restart finds damaged, by index.
    pub damaged: BTreeMap<Index, Damaged>,
    /// The position that the log was promised to reach, if it has not.
    pub promised: Option<LogStart>,
    /// The highest index that was released.
    pub released: Index,
}

impl MemLog {
    /// Returns what a restart would read from this log. Damaged entries have no payload.
    pub fn recovered(&self) -> Recovered {
        let mut entries = self.entries.clone();
        for entry in entries.iter_mut().filter(|entry| self.damaged.contains_key(&entry.index)) {
            (entry.kind, entry.data) = Default::default();
        }
        let damaged = self.damaged.values().cloned().collect();
        let Self { start: log_start, hard_state, promised, .. } = *self;
        Recovered { log_start, hard_state, entries, damaged, promised, records_snapshots: true }
    }

    /// Returns whether a real log has recovered the same contents. It may lack a prefix of released entries.
    pub fn matches(&self, recovered: &wal::Recovered) -> bool {
        let start = recovered.log_start;
        let dropped = start.index.0.wrapping_sub(self.start.index.0) as usize;
        let valid_start = if dropped == 0 {
            start == self.start
        } else {
            start.index > self.start.index
                && start.index <= self.released
                && self.entries.get(dropped - 1).is_some_and(|entry| entry.term == start.term)
        };
        valid_start
            && recovered.entries == self.entries[dropped..]
            && (recovered.hard_state, recovered.promised) == (self.hard_state, self.promised)
    }

    /// Marks an entry's payload as damaged. Its term, index and checksum stay readable.
    pub fn corrupt(&mut self, index: Index) {
        let entry = self.entries.iter().find(|entry| entry.index == index).expect("the log has the entry");
        self.damaged.insert(index, Damaged::of(entry, "log", 0));
    }
}

impl From<Recovered> for MemLog {
    fn from(Recovered { log_start, hard_state, entries, damaged, promised, .. }: Recovered) -> Self {
        assert!(damaged.is_empty(), "the payloads of damaged entries are unknown");
        Self { start: log_start, hard_state, entries, promised, ..Self::default() }
    }
}

impl Log for MemLog {
    fn append(&mut self, append: &Append) -> Result<(), Fatal> {
        if let Some(start) = append.log_start {
            self.start = start;
            self.entries.clear();
            self.damaged.clear();
        }
        if let Some(first) = append.entries.first() {
            self.damaged.retain(|index, _| *index < first.index);
            self.entries.truncate((first.index - self.start.index - 1) as usize);
        }
        self.entries.extend(append.entries.iter().cloned());
        self.hard_state = append.hard_state.unwrap_or(self.hard_state);
        let last = self.entries.last().map_or(self.start, LogEntry::position);
        self.promised = last.unmet([self.promised, append.promised]);
        Ok(())
    }

    fn repair(&mut self, entries: &[(Damaged, LogEntry)]) -> Result<(), Fatal> {
        for (damaged, entry) in entries {
            assert_eq!(self.damaged.remove(&entry.index).as_ref(), Some(damaged));
            assert!(damaged.is(entry) && self.entries.contains(entry), "the copy differs from the original");
        }
        Ok(())
    }

    fn release(&mut self, index: Index) -> Result<(), Fatal> {
        self.released = self.released.max(index);
        Ok(())
    }
}

impl<D: Disk> Log for Wal<D> {
    fn append(&mut self, append: &Append) -> Result<(), Fatal> {
        Wal::append(self, append).map(drop).map_err(Fatal::from)
    }

    fn repair(&mut self, entries: &[(Damaged, LogEntry)]) -> Result<(), Fatal> {
        Wal::repair(self, entries).map(drop).map_err(Fatal::from)
    }

    fn release(&mut self, index: Index) -> Result<(), Fatal> {
        Wal::release(self, index).map_err(Fatal::from)
    }
}
