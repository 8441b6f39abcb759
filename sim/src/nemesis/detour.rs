//! The faults of a [`Detour`]. They start within moments, so that they hit the situation that the search has chosen.

use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

use super::{Targets, rare_states, start_fault};
use crate::fault::Fault;
use crate::operator;
use crate::options::Detour;
use crate::random::{choose, log_uniform, pick};
use crate::time::{MS, SECOND};
use crate::world::{Event, FaultEvent, World};

/// The maximum number of actions of a detour.
const ACTIONS_MAX: u64 = 5;
const CRASHES: [Fault; 5] =
    [Fault::Crash, Fault::Crash, Fault::CrashInDrain, Fault::CrashAtSync, Fault::RestartStorm];

/// Changes the run's rates, schedules the detour's actions and sets the end of the faults.
pub(super) fn take(Targets { world, cluster, .. }: &mut Targets<'_>, detour: Detour) {
    let rng = &mut Rng::derive(world.seed, &[0xde70]);
    if rng.chance(1, 2) {
        world.options.redraw_rates(rng);
    }
    let chosen =
        cluster.members.values().find(|member| member.position == detour.member).map(|member| member.id);
    let mut delay = 0;
    for action in 0..1 + rng.below(ACTIONS_MAX) {
        if action > 0 || rng.chance(1, 3) {
            delay += log_uniform(rng, MS / 4, 2 * SECOND);
        }
        if let Some(member) =
            chosen.filter(|_| rng.chance(2, 3)).or_else(|| cluster.members.pick_running(rng))
        {
            world.schedule(delay, FaultEvent::Act { member });
        }
    }
    world.faults_end = world.now + delay + log_uniform(rng, 200 * MS, 4 * SECOND);
}

/// A class of things that can happen to a member.
#[derive(Clone, Copy, Debug)]
enum Action {
    Inject(&'static [Fault]),
    /// Injects any fault that the run allows.
    InjectAny,
    Provoke,
    HoldBack,
    SendRequests,
    ChangeMembership,
}

/// Performs a random action on a member.
pub(super) fn act(targets: &mut Targets<'_>, number: u64, member: MemberId) {
    let Targets { world, cluster, requests, damage_policy, .. } = targets;
    let (peers, changes) =
        (u64::from(world.options.members > 1), u64::from(world.options.membership_changes));
    let actions = [
        (Action::Inject(&CRASHES), 3),
        (Action::Inject(&[Fault::IsolateOne]), peers),
        (Action::Inject(&[Fault::MoveLeader]), peers),
        // After a pause, the node gets all pending inputs in one iteration.
        (Action::Inject(&[Fault::Pause]), 2),
        (Action::InjectAny, 3),
        (Action::Provoke, peers),
        (Action::HoldBack, 2),
        (Action::SendRequests, 2),
        (Action::ChangeMembership, 2 * changes),
    ];
    let (action, _) = actions[choose(&mut world.fault_rng, &actions.map(|(_, weight)| weight))];
    let fault = match action {
        Action::Inject(faults) => Some(pick(&mut world.fault_rng, faults)),
        Action::InjectAny => world.options.faults.choose_allowed(&mut world.fault_rng),
        Action::Provoke => return rare_states::provoke_once(targets, number, member),
        _ if !world.options.selection.includes_fault(number) => return,
        Action::HoldBack => {
            hold_back(world, member);
            None
        }
        Action::SendRequests => {
            (0..1 + world.fault_rng.below(8)).for_each(|_| requests.send_random(world, cluster, member));
            None
        }
        Action::ChangeMembership => {
            operator::change_once(world, cluster, requests, *damage_policy);
            None
        }
    };
    match fault.filter(|_| cluster.members.process(member).is_some()) {
        Some(fault) => start_fault(targets, number, fault, member),
        None => world.trace.record(|recorded| recorded.fault_numbers.push(number)),
    }
}

/// Delays a member's running disk jobs or its messages in flight, which prolongs its current situation.
fn hold_back(world: &mut World, id: MemberId) {
    let (kind, delay) = (world.fault_rng.below(3), log_uniform(&mut world.fault_rng, 30 * MS, 4 * SECOND));
    world.log(|| {
        let what = ["disk jobs", "incoming messages", "outgoing messages"][kind as usize];
        format!("{id:16x} FAULT delay of {what} for {} ms", delay / MS)
    });
    world.queue.postpone(delay, |event| match *event {
        Event::Deliver { from, to, .. } => kind == 1 && to == id || kind == 2 && from == id,
        _ => kind == 0 && event.disk_owner() == Some(id),
    });
}
