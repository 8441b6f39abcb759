//! The second phase of a run. After the faults end, the cluster must recover within fixed bounds, and every
//! member must serve the model's state.

use std::collections::BTreeSet;

use cairn_checkers::Violation;
use cairn_core::api::{AuthRequest, AuthResponse, Request, ResponseBody, V2Request, V2Response};
use cairn_core::node::{Role, Status};
use cairn_core::types::MemberId;

use super::{
    Simulation, aimed, audits, costs, half_failures, learners, liveness, majorities, retention, shrinking,
};
use crate::checks::convergence;
use crate::checks::state::all_keys;
use crate::cluster::{DiskSpeed, Member};
use crate::coverage::Point;
use crate::disk::Store;
use crate::fault::Weights;
use crate::history::Op;
use crate::judge::Excuse;
use crate::model::auth::State;
use crate::rule::Rule;
use crate::time::{MS, SECOND, unix};

/// The time in which all members must converge, including the replacement of damaged members.
const CONVERGENCE_TIMEOUT: u64 = 90 * SECOND;
/// The number of election rounds in which a leader must be elected. Votes may split, more often with fewer
/// members.
const ELECTION_ROUNDS: u64 = 5;
/// The time after the election in which the members that were healthy when the faults ended must catch up.
const CATCH_UP_TIMEOUT: u64 = 10 * SECOND;
/// The last commits of a run may free this much space after a defragmentation.
const FREE_BYTES_MAX: u64 = 256 << 10;
/// One seed in this many runs each of the scripted scenarios.
const SCENARIO_ONE_IN: u64 = 50;
/// The scenarios after the convergence cost more than a typical route, so only one route in this many runs them.
const SCENARIOS_ON_ROUTE_ONE_IN: u64 = 32;
/// One seed in this many ends with a crowd of watchers.
const CROWD_ONE_IN: u64 = 7;
/// The time before the final checks. A route without scenarios waits only as long as it has to.
const SETTLING_TIME: u64 = 25 * SECOND;

pub(super) fn run(sim: &mut Simulation) -> Result<(), Violation> {
    found_without_damaged_member(sim)?;
    if sim.cluster.members.current().any(|member| member.has_stopped) {
        majorities::run(sim)?;
        revive_stopped_members(sim);
    }
    let deadline = sim.world.now + CONVERGENCE_TIMEOUT;
    let is_damaged_alone = |sim: &Simulation| {
        sim.world.options.members == 1 && !sim.cluster.members.values().all(Member::is_healthy)
    };
    while is_damaged_alone(sim) {
        if sim.world.now >= deadline {
            sim.world.coverage.excuse(Excuse::DamagedOnlyMember);
            sim.clients.abandon_pending(&mut sim.world);
            return check_damaged_member_replies(sim);
        }
        sim.run_for(100 * MS)?;
    }
    wait_for_conversion(sim, deadline)?;
    let members = sim.cluster.members.values();
    let healthy = members.filter(|member| member.process.is_some() && member.damage.is_none());
    let healthy: BTreeSet<MemberId> = healthy.map(|member| member.id).collect();
    wait_for_leader(sim)?;
    wait_for_catch_up(sim, &healthy)?;
    wait_for_convergence(sim, deadline)?;
    let is_short =
        !sim.world.options.detours.is_empty() && !sim.world.seed.is_multiple_of(SCENARIOS_ON_ROUTE_ONE_IN);
    if !is_short {
        run_scenarios(sim)?;
    }
    if sim.world.options.scripted && sim.world.options.rare_states {
        for _ in 0..aimed::ROUNDS {
            wait_for_convergence(sim, sim.world.now + CONVERGENCE_TIMEOUT)?;
            aimed::hit_any(sim)?;
        }
        wait_for_convergence(sim, sim.world.now + CONVERGENCE_TIMEOUT)?;
    }
    if sim.world.options.scripted {
        retention::run(sim)?;
    }
    if let Some(leader) = sim.cluster.members.leader().filter(|_| sim.world.options.disarms_itself()) {
        // The members must return the space of the history.
        sim.send_as_operator(
            leader,
            Request::Compact { revision: sim.checks.model.revision, physical: false },
        );
    }
    // Leases expire, requests time out and watchers catch up.
    let settled = sim.world.now + SETTLING_TIME;
    while sim.world.now < settled && !(is_short && is_settled(sim)) {
        sim.run_for(500 * MS)?;
    }
    if !is_settled(sim) || !is_short {
        wait_for_convergence(sim, sim.world.now + CONVERGENCE_TIMEOUT)?;
    }
    check_nothing_pending(sim)?;
    check_final_state(sim)?;
    if learners::damage_one(sim)? {
        wait_for_convergence(sim, sim.world.now + CONVERGENCE_TIMEOUT)?;
        check_final_state(sim)?;
    }
    if sim.world.options.scripted && sim.world.seed.is_multiple_of(CROWD_ONE_IN) {
        resume_crowd(sim)?;
    }
    if shrinking::is_due(sim) {
        for _ in 0..shrinking::ROUNDS {
            if !shrinking::remove_voter(sim)? {
                break;
            }
            wait_for_convergence(sim, sim.world.now + CONVERGENCE_TIMEOUT)?;
        }
        check_final_state(sim)?;
    }
    Ok(())
}

