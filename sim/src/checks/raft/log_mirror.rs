//! A copy of a member's log, rebuilt from its outputs.

use std::collections::VecDeque;

use cairn_core::types::Index;
use cairn_core::wal::{Append, LogEntry};

#[derive(Clone, Debug, Default)]
pub(crate) struct LogMirror {
    start: Index,
    entries: VecDeque<LogEntry>,
}

impl LogMirror {
    /// Returns the log that a starting member has recovered.
    pub(crate) fn new(start: Index, entries: Vec<LogEntry>) -> Self {
        Self { start, entries: entries.into() }
    }

    pub(crate) fn append(&mut self, append: &Append) {
        if let Some(start) = append.log_start {
            *self = Self { start: start.index, entries: VecDeque::new() };
        }
        if let Some(first) = append.entries.first() {
            let keep = first.index.saturating_since(self.start + 1);
            self.entries.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
            self.entries.extend(append.entries.iter().cloned());
        }
    }

    /// Drops all entries outside `first..=last`.
    pub(crate) fn retain_range(&mut self, first: Index, last: Index) {
        let kept = first.through(last).filter_map(|index| self.get(index).cloned()).collect();
        *self = Self { start: first - 1, entries: kept };
    }

    /// Replaces the placeholders of damaged entries with the repaired entries.
    pub(crate) fn repair<'a>(&mut self, entries: impl IntoIterator<Item = &'a LogEntry>) {
        for entry in entries {
            let position = entry.index.checked_since(self.start + 1).and_then(|at| usize::try_from(at).ok());
            if let Some(known) = position.and_then(|at| self.entries.get_mut(at)) {
                known.clone_from(entry);
            }
        }
    }

    /// Returns the entry at an index, if the log still has it.
    pub(crate) fn get(&self, index: Index) -> Option<&LogEntry> {
        self.entries.get(usize::try_from(index.checked_since(self.start + 1)?).ok()?)
    }

    /// Returns the index before the first entry.
    pub(crate) fn start(&self) -> Index {
        self.start
    }

    /// Returns the index of the last entry.
    pub(crate) fn last(&self) -> Index {
        self.start + self.entries.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::types::Term;

    use super::*;

    fn mirror() -> LogMirror {
        let entry = |index| LogEntry { term: Term(1), index: Index(index), ..LogEntry::default() };
        LogMirror::new(Index(3), (4..=10).map(entry).collect())
    }

    /// A node drops the start of its log if the damage there covers only applied entries.
    #[test]
    fn dropping_a_prefix_keeps_the_later_entries() {
        let mut log = mirror();
        log.retain_range(Index(7), Index(10));
        assert_eq!((log.start(), log.last()), (Index(6), Index(10)));
        assert!(log.get(Index(6)).is_none());
        assert!((7..=10).all(|index| log.get(Index(index)).is_some_and(|entry| entry.index == Index(index))));
    }

    #[test]
    fn a_snapshot_drops_all_entries() {
        let mut log = mirror();
        log.retain_range(Index(9), Index(8));
        assert_eq!((log.start(), log.last()), (Index(8), Index(8)));
        assert!(log.get(Index(9)).is_none());
    }
}
