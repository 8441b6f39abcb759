//! Damages a learner at the end of a run.
//!
//! During the faults, a learner is soon promoted, and may be damaged only once all voters durably know it and no other member
//! is damaged. That happens in about one seed of a hundred, which is too rare for ten kinds of damage.

use cairn_checkers::Violation;
use cairn_core::node::Role;
use cairn_core::types::MemberId;

use super::Simulation;
use super::half_failures::WRITE;
use crate::fault::Fault;
use crate::nemesis::damage;
use crate::operator::add_request;
use crate::random::pick;
use crate::time::{MS, SECOND};

/// The time for a new learner to start and to get its snapshot.
const JOIN_TIME: u64 = 3 * SECOND;

/// Adds a learner unless there is one, and damages it between writes. Returns whether the run has this scenario.
pub(super) fn damage_one(sim: &mut Simulation) -> Result<bool, Violation> {
    let options = &sim.world.options;
    // Without random membership changes, the operator promotes each learner at once.
    let is_due = options.scripted && options.damage && options.membership_changes;
    let Some(leader) = sim.cluster.members.leader().filter(|_| is_due) else { return Ok(false) };
    if find_learner(sim).is_none() {
        let request = add_request(5, sim.world.next_id(), true);
        sim.send_as_operator(leader, request);
        sim.run_for(JOIN_TIME)?;
    }
    write(sim, leader)?;
    if let Some(id) = find_learner(sim)
        && sim.damage_policy().allows(&sim.world, &sim.cluster.members, id)
        && let Some(process) = sim.cluster.members.process(id)
    {
        let activities = process.activities(sim.world.now);
        let kinds: Vec<Fault> = Fault::ALL.into_iter().filter(|fault| fault.damages()).collect();
        let fault = pick(&mut sim.world.fault_rng, &kinds);
        if damage::inject(&mut sim.world, &mut sim.cluster, fault, id) {
            sim.world.coverage.count_fault(fault, &activities);
        }
    }
    write(sim, leader)?;
    Ok(true)
}

fn find_learner(sim: &Simulation) -> Option<MemberId> {
    let mut statuses = sim.cluster.members.statuses().into_values();
    statuses.find(|status| status.role == Role::Learner).map(|status| status.member_id)
}

fn write(sim: &mut Simulation, member: MemberId) -> Result<(), Violation> {
    (0..=sim.world.fault_rng.below(30)).try_for_each(|_| {
        sim.send_as_operator(member, WRITE);
        sim.run_for(20 * MS)
    })
}
