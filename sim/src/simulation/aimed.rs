//! Starts rare activities in the recovered cluster, and hits each with one fault.
//!
//! During the random faults, a cluster often has no leader, or has a damaged member that rules out more damage. A thousand
//! seeds then reach some pairs of a fault and an activity only a few times, and usually miss one.

use cairn_checkers::Violation;
use cairn_core::types::MemberId;

use super::Simulation;
use super::half_failures::WRITE;
use crate::coverage::Activity;
use crate::fault::Fault;
use crate::nemesis::{Nemesis, Targets, rare_states};
use crate::random::pick;
use crate::time::{MS, SECOND};

/// The number of activities per run.
pub(super) const ROUNDS: u64 = 5;
/// The rarest activities come twice.
const ACTIVITIES: [Activity; 9] = [
    Activity::Defragmenting,
    Activity::SendingSnapshot,
    Activity::ReceivingSnapshot,
    Activity::InstallingSnapshot,
    Activity::ExpiringLease,
    Activity::TransferringLeadership,
    Activity::TransferringLeadership,
    Activity::ChangingMembership,
    Activity::ChangingMembership,
];
/// How long a round waits for its activity.
const START_TIMEOUT: u64 = 3 * SECOND;
/// A fault lasts for at most this long.
const FAULT_TIME: u64 = 2 * SECOND;
const WRITE_INTERVAL: u64 = 40 * MS;

/// Draws an activity and a fault, which is damage in a run with damage.
pub(super) fn hit_any(sim: &mut Simulation) -> Result<(), Violation> {
    let (options, rng) = (&sim.world.options, &mut sim.world.fault_rng);
    let activity = pick(rng, &ACTIVITIES);
    let is_wanted = |fault: &Fault| options.faults.allows(*fault) && fault.damages() == options.damage;
    let faults = Vec::from_iter(Fault::ALL.into_iter().filter(is_wanted));
    if faults.is_empty() {
        return Ok(());
    }
    let fault = pick(rng, &faults);
    hit(sim, activity, fault)
}

/// Provokes an activity, and injects the fault into the first member that starts it.
pub(super) fn hit(sim: &mut Simulation, activity: Activity, fault: Fault) -> Result<(), Violation> {
    let Some(leader) = sim.cluster.members.leader() else { return Ok(()) };
    let mut others = sim.cluster.members.running();
    // The leader needs no snapshot, and cannot hand over to itself.
    others.retain(|id| *id != leader || activity == Activity::Defragmenting);
    if others.is_empty() {
        return Ok(());
    }
    let (member, start) = (pick(&mut sim.world.fault_rng, &others), sim.world.now);
    // The addition of a learner leaves room for damage, whereas the removal of a voter rarely does.
    let provoked = if activity == Activity::ChangingMembership { Activity::Learning } else { activity };
    with_targets(sim, |_, targets| rare_states::start_activity(targets, provoked, member));
    for step in 0..START_TIMEOUT / MS {
        if let Some(victim) = find_starter(sim, activity, start) {
            with_targets(sim, |nemesis, targets| nemesis.aim(targets, fault, victim));
            for _ in 0..=sim.world.fault_rng.below(FAULT_TIME / WRITE_INTERVAL) {
                write(sim);
                sim.run_for(WRITE_INTERVAL)?;
            }
            break;
        }
        if (step * MS).is_multiple_of(WRITE_INTERVAL) {
            write(sim);
        }
        sim.run_for(MS)?;
    }
    sim.nemesis.end_aimed(&mut sim.world, &mut sim.cluster, &sim.checks.model);
    Ok(())
}

/// Returns a member that has started the activity at or after `since`.
fn find_starter(sim: &mut Simulation, activity: Activity, since: u64) -> Option<MemberId> {
    let mut ids = sim.cluster.members.running();
    ids.retain(|id| {
        let started = sim.cluster.members.process(*id).and_then(|it| it.recent_activities.get(&activity));
        started.is_some_and(|at| *at >= since)
    });
    (!ids.is_empty()).then(|| pick(&mut sim.world.fault_rng, &ids))
}

fn write(sim: &mut Simulation) {
    if let Some(leader) = sim.cluster.members.leader() {
        sim.send_as_operator(leader, WRITE);
    }
}

fn with_targets(sim: &mut Simulation, act: impl FnOnce(&mut Nemesis, &mut Targets<'_>)) {
    let damage_policy = sim.damage_policy();
    let Simulation { world, cluster, requests, checks, nemesis, .. } = sim;
    act(nemesis, &mut Targets { world, cluster, requests, leases: &mut checks.leases, damage_policy });
}
