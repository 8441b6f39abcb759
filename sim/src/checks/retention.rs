//! Checks that an automatic compaction keeps the history that its flags promise.

use std::collections::BTreeMap;

use cairn_checkers::Violation;
use cairn_core::command::CommandId;
use cairn_core::node::AutoCompaction;
use cairn_core::types::MemberId;

use crate::rule::Rule;
use crate::time::SECOND;
use crate::world::World;

/// The time between two compactions of the mode `revision`, as in etcd.
pub(crate) const REVISION_INTERVAL: u64 = 300 * SECOND;

/// When the revisions and the automatic compactions were committed.
#[derive(Debug, Default)]
pub(super) struct Retention {
    created: BTreeMap<i64, u64>,
    /// The last compaction of each process.
    compacted: BTreeMap<(MemberId, u64), u64>,
}

impl Retention {
    pub(super) fn note_revision(&mut self, now: u64, revision: i64) {
        self.created.entry(revision).or_insert(now);
    }

    /// Checks a compaction to `revision`. `stepped` is the sum of all clock steps, and `newest` the store's revision.
    pub(super) fn check(
        &mut self,
        world: &World,
        stepped: u64,
        id: CommandId,
        (revision, newest): (i64, i64),
    ) -> Result<(), Violation> {
        // A fast clock shortens a period by up to a tenth, and a command may commit late.
        let has_passed = |period: u64, since: u64| world.now - since + stepped >= period * 4 / 5;
        let previous = self.compacted.insert((id.origin, id.boot), world.now);
        let is_due = match world.options.limits.auto_compaction {
            None => false,
            Some(AutoCompaction::Revision(kept)) => {
                revision <= newest - kept && previous.is_none_or(|at| has_passed(REVISION_INTERVAL, at))
            }
            // Revision 1 is the empty store.
            Some(AutoCompaction::Periodic(retention)) => {
                revision == 1
                    || self
                        .created
                        .get(&revision)
                        .is_some_and(|at| has_passed(retention.as_nanos() as u64, *at))
            }
        };
        if is_due {
            Ok(())
        } else {
            Rule::Upkeep
                .fail(format!("{:x} compacts to revision {revision} of {newest} too early", id.origin))
        }
    }
}
