//! Computes the keys that a recovery must keep, from the damage that its sources have suffered.

use std::collections::BTreeSet;

use super::Excuse;
use crate::plan::Recovery;

/// No block holds more of the ledger's values.
const BLOCK_KEYS_MAX: u64 = 30;

/// Keys of the ledger. Those of the v2 API start with a slash.
pub(crate) type Keys = BTreeSet<String>;

/// The files that faults have hit since a member was last intact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Damage {
    /// The number of damaged blocks in the database.
    pub(crate) database_blocks: u64,
    /// The database is missing, or is an older copy.
    pub(crate) has_lost_database: bool,
    pub(crate) has_hit_segment: bool,
    pub(crate) has_hit_end_record: bool,
}

/// What a member's files hold.
#[derive(Clone, Debug, Default)]
pub(crate) struct Source {
    pub(crate) damage: Damage,
    /// The keys that the member has certainly synced.
    pub(crate) synced: Keys,
    /// The keys that have certainly reached its database.
    pub(crate) flushed: Keys,
}

/// The keys of a recovered cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Expected {
    pub(crate) certain: Keys,
    /// At most `losses_max` of these keys may be missing.
    pub(crate) endangered: Keys,
    pub(crate) losses_max: u64,
    /// The uncertain keys that a tool has named. With a wrong value, they count as missing.
    pub(crate) doubtful: Keys,
    /// Why keys that the source had synced may be missing.
    pub(crate) excuse: Option<Excuse>,
}

impl Source {
    /// Returns what a recovery must keep if it does not refuse this source, whatever the tool prints.
    pub(crate) fn expect(&self, way: Recovery) -> Expected {
        let Damage { database_blocks, has_lost_database, has_hit_segment, .. } = self.damage;
        let lacks_log = has_hit_segment || way == Recovery::CopyDatabase;
        let exactly = |keys: &Keys, excuse| Expected { certain: keys.clone(), excuse, ..Expected::default() };
        if way.is_forced() {
            // A forced start refuses files that lack anything.
            exactly(&self.synced, None)
        } else if has_lost_database || (lacks_log && database_blocks > 0) {
            exactly(&Keys::new(), Some(Excuse::DestroyedRemains))
        } else if lacks_log {
            exactly(&self.flushed, Some(Excuse::UnflushedKeys))
        } else if way == Recovery::Salvage && database_blocks > 0 {
            Expected {
                endangered: self.synced.iter().filter(|key| !key.starts_with('/')).cloned().collect(),
                losses_max: database_blocks * BLOCK_KEYS_MAX,
                excuse: Some(Excuse::DamagedBlocks),
                ..Expected::default()
            }
        } else {
            exactly(&self.synced, None)
        }
    }
}

impl Expected {
    /// Checks the bound on the endangered keys. The ledger checks the certain ones.
    pub(crate) fn check_losses(&self, found: &Keys) -> Result<(), String> {
        let lost = self.endangered.difference(found).count() as u64;
        if lost > self.losses_max {
            return Err(format!("{lost} keys are lost, and the damage explains {}", self.losses_max));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(damage: Damage) -> Source {
        let keys = |count| (0..count).map(|number| format!("ledger/{number}")).collect();
        Source { damage, synced: keys(100), flushed: keys(60) }
    }

    #[test]
    fn a_damaged_log_costs_only_the_keys_that_the_database_lacks() {
        let intact = source(Damage::default());
        assert_eq!(intact.expect(Recovery::Export).certain, intact.synced);
        assert_eq!(intact.expect(Recovery::CopyDatabase).certain, intact.flushed);
        let damaged = source(Damage { has_hit_segment: true, ..Damage::default() });
        assert_eq!(damaged.expect(Recovery::Salvage).certain, damaged.flushed);
    }

    #[test]
    fn a_damaged_block_costs_a_bounded_number_of_keys() {
        let source = source(Damage { database_blocks: 1, ..Damage::default() });
        let expected = source.expect(Recovery::Salvage);
        let without = |count| source.synced.iter().skip(count).cloned().collect();
        assert_eq!(expected.check_losses(&without(30)), Ok(()));
        assert!(expected.check_losses(&without(31)).is_err());
    }
}
