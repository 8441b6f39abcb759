//! Checks that a restarted member recovers everything that its log had reported as durable.

use cairn_checkers::Violation;
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::wal::{Append, HardState, Recovered};

use crate::rule::Rule;

/// The state that a member's log has reported as durable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DurableState {
    hard_state: HardState,
    last_index: Index,
    last_term: Term,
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

    /// Records that a repair drops the entries from `index` on. The truncation may reach the disk without a report.
    pub(crate) fn discarded(&mut self, index: Index) {
        (self.last_index, self.last_term) = (self.last_index.min(index - 1), Term::default());
    }

    /// Returns the commit index that a restart is guaranteed to recover.
    pub(crate) fn commit(&self) -> Index {
        self.hard_state.commit
    }

    /// Checks that a recovered log has lost nothing, and adopts it as the durable state. A damaged log may have lost
    /// its commit index, and entries that it has promised to regain.
    pub(crate) fn check_recovered(
        &mut self,
        member: MemberId,
        found: &Recovered,
        is_damaged: bool,
    ) -> Result<(), Violation> {
        let (before, after) = (self.hard_state, found.hard_state);
        let last = found.promised.filter(|_| is_damaged).unwrap_or(found.last());
        let regressed = after.term < before.term
            || after.commit < before.commit && !is_damaged
            || (after.term == before.term && !before.vote.is_none() && after.vote != before.vote);
        // An unreported append from a later term may have replaced the end of the log.
        let replaced = after.term > before.term && !is_damaged || last.term > self.last_term;
        let recovered =
            Self { hard_state: after, last_index: found.last().index, last_term: found.last().term };
        if regressed || ((last.index < self.last_index || last.term < self.last_term) && !replaced) {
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

    #[test]
    fn only_a_damaged_log_may_replace_its_last_entry_with_a_promise() {
        let entry = LogEntry { term: Term(6), index: Index(159), ..LogEntry::default() };
        let mut durable = DurableState::default();
        durable.appended(&Append { entries: vec![entry.clone()], ..Append::default() });
        let check = |promised, is_damaged| {
            { durable }
                .check_recovered(MemberId(1), &Recovered { promised, ..Recovered::default() }, is_damaged)
                .is_ok()
        };
        assert!(check(Some(entry.position()), true));
        assert!(!check(Some(entry.position()), false) && !check(None, true));
    }
}
