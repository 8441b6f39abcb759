//! Crashes and clock faults.

use cairn_checkers::lease::Leases;
use cairn_core::types::MemberId;

use crate::cluster::Cluster;
use crate::fault::Fault;
use crate::time::MS;
use crate::world::{Event, FaultEvent, World};

/// Injects one of the crash faults.
pub(super) fn crash(world: &mut World, cluster: &mut Cluster, fault: Fault, id: MemberId) {
    let steps = world.fault_rng.below(12);
    let Some(member) = cluster.members.get_mut(&id) else { return };
    match (fault, &mut member.process) {
        (Fault::CrashInDrain, Some(process)) => process.event_loop.outputs_left = Some(steps),
        (Fault::CrashAtSync, Some(_)) => member.disk.kill_after(Some(steps)),
        (Fault::CrashAll, _) => {
            for id in cluster.members.ids() {
                cluster.crash(world, id);
            }
        }
        (Fault::RestartStorm, _) => restart_storm(world, cluster, id, 3 + steps),
        _ => cluster.crash(world, id),
    }
}

/// Crashes a member `left` times, each time shortly after its restart.
pub(super) fn restart_storm(world: &mut World, cluster: &mut Cluster, member: MemberId, left: u64) {
    if left == 0 {
        return;
    }
    cluster.crash(world, member);
    let downtime = 2 * MS + world.fault_rng.below(20 * MS);
    world.schedule(downtime, Event::Restart { member });
    let next = downtime + world.fault_rng.below(500 * MS);
    world.schedule(next, FaultEvent::Storm { member, left: left - 1 });
}

/// Moves a member's clock forward by a random amount below `max`.
pub(super) fn step_clock(
    world: &mut World,
    cluster: &mut Cluster,
    leases: &mut Leases,
    id: MemberId,
    max: u64,
) {
    let by = world.fault_rng.below(max);
    leases.stepped += by;
    if let Some(process) = cluster.members.process_mut(id) {
        process.step_clock(world, by);
    }
}

/// Steps a member's clock `left` times in quick succession.
pub(super) fn strobe(
    world: &mut World,
    cluster: &mut Cluster,
    leases: &mut Leases,
    member: MemberId,
    left: u64,
) {
    if left == 0 {
        return;
    }
    step_clock(world, cluster, leases, member, 200 * MS);
    let next = MS + world.fault_rng.below(20 * MS);
    world.schedule(next, FaultEvent::Strobe { member, left: left - 1 });
}
