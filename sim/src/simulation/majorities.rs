//! Checks that any running, connected majority of the voters makes progress if one of them serves.
//!
//! The phase starts from the logs that the faults have left. Each round cuts a random minority off, and a write at a
//! serving voter of the others must succeed within a bound.

use cairn_checkers::Violation;
use cairn_core::api::{DeleteRangeRequest, Request};
use cairn_core::node::{Role, Status};
use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

use super::Simulation;
use crate::coverage::Point;
use crate::judge::Excuse;
use crate::nemesis::links;
use crate::rule::Rule;
use crate::time::{MS, SECOND};

const ROUNDS: usize = 6;
/// The bound of a round: election timeouts for split votes and a handover, and time for a member to catch up.
const ELECTION_TIMEOUTS: u64 = 30;
const CATCH_UP_TIMEOUT: u64 = 10 * SECOND;

pub(super) fn run(sim: &mut Simulation) -> Result<(), Violation> {
    let rng = &mut Rng::derive(sim.world.seed, &[0x3a70]);
    for _ in 0..ROUNDS {
        let Some(mut majority) = agreed_voters(sim) else {
            sim.world.coverage.excuse(Excuse::OtherVoters);
            sim.run_for(2 * sim.world.options.election_timeout())?;
            continue;
        };
        let fault = sim.world.next_id();
        for _ in 0..(majority.len() - 1) / 2 {
            let id = majority.swap_remove(rng.below(majority.len() as u64) as usize);
            sim.world.log(|| format!("{id:16x} is cut off"));
            links::isolate(&mut sim.cluster, id, fault);
        }
        sim.cluster.redial(&mut sim.world);
        check_progress(sim, &majority)?;
        sim.cluster.network.heal(&mut sim.world, fault);
    }
    Ok(())
}

/// Returns the voters, if all of them are intact, run and agree on the voters, and none has a change in its log that it has not applied.
fn agreed_voters(sim: &Simulation) -> Option<Vec<MemberId>> {
    let voters_of = |status: &Status| -> Vec<MemberId> {
        status.members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
    };
    let statuses = sim.cluster.members.statuses();
    let voters = voters_of(
        statuses
            .values()
            .find(|status| status.applied >= sim.checks.membership_index && !status.members.is_empty())?,
    );
    let agrees = |id: &MemberId| {
        statuses.get(id).zip(sim.cluster.members.process(*id)).is_some_and(|(status, process)| {
            sim.cluster.members[id].is_healthy()
                && voters_of(status) == voters
                && process.observed.change_index <= status.applied
        })
    };
    voters.iter().all(agrees).then_some(voters)
}

fn check_progress(sim: &mut Simulation, majority: &[MemberId]) -> Result<(), Violation> {
    let serving: Vec<MemberId> =
        majority.iter().copied().filter(|id| !sim.cluster.members[id].has_stopped).collect();
    let (timeout, voters) = (sim.world.options.election_timeout(), sim.checks.membership_index);
    let (start, bound) = (sim.world.now, ELECTION_TIMEOUTS * timeout + CATCH_UP_TIMEOUT);
    let (mut attempts, mut next_attempt) = (Vec::new(), start);
    while !serving.is_empty() {
        // The promise is about these voters, and a change that the operator has requested may still arrive.
        let excuses = [
            (sim.checks.membership_index != voters, Excuse::OtherVoters),
            (is_beyond_logs(sim, &serving), Excuse::StoppedLeader),
        ];
        if let Some((_, excuse)) = excuses.into_iter().find(|(applies, _)| *applies) {
            sim.world.coverage.excuse(excuse);
            break;
        }
        if sim.world.now >= start + bound {
            let problem = format!("no write at {serving:x?} has succeeded for {} ms", bound / MS);
            return Rule::Availability.fail(format!("{problem}, although {majority:x?} are connected"));
        }
        if sim.world.now >= next_attempt {
            next_attempt += timeout;
            // A deletion goes through the log, and needs no space.
            let delete =
                Request::DeleteRange(DeleteRangeRequest { key: "absent".into(), ..Default::default() });
            attempts.extend(serving.iter().map(|id| sim.send_as_operator(*id, delete.clone())));
        }
        sim.run_for(50 * MS)?;
        if attempts.iter().any(|number| matches!(sim.requests.take_operator_reply(*number), Some(Ok(_)))) {
            sim.world
                .coverage
                .add(Point::MajorityWithStoppedVoter, u64::from(serving.len() < majority.len()));
            break;
        }
    }
    Ok(())
}

/// Returns whether a stopped member leads, and each serving member would need a snapshot from it. The leader may have
/// dropped those entries before its stop, or received a snapshot itself.
fn is_beyond_logs(sim: &Simulation, serving: &[MemberId]) -> bool {
    let statuses = sim.cluster.members.statuses();
    let has_stopped = |status: &Status| sim.cluster.members[&status.member_id].has_stopped;
    statuses.values().filter(|status| status.role == Role::Leader && has_stopped(status)).any(|leader| {
        let is_behind =
            |status: &Status| status.leader == leader.member_id && status.committed + 1 < leader.first;
        serving.iter().all(|id| statuses.get(id).is_some_and(is_behind))
    })
}
