//! Injects faults, and keeps the machines' conditions in line with the faults that are active.

use std::rc::Rc;

use cairn_core::api::Request;
use cairn_machine::world::now;
use cairn_machine::{FileOperation, Trigger};
use cairn_sim::fault::Fault;
use cairn_sim::random::log_uniform;
use cairn_sim::time::{Latency, MS, SECOND};

use super::faults::Active;
use super::{LAB, OFFICE, Run};
use crate::judge::Excuse;
use crate::plan::{Event, Release};
use cairn_sim::judge::{Effect, HOSTS, Harm};

const THROTTLED_WINDOW: u64 = 4096;
/// The duration of a file operation on a slow disk, other than a sync.
const SLOW_ACCESS: Latency = Latency { min: MS / 10, max: 2 * MS, outliers: 5, outlier_max: 100 * MS };

impl Run {
    fn draw_end(&self) -> u64 {
        now() + log_uniform(&mut self.dice.rng(), 200 * MS, 15 * SECOND)
    }

    /// Draws a member, and prefers the leader.
    pub(super) fn draw_victim(&self) -> usize {
        let leader = self.era().leader.get();
        if self.situation().members().contains(&leader) && self.dice.one_in(3) {
            leader
        } else {
            self.any_member()
        }
    }

    /// Stops all members at once. Each may come back late, damaged, wiped, or with another clock.
    pub(super) fn cause_accident(self: &Rc<Self>) {
        let damages = Vec::from_iter(Fault::ALL.into_iter().filter(|fault| fault.damages()));
        for host in self.situation().members() {
            let faults = [Fault::ClockStep, Fault::Wipe, self.dice.pick(&damages), self.dice.pick(&damages)];
            let fault = self.dice.pick(&faults);
            if !self.is_excluded(Event::Fault(fault)) {
                self.inject(fault, host);
            }
            self.crash(host);
            if self.dice.one_in(4) {
                self.faults.add(host, Effect::Down, u64::MAX);
            }
        }
    }

