//! Injects faults into processes, links, disks and clocks.
//!
//! Random faults start at random times. Targeted faults start when a member starts a rare activity, and some
//! runs provoke such activities (`rare_states`). `inject` maps each [`Fault`] to its implementation.
//!
//! **Invariant:** each fault draws from its own generator, derived from the seed and the fault's number.
//! Removing one fault while shrinking therefore leaves the others unchanged, and a seed never depends on
//! other seeds.

pub(crate) mod damage;
mod detour;
pub(crate) mod half_failures;
mod late_proposals;
pub(crate) mod links;
mod processes;
pub(crate) mod rare_states;

use cairn_checkers::lease::Leases;
use cairn_checkers::page::Kind;
use cairn_core::api::Request;
use cairn_core::node::Shortage;
use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

use crate::clients::Requests;
use crate::cluster::{Cluster, DamagePolicy, DiskSpeed, LinkFault, Slowdowns};
use crate::coverage::Activity;
use crate::disk::Engine;
use crate::fault::Fault;
use crate::judge::Excuse;
use crate::model::Model;
use crate::time::{MS, SECOND};
use crate::world::{Event, FaultEvent, Tag, World};

/// The first number of targeted faults, of provocations and of the actions of detours. Random faults are numbered from 0.
const TARGETED_BASE: u64 = 1_000_000;
const PROVOKED_BASE: u64 = 2_000_000;
const ACTION_BASE: u64 = 3_000_000;
/// The number of attempts to draw another kind of fault when a rollback is impossible.
const REDRAWS: usize = 4;

/// The parts of a simulation that a fault may affect.
pub(crate) struct Targets<'a> {
    pub(crate) world: &'a mut World,
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) requests: &'a mut Requests,
    /// The lease checker must know about clock steps, because they shorten a lease's guaranteed lifetime.
    pub(crate) leases: &'a mut Leases,
    pub(crate) damage_policy: DamagePolicy,
}

/// Decides when and where faults start.
#[derive(Debug)]
pub struct Nemesis {
    random_faults: u64,
    provocations: u64,
    actions: u64,
    /// Whether an [aimed](Nemesis::aim) fault may take its later steps, although the random faults have ended.
    is_aiming: bool,
}

impl Nemesis {
    /// Creates the nemesis and schedules its first random fault.
    pub(crate) fn start(world: &mut World) -> Self {
        world.schedule(world.options.fault_interval.min(3600 * SECOND), FaultEvent::Random);
        if world.options.rare_states {
            world.schedule(SECOND, FaultEvent::Provoke);
        }
        for detour in world.options.detours.clone() {
            world.schedule(detour.at(), FaultEvent::Detour(detour));
        }
        Self { random_faults: 0, provocations: 0, actions: 0, is_aiming: false }
    }

    /// Injects one fault into a recovered cluster. The caller ends it with [`Nemesis::end_aimed`].
    pub(crate) fn aim(&mut self, targets: &mut Targets<'_>, fault: Fault, member: MemberId) {
        self.actions += 1;
        self.is_aiming = true;
        with_own_rng(targets, ACTION_BASE + self.actions, |targets, number| {
            start_fault(targets, number, fault, member)
        });
    }

    pub(crate) fn end_aimed(&mut self, world: &mut World, cluster: &mut Cluster, model: &Model) {
        self.is_aiming = false;
        end_faults(world, cluster, model);
    }

    pub(crate) fn handle(&mut self, targets: &mut Targets<'_>, event: FaultEvent) {
        let Targets { world, cluster, requests, leases, .. } = targets;
        match event {
            FaultEvent::Heal { fault } => cluster.network.heal(world, fault),
            FaultEvent::Resume { member } => cluster.resume(world, member),
            FaultEvent::RestoreSpeed { member } => cluster.slowdowns.restore(member),
            FaultEvent::RestoreSpace { member } => {
                cluster.members[&member].disk.limit_free_space(None);
                cluster.report_shortage(world, member, Shortage::None);
            }
            FaultEvent::Request { member, request } => {
                requests.send_as_operator(world, cluster, member, *request);
            }
            // The remaining events start or prolong a fault.
            _ if !world.faults_enabled && !self.is_aiming => {}
            FaultEvent::Random => {
                with_own_rng(targets, self.random_faults, inject_random);
                self.random_faults += 1;
            }
            FaultEvent::Targeted { member } => {
                let number = TARGETED_BASE + cluster.tripwire.count_fault();
                with_own_rng(targets, number, |targets, number| inject_targeted(targets, number, member));
            }
            FaultEvent::Detour(detour) => detour::take(targets, detour),
            FaultEvent::Act { member } => {
                self.actions += 1;
                with_own_rng(targets, ACTION_BASE + self.actions, |targets, number| {
                    detour::act(targets, number, member)
                });
            }
            FaultEvent::Provoke => {
                self.provocations += 1;
                with_own_rng(targets, PROVOKED_BASE + self.provocations, rare_states::provoke);
            }
            FaultEvent::Isolate { member, fault } => links::isolate(cluster, member, fault),
            FaultEvent::Silence { from, to, fault } => {
                for to in to {
                    cluster.network.add_fault((from, to), fault, LinkFault::HalfOpen);
                }
            }
            FaultEvent::Strobe { member, left } => processes::strobe(world, cluster, leases, member, left),
            FaultEvent::Storm { member, left } => processes::restart_storm(world, cluster, member, left),
        }
    }
}