/// Lets many watchers resume at once, as after a restart of a client. They must catch up without stalling a member.
fn resume_crowd(sim: &mut Simulation) -> Result<(), Violation> {
    let Simulation { world, cluster, requests, checks, watchers, .. } = sim;
    watchers.add_crowd(world, cluster, requests, &checks.model);
    let deadline = sim.world.now + CONVERGENCE_TIMEOUT;
    loop {
        sim.run_for(SECOND)?;
        match sim.watchers.check_caught_up(&sim.world, &sim.checks.model) {
            Ok(()) => break,
            Err(violation) if sim.world.now >= deadline => return Err(violation),
            Err(_) => {}
        }
    }
    sim.world.coverage.hit(Point::CrowdCaughtUp);
    Ok(())
}

/// Reads all keys from a damaged member without peers, if it runs. The usual checks compare the reply with the model.
fn check_damaged_member_replies(sim: &mut Simulation) -> Result<(), Violation> {
    for id in sim.cluster.members.running() {
        let starts = sim.cluster.members[&id].starts;
        let number = sim.send_as_operator(id, Request::Range(all_keys()));
        sim.run_for(10 * SECOND)?;
        let member = &sim.cluster.members[&id];
        let is_same_process = member.process.is_some() && member.starts == starts;
        if is_same_process && sim.requests.take_operator_reply(number).is_none() {
            return Rule::Liveness.fail(format!("{id:x} is damaged, and neither replies nor exits"));
        }
    }
    Ok(())
}

/// Returns whether the final checks need not wait. An automatic compaction could still fall between two hashes.
fn is_settled(sim: &Simulation) -> bool {
    let model = &sim.checks.model;
    let may_compact = sim.world.options.limits.auto_compaction.is_some() && model.compact < model.revision;
    let statuses = sim.cluster.members.statuses();
    !may_compact
        && convergence::find_obstacle(&statuses, sim.checks.raft.commit_index(), |_| true).is_none()
        && check_nothing_pending(sim).is_ok()
}

/// Injects lasting faults into the recovered cluster, and checks what it must still do.
fn run_scenarios(sim: &mut Simulation) -> Result<(), Violation> {
    finish_upgrade(sim)?;
    // Clusters of five are rare, and have more kinds of partial partitions.
    for number in 0..if sim.world.options.members > 3 { 3 } else { 1 } {
        liveness::run(sim, number)?;
        wait_for_convergence(sim, sim.world.now + CONVERGENCE_TIMEOUT)?;
    }
    match sim.world.options.seed % SCENARIO_ONE_IN {
        _ if !sim.world.options.scripted || sim.world.options.faults == Weights::none() => audits::run(sim),
        12 => half_failures::slow_down_disks(sim),
        37 => half_failures::restart_wiped_member(sim),
        24 => renew_at_stalled_leader(sim),
        49 => return_to_new_leader(sim),
        40.. => costs::run(sim),
        _ => audits::run(sim),
    }
}

/// Upgrades the members that still run the older release, one at a time. The faults of a route may end before their turn.
pub(super) fn finish_upgrade(sim: &mut Simulation) -> Result<(), Violation> {
    for id in sim.cluster.members.ids() {
        if sim.cluster.members.process(id).is_some_and(|process| process.features.is_empty()) {
            sim.cluster.members.entry(id).and_modify(|member| member.is_upgraded_early = true);
            sim.cluster.crash(&mut sim.world, id);
            sim.cluster.start(&mut sim.world, &sim.checks.model, id);
            wait_for_convergence(sim, sim.world.now + CONVERGENCE_TIMEOUT)?;
        }
    }
    Ok(())
}

