//! The course of a run: the first start, random events with audits between them, and the end of all faults.

use std::rc::Rc;
use std::time::Duration;

use cairn_machine::world::{now, sleep};
use cairn_sim::fault::Fault;
use cairn_sim::random::log_uniform;
use cairn_sim::time::{MS, SECOND};
use madsim::net::NetSim;
use madsim::task::JoinHandle;

use super::audit::REPAIR_PAUSE;
use super::calls::retry;
use super::{OFFICE, Run};
use crate::judge::Excuse;
use crate::pairs::exclusion;
use crate::plan::{Action, Event, Mode, Recovery, Release, Setting, State};
use cairn_sim::judge::{Effect, HOSTS, Harm, Standing};

const MINORITY_ROUNDS: u64 = 4;
const HANDOVER_ROUNDS: u64 = 2;

impl Run {
    pub(super) fn start_machines(self: &Rc<Self>) {
        self.journal.note(format_args!(
            "{} voters, {:?}, {}{}",
            self.plan.voters, self.plan.settings, self.plan.flags, self.plan.cairn_flags
        ));
        NetSim::current().update_config(|config| {
            config.send_latency = Duration::ZERO..Duration::from_nanos(self.plan.latency_max)
        });
        (0..HOSTS).for_each(|host| drop(self.spawn(async move |run| run.supervise(host).await)));
    }

    pub(super) async fn direct(self: &Rc<Self>) {
        self.start_machines();
        if self.plan.is_comparison {
            match self.compare_with_etcd().await {
                Ok(()) => self.journal.report().has_final_checks = true,
                Err(error) => self.journal.fail("equality with etcd", error),
            }
            return;
        }
        self.bootstrap().await;
        self.open_with_accident().await;
        if self.plan.has(Setting::Restored) {
            self.recover(Recovery::Restore).await;
        }
        if self.plan.spares_majority {
            for round in 0..HANDOVER_ROUNDS + MINORITY_ROUNDS {
                self.make_whole().await;
                self.audit().await;
                if round < HANDOVER_ROUNDS {
                    self.afflict_sole_endpoint(round).await;
                } else {
                    self.afflict_minority(round).await;
                }
            }
            self.tempt_with_old_data().await;
            return self.finish().await;
        }
        let mut operator = None;
        for _ in 0..self.plan.events {
            if self.is_converting() && self.dice.one_in(3) {
                self.await_operator(&mut operator).await;
                self.revert_voter().await;
            }
            if self.is_converting() && !self.plan.takes_over && self.dice.one_in(2) {
                self.await_operator(&mut operator).await;
                self.swap_voter().await;
            }
            if self.is_converting() && self.dice.one_in(2) {
                self.await_operator(&mut operator).await;
                operator = Some(self.spawn(async |run| drop(run.convert().await)));
                if self.plan.takes_over {
                    self.await_operator(&mut operator).await;
                }
            }
            self.cause_event(&mut operator).await;
            let pause = log_uniform(&mut self.dice.rng(), 20 * MS, 6 * SECOND);
            if self.dice.one_in(3) {
                self.await_operator(&mut operator).await;
                self.audit_and_reconcile().await;
            }
            self.pass(pause).await;
        }
        self.await_operator(&mut operator).await;
        self.audit().await;
        self.finish().await;
    }

    /// Makes a host one of the first voters of the era's cluster.
    pub(super) fn found(&self, host: usize, founders: &[usize]) {
        let mut state = self.host(host);
        (state.standing, state.founders) = (Standing::Voter, Some((founders.to_vec(), self.era().number)));
    }

