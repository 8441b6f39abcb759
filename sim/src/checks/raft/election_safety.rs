//! A term has at most one leader.

use std::collections::BTreeMap;

use cairn_checkers::Violation;
use cairn_core::types::{MemberId, Term};

use crate::rule::Rule;

#[derive(Debug, Default)]
pub(super) struct ElectionSafety {
    /// The leader of each term.
    leaders: BTreeMap<Term, MemberId>,
}

impl ElectionSafety {
    /// Checks that no other member led in `term`. Returns true for the first call in a term.
    pub(super) fn check(&mut self, member: MemberId, term: Term) -> Result<bool, Violation> {
        match self.leaders.insert(term, member) {
            None => Ok(true),
            Some(other) if other == member => Ok(false),
            Some(other) => {
                Rule::ElectionSafety.fail(format!("{other:x} and {member:x} both led in term {term}"))
            }
        }
    }

    /// Returns the number of terms that had a leader.
    pub(super) fn count(&self) -> u64 {
        self.leaders.len() as u64
    }
}
