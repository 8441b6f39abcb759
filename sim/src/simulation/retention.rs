//! Lets a recovered cluster run beyond its slowest timers, and checks the automatic compaction by revisions.

use cairn_checkers::Violation;
use cairn_core::api::{PutRequest, Request};
use cairn_core::node::AutoCompaction;

use super::Simulation;
use crate::checks::retention::REVISION_INTERVAL;
use crate::coverage::Point;
use crate::rule::Rule;
use crate::time::SECOND;

/// The time between two writes.
const PAUSE: u64 = 20 * SECOND;

/// Writes for a little over two intervals. At its end, the cluster may have only the history of one interval beyond the kept revisions.
pub(super) fn run(sim: &mut Simulation) -> Result<(), Violation> {
    let Some(AutoCompaction::Revision(kept)) = sim.world.options.limits.auto_compaction else {
        return Ok(());
    };
    let mut revision = sim.checks.model.revision;
    for _ in 0..2 {
        revision = sim.checks.model.revision;
        // A slow clock stretches the interval.
        for _ in 0..REVISION_INTERVAL * 6 / 5 / PAUSE {
            if let Some(leader) = sim.cluster.members.leader() {
                let value = format!("retained{}", sim.world.now).into();
                let put = PutRequest { key: "retained".into(), value, ..PutRequest::default() };
                sim.send_as_operator(leader, Request::Put(put));
            }
            sim.run_for(PAUSE)?;
        }
    }
    let compact = sim.checks.model.compact;
    if compact.max(0) < revision - kept {
        return Rule::Upkeep.fail(format!("revision {revision} is an interval old, but {compact} is kept"));
    }
    sim.world.coverage.hit(Point::CompactedByRevision);
    Ok(())
}