    pub(super) async fn bootstrap(self: &Rc<Self>) {
        let founders = Vec::from_iter(0..if self.plan.has(Setting::Grown) { 1 } else { self.plan.voters });
        self.is_in_transition.set(self.plan.origin == Release::Etcd);
        for &host in &founders {
            self.reset_host(host);
            self.found(host, &founders);
            let mut state = self.host(host);
            state.is_enabled = true;
            if self.plan.origin == Release::Etcd || host == 0 || self.dice.one_in(2) {
                state.release = self.plan.origin;
            }
        }
        if self.plan.origin == Release::Current && self.dice.one_in(4) {
            self.inject(Fault::RestartStorm, self.any_member());
            self.pass(2 * SECOND).await;
            self.end_faults(|_| true);
        }
        self.begin_era().await;
        let keys = 1 + self.dice.below(100);
        self.demand("write", 0, async || self.extend_ledger(0, keys).await).await;
        self.demand("snapshot", 0, async || self.save_snapshot(0).await).await;
        if self.plan.origin == Release::Current && self.plan.keeps_log() {
            self.salvage_from_log(0).await;
        }
        if self.dice.one_in(4) {
            self.start_with_defaults().await;
        }
        for host in founders.len()..self.plan.voters.min(3) {
            let add = async || match self.situation().standings[host] {
                Standing::Outside => self.add_member(host, true).await,
                _ => Ok(()),
            };
            self.demand("addition of a member", 0, add).await;
            self.demand("promotion", 0, async || self.reconcile().await).await;
            self.audit().await;
        }
    }

    /// Waits for a new cluster, and starts its clients.
    pub(super) async fn begin_era(self: &Rc<Self>) {
        let host = self.any_member();
        let revision = self.demand("first read", 0, async || self.verify_ledger(host).await).await;
        // The users are older than any key, so a cluster that must have a key must also have them.
        if self.plan.has(Setting::Auth) && self.ledger.borrow().confirmed_before(0).is_empty() {
            self.demand("authentication", 0, async || self.enable_auth(host).await).await;
        }
        self.start_proxies();
        self.start_load(revision);
        self.start_archive_tasks();
        self.audit().await;
    }

    /// Stops the clients and the proxies, and checks their history.
    pub(super) async fn end_era(&self) {
        let era = self.era();
        era.is_over.set(true);
        (HOSTS..=OFFICE).for_each(|machine| self.machines[machine].power_off());
        // The clients' tasks record their last outcomes.
        sleep(MS).await;
        let recording = era.recording.take();
        self.journal.excuses(recording.is_incomplete(), Excuse::UnrecordedChange);
        if let Err(violation) = recording.check() {
            self.journal.fail(&violation.rule, violation.what);
        }
    }

    /// Lets time pass, and ends the faults that are due.
    async fn pass(&self, duration: u64) {
        let end = now() + duration;
        self.is_between_events.set(true);
        while now() < end {
            let next = self.faults.active().iter().map(|fault| fault.until).fold(end, u64::min);
            sleep(next.saturating_sub(now())).await;
            self.end_faults(|fault| fault.until <= now());
        }
        self.is_between_events.set(false);
    }

    async fn await_operator(&self, operator: &mut Option<JoinHandle<()>>) {
        while operator.as_ref().is_some_and(|task| !task.is_finished()) {
            self.pass(100 * MS).await;
        }
    }

    fn modes(&self) -> Vec<Mode> {
        let (situation, era) = (self.situation(), self.era());
        let count =
            |is: &dyn Fn(usize) -> bool| situation.members().into_iter().filter(|host| is(*host)).count();
        let damaged = count(&|host| situation.harms[host] != Harm::None);
        let holds = |state: &&State| match state {
            State::SingleVoter => situation.voters().len() == 1,
            State::Learner => situation.standings.contains(&Standing::Learner),
            State::Restored => era.number > 0,
            State::FullDisk => count(&|host| situation.has(host, Effect::FullDisk)) > 0,
            State::Damaged => damaged > 0,
            State::SeveralDamaged => damaged > 1,
            State::Wiped => count(&|host| situation.harms[host] == Harm::Wiped) > 0,
            State::Partitioned => situation.is_partitioned(),
            State::Backlog => era.floods.get() > 0,
            State::ClocksDiffer => {
                count(&|host| {
                    self.machines[host].conditions(|now| now.wall_offset) != self.plan.conditions.wall_offset
                }) > 0
            }
            State::BucketDown => self.archive.as_ref().is_some_and(|archive| archive.is_down()),
            State::Transition => self.is_in_transition.get(),
            State::PreviousRelease => count(&|host| self.host(host).release == Release::Previous) > 0,
        };
        let states = State::ALL.iter().filter(holds).copied().map(Mode::State);
        self.plan.settings.iter().copied().map(Mode::Setting).chain(states).collect()
    }

    pub(super) fn is_excluded(&self, event: Event) -> bool {
        self.modes().into_iter().any(|mode| exclusion(mode, event).is_some())
    }

