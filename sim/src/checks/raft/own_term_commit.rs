//! A leader commits by counting replicas only for entries of its own term. Older entries are committed
//! indirectly (Raft paper, section 5.4.2 and figure 8).

use std::collections::BTreeMap;

use cairn_checkers::Violation;
use cairn_core::types::{Index, MemberId, Term};

use super::LogMirror;
use crate::rule::Rule;

#[derive(Debug, Default)]
pub(super) struct OwnTermCommit {
    /// The term and commit index of each leader at its last check.
    leaders: BTreeMap<MemberId, (Term, Index)>,
}

impl OwnTermCommit {
    /// Checks a member's commit index. `leader_term` is the member's term if it is a leader.
    pub(super) fn check(
        &mut self,
        member: MemberId,
        leader_term: Option<Term>,
        committed: Index,
        log: &LogMirror,
    ) -> Result<(), Violation> {
        let Some(term) = leader_term else {
            self.leaders.remove(&member);
            return Ok(());
        };
        let previous = self.leaders.insert(member, (term, committed));
        let has_advanced =
            previous.is_some_and(|(old_term, old_commit)| old_term == term && old_commit < committed);
        match log.get(committed) {
            Some(entry) if has_advanced && entry.term != term => Rule::OwnTermCommit.fail(format!(
                "{member:x} leads in term {term} and commits up to {committed}, an entry of term {}",
                entry.term
            )),
            _ => Ok(()),
        }
    }
}
