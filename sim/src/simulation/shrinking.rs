//! Shrinks the cluster to one voter at the end of a run, under load and with hanging disks.
//!
//! Random faults rarely meet the moment in which a member becomes a quorum by itself.

use cairn_checkers::Violation;
use cairn_core::api::Request;
use cairn_core::types::MemberId;

use super::Simulation;
use super::half_failures::WRITE;
use crate::cluster::DiskSpeed;
use crate::coverage::Point;
use crate::random::pick;
use crate::time::{MS, SECOND};

/// One seed in this many shrinks, if its operator changes the membership.
const ONE_IN: u64 = 5;
/// A removal may be refused, so a run tries more removals than it has voters.
pub(super) const ROUNDS: usize = 8;
/// How long a round waits for the commit of its removal.
const COMMIT_TIMEOUT: u64 = SECOND;
const WRITE_INTERVAL: u64 = 2 * MS;

/// Returns whether the run has this scenario. Without random changes, the operator would replace each removed member.
pub(super) fn is_due(sim: &Simulation) -> bool {
    let options = &sim.world.options;
    options.scripted && options.membership_changes && options.seed.is_multiple_of(ONE_IN)
}

/// Removes a voter, which is mostly the leader. The disk of another voter hangs from the commit of that removal on.
/// Returns false if there is only one voter.
pub(super) fn remove_voter(sim: &mut Simulation) -> Result<bool, Violation> {
    let Some(leader) = sim.cluster.members.leader() else { return Ok(true) };
    let members = &sim.cluster.members.statuses()[&leader].members;
    let mut voters: Vec<MemberId> = members.iter().filter(|it| !it.is_learner).map(|it| it.id).collect();
    if voters.len() == 1 {
        sim.world.coverage.hit(Point::ShrunkToOneVoter);
        return Ok(false);
    }
    let (timeout, rng) = (sim.world.options.election_timeout(), &mut sim.world.fault_rng);
    let leaving = if rng.chance(2, 3) { leader } else { pick(rng, &voters) };
    voters.retain(|id| *id != leaving);
    let (staying, hang) = (pick(rng, &voters), rng.below(4 * timeout));
    sim.cluster.members.entry(leaving).and_modify(|member| member.is_leaving = true);
    let before = sim.checks.membership_index;
    // A leader that gets the request for its own removal hands over first.
    let asked = if sim.world.fault_rng.chance(1, 4) { leader } else { staying };
    sim.send_as_operator(asked, Request::MemberRemove { id: leaving });
    for step in 0..COMMIT_TIMEOUT / MS {
        if sim.checks.membership_index != before {
            break;
        }
        if (step * MS).is_multiple_of(WRITE_INTERVAL) {
            sim.send_as_operator(leader, WRITE);
        }
        sim.run_for(MS)?;
    }
    sim.cluster.slowdowns.slow_disk(staying, DiskSpeed::StuckUntil(sim.world.now + hang));
    sim.run_for(hang)?;
    sim.cluster.slowdowns.restore(staying);
    Ok(true)
}