    /// Returns false if the fault has found no target.
    pub(super) fn inject(self: &Rc<Self>, fault: Fault, host: usize) -> bool {
        let (members, leader) = (self.situation().members(), self.era().leader.get());
        let until = self.draw_end();
        self.journal.note(format_args!("fault: {fault:?} at m{host} for {} ms", (until - now()) / MS));
        let add = |machine, effect| self.faults.add(machine, effect, until);
        // Machines often share their storage.
        let mut disks = if self.dice.one_in(4) { members.clone() } else { vec![host] };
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
                    self.dice.pick(&[Trigger::Disk, Trigger::Name])
                };
                self.process(host).inspect(|process| process.kill_after(Some((kind, self.dice.below(6)))));
                add(host, Effect::Armed);
            }
            Fault::RestartStorm | Fault::SyncFails if self.spares_files(host) => return false,
            Fault::RestartStorm => {
                add(host, Effect::Storm);
                self.crash(host);
            }
            Fault::SyncFails => {
                self.fail_file_operation(host);
                add(host, Effect::Armed);
            }
            Fault::Pause => add(host, Effect::Paused),
            Fault::SlowCpu => add(host, Effect::SlowCpu),
            Fault::Throttle => add(host, Effect::Throttled),
            Fault::SlowDisk => disks.into_iter().for_each(|host| self.slow_disk(host, until)),
            Fault::StuckDisk => disks.into_iter().for_each(|host| self.hang_disk(host, until)),
            Fault::FullDisk => {
                disks.retain(|host| !self.spares_files(*host));
                disks.into_iter().for_each(|host| self.fill_disk(host));
            }
            Fault::ClockStep | Fault::ClockStrobe => {
                let max = if fault == Fault::ClockStep { 7200 * SECOND } else { SECOND };
                self.machines[host].conditions(|conditions| {
                    conditions.wall_offset = conditions.wall_offset + max - self.dice.below(2 * max)
                });
            }
            Fault::MoveLeader => {
                let Some(target) = self.host(self.any_member()).id else { return false };
                self.spawn(async move |run| drop(run.ask(leader, Request::MoveLeader { target }).await));
            }
            Fault::Reset => {
                let peers = self.machines.iter().filter(|_| self.dice.one_in(2));
                peers.for_each(|peer| self.machines[host].reset_connections(peer));
            }
            Fault::IsolateLeader => self.cut(|from, to| from == leader || to == leader, until),
            Fault::IsolateOne => self.cut(|from, to| from == host || to == host, until),
            Fault::HalfOpen if self.dice.one_in(2) => self.silence(host),
            Fault::HalfOpen => self.cut(|_, to| to == host, until),
            Fault::NonTransitive => {
                let other = self.any_member();
                self.cut(|from, to| [(host, other), (other, host)].contains(&(from, to)), until);
            }
            Fault::Swizzle => {
                for host in members.into_iter().filter(|_| self.dice.one_in(2)) {
                    self.cut(|from, to| from == host || to == host, self.draw_end());
                }
            }
            // TCP makes a clog out of a short partition.
            Fault::Partition | Fault::OneWay | Fault::Clog => {
                let side: Vec<bool> =
                    (0..OFFICE).map(|machine| machine == host || self.dice.one_in(3)).collect();
                let until = if fault == Fault::Clog { until.min(now() + SECOND) } else { until };
                self.cut(|from, to| side[from] != side[to] && (side[from] || fault != Fault::OneWay), until);
            }
            _ if !self.damage(host, fault) => return false,
            Fault::Wipe if self.journal.excuses(self.is_wiped_founder(host), Excuse::WipedQuorum) => {}
            // A member finds most damage only when it starts.
            _ if self.dice.one_in(4) => {}
            _ => self.take_down(host),
        }
        self.apply_faults();
        true
    }

    /// Makes a member's open connections drop all packets, without a reset.
    pub(super) fn silence(&self, host: usize) {
        // Two members of etcd notice that only through TCP's keepalives.
        let is_etcd = |host| self.host(host).release == Release::Etcd;
        let is_spared =
            |peer| self.journal.excuses(is_etcd(host) && is_etcd(peer), Excuse::EtcdSilentConnection);
        for peer in (0..OFFICE).filter(|peer| *peer != host && !is_spared(*peer)) {
            self.machines[host].silence_connections(&self.machines[peer]);
        }
        self.faults.record_silence();
    }

    fn take_down(&self, host: usize) {
        self.crash(host);
        if self.dice.one_in(2) {
            self.faults.add(host, Effect::Down, self.draw_end());
        }
    }

    /// Makes one of the next file operations of some kind fail.
    fn fail_file_operation(&self, host: usize) {
        let operation = self.dice.pick(&FileOperation::ALL);
        let successes = self.dice.below(self.dice.pick(&[1, 4, 16]));
        self.machines[host].conditions(|conditions| conditions.failing = Some((operation, successes)));
        // A running server rarely needs the other operations, and a start needs all of them.
        let is_frequent = matches!(operation, FileOperation::Write | FileOperation::Sync);
        if self.dice.one_in(if is_frequent { 4 } else { 2 }) {
            self.crash(host);
        }
    }

    /// Slows the syncs, and half of the time all other operations too.
    pub(super) fn slow_disk(&self, host: usize, until: u64) {
        let access = self.dice.one_in(2).then_some(SLOW_ACCESS);
        self.machines[host].conditions(|conditions| conditions.access = access);
        self.faults.add(host, Effect::SlowDisk, until);
    }

    /// Blocks the syncs, all file operations, or those of one kind.
    pub(super) fn hang_disk(&self, host: usize, until: u64) {
        let kind = self.dice.below(3);
        let operations = if kind == 0 || self.spares_files(host) {
            FileOperation::SYNCS.to_vec()
        } else if kind == 1 {
            FileOperation::ALL.to_vec()
        } else {
            vec![self.dice.pick(&FileOperation::ALL)]
        };
        self.journal.note(format_args!("m{host} hangs in {operations:?}"));
        self.machines[host].conditions(|conditions| conditions.hanging.extend(operations));
        self.faults.add(host, Effect::StuckDisk, until);
    }

    /// Cuts links between members and proxies. Clients reach all machines.
    pub(super) fn cut(&self, is_cut: impl Fn(usize, usize) -> bool, until: u64) {
        let links = (0..OFFICE).flat_map(|from| (0..OFFICE).map(move |to| (from, to)));
        for (from, to) in links.filter(|(from, to)| from != to && is_cut(*from, *to)) {
            self.faults.add(from, Effect::CutTo(to), until);
        }
    }

    pub(super) fn end_faults(&self, has_ended: impl Fn(&Active) -> bool) {
        let ended = self.faults.end(has_ended);
        if !ended.is_empty() {
            let names: Vec<_> =
                ended.iter().map(|fault| format!("m{} {:?}", fault.machine, fault.effect)).collect();
            self.journal.note(format_args!("over: {}", names.join(", ")));
        }
        self.apply_faults();
    }

    pub(super) fn apply_faults(&self) {
        let usual = &self.plan.conditions;
        for (index, machine) in self.machines.iter().enumerate() {
            let has = |effect| self.faults.has(index, effect);
            let slowed = |latency: Latency, effect| Latency {
                max: latency.max * if has(effect) { 20 } else { 1 },
                ..latency
            };
            machine.set_paused(has(Effect::Paused));
            machine.volume(|volume| volume.occupied *= u64::from(has(Effect::FullDisk)));
            machine.conditions(|conditions| {
                conditions.preemption = slowed(usual.preemption, Effect::SlowCpu);
                conditions.sync = slowed(usual.sync, Effect::SlowDisk);
                conditions.access = conditions.access.filter(|_| has(Effect::SlowDisk));
                conditions.hanging.retain(|_| has(Effect::StuckDisk));
                conditions.failing = conditions.failing.filter(|_| has(Effect::Armed));
                conditions.window = if has(Effect::Throttled) { THROTTLED_WINDOW } else { usual.window };
            });
            if index < HOSTS && !has(Effect::Armed) && !has(Effect::Storm) {
                self.process(index).inspect(|process| process.kill_after(None));
            }
        }
        self.apply_cuts();
    }

    /// The links follow from the faults and from [`Run::is_wiped_founder`], so a change of either needs this call.
    pub(super) fn apply_cuts(&self) {
        for (index, machine) in self.machines.iter().enumerate() {
            for (to, peer) in self.machines.iter().enumerate() {
                machine.set_cut(
                    peer,
                    self.faults.has(index, Effect::CutTo(to))
                        || index == LAB && to < HOSTS
                        || index >= HOSTS && to < HOSTS && self.is_wiped_founder(to),
                );
            }
        }
    }

    /// The guarantees exclude the requests to such a member, so clients do not reach it.
    pub(super) fn is_wiped_founder(&self, host: usize) -> bool {
        let state = self.host(host);
        state.harm == Harm::Wiped && state.founders.as_ref().is_some_and(|(hosts, _)| hosts.len() == 1)
    }
}