/// Runs `body` with the generator of fault `number`.
fn with_own_rng(targets: &mut Targets<'_>, number: u64, body: impl FnOnce(&mut Targets<'_>, u64)) {
    let own = Rng::derive(targets.world.seed, &[0xfa17, number]);
    let shared = std::mem::replace(&mut targets.world.fault_rng, own);
    body(targets, number);
    targets.world.fault_rng = shared;
}

/// Injects a random fault into a random member, and schedules the next one.
fn inject_random(targets: &mut Targets<'_>, number: u64) {
    let Targets { world, cluster, .. } = targets;
    let next = 1 + world.fault_rng.below(2 * world.options.fault_interval);
    world.schedule(next, FaultEvent::Random);
    let rng = &mut world.fault_rng;
    let Some(member) = cluster.members.pick_running(rng) else { return };
    // Faults on the leader find more bugs, so the leader is chosen more often.
    let member = cluster.members.leader().filter(|_| rng.chance(1, 3)).unwrap_or(member);
    if let Some(fault) = world.options.faults.choose(rng) {
        start_fault(targets, number, fault, member);
    }
}

/// Injects a fault into a member that has started a rare activity. Prefers kinds that rarely hit it by
/// chance.
fn inject_targeted(targets: &mut Targets<'_>, number: u64, member: MemberId) {
    let World { options, fault_rng: rng, .. } = &mut *targets.world;
    let can_roll_back =
        targets.cluster.members[&member].old_image.is_some() && options.engine != Engine::Memory;
    let fault = if !options.rare_states && rng.chance(1, 2) {
        options.faults.choose(rng)
    } else {
        let mut faults = (0..REDRAWS).map_while(|_| options.faults.choose_targeted(rng));
        faults.find(|fault| can_roll_back || *fault != Fault::Rollback)
    };
    if let Some(fault) = fault {
        start_fault(targets, number, fault, member);
    }
}

/// Draws a fault's duration, traces the fault and injects it, unless the fault is deselected or not allowed
/// now.
fn start_fault(targets: &mut Targets<'_>, number: u64, fault: Fault, member: MemberId) {
    let Targets { world, cluster, damage_policy, .. } = targets;
    if !world.options.selection.includes_fault(number) {
        return;
    }
    if fault.damages() && !damage_policy.allows(world, &cluster.members, member) {
        return world.coverage.excuse(Excuse::SecondDamage);
    }
    let duration_max = world.options.outage * if world.fault_rng.chance(1, 6) { 4 } else { 1 };
    let duration = 10 * MS + world.fault_rng.below(duration_max);
    let activities =
        cluster.members.process(member).map_or(Vec::new(), |process| process.activities(world.now));
    world.trace.step(Tag::Fault, &[fault as u64, member.0, duration]);
    world.log(|| format!("{member:16x} FAULT {fault:?} for {} ms", duration / MS));
    world.trace.record(|recorded| {
        recorded.mark(world.now, member.0, Kind::Fault, duration, format!("{fault:?}, number {number}"));
        recorded.fault_numbers.push(number);
    });
    if inject(targets, fault, member, duration) {
        targets.world.coverage.count_fault(fault, &activities);
    }
}

