//! Deduplication of the proposals that a leader has accepted from peers in its term, so that a duplicated
//! message never becomes a second entry.
//!
//! The leader remembers the most recent IDs for each boot of each member. IDs increase, so an ID up to the
//! highest forgotten ID has an unknown status. Such an ID counts neither as new nor as never accepted, even
//! if other IDs were withdrawn since.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::CommandId;
use crate::types::MemberId;

/// Accepted command IDs, per ID sequence. Each boot of a member has one sequence for clients and one for
/// internal commands.
#[derive(Debug, Default)]
pub(super) struct AcceptedIds(BTreeMap<(MemberId, u64, bool), Ids>);

#[derive(Debug, Default)]
struct Ids {
    known: BTreeSet<u64>,
    /// The status of this ID and all lower IDs is unknown.
    forgotten: u64,
    max: usize,
}

impl AcceptedIds {
    /// Records an ID, keeping at most `max` IDs of its sequence. Returns false if the ID is a duplicate or
    /// too old to tell.
    pub(super) fn add(&mut self, id: CommandId, max: usize) -> bool {
        let ids = self.0.entry(counter(id)).or_default();
        ids.max = max;
        if ids.is_forgotten(id.seq) {
            return false;
        }
        let new = ids.known.insert(id.seq);
        if ids.known.len() > max {
            ids.forgotten = ids.known.pop_first().unwrap_or(ids.forgotten);
        }
        new
    }

    /// Removes an ID that was not appended after all, so that it can be proposed again.
    pub(super) fn withdraw(&mut self, id: CommandId) {
        if let Some(ids) = self.0.get_mut(&counter(id)) {
            ids.known.remove(&id.seq);
        }
    }

    /// Returns whether the ID was certainly never accepted.
    pub(super) fn never_accepted(&self, id: CommandId) -> bool {
        self.0.get(&counter(id)).is_none_or(|ids| !ids.is_forgotten(id.seq) && !ids.known.contains(&id.seq))
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Ids {
    fn is_forgotten(&self, seq: u64) -> bool {
        seq <= self.forgotten
    }
}

fn counter(id: CommandId) -> (MemberId, u64, bool) {
    (id.origin, id.boot, id.seq >= CommandId::INTERNAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(seq: u64) -> CommandId {
        CommandId { origin: MemberId(1), boot: 2, seq }
    }

    #[test]
    fn a_forgotten_id_stays_old_when_another_is_withdrawn() {
        let mut accepted = AcceptedIds::default();
        assert!((1..=10).all(|seq| accepted.add(id(seq), 4)));
        accepted.withdraw(id(10));
        for seq in 1..=9 {
            assert!(!accepted.add(id(seq), 4), "{seq}");
            assert!(!accepted.never_accepted(id(seq)), "{seq}");
        }
        assert!(accepted.never_accepted(id(10)) && accepted.never_accepted(id(11)));
        assert!(accepted.add(id(10), 4) && !accepted.add(id(10), 4));
    }

    #[test]
    fn internal_proposals_do_not_evict_client_ids() {
        let mut accepted = AcceptedIds::default();
        assert!((0..10).all(|seq| accepted.add(id(CommandId::INTERNAL + 1 + seq), 4)));
        // Messages on different connections can arrive in any order.
        assert!([3, 2, 4, 1].iter().all(|seq| accepted.add(id(*seq), 4)));
    }
}