/// Lets the stopped members serve again after a restart. That stands for their replacement, which is impossible if all
/// voters have stopped.
fn revive_stopped_members(sim: &mut Simulation) {
    for id in sim.cluster.members.ids() {
        if sim.cluster.members.get_mut(&id).is_some_and(|member| std::mem::take(&mut member.has_stopped)) {
            sim.cluster.crash(&mut sim.world, id);
            sim.cluster.start(&mut sim.world, &sim.checks.model, id);
        }
    }
}

/// Does what the manual advises if the founders await a member that was damaged before the first election.
fn found_without_damaged_member(sim: &mut Simulation) -> Result<(), Violation> {
    let size = sim.world.options.members;
    let is_new = size > 1 && sim.checks.model.index().0 <= size as u64;
    let damaged = sim.cluster.members.current().find(|member| is_new && !member.is_healthy());
    let Some(damaged) = damaged.map(|member| member.id) else { return Ok(()) };
    let restart = |sim: &mut Simulation, id, is_held_down| {
        sim.cluster.crash(&mut sim.world, id);
        sim.cluster.members.get_mut(&id).expect("no member was removed").is_held_down = is_held_down;
        sim.cluster.start(&mut sim.world, &sim.checks.model, id);
    };
    sim.cluster.allows_missing_founders = true;
    sim.cluster.members.ids().into_iter().for_each(|id| restart(sim, id, id == damaged));
    wait_for_leader(sim)?;
    restart(sim, damaged, false);
    Ok(())
}

/// Waits until the operator has ended a transition, and all members run and know that.
fn wait_for_conversion(sim: &mut Simulation, deadline: u64) -> Result<(), Violation> {
    let is_converted =
        |member: &Member| member.process.as_ref().is_some_and(|it| !it.node.status().is_in_transition);
    while sim.world.options.transition && !sim.cluster.members.current().all(is_converted) {
        if sim.world.now >= deadline {
            return Rule::Liveness.fail("the transition does not end");
        }
        sim.run_for(100 * MS)?;
    }
    Ok(())
}

/// Waits for a leader for a few election rounds, each of up to two election timeouts.
fn wait_for_leader(sim: &mut Simulation) -> Result<(), Violation> {
    let (start, round) = (sim.world.now, 2 * sim.world.options.election_timeout());
    // Without pre-vote, a lagging member disrupts the members that could win.
    let rounds = if sim.world.options.pre_vote { ELECTION_ROUNDS } else { 2 * ELECTION_ROUNDS };
    let mut split_terms = BTreeSet::new();
    while sim.cluster.members.leader().is_none() {
        // Votes split by chance, and often if the latency is close to the election timeout. A limited number
        // of terms with several candidates therefore does not count.
        let candidates =
            sim.cluster.members.statuses().into_values().filter(|status| status.role == Role::Candidate);
        let mut terms = BTreeSet::new();
        split_terms.extend(candidates.map(|status| status.term).find(|term| !terms.insert(*term)));
        let elapsed = sim.world.now - start;
        if elapsed >= (rounds + ELECTION_ROUNDS.min(split_terms.len() as u64)) * round {
            return Rule::Liveness.fail(format!("no leader {} ms after the faults ended", elapsed / MS));
        }
        sim.run_for(10 * MS)?;
    }
    Ok(())
}

/// Waits until the `healthy` members that are still in the cluster have applied the whole log.
fn wait_for_catch_up(sim: &mut Simulation, healthy: &BTreeSet<MemberId>) -> Result<(), Violation> {
    let deadline = sim.world.now + CATCH_UP_TIMEOUT;
    loop {
        let statuses = sim.cluster.members.statuses();
        let leader = statuses.values().find(|status| status.role == Role::Leader);
        let is_listed = |id| leader.is_none_or(|leader| leader.members.iter().any(|member| member.id == id));
        let among = |id| healthy.contains(&id) && is_listed(id);
        let Some(obstacle) = convergence::find_obstacle(&statuses, sim.checks.raft.commit_index(), among)
        else {
            return Ok(());
        };
        if sim.world.now >= deadline {
            return Rule::Liveness
                .fail(format!("{obstacle}, {} s after the election", CATCH_UP_TIMEOUT / SECOND));
        }
        sim.run_for(50 * MS)?;
    }
}

