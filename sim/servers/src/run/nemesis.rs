//! Injects faults, and keeps the machines' conditions in line with the faults that are active.

use std::rc::Rc;

use cairn_core::api::Request;
use cairn_machine::world::now;
use cairn_machine::{FileOperation, Trigger};
use cairn_sim::fault::Fault;
use cairn_sim::random::log_uniform;
use cairn_sim::time::{Latency, MS, SECOND};

use super::{LAB, OFFICE, Run};
use crate::plan::{Event, Release};
use cairn_sim::judge::{Effect, HOSTS, Harm};

const THROTTLED_WINDOW: u64 = 4096;

/// An effect on a machine. An audit postpones its end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Active {
    pub(super) machine: usize,
    pub(super) effect: Effect,
    pub(super) until: u64,
}

impl Run {
    pub(super) fn is_affected(&self, machine: usize, effect: Effect) -> bool {
        self.faults.borrow().iter().any(|fault| (fault.machine, fault.effect) == (machine, effect))
    }

    fn draw_end(&self) -> u64 {
        now() + log_uniform(&mut self.rng.borrow_mut(), 200 * MS, 15 * SECOND)
    }

    /// Draws a member, and prefers the leader.
    pub(super) fn draw_victim(&self) -> usize {
        let leader = self.era().leader.get();
        if self.situation().members().contains(&leader) && self.one_in(3) {
            leader
        } else {
            self.any_member()
        }
    }

    /// Stops all members at once. Each may come back late, damaged, wiped, or with another clock.
    pub(super) fn cause_accident(self: &Rc<Self>) {
        let damages = Vec::from_iter(Fault::ALL.into_iter().filter(|fault| fault.damages()));
        for host in self.situation().members() {
            let faults = [Fault::ClockStep, Fault::Wipe, self.pick(&damages), self.pick(&damages)];
            let fault = self.pick(&faults);
            if !self.is_excluded(Event::Fault(fault)) {
                self.inject(fault, host);
            }
            self.crash(host);
            if self.one_in(4) {
                self.faults.borrow_mut().push(Active {
                    machine: host,
                    effect: Effect::Down,
                    until: u64::MAX,
                });
            }
        }
    }

    /// Returns false if the fault has found no target.
    pub(super) fn inject(self: &Rc<Self>, fault: Fault, host: usize) -> bool {
        let (members, leader) = (self.situation().members(), self.era().leader.get());
        let until = self.draw_end();
        self.note(format_args!("fault: {fault:?} at m{host} for {} ms", (until - now()) / MS));
        let add = |machine, effect| self.faults.borrow_mut().push(Active { machine, effect, until });
        // Machines often share their storage.
        let disks = if self.one_in(4) { members.clone() } else { vec![host] };
        match fault {
            Fault::Crash => self.take_down(host),
            Fault::CrashAll => {
                members.iter().for_each(|host| self.take_down(*host));
                self.restart_http_proxy();
            }
            Fault::CrashInDrain | Fault::CrashAtSync => {
                let kind = if fault == Fault::CrashInDrain {
                    Trigger::Send
                } else {
                    self.pick(&[Trigger::Disk, Trigger::Name])
                };
                self.process(host).inspect(|process| process.kill_after(Some((kind, self.below(6)))));
                add(host, Effect::Armed);
            }
            Fault::RestartStorm => {
                add(host, Effect::Storm);
                self.crash(host);
            }
            Fault::SyncFails => {
                self.machines[host]
                    .conditions(|conditions| conditions.failing = Some((FileOperation::Sync, 0)));
                self.host(host).had_failing_sync = true;
                add(host, Effect::Armed);
            }
            Fault::Pause => add(host, Effect::Paused),
            Fault::SlowCpu => add(host, Effect::SlowCpu),
            Fault::Throttle => add(host, Effect::Throttled),
            Fault::SlowDisk => disks.into_iter().for_each(|host| add(host, Effect::SlowDisk)),
            Fault::StuckDisk => disks.into_iter().for_each(|host| add(host, Effect::StuckDisk)),
            Fault::FullDisk => disks.into_iter().for_each(|host| self.fill_disk(host)),
            Fault::ClockStep | Fault::ClockStrobe => {
                let max = if fault == Fault::ClockStep { 7200 * SECOND } else { SECOND };
                self.machines[host].conditions(|conditions| {
                    conditions.wall_offset = conditions.wall_offset + max - self.below(2 * max)
                });
            }
            Fault::MoveLeader => {
                let Some(target) = self.host(self.any_member()).id else { return false };
                self.spawn(async move |run| drop(run.ask(leader, Request::MoveLeader { target }).await));
            }
            Fault::Reset => {
                let peers = self.machines.iter().filter(|_| self.one_in(2));
                peers.for_each(|peer| self.machines[host].reset_connections(peer));
            }
            Fault::IsolateLeader => self.cut(|from, to| from == leader || to == leader, until),
            Fault::IsolateOne => self.cut(|from, to| from == host || to == host, until),
            Fault::HalfOpen if self.one_in(2) => {
                // Two members of etcd notice that only through TCP's keepalives.
                let is_etcd = |host| self.host(host).release == Release::Etcd;
                for peer in (0..OFFICE).filter(|peer| !is_etcd(host) || !is_etcd(*peer)) {
                    self.machines[host].silence_connections(&self.machines[peer]);
                }
                self.era().hindered_at.set(now());
            }
            Fault::HalfOpen => self.cut(|_, to| to == host, until),
            Fault::NonTransitive => {
                let other = self.any_member();
                self.cut(|from, to| [(host, other), (other, host)].contains(&(from, to)), until);
            }
            Fault::Swizzle => {
                for host in members.into_iter().filter(|_| self.one_in(2)) {
                    self.cut(|from, to| from == host || to == host, self.draw_end());
                }
            }
            // TCP makes a clog out of a short partition.
            Fault::Partition | Fault::OneWay | Fault::Clog => {
                let side: Vec<bool> = (0..OFFICE).map(|machine| machine == host || self.one_in(3)).collect();
                let until = if fault == Fault::Clog { until.min(now() + SECOND) } else { until };
                self.cut(|from, to| side[from] != side[to] && (side[from] || fault != Fault::OneWay), until);
            }
            _ if !self.damage(host, fault) => return false,
            // A member finds most damage only when it starts.
            _ if self.one_in(4) => {}
            _ => self.take_down(host),
        }
        self.apply_faults();
        true
    }

