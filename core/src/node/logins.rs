//! Tells the logins that happen while this member runs from those that it replays or catches up on.
//!
//! A log entry has no time, so the token of an earlier login may have expired long ago. Accepting that token would
//! give it a new lifetime. Its client logs in again instead, as it does for the tokens that a restart forgets.

use crate::types::{Index, Term};
use crate::wal::{LogEntry, LogStart};

/// The log positions that precede this member's start.
#[derive(Debug)]
pub(crate) struct Logins {
    /// The end of the recovered log. An entry that replaces a part of that log has a later term.
    recovered: Option<(Term, Index)>,
    /// The commit index in the first append from a leader.
    missed: Option<Index>,
}

impl Logins {
    pub(crate) fn new(recovered: &[LogEntry]) -> Self {
        Self { recovered: recovered.last().map(|entry| (entry.term, entry.index)), missed: None }
    }

    /// Records the commit index of a leader's append.
    pub(crate) fn record_append(&mut self, commit: Index) {
        self.missed.get_or_insert(commit);
    }

    /// Records that this member leads, and so has missed nothing.
    pub(crate) fn record_leadership(&mut self) {
        self.record_append(Index::ZERO);
    }

    /// Returns whether an entry may be older than this member's start.
    pub(crate) fn is_old(&self, entry: LogStart) -> bool {
        Some((entry.term, entry.index)) <= self.recovered || Some(entry.index) <= self.missed
    }
}