    async fn cause_event(self: &Rc<Self>, operator: &mut Option<JoinHandle<()>>) {
        let event = self.plan.choose(&mut self.dice.rng());
        if !matches!(event, Event::Fault(_) | Event::Action(Action::Flood)) {
            self.await_operator(operator).await;
        }
        self.burst();
        sleep(self.dice.below(30 * MS)).await;
        let modes = self.modes();
        if self.is_excluded(event) {
            return;
        }
        self.era().leases.borrow_mut().disturb();
        match event {
            Event::Fault(fault) => {
                let victim =
                    if fault == Fault::IsolateLeader { self.era().leader.get() } else { self.draw_victim() };
                if !self.inject(fault, victim) {
                    return;
                }
                if self.dice.one_in(2) {
                    self.surge(victim);
                }
            }
            Event::Accident => {
                self.cause_accident();
                self.pass(self.dice.below(self.bound())).await;
                self.audit().await;
                self.make_whole().await;
            }
            Event::Recovery(way) => self.recover(way).await,
            Event::Action(action) => {
                let Some(host) = self.target(action) else { return };
                let task = self.spawn(async move |run| drop(run.act(action, host).await));
                if action != Action::Flood {
                    *operator = Some(task);
                }
            }
        }
        self.journal.report().pairs.extend(modes.into_iter().map(|mode| (mode, event)));
    }

    /// After an audit during faults, the operator tries a recovery, and after other audits a start. A cluster without a
    /// promise is then made whole, so that later audits demand something again.
    async fn audit_and_reconcile(self: &Rc<Self>) {
        let is_promised = self.audit().await;
        if !self.situation().is_calm() && !self.is_in_transition.get() {
            // One drill chooses among the copies, and another one uses a single copy.
            self.drill(Recovery::Recover).await;
            if self.dice.one_in(2) {
                self.drill(self.dice.pick(&[
                    Recovery::Export,
                    Recovery::Salvage,
                    Recovery::Salvage,
                    Recovery::CopyDatabase,
                ]))
                .await;
            }
        } else if self.plan.origin == Release::Current {
            self.try_any_mistake(self.any_member()).await;
        }
        if !is_promised {
            self.make_whole().await;
        } else if self.dice.one_in(2) {
            let _ = self.reconcile().await;
        }
    }

    /// Ends all faults and all harm. The cluster must become whole again, by a recovery if the faults have broken its promise.
    pub(super) async fn make_whole(self: &Rc<Self>) {
        self.end_faults(|_| true);
        let serve = async || {
            self.reconcile().await?;
            for host in self.situation().members() {
                self.probe(host).await?;
            }
            Ok(())
        };
        let repair = async || {
            serve().await?;
            self.expose_damage().await
        };
        loop {
            let situation = self.situation();
            let is_unharmed = situation.members().iter().all(|host| situation.harms[*host] == Harm::None);
            if is_unharmed || situation.promise().is_some() {
                self.demand("whole cluster", 90 * SECOND, serve).await;
                return self.demand("end of all damage", REPAIR_PAUSE, repair).await;
            }
            if retry(self.bound() / 2, serve).await.is_ok() && retry(self.bound(), repair).await.is_ok() {
                return;
            }
            self.recover(if self.is_in_transition.get() { Recovery::Restore } else { Recovery::Recover })
                .await;
        }
    }

    /// Makes the cluster whole, completes an upgrade or a conversion, and runs every check.
    pub(super) async fn finish(self: &Rc<Self>) {
        self.make_whole().await;
        self.restart_http_proxy();
        self.demand("end of the conversion", 120 * SECOND, async || self.convert().await).await;
        for host in self.situation().members() {
            if self.host(host).release == Release::Previous {
                let _ = self.act(Action::Restart, host).await;
            }
        }
        self.enable_compression(self.any_member()).await;
        let situation = self.situation();
        assert!(situation.is_calm(), "the final checks need a whole cluster, and not {situation:?}");
        self.audit().await;
        for host in situation.members() {
            let revision = self.demand("read", 0, async || self.verify_ledger(host).await).await;
            self.demand("delivery of all events", 0, async || self.check_recorded(revision)).await;
        }
        self.demand_expiry().await;
        self.audit_archive().await;
        if self.programs.only.is_none() {
            self.audit_upkeep().await;
        }
        self.demand("record of all changes", 0, async || self.check_recording()).await;
        self.end_era().await;
        self.journal.report().has_final_checks = true;
    }
}