    fn take_down(&self, host: usize) {
        self.crash(host);
        if self.one_in(2) {
            self.faults.borrow_mut().push(Active {
                machine: host,
                effect: Effect::Down,
                until: self.draw_end(),
            });
        }
    }

    /// Lets another program take nearly all free space. That lasts longer than other faults.
    pub(super) fn fill_disk(&self, host: usize) {
        self.host(host).has_asked_for_space &= self.is_affected(host, Effect::FullDisk);
        let left = self.plan.scale * self.pick(&[0, 8 << 10, 64 << 10, 512 << 10]);
        self.machines[host].volume(|volume| volume.occupied += volume.free().saturating_sub(left));
        self.had_full_disk.set(true);
        let until = now() + self.below(40 * SECOND);
        self.faults.borrow_mut().push(Active { machine: host, effect: Effect::FullDisk, until });
    }

    /// Cuts links between members and proxies. Clients reach all machines.
    pub(super) fn cut(&self, is_cut: impl Fn(usize, usize) -> bool, until: u64) {
        let links = (0..OFFICE).flat_map(|from| (0..OFFICE).map(move |to| (from, to)));
        let links = links.filter(|(from, to)| from != to && is_cut(*from, *to));
        self.faults.borrow_mut().extend(links.map(|(machine, to)| Active {
            machine,
            effect: Effect::CutTo(to),
            until,
        }));
    }

    pub(super) fn end_faults(&self, has_ended: impl Fn(&Active) -> bool) {
        if self
            .faults
            .borrow()
            .iter()
            .any(|fault| matches!(fault.effect, Effect::CutTo(_) | Effect::Paused | Effect::StuckDisk))
        {
            self.era().hindered_at.set(now());
        }
        let ended: Vec<_> = self.faults.borrow_mut().extract_if(.., |fault| has_ended(fault)).collect();
        if !ended.is_empty() {
            let names: Vec<_> =
                ended.iter().map(|fault| format!("m{} {:?}", fault.machine, fault.effect)).collect();
            self.note(format_args!("over: {}", names.join(", ")));
        }
        self.apply_faults();
    }

    pub(super) fn apply_faults(&self) {
        let usual = &self.plan.conditions;
        for (index, machine) in self.machines.iter().enumerate() {
            let has = |effect| self.is_affected(index, effect);
            let slowed = |latency: Latency, effect| Latency {
                max: latency.max * if has(effect) { 20 } else { 1 },
                ..latency
            };
            machine.set_paused(has(Effect::Paused));
            machine.volume(|volume| volume.occupied *= u64::from(has(Effect::FullDisk)));
            machine.conditions(|conditions| {
                conditions.preemption = slowed(usual.preemption, Effect::SlowCpu);
                conditions.sync = slowed(usual.sync, Effect::SlowDisk);
                conditions.hanging =
                    if has(Effect::StuckDisk) { FileOperation::SYNCS.into() } else { Vec::new() };
                conditions.failing = conditions.failing.filter(|_| has(Effect::Armed));
                conditions.window = if has(Effect::Throttled) { THROTTLED_WINDOW } else { usual.window };
            });
            if index < HOSTS && !has(Effect::Armed) && !has(Effect::Storm) {
                self.process(index).inspect(|process| process.kill_after(None));
            }
            for (to, peer) in self.machines.iter().enumerate() {
                machine.set_cut(
                    peer,
                    has(Effect::CutTo(to))
                        || index == LAB && to < HOSTS
                        || index >= HOSTS && to < HOSTS && self.is_wiped_founder(to),
                );
            }
        }
    }

    /// The guarantees exclude the requests to such a member, so clients do not reach it.
    fn is_wiped_founder(&self, host: usize) -> bool {
        let state = self.host(host);
        state.harm == Harm::Wiped && state.founders.as_ref().is_some_and(|(hosts, _)| hosts.len() == 1)
    }
}