/// Returns what a member still suffers from. All damage thus ends within a bound, whatever the product reports.
fn find_harm(member: &Member) -> Option<String> {
    match &member.process {
        _ if !member.is_healthy() => Some(format!("{:x} still has {:?}", member.id, member.damage)),
        None => Some(format!("{:x} does not run", member.id)),
        Some(_) => None,
    }
}

/// Waits until all members run, are intact, and have applied the whole log.
pub(super) fn wait_for_convergence(sim: &mut Simulation, deadline: u64) -> Result<(), Violation> {
    loop {
        sim.run_for(100 * MS)?;
        let members = &sim.cluster.members;
        let obstacle = members.current().find_map(find_harm).or_else(|| {
            convergence::find_obstacle(&members.statuses(), sim.checks.raft.commit_index(), |_| true)
        });
        match obstacle {
            None => return Ok(()),
            Some(obstacle) if sim.world.now >= deadline => return Rule::Liveness.fail(obstacle),
            Some(_) => {}
        }
    }
}

/// Makes a member return to a leader that joined while the member was away. Needs at least two followers.
///
/// Random faults produce this state in fewer than one seed of a thousand.
fn return_to_new_leader(sim: &mut Simulation) -> Result<(), Violation> {
    let before = sim.cluster.members.statuses();
    let mut followers = before.values().filter(|status| status.role == Role::Follower);
    let (Some(leader), Some(away)) = (sim.cluster.members.leader(), followers.nth(1)) else { return Ok(()) };
    // A paused member keeps its connections, so the leader allows the membership change.
    sim.cluster.pause(away.member_id);
    let peer_urls = vec!["http://10.0.1.1:2380".to_owned()];
    sim.send_as_operator(leader, Request::MemberAdd { peer_urls, is_learner: false, unix_seconds: 1 });
    sim.run_for(5 * SECOND)?;
    let joined = sim.cluster.members.statuses().into_keys().find(|id| !before.contains_key(id));
    if let (Some(leader), Some(target)) = (sim.cluster.members.leader(), joined) {
        sim.send_as_operator(leader, Request::MoveLeader { target });
        sim.run_for(2 * SECOND)?;
    }
    // The member restarts without the messages that arrived during the pause.
    sim.cluster.crash(&mut sim.world, away.member_id);
    Ok(())
}

/// Renews a lease at a leader whose disk hangs for longer than the lease's TTL. The lease checker requires that
/// the expiry does not overtake the renewal.
///
/// Random faults produce this state in fewer than one seed of a thousand.
fn renew_at_stalled_leader(sim: &mut Simulation) -> Result<(), Violation> {
    // This ID is above those that the workloads choose.
    let (id, stall) = (2_000_000, 8 * SECOND);
    let Some(leader) = sim.cluster.members.leader() else { return Ok(()) };
    sim.send_as_operator(leader, Request::LeaseGrant { id, ttl: 4 });
    sim.run_for(SECOND)?;
    sim.cluster.slowdowns.slow_disk(leader, DiskSpeed::StuckUntil(sim.world.now + stall));
    // The followers commit this write without the leader, which cannot apply it. The renewal then has to wait.
    sim.send_as_operator(leader, Request::LeaseGrant { id: id + 1, ttl: 1 });
    sim.run_for(300 * MS)?;
    sim.send_as_operator(leader, Request::LeaseKeepAlive { id });
    sim.run_for(stall)?;
    sim.cluster.slowdowns.restore(leader);
    Ok(())
}

fn find_pending(sim: &Simulation) -> Option<&Op> {
    let mut processes = sim.cluster.members.values().filter_map(|member| member.process.as_ref());
    processes.find_map(|process| process.calls.pending.values().next())
}

