//! Checks the invariant of `core/src/node/snapshots`: between a snapshot's acceptance and its installation, no entry is applied.

use cairn_checkers::Violation;
use cairn_core::node::{NodeEvent, Output};
use cairn_core::types::{Index, MemberId};

use crate::rule::Rule;

/// The snapshots that a process has received, and has neither discarded nor installed.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingSnapshots {
    pub(super) count: usize,
    /// The applied index after the iteration that accepted a snapshot.
    applied: Option<Index>,
}

impl PendingSnapshots {
    pub(super) fn check(
        &mut self,
        id: MemberId,
        applied: Index,
        outputs: &[Output],
    ) -> Result<(), Violation> {
        for output in outputs {
            if matches!(output, Output::DiscardSnapshot | Output::Event(NodeEvent::SnapshotInstalled { .. }))
            {
                (self.count, self.applied) = (self.count.saturating_sub(1), None);
            }
        }
        if self.count > 0 && *self.applied.get_or_insert(applied) != applied {
            return Rule::AppliedState
                .fail(format!("{id:x} applies entry {applied} after it has accepted a snapshot"));
        }
        Ok(())
    }
}
