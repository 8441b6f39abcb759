//! The range of entries that the log covers and their terms, which each append must continue.
//!
//! Appending and replaying update the extent by the same rules, so any log that was written in order can be
//! replayed. Terms are run-length encoded, so memory grows with elections and not with entries.

use super::{Append, LogStart};
use crate::types::{Index, Term};

/// The entries after `start`, up to and including `last`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) start: LogStart,
    pub(super) last: LogStart,
    /// (first index, term) of each run, in ascending order.
    runs: Vec<(Index, Term)>,
}

impl Extent {
    /// Creates an empty log that starts after `start`.
    pub(super) fn empty(start: LogStart) -> Self {
        Self { start, last: start, runs: Vec::new() }
    }

    fn term(&self, index: Index) -> Option<Term> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        let run = self.runs.partition_point(|(first, _)| *first <= index).checked_sub(1)?;
        (index <= self.last.index).then(|| self.runs[run].1)
    }

    /// Returns the term of the entry that precedes the append, or `None` if the log does not contain that
    /// entry.
    pub(super) fn previous_term(&self, append: &Append) -> Option<Term> {
        let Some(first) = append.entries.first() else {
            return Some(append.log_start.map_or(self.last.term, |start| start.term));
        };
        let previous = first.index.checked_sub(1)?;
        match append.log_start {
            Some(start) => (start.index == previous).then_some(start.term),
            None => self.term(previous),
        }
    }

    /// Applies an append. `previous_term` is used only if the append replaces entries at or before `start`,
    /// which a replay can see after the first segments were released.
    pub(super) fn apply(&mut self, append: &Append, previous_term: Term) {
        if let Some(start) = append.log_start {
            *self = Self::empty(start);
        }
        let Some(first) = append.entries.first() else { return };
        if first.index <= self.start.index {
            *self = Self::empty(LogStart { index: first.index - 1, term: previous_term });
        }
        self.runs.retain(|(run, _)| *run < first.index);
        for entry in &append.entries {
            if self.runs.last().is_none_or(|(_, term)| *term != entry.term) {
                self.runs.push((entry.index, entry.term));
            }
            self.last = LogStart { index: entry.index, term: entry.term };
        }
    }
}
