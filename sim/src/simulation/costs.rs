//! Checks what requests cost in a recovered cluster with constant latencies and warm caches, and what they must not wait for.

use cairn_checkers::Violation;
use cairn_core::api::{DeleteRangeRequest, RangeRequest, Request};
use cairn_core::types::{MemberId, Term};

use super::{Simulation, liveness};
use crate::cluster::DiskSpeed;
use crate::judge::Excuse;
use crate::random::sometimes;
use crate::rule::Rule;
use crate::time::{Latency, MS, SECOND};

const HOP: u64 = 2 * MS;
const SYNC: u64 = 5 * MS;
/// Heartbeats and upkeep disturb some requests, so one of this many must stay within the bounds.
const TRIALS: u64 = 20;
/// The rounds of replication in which a starting member catches up and publishes its URLs.
const START_ROUNDS: u64 = 15;

pub(super) fn run(sim: &mut Simulation) -> Result<(), Violation> {
    let (usual, options) = (sim.world.options.clone(), &mut sim.world.options);
    let constant = |time| Latency { min: time, max: time, outliers: 0, outlier_max: 0 };
    (options.network, options.append, options.flush) = (constant(HOP), constant(SYNC), constant(SYNC));
    (options.process, options.feedback, options.far_links, options.limits.unit) =
        (constant(1), constant(1), false, 0);
    // A request that needs a block from the disk must wait for that disk.
    if usual.cache_misses > 0 {
        sim.world.coverage.excuse(Excuse::WarmCaches);
    }
    set_cache_misses(sim, 0);
    // The costs must not depend on how much the processes have written.
    for _ in 0..sometimes(&mut sim.world.fault_rng, 40) {
        if let Some(leader) = sim.cluster.members.leader() {
            sim.send_as_operator(leader, deletion(100_000));
        }
        sim.run_for(10 * SYNC)?;
    }
    // A request of the operator or of an earlier client could change the members or the leader.
    sim.run_for(5 * SECOND)?;
    if let Some((leader, voters)) = liveness::settle(sim)? {
        let membership = sim.checks.membership_index;
        let result = check(sim, leader, &voters);
        if sim.checks.membership_index == membership {
            result?;
        } else {
            sim.world.coverage.excuse(Excuse::OtherVoters);
        }
    }
    set_cache_misses(sim, usual.cache_misses);
    sim.world.options = usual;
    Ok(())
}

fn set_cache_misses(sim: &mut Simulation, percent: u64) {
    sim.world.options.cache_misses = percent;
    sim.cluster.members.values().for_each(|member| member.disk.set_cache_misses(percent));
}

/// Returns a write that changes nothing.
fn deletion(bytes: usize) -> Request {
    Request::DeleteRange(DeleteRangeRequest { key: vec![b'.'; bytes].into(), ..Default::default() })
}

fn check(sim: &mut Simulation, leader: MemberId, voters: &[MemberId]) -> Result<(), Violation> {
    let follower = voters[usize::from(voters[0] == leader)];
    let (peers, timeout) =
        (sim.cluster.members.current().count() as u64 - 1, sim.world.options.election_timeout());
    let write = deletion(600);
    let read = Request::Range(RangeRequest { key: "absent".into(), ..RangeRequest::default() });
    // Each peer gets the entry and its commit, and acknowledges once. A peer outside the quorum may cost one more
    // message. All members sync at the same time.
    let messages = 3 * peers + peers.div_ceil(2);
    expect(sim, "write at the leader", (leader, &write), 2 * HOP + SYNC, messages)?;
    expect(sim, "read at the leader", (leader, &read), 2 * HOP, 2 * peers)?;
    expect(sim, "write at a follower", (follower, &write), 4 * HOP + SYNC, messages + 1)?;
    with_hung_disks(sim, &[follower], |sim| {
        // The leader's window may allow too few trials for a count of undisturbed messages.
        expect(sim, "write at a follower whose disk hangs", (follower, &write), 4 * HOP + SYNC, u64::MAX)
    })?;
    with_hung_disks(sim, voters, |sim| {
        sim.send_as_operator(leader, write.clone());
        sim.run_for(2 * timeout)?;
        expect(sim, "read while all disks hang", (leader, &read), 2 * HOP, u64::MAX)
    })?;
    with_hung_disks(sim, &[leader], |sim| {
        sim.send_as_operator(leader, write.clone());
        sim.run_for(3 * timeout)?;
        if sim.cluster.members.leader() == Some(leader) {
            Rule::Leadership.fail("the leader stays although only its disk hangs")
        } else {
            Ok(())
        }
    })?;
    let leader = sim.cluster.members.leader().unwrap_or(leader);
    expect(sim, "handover", (leader, &Request::MoveLeader { target: follower }), timeout / 2, u64::MAX)?;
    expect_start(sim, voters[usize::from(voters[0] == follower)], follower)
}

/// Restarts a member, whose first leader crashes. Under the next leader, the start must wait for no timer.
fn expect_start(sim: &mut Simulation, member: MemberId, leader: MemberId) -> Result<(), Violation> {
    let status = |sim: &Simulation| sim.cluster.members.process(member).map(|process| process.node.status());
    let mut term = Term::default();
    for victim in [member, leader] {
        sim.cluster.crash(&mut sim.world, victim);
        sim.cluster.start(&mut sim.world, &sim.checks.model, victim);
        let deadline = sim.world.now + 10 * SECOND;
        term = loop {
            match status(sim) {
                Some(status) if !status.leader.is_none() && status.term > term => break status.term,
                // Other checks demand the election.
                _ if sim.world.now > deadline => return Ok(()),
                _ => sim.run_for(MS)?,
            }
        };
    }
    sim.run_for(START_ROUNDS * (2 * HOP + SYNC))?;
    match status(sim)
        .filter(|status| status.term == term && status.applied == status.last && !status.published)
    {
        Some(status) => Rule::Cost.fail(format!("a member with a leader is not ready: {status:?}")),
        None => Ok(()),
    }
}

fn with_hung_disks(
    sim: &mut Simulation,
    members: &[MemberId],
    check: impl FnOnce(&mut Simulation) -> Result<(), Violation>,
) -> Result<(), Violation> {
    let speed = DiskSpeed::StuckUntil(sim.world.now + 3600 * SECOND);
    members.iter().for_each(|id| sim.cluster.slowdowns.slow_disk(*id, speed));
    let result = check(sim);
    members.iter().for_each(|id| sim.cluster.slowdowns.restore(*id));
    sim.world.queue.expedite(sim.world.now + SYNC, |event| event.disk_owner().is_some());
    result.and(sim.run_for(3 * SECOND))
}

fn expect(
    sim: &mut Simulation,
    what: &str,
    (member, request): (MemberId, &Request),
    latency: u64,
    messages: u64,
) -> Result<(), Violation> {
    let mut trials = Vec::new();
    for trial in 0..TRIALS {
        sim.world.stats.basic_messages = Some(0);
        let number = sim.send_as_operator(member, request.clone());
        sim.run_for(latency + MS)?;
        let reply = sim.requests.take_operator_reply(number).map(|reply| reply.map(drop));
        sim.run_for(HOP + 2 * SYNC)?;
        let sent = sim.world.stats.basic_messages.take().unwrap_or_default();
        if reply == Some(Ok(())) && sent <= messages {
            return Ok(());
        }
        trials.push((reply, sent));
        // At a constant pace, the trials can fall into step with the heartbeats, so that each trial counts some of them.
        sim.run_for(trial * MS)?;
    }
    Rule::Cost
        .fail(format!("no {what} succeeds within {} ms and {messages} messages: {trials:?}", latency / MS))
}
