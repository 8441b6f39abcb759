//! Checks that a restarted member recovers everything that its log had reported as durable.

use cairn_checkers::Violation;
use cairn_core::wal::{Append, HardState, Recovered};

use crate::rule::Rule;

/// The state that a member's log has reported as durable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DurableState {
    hard_state: HardState,
    last_index: u64,
    last_term: u64,
}

/// Returns the term and index of a recovered log's last entry.
fn last_entry(found: &Recovered) -> (u64, u64) {
    found
        .entries
        .last()
        .map_or((found.log_start.term, found.log_start.index), |entry| (entry.term, entry.index))
}

impl DurableState {
    /// Records an append that was reported as durable.
    pub(crate) fn appended(&mut self, append: &Append) {
        if let Some(hard_state) = append.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(start) = append.log_start {
            (self.last_index, self.last_term) = (start.index, start.term);
        }
        if let Some(entry) = append.entries.last() {
            (self.last_index, self.last_term) = (entry.index, entry.term);
        }
    }

    /// Returns the commit index that a restart is guaranteed to recover.
    pub(crate) fn commit(&self) -> u64 {
        self.hard_state.commit
    }

    /// Returns whether a recovered log ends with an older entry than the durable log.
    pub(crate) fn is_truncated(&self, found: &Recovered) -> bool {
        last_entry(found) < (self.last_term, self.last_index)
    }

    /// Checks that a recovered log has lost nothing, and adopts it as the durable state.
    pub(crate) fn check_recovered(&mut self, member: u64, found: &Recovered) -> Result<(), Violation> {
        let (before, after) = (self.hard_state, found.hard_state);
        let (last_term, last_index) = last_entry(found);
        let regressed = after.term < before.term
            || after.commit < before.commit
            || (after.term == before.term && before.vote != 0 && after.vote != before.vote);
        // An unreported append from a later term may have replaced the end of the log.
        let replaced = after.term > before.term || last_term > self.last_term;
        let recovered = Self { hard_state: after, last_index, last_term };
        if regressed || (last_index < self.last_index && !replaced) {
            return Rule::Durability.fail(format!("{member:x} had {self:?} and recovered {recovered:?}"));
        }
        *self = recovered;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::wal::LogEntry;

    use super::*;

    /// If a file loses its last batch, an entry that the batch had overwritten reappears at the same index.
    #[test]
    fn a_log_that_ends_with_an_overwritten_entry_is_truncated() {
        let entry = |term| LogEntry { term, index: 159, ..LogEntry::default() };
        let mut durable = DurableState::default();
        durable.appended(&Append { entries: vec![entry(6)], ..Append::default() });
        durable.appended(&Append { entries: vec![entry(8)], ..Append::default() });
        let found = |term| Recovered { entries: vec![entry(term)], ..Recovered::default() };
        assert!(durable.is_truncated(&found(6)) && durable.is_truncated(&Recovered::default()));
        assert!(!durable.is_truncated(&found(8)));
    }
}
