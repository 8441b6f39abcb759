//! A conversion from etcd. Each member that simulates etcd restarts as Cairn at its own time, instead of a replacement.
//! Meanwhile the operator keeps trying to finish, often together with the addition of a member. Some Cairn members
//! stop serving on the way, and some return to etcd for a while.
//!
//! **Invariant:** a run without a transition draws no random numbers here.

use cairn_core::api::Request;
use cairn_core::feature::Feature;

use super::membership;
use crate::clients::Requests;
use crate::cluster::Cluster;
use crate::time::SECOND;
use crate::world::World;

/// Restarts the members that are due for conversion, and tries to end the transition.
pub(super) fn advance(world: &mut World, cluster: &mut Cluster, requests: &mut Requests) {
    if !world.options.transition {
        return;
    }
    if world.faults_enabled {
        stop_members(world, cluster);
        return_member(world, cluster);
    } else if cluster.members.current().any(|member| member.has_stopped) {
        // The recovery phase first checks the cluster as it is.
        return;
    }
    for id in cluster.members.running() {
        if cluster.is_etcd(id) && (world.now >= cluster.members[&id].etcd_until || !world.faults_enabled) {
            cluster.crash(world, id);
        }
    }
    let has_etcd = cluster.members.current().any(|member| member.is_etcd);
    if world.faults_enabled && world.options.keeps_way_back() && !has_etcd {
        return;
    }
    let mut statuses = cluster.members.statuses().into_values();
    if !statuses.any(|status| status.is_in_transition) || world.faults_enabled && world.fault_rng.chance(2, 3)
    {
        return;
    }
    let Some(id) = cluster.members.pick_running(&mut world.fault_rng) else { return };
    if !world.faults_enabled {
        cluster.announce_all(world, id);
    } else if world.fault_rng.chance(1, 3) {
        let add = membership::add_request(2, world.next_id(), true);
        requests.send_as_operator(world, cluster, id, add);
    }
    // etcd has no such request.
    if !cluster.is_etcd(id) {
        requests.send_as_operator(world, cluster, id, Request::EnableFeature(Feature::Converted));
    }
    // During the faults, a cluster is rarely ready to finish. Now the leader knows only Cairn, and a return competes with the request.
    if !world.faults_enabled && world.options.keeps_way_back() {
        return_member(world, cluster);
    }
}

/// Stops the Cairn members that are due, as long as their own transition lasts.
fn stop_members(world: &mut World, cluster: &mut Cluster) {
    for (id, status) in cluster.members.statuses() {
        let is_due = world.options.stop_time(id).is_some_and(|at| world.now >= at);
        if is_due && status.is_in_transition && !cluster.is_etcd(id) && !cluster.members[&id].has_stopped {
            cluster.stop_serving(world, id);
        }
    }
}

/// Sometimes returns a member to etcd, unless `cairnctl revert` would refuse it.
fn return_member(world: &mut World, cluster: &mut Cluster) {
    if !world.fault_rng.chance(1, 4) {
        return;
    }
    let Some(id) = cluster.members.pick_running(&mut world.fault_rng) else { return };
    let member = &cluster.members[&id];
    if member.is_in_transition && member.is_healthy() && !member.is_etcd && !member.has_stopped {
        let until = world.now + world.fault_rng.below(6 * SECOND);
        cluster.return_to_etcd(world, id, until);
    }
}
