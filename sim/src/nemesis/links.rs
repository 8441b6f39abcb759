//! Network faults.

use cairn_core::api::Request;
use cairn_core::caller::Caller;
use cairn_core::node::Input;
use cairn_core::types::MemberId;

use crate::cluster::{Cluster, LinkFault};
use crate::fault::Fault;
use crate::random::pick;
use crate::time::SECOND;
use crate::world::{FaultEvent, World};

/// One isolated member in this many is flooded with requests.
const FLOOD_ONE_IN: u64 = 4;
const FLOOD_REQUESTS: u64 = 1500;

/// Injects a network fault with the fault ID `id`, and schedules its end.
pub(super) fn inject(
    world: &mut World,
    cluster: &mut Cluster,
    fault: Fault,
    member: MemberId,
    id: u64,
    duration: u64,
) {
    let members: Vec<MemberId> = cluster.members.current().map(|member| member.id).collect();
    let other = pick(&mut world.fault_rng, &members);
    match fault {
        Fault::Reset => return cluster.reset_connections(world, member, other),
        Fault::Swizzle => return swizzle(world, &members, duration),
        Fault::IsolateLeader => isolate(cluster, cluster.members.leader().unwrap_or(member), id),
        Fault::IsolateOne => {
            isolate(cluster, member, id);
            if world.fault_rng.chance(1, FLOOD_ONE_IN) && !world.options.is_miniature {
                flood(world, cluster, member);
                // The isolation lasts until the requests have timed out.
                return world.schedule(9 * SECOND, FaultEvent::Heal { fault: id });
            }
        }
        Fault::NonTransitive => cut(cluster, member, other, id),
        _ => {
            let effect = match fault {
                Fault::Clog => LinkFault::Clog,
                Fault::HalfOpen => LinkFault::HalfOpen,
                Fault::Throttle => LinkFault::Throttle(1_000 << world.fault_rng.below(8)),
                _ => LinkFault::Cut,
            };
            let (left, right): (Vec<MemberId>, Vec<MemberId>) =
                members.iter().partition(|_| world.fault_rng.chance(1, 2));
            for &from in &left {
                for &to in &right {
                    cluster.network.add_fault((from, to), id, effect);
                    if !matches!(fault, Fault::OneWay | Fault::HalfOpen) {
                        cluster.network.add_fault((to, from), id, effect);
                    }
                }
            }
        }
    }
    world.schedule(duration, FaultEvent::Heal { fault: id });
}

/// Cuts the links in both directions between two members.
fn cut(cluster: &mut Cluster, one: MemberId, other: MemberId, id: u64) {
    cluster.network.add_fault((one, other), id, LinkFault::Cut);
    cluster.network.add_fault((other, one), id, LinkFault::Cut);
}

/// Cuts all links of a member.
pub(crate) fn isolate(cluster: &mut Cluster, member: MemberId, id: u64) {
    for other in cluster.members.ids() {
        cut(cluster, member, other, id);
    }
}

/// Isolates random members one after another, and reconnects them in a different order.
fn swizzle(world: &mut World, members: &[MemberId], duration: u64) {
    for &member in members {
        if world.fault_rng.chance(1, 2) {
            let fault = world.next_id();
            let (start, end) = (world.fault_rng.below(SECOND), SECOND + world.fault_rng.below(duration));
            world.schedule(start, FaultEvent::Isolate { member, fault });
            world.schedule(end, FaultEvent::Heal { fault });
        }
    }
}

/// Sends a member many requests that have no effect, whenever they are applied.
fn flood(world: &mut World, cluster: &mut Cluster, member: MemberId) {
    let Some(process) = cluster.members.process_mut(member) else { return };
    for _ in 0..FLOOD_REQUESTS {
        let (id, request) = (process.calls.next_id(), Request::LeaseRevoke { id: i64::MAX });
        process.calls.unchecked.insert(id);
        process.event_loop.inbox.push_back(Input::Request {
            id,
            caller: Caller::Anonymous,
            request,
            timeout: None,
        });
    }
    let boot = process.boot;
    cluster.feed(world, member, boot, Input::Wakeup);
}
