//! Random membership changes, one step at a time: add a member, promote a learner, update an address, remove a member.

use cairn_core::api::Request;
use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

use super::newest_status;
use crate::clients::Requests;
use crate::cluster::{Cluster, DamagePolicy, DiskSpeed, Member};
use crate::coverage::{Activity, Point};
use crate::random::pick;
use crate::time::{MS, SECOND};
use crate::world::{Event, FaultEvent, World};

/// Takes one random step and schedules the next, until the faults end.
pub(crate) fn change_randomly(
    world: &mut World,
    cluster: &mut Cluster,
    requests: &mut Requests,
    policy: DamagePolicy,
) {
    if !world.faults_enabled {
        return;
    }
    let next = MS + world.fault_rng.below(world.options.change_interval);
    world.schedule(next, Event::ChangeMembership);
    change_once(world, cluster, requests, policy);
}

/// Takes one random step.
pub(crate) fn change_once(
    world: &mut World,
    cluster: &mut Cluster,
    requests: &mut Requests,
    policy: DamagePolicy,
) {
    let Some(status) = newest_status(&cluster.members) else { return };
    let ids = |is_learner: bool| -> Vec<MemberId> {
        status
            .members
            .iter()
            .filter(|member| member.is_learner == is_learner)
            .map(|member| member.id)
            .collect()
    };
    let (voters, learners, number) = (ids(false), ids(true), world.next_id());
    let is_damaged = !cluster.members.current().all(Member::is_healthy);
    if voters.is_empty() {
        return;
    }
    if voters.len() == 2 && !is_damaged && world.fault_rng.chance(1, 2) {
        return remove_leader_of_two(world, cluster, requests, &voters);
    }
    // A removal with an unknown outcome may rule out damage, so the operator repeats it.
    let is_leaving = |id: &&MemberId| cluster.members.get(id).is_some_and(|member| member.is_leaving);
    let leaving = voters.iter().chain(&learners).find(is_leaving);
    let request = match leaving {
        Some(&id) if world.options.damage && world.fault_rng.chance(2, 3) => {
            Some(Request::MemberRemove { id })
        }
        _ => draw_change(&mut world.fault_rng, &voters, &learners, number, world.options.members),
    };
    let Some(request) = request else { return };
    if let Request::MemberRemove { id } = request {
        if is_damaged && !policy.keeps_majority_without(&cluster.members, id) {
            return;
        }
        match cluster.members.get_mut(&id) {
            Some(member) => member.is_leaving = true,
            // Nothing would remember the request.
            None if world.options.damage => return,
            None => {}
        }
    }
    world.coverage.add(Point::ChangedWhileDamaged, u64::from(is_damaged));
    request_change(world, cluster, requests, request);
}

/// Draws a change that keeps the cluster near `size` voters. `number` makes a new member's address unique.
pub(crate) fn draw_change(
    rng: &mut Rng,
    voters: &[MemberId],
    learners: &[MemberId],
    number: u64,
    size: usize,
) -> Option<Request> {
    if rng.chance(1, 10) {
        let id = pick(rng, &[voters, learners].concat());
        return Some(Request::MemberUpdate { id, peer_urls: peer_urls(3, number) });
    }
    if !learners.is_empty() {
        return Some(match rng.below(8) {
            0 => Request::MemberRemove { id: pick(rng, learners) },
            _ => Request::MemberPromote { id: pick(rng, learners) },
        });
    }
    if voters.len() > size || (voters.len() > 2 && rng.chance(1, 4)) {
        return Some(Request::MemberRemove { id: pick(rng, voters) });
    }
    rng.chance(1, 2).then(|| add_request(0, number, !rng.chance(1, 6)))
}

/// Returns a request to add a member with an address in `10.0.subnet.0/24`.
pub(crate) fn add_request(subnet: u8, number: u64, is_learner: bool) -> Request {
    Request::MemberAdd { peer_urls: peer_urls(subnet, number), is_learner, unix_seconds: number }
}

fn peer_urls(subnet: u8, number: u64) -> Vec<String> {
    vec![format!("http://10.0.{subnet}.{}:{}", 1 + number % 250, 3000 + number)]
}

/// Removes the leader of two voters while the other voter's disk is slow.
fn remove_leader_of_two(
    world: &mut World,
    cluster: &mut Cluster,
    requests: &mut Requests,
    voters: &[MemberId],
) {
    let Some(leader) = cluster.members.leader() else { return };
    let Some(other) = voters.iter().copied().find(|id| *id != leader) else { return };
    cluster.members.entry(leader).and_modify(|member| member.is_leaving = true);
    cluster.slowdowns.slow_disk(other, DiskSpeed::Slow);
    world.schedule(3 * SECOND, FaultEvent::RestoreSpeed { member: other });
    cluster.note_activity(world, leader, Activity::ChangingMembership);
    requests.send_as_operator(world, cluster, other, Request::MemberRemove { id: leader });
}

/// Sends a membership change to a random running member.
pub(crate) fn request_change(
    world: &mut World,
    cluster: &mut Cluster,
    requests: &mut Requests,
    request: Request,
) {
    for id in cluster.members.running() {
        cluster.note_activity(world, id, Activity::ChangingMembership);
    }
    if let Some(id) = cluster.members.pick_running(&mut world.fault_rng) {
        requests.send_as_operator(world, cluster, id, request);
    }
}
