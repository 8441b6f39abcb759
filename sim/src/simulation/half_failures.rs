//! Scripted scenarios with slow disks and a wiped member. Each starts from a converged cluster and knows the correct
//! outcome, which is not the case while random faults overlap.

use cairn_checkers::Violation;
use cairn_core::api::Request;
use cairn_core::backend::Batch;
use cairn_core::node::bootstrap_batch;
use cairn_core::types::MemberId;
use cairn_core::wal::LogStart;

use super::Simulation;
use super::liveness::excuse_unsettled;
use crate::cluster::{Damage, DiskSpeed};
use crate::disk::Directory;
use crate::rule::Rule;
use crate::time::{Latency, MS, SECOND};

/// A write that reaches the log under any alarm or quota. No workload uses this lease ID.
pub(super) const WRITE: Request = Request::LeaseRevoke { id: 3_000_000 };

/// Slows down all disks, which must not change the leader. Then only the leader's disk stays slow, which must.
pub(super) fn slow_down_disks(sim: &mut Simulation) -> Result<(), Violation> {
    let quick = Latency { min: MS / 10, max: MS, outliers: 0, outlier_max: 0 };
    (sim.world.options.network, sim.world.options.append) = (quick, quick);
    let Some((leader, followers)) = settle(sim)? else { return Ok(()) };
    let heartbeat = sim.world.options.heartbeat.as_nanos() as u64;
    let write_for_a_while = |sim: &mut Simulation, at| {
        (0..80).try_for_each(|_| {
            sim.send_as_operator(at, WRITE);
            sim.run_for(heartbeat)
        })
    };
    let elections = sim.checks.raft.elections();
    // An append may wait for the release of a segment. Both must fit into an election timeout, or the disk hangs.
    let delay = sim.world.options.election_timeout() * 3 / 10;
    for id in followers.iter().chain([&leader]) {
        sim.cluster.slowdowns.slow_disk(*id, DiskSpeed::Delayed(delay));
    }
    write_for_a_while(sim, followers[0])?;
    if sim.checks.raft.elections() != elections {
        return Rule::Leadership.fail("the leader changed although all disks were equally slow");
    }
    followers.iter().for_each(|id| sim.cluster.slowdowns.restore(*id));
    // Requests whose entries a snapshot has skipped may fill the first follower's queue until they time out.
    write_for_a_while(sim, followers[1])?;
    sim.cluster.slowdowns.restore(leader);
    if sim.checks.raft.elections() != elections + 1 {
        return Rule::Leadership
            .fail(format!("{leader:x} has the only slow disk, and did not hand over once"));
    }
    Ok(())
}

/// Commits a write without one of three members. Then the leader pauses, and the other member with the write restarts
/// with an empty disk. The Raft checks fail if that member helps to elect the lagging one.
pub(super) fn restart_wiped_member(sim: &mut Simulation) -> Result<(), Violation> {
    let Some((leader, followers)) = settle(sim)? else { return Ok(()) };
    let [wiped, lagging] = followers[..] else { return Ok(()) };
    sim.cluster.pause(lagging);
    sim.send_as_operator(leader, WRITE);
    sim.run_for(SECOND)?;
    let Simulation { world, cluster, checks, .. } = sim;
    cluster.pause(leader);
    // The lagging member restarts without the messages that arrived during the pause.
    cluster.crash(world, lagging);
    cluster.crash(world, wiped);
    let (batch, start) = match cluster.founders.member(wiped) {
        Some(_) if cluster.members.len() == 3 => bootstrap_batch(&cluster.founders),
        _ => (Batch::default(), LogStart::default()),
    };
    let name = format!("wiped {}", cluster.members[&wiped].name);
    cluster.create(world, &checks.model, wiped, name, &batch, start);
    if let Some(member) = cluster.members.get_mut(&wiped) {
        member.damage = Some(Damage { at: world.now, directory: Directory::Wal, leaves_no_log: true });
        member.broken = true;
    }
    cluster.start(world, &checks.model, lagging);
    sim.run_for(10 * sim.world.options.election_timeout())?;
    sim.cluster.resume(&mut sim.world, leader);
    Ok(())
}

/// Lets the operator finish its work. Returns the leader and the followers if the cluster then has three or more
/// voters, all of them healthy and of the current release, and no learner.
fn settle(sim: &mut Simulation) -> Result<Option<(MemberId, Vec<MemberId>)>, Violation> {
    sim.run_for(10 * SECOND)?;
    let members = &sim.cluster.members;
    let Some(leader) = members.leader() else { return excuse_unsettled(sim).map(|()| None) };
    let listed = members.statuses().remove(&leader).map_or(Vec::new(), |status| status.members);
    let is_settled = listed.len() >= 3
        && listed.iter().all(|member| {
            let is_current =
                |id| members.process(id).is_some() && !members[&id].is_etcd && sim.world.options.can_relay;
            is_current(member.id) && members[&member.id].is_healthy() && !member.is_learner
        });
    let followers = listed.iter().map(|member| member.id).filter(|id| *id != leader);
    if is_settled { Ok(Some((leader, followers.collect()))) } else { excuse_unsettled(sim).map(|()| None) }
}