/// Injects a fault. Returns false if the fault had nothing to act on.
fn inject(targets: &mut Targets<'_>, fault: Fault, member: MemberId, duration: u64) -> bool {
    let Targets { world, cluster, requests, leases, .. } = targets;
    let id = world.next_id();
    match fault {
        Fault::Crash | Fault::CrashInDrain | Fault::CrashAtSync | Fault::CrashAll | Fault::RestartStorm => {
            processes::crash(world, cluster, fault, member);
        }
        Fault::Pause => {
            cluster.pause(member);
            world.schedule(duration, FaultEvent::Resume { member });
        }
        Fault::SlowCpu => {
            cluster.slowdowns.slow_cpu(member);
            world.schedule(duration, FaultEvent::RestoreSpeed { member });
        }
        Fault::ClockStep => processes::step_clock(world, cluster, leases, member, 5 * SECOND),
        Fault::ClockStrobe => {
            let times = 1 + world.fault_rng.below(200);
            processes::strobe(world, cluster, leases, member, times);
        }
        Fault::MoveLeader => return move_leader(world, cluster, requests, member),

        Fault::Partition
        | Fault::OneWay
        | Fault::NonTransitive
        | Fault::IsolateLeader
        | Fault::IsolateOne
        | Fault::Swizzle
        | Fault::Clog
        | Fault::Throttle
        | Fault::Reset
        | Fault::HalfOpen => links::inject(world, cluster, fault, member, id, duration),

        Fault::SlowDisk | Fault::StuckDisk => {
            let stuck = DiskSpeed::StuckUntil(world.now + duration);
            cluster
                .slowdowns
                .slow_disk(member, if fault == Fault::SlowDisk { DiskSpeed::Slow } else { stuck });
            world.schedule(duration, FaultEvent::RestoreSpeed { member });
        }
        Fault::FullDisk => {
            match world.fault_rng.below(4) {
                0 => cluster.report_shortage(world, member, Shortage::Reserve),
                1 => cluster.report_shortage(world, member, Shortage::Log),
                _ => cluster.members[&member].disk.limit_free_space(Some(world.fault_rng.below(200_000))),
            }
            world.schedule(duration, FaultEvent::RestoreSpace { member });
        }
        Fault::SyncFails => cluster.members[&member].disk.fail_syncs(1),
        Fault::ReadMisdirected => cluster.members[&member].disk.misdirect_reads(1),

        Fault::ReadFails
        | Fault::BitRot
        | Fault::WriteLost
        | Fault::WriteMisdirected
        | Fault::FileMissing
        | Fault::FileRenamedBack
        | Fault::FileTruncated
        | Fault::FileExtended
        | Fault::Rollback
        | Fault::Wipe => return damage::inject(world, cluster, fault, member),
    }
    true
}

/// Requests a leadership transfer to `target`. Returns false if there is no leader.
fn move_leader(world: &mut World, cluster: &mut Cluster, requests: &mut Requests, target: MemberId) -> bool {
    let Some(leader) = cluster.members.leader() else { return false };
    requests.send_as_operator(world, cluster, leader, Request::MoveLeader { target });
    cluster.note_activity(world, leader, Activity::TransferringLeadership);
    true
}

/// Ends all faults: every member runs, every link delivers, and every disk has space. Damage remains.
pub(crate) fn end_faults(world: &mut World, cluster: &mut Cluster, model: &Model) {
    world.faults_enabled = false;
    world.log(|| "the faults end".to_owned());
    cluster.network.heal_all(world);
    cluster.redial(world);
    cluster.slowdowns = Slowdowns::default();
    // The scheduled end of a fault must not end a fault of a later scenario.
    world.queue.expedite(world.now, |event| {
        matches!(
            event,
            Event::Fault(
                FaultEvent::Resume { .. } | FaultEvent::RestoreSpeed { .. } | FaultEvent::RestoreSpace { .. }
            )
        )
    });
    world.options.disable_latency_outliers();
    // A job that started on a slow disk must not prolong the fault.
    world
        .queue
        .expedite(world.now + MS, |event| matches!(event, Event::JobDone { .. } | Event::ReadDone { .. }));
    // Nor must a delayed message: each late heartbeat of a dead leader restarts a follower's election
    // timeout.
    world
        .queue
        .expedite(world.now + world.options.network.max, |event| matches!(event, Event::Deliver { .. }));
    for id in cluster.members.ids() {
        let disk = cluster.members[&id].disk.clone();
        if disk.is_dead() {
            cluster.crash(world, id);
        }
        disk.limit_free_space(None);
        if let Some(process) = cluster.members.process_mut(id) {
            process.event_loop.outputs_left = None;
            disk.clear_faults();
        }
        cluster.resume(world, id);
        cluster.start(world, model, id);
        // Jobs that wait on a stuck disk finish now.
        if let Some(boot) = cluster.members.process(id).map(|process| process.boot) {
            world.schedule(MS, Event::LogDone { member: id, boot });
            world.schedule(MS, Event::StorageDone { member: id, boot });
        }
    }
}