/// Checks that every request has its reply, every TTL has expired, and every watcher has all of its events.
fn check_nothing_pending(sim: &Simulation) -> Result<(), Violation> {
    if let Some(op) = find_pending(sim) {
        return Rule::Liveness.fail(format!("{:x} never replied to {op:?}", op.id.origin));
    }
    let model = &sim.checks.model;
    if !model.leases.is_empty() {
        return Rule::Liveness.fail(format!("abandoned leases have not expired: {:?}", model.leases));
    }
    if model.has_corrupt_alarm() {
        return Rule::Liveness.fail("the operator cannot disarm CORRUPT");
    }
    if model.has_disk_alarm() {
        return Rule::FullDisk.fail("the alarm of full disks outlasts its cause");
    }
    if model.no_space_since.is_some() && sim.world.options.disarms_itself() {
        return Rule::Upkeep.fail("NOSPACE stays, although all members have room");
    }
    let is_fragmented = |status: &Status| status.db_size > 2 * status.db_size_in_use + FREE_BYTES_MAX;
    if sim.world.options.disarms_itself()
        && let Some(status) = sim.cluster.members.statuses().into_values().find(is_fragmented)
    {
        return Rule::Upkeep.fail(format!("a member does not defragment itself: {status:?}"));
    }
    if model.v2.has_ttls() {
        return Rule::Liveness.fail("expired nodes remain in the v2 store");
    }
    sim.watchers.check_caught_up(&sim.world, model)
}

/// Reads the whole state from every member. Each reply also passes the usual reply checks, which compare the
/// users, the roles and the v2 tree with the model.
fn check_final_state(sim: &mut Simulation) -> Result<(), Violation> {
    let ids: Vec<MemberId> = sim.cluster.members.statuses().into_keys().collect();
    if sim.world.options.auth_clients > 0 {
        for request in auth_reads(sim.checks.model.auth.latest()) {
            for &id in &ids {
                sim.send_as_operator(id, Request::Auth(request.clone()));
            }
        }
    }
    let path = cairn_core::v2::Path::default();
    let tree = V2Request::Get { path, recursive: true, quorum: false, now: unix(sim.world.now) };
    let reads = [Request::HashKv { revision: 0 }, Request::Range(all_keys()), Request::V2(tree)];
    let sent: Vec<_> =
        ids.iter().map(|&id| (id, reads.clone().map(|read| sim.send_as_operator(id, read)))).collect();
    let deadline = sim.world.now + 10 * SECOND;
    while sim.world.now < deadline && find_pending(sim).is_some() {
        sim.run_for(100 * MS)?;
    }

    let model = &sim.checks.model;
    let expected = model.live(&all_keys().range(), model.revision);
    let mut hashes = BTreeSet::new();
    for (id, numbers) in sent {
        let [Some(hash), Some(keys), Some(tree)] =
            numbers.map(|number| sim.requests.take_operator_reply(number))
        else {
            return Rule::Liveness.fail(format!("{id:x} does not reply at the end of the run"));
        };
        match tree.map(|response| response.body) {
            Ok(ResponseBody::V2(V2Response { index, .. })) if index == model.v2.index() => {}
            other => return Rule::Durability.fail(format!("the v2 store of {id:x} returns {other:?}")),
        }
        match hash.map(|response| response.body) {
            Ok(ResponseBody::HashKv { hash, compact_revision, hash_revision }) => {
                hashes.insert((hash, compact_revision, hash_revision));
            }
            other => return Rule::Liveness.fail(format!("{id:x} returns no hash: {other:?}")),
        }
        match keys.map(|response| response.body) {
            Ok(ResponseBody::Range(range)) if range.kvs == expected => {}
            other => return Rule::Durability.fail(format!("{id:x} has {other:?}, expected {expected:?}")),
        }
    }
    if hashes.len() != 1 {
        return Rule::Convergence.fail(format!("the hashes differ: {hashes:?}"));
    }
    for member in sim.cluster.members.current() {
        Store::check_structure(sim.world.options.engine, &member.disk)
            .or_else(|fatal| Rule::Durability.fail(format!("the database of {:x}: {fatal}", member.id)))?;
    }
    Ok(())
}

/// Returns requests that read every user and role of `state`.
fn auth_reads(state: &State) -> Vec<AuthRequest> {
    let (users, roles) = match (state.respond(&AuthRequest::UserList), state.respond(&AuthRequest::RoleList))
    {
        (Ok(AuthResponse::Users(users)), Ok(AuthResponse::Roles(roles))) => (users, roles),
        lists => unreachable!("the model lists {lists:?}"),
    };
    let users = users.into_iter().map(|name| AuthRequest::UserGet { name });
    let roles = roles.into_iter().map(|role| AuthRequest::RoleGet { role });
    [AuthRequest::Status, AuthRequest::UserList, AuthRequest::RoleList]
        .into_iter()
        .chain(users)
        .chain(roles)
        .collect()
}
