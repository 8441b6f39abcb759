//! Two logs that have an entry with the same index and term are identical up to that entry.
//!
//! By induction it suffices to compare the entry's data and the term of the previous entry.

use std::collections::BTreeMap;

use cairn_checkers::Violation;
use cairn_core::types::{Index, Term};
use cairn_core::wal::LogEntry;

use crate::rule::Rule;

#[derive(Debug, Default)]
pub(super) struct LogMatching {
    /// Every entry that was ever appended, by index and term, with the term of its previous entry.
    seen: BTreeMap<(Index, Term), (LogEntry, Option<Term>)>,
}

impl LogMatching {
    /// Checks an appended entry. `previous` is the term of the previous entry, which is unknown at the start
    /// of a log.
    pub(super) fn check(&mut self, entry: &LogEntry, previous: Option<Term>) -> Result<(), Violation> {
        let key = (entry.index, entry.term);
        let (known, known_previous) = self.seen.entry(key).or_insert_with(|| (entry.clone(), previous));
        if known != entry {
            return Rule::LogMatching.fail(format!("two entries at {key:?}: {known:?} and {entry:?}"));
        }
        match (*known_previous, previous) {
            (Some(left), Some(right)) if left != right => {
                Rule::LogMatching.fail(format!("before {key:?} one log has term {left}, another has {right}"))
            }
            _ => {
                *known_previous = known_previous.or(previous);
                Ok(())
            }
        }
    }
}
