//! Members never commit different entries at the same index.

use std::ops::RangeInclusive;

use cairn_checkers::Violation;
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::wal::LogEntry;

use super::LogMirror;
use crate::rule::Rule;

/// The committed log that all members must share.
#[derive(Debug, Default)]
pub(super) struct CommittedLog {
    base: Index,
    /// Each entry, with the term of the member that first reported it as committed.
    entries: Vec<(LogEntry, Term)>,
}

impl CommittedLog {
    /// Returns an empty log that starts after index `base`.
    pub(super) fn new(base: Index) -> Self {
        Self { base, entries: Vec::new() }
    }

    pub(super) fn last(&self) -> Index {
        self.base + self.entries.len() as u64
    }

    fn slot(&self, index: Index) -> Option<&(LogEntry, Term)> {
        self.entries.get(usize::try_from(index.checked_since(self.base + 1)?).ok()?)
    }

    pub(super) fn get(&self, index: Index) -> Option<&LogEntry> {
        self.slot(index).map(|(entry, _)| entry)
    }

    /// Returns the term in which an entry was committed. It may be later than the entry's own term.
    pub(super) fn committed_in(&self, index: Index) -> Option<Term> {
        self.slot(index).map(|(_, term)| *term)
    }

    /// Checks the entries that a member commits in `term`, and returns those that no member had committed
    /// yet.
    pub(super) fn advance(
        &mut self,
        member: MemberId,
        term: Term,
        indexes: RangeInclusive<Index>,
        log: &LogMirror,
    ) -> Result<Vec<LogEntry>, Violation> {
        let mut new_entries = Vec::new();
        for index in indexes.start().through(*indexes.end()) {
            match (self.get(index), log.get(index)) {
                (Some(expected), Some(entry)) if expected != entry => {
                    return Rule::StateMachineSafety.fail(format!(
                        "{member:x} commits term {} at index {index}, where others have term {}",
                        entry.term, expected.term
                    ));
                }
                (Some(_), _) => {}
                (None, Some(entry)) => {
                    self.entries.push((entry.clone(), term));
                    new_entries.push(entry.clone());
                }
                (None, None) if index <= self.base => {}
                (None, None) => {
                    return Rule::StateMachineSafety
                        .fail(format!("{member:x} commits {index} without having the entry"));
                }
            }
        }
        Ok(new_entries)
    }
}
