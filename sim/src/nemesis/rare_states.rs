//! Provokes activities that random faults rarely hit, and arms the tripwire so that a fault hits them as they
//! start.

use cairn_core::api::Request;
use cairn_core::types::MemberId;

use super::{Targets, late_proposals, links, move_leader};
use crate::coverage::Activity;
use crate::judge::Excuse;
use crate::operator;
use crate::random::pick;
use crate::time::{MS, SECOND};
use crate::world::FaultEvent;

/// The minimum time between two provocations.
const INTERVAL_MIN: u64 = 300 * MS;
/// One provocation in this many replays proposals instead.
const LATE_PROPOSALS_ONE_IN: u64 = 4;

/// The activities to provoke. The rarest are listed twice.
const RARE: [Activity; 9] = [
    Activity::Defragmenting,
    Activity::SendingSnapshot,
    Activity::SendingSnapshot,
    Activity::ReceivingSnapshot,
    Activity::InstallingSnapshot,
    Activity::InstallingSnapshot,
    Activity::TransferringLeadership,
    Activity::ExpiringLease,
    Activity::NoSpace,
];

/// The activities to provoke in a run with membership changes, besides [`RARE`].
const OF_MEMBERSHIP: [Activity; 3] = [Activity::ChangingMembership, Activity::Learning, Activity::Learning];

/// Provokes a rare activity of a random member, and schedules the next provocation.
pub(super) fn provoke(targets: &mut Targets<'_>, number: u64) {
    let Targets { world, cluster, .. } = targets;
    let next = INTERVAL_MIN + world.fault_rng.below(700 * MS);
    world.schedule(next, FaultEvent::Provoke);
    if let Some(member) = cluster.members.pick_running(&mut world.fault_rng) {
        provoke_once(targets, number, member);
    }
}

/// Provokes a rare activity. A run with damage waits until damage is allowed.
pub(super) fn provoke_once(targets: &mut Targets<'_>, number: u64, member: MemberId) {
    let Targets { world, cluster, requests, damage_policy, .. } = targets;
    let more = if world.options.membership_changes { &OF_MEMBERSHIP[..] } else { &[] };
    let activity = cluster.tripwire.arm(world.now, pick(&mut world.fault_rng, &[&RARE, more].concat()));
    if !world.options.selection.includes_fault(number) {
        return;
    }
    if world.fault_rng.chance(1, LATE_PROPOSALS_ONE_IN)
        && late_proposals::inject(world, cluster, requests, member)
    {
        return world.trace.record(|recorded| recorded.fault_numbers.push(number));
    }
    if world.options.damage && !damage_policy.allows(world, &cluster.members, member) {
        return world.coverage.excuse(Excuse::SecondDamage);
    }
    world.trace.record(|recorded| recorded.fault_numbers.push(number));
    start_activity(targets, activity, member);
}

/// Makes a member or one of its peers start an activity soon. A snapshot also needs writes meanwhile.
pub(crate) fn start_activity(targets: &mut Targets<'_>, activity: Activity, member: MemberId) {
    let Targets { world, cluster, requests, damage_policy, .. } = targets;
    match activity {
        Activity::Defragmenting => {
            requests.send_as_operator(world, cluster, member, Request::Defragment);
        }
        Activity::TransferringLeadership => {
            move_leader(world, cluster, requests, member);
        }
        Activity::ExpiringLease => {
            requests.send_as_operator(world, cluster, member, Request::LeaseGrant { id: 0, ttl: 1 });
        }
        Activity::Learning if cluster.members.current().count() <= world.options.members => {
            let request = operator::add_request(4, world.next_id(), true);
            operator::membership::request_change(world, cluster, requests, request);
        }
        Activity::ChangingMembership | Activity::Learning => {
            operator::change_once(world, cluster, requests, *damage_policy);
        }
        Activity::NoSpace => {
            cluster.members[&member].disk.limit_free_space(Some(0));
            world.schedule(2 * SECOND, FaultEvent::RestoreSpace { member });
        }
        _ => {
            // An isolated member needs a snapshot once its peers have discarded the entries that it missed.
            let (fault, duration) = (world.next_id(), 200 * MS + world.fault_rng.below(SECOND));
            links::isolate(cluster, member, fault);
            world.schedule(duration, FaultEvent::Heal { fault });
        }
    }
}
