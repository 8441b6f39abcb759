//! One run: the cluster starts, the copies run under the faults, the faults heal, and the copies must end.
//!
//! **Invariant:** a failure of the program stands only if every member is still running, and serves once the faults have
//! healed.

mod hosts;
mod journal;
mod operator;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;

use cairn_machine::{Exit, world};
use cairn_sim::time::{MS, SECOND};
use futures::future::{Either, select};

use self::hosts::Hosts;
use self::journal::{Journal, State};
use self::operator::Operator;
use crate::error::Error;
use crate::failure::{Culprit, Failure, Since};
use crate::fault::{Fault, Kind, Plan};
use crate::lab::Lab;
use crate::record::Record;

/// A daemon gets this time after the last fault, before SIGTERM.
const RECOVERY: u64 = 10 * SECOND;

/// Simulates a plan.
pub(crate) fn run(lab: &Lab, plan: &Plan) -> Result<Record, Error> {
    let simulate = || world::run(plan.seed, async || Run::new(lab, plan.seed).perform(&plan.faults.0).await);
    match catch_unwind(AssertUnwindSafe(simulate)) {
        Ok((record, trace)) => Ok(Record { trace, ..record }),
        Err(panic) => {
            let literal = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let message = literal.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
            Err(Error::Simulator { seed: plan.seed, message })
        }
    }
}

struct Run<'a> {
    lab: &'a Lab,
    journal: Journal,
    hosts: Hosts<'a>,
    operator: Operator,
}

/// All copies have ended, or the run has failed.
struct Ended;

impl<'a> Run<'a> {
    fn new(lab: &'a Lab, seed: u64) -> Self {
        let journal = Journal::new(lab.copies(), lab.options.allow_exit.clone());
        let hosts = Hosts::new(lab, seed, journal.clone());
        let operator = Operator::new(lab, hosts::machine(seed, operator::ADDRESS));
        Self { lab, journal, hosts, operator }
    }

    async fn perform(mut self, faults: &[Fault]) -> Record {
        if self.prepare().await.is_ok() {
            let (Ok(()) | Err(Ended)) = self.exercise(faults).await;
            let now = self.journal.now();
            self.journal.with(|state| state.record.ended_at = now);
            self.hosts.stop_copies();
            if let Some(failure) = self.unfit_program().filter(|_| faults.is_empty()) {
                self.journal.fail(failure);
            }
            if let Err(failure) = self.inspect().await {
                self.journal.fail(failure);
            }
        }
        self.hosts.power_off();
        self.operator.power_off();
        // The journal's tasks still have to record the last output.
        world::sleep(MS).await;
        self.journal.with(|state| std::mem::take(&mut state.record))
    }

    /// Starts the cluster, and writes the initial keys.
    async fn prepare(&mut self) -> Result<(), Ended> {
        for member in self.lab.members() {
            self.hosts.start(member);
        }
        self.demand(self.operator.await_service()).await?;
        for (key, value) in &self.lab.options.put {
            self.demand(self.operator.put(key, value)).await?;
        }
        Ok(())
    }

    /// Runs the copies until they end or hang.
    async fn exercise(&mut self, faults: &[Fault]) -> Result<(), Ended> {
        self.journal.with(|state| state.origin = Some(world::now()));
        for copy in self.lab.copies() {
            self.hosts.start(copy);
        }
        self.inject(faults).await?;
        let mut stop_at = self.lab.options.run_for;
        if !faults.is_empty() {
            // The copies are not responsible for the time that the cluster needs to recover.
            self.demand(self.operator.await_service()).await?;
            stop_at = stop_at.map(|time| time.max(self.journal.now() + RECOVERY));
        }
        if let Some(time) = stop_at {
            self.wait_until(time).await?;
            self.hosts.terminate_copies();
        }
        let injected = self.journal.with(|state| state.record.faults.clone());
        // TCP doubles its pauses during a partition, so a connection may stay silent for as long again.
        let partitions =
            injected.iter().filter(|fault| matches!(fault.kind, Kind::PartitionCopy | Kind::DropReplies));
        let backoff = partitions.map(|fault| fault.duration).max().unwrap_or(0);
        let timeout = self.lab.options.timeout + backoff;
        self.wait_until(self.journal.now() + timeout).await?;
        let copies = self.journal.with(|state| state.unfinished.iter().copied().collect());
        let since = match stop_at {
            Some(_) => Since::Sigterm,
            None if injected.is_empty() => Since::Start,
            None => Since::Recovery,
        };
        self.journal.fail(Failure::Hangs { copies, timeout, since });
        Ok(())
    }

    /// Returns the reason if a run without faults shows that the program does not work in the lab at all.
    fn unfit_program(&self) -> Option<Failure> {
        let run_for = self.lab.options.run_for;
        self.journal.with(|state| match &state.record.failure {
            Some(Failure::Exited { copy, exit: exit @ Exit::Code(_) })
                if self.hosts.has_refused_udp(*copy) =>
            {
                Some(Failure::NeedsUdp { copy: *copy, exit: exit.clone() })
            }
            Some(_) => None,
            // A daemon has worked until SIGTERM, whatever its exit code is.
            None if state.has_sent_sigterm => None,
            None if !state.has_succeeded => Some(Failure::NeverSucceeds),
            None if run_for.is_some_and(|time| state.record.ended_at < time) => Some(Failure::EndsEarly),
            None => None,
        })
    }

    /// Starts and heals the faults at their times.
    async fn inject(&mut self, faults: &[Fault]) -> Result<(), Ended> {
        let mut times: Vec<u64> = faults.iter().flat_map(|fault| [fault.at, fault.end()]).collect();
        times.sort_unstable();
        times.dedup();
        let mut active = Vec::new();
        for time in times {
            self.wait_until(time).await?;
            for fault in faults.iter().filter(|fault| fault.at == time) {
                match fault.host {
                    Some(_) if fault.kind == Kind::PartitionMember && self.lab.options.members == 1 => {}
                    Some(host) if self.hosts.is_in_use(host) => {
                        self.journal.with(|state| state.record.faults.push(*fault));
                        active.push(*fault);
                    }
                    Some(_) => {}
                    None => self.start_compaction(*fault),
                }
            }
            // A fault without a duration must take effect before it heals.
            self.hosts.apply(&active);
            active.retain(|fault| fault.end() > time);
            self.hosts.apply(&active);
        }
        Ok(())
    }

    /// The compaction has a task of its own, so that it delays no other fault.
    fn start_compaction(&self, fault: Fault) {
        let operator = self.operator.clone();
        let journal = self.journal.clone();
        madsim::task::spawn_local(async move {
            let record = |state: &mut State| {
                if !state.has_ended() {
                    state.record.faults.push(fault);
                }
            };
            operator.compact(|| journal.with(record)).await;
        });
    }

    /// Heals all faults, makes sure that the cluster is not the cause of a failure, and reads the store.
    async fn inspect(&mut self) -> Result<(), Failure> {
        let culprit = self.journal.with(|state| state.record.failure.as_ref().map(Failure::culprit));
        if culprit.is_some_and(|culprit| culprit != Culprit::Program) {
            return Ok(());
        }
        self.hosts.apply(&[]);
        self.operator.await_service().await?;
        match self.operator.read_store().await {
            Ok(store) => self.journal.with(|state| state.record.store = Some(store)),
            Err(failure) if culprit.is_none() && self.lab.options.check.is_some() => return Err(failure),
            // No check will run, so the verdict does not need the store.
            Err(_) => {}
        }
        Ok(())
    }

    async fn wait_until(&self, time: u64) -> Result<(), Ended> {
        self.unless_ended(world::sleep(time.saturating_sub(self.journal.now()))).await
    }

    /// Waits for a step whose failure ends the run.
    async fn demand(&self, step: impl Future<Output = Result<(), Failure>>) -> Result<(), Ended> {
        self.unless_ended(step).await?.map_err(|failure| {
            self.journal.fail(failure);
            Ended
        })
    }

    async fn unless_ended<T>(&self, step: impl Future<Output = T>) -> Result<T, Ended> {
        match select(pin!(self.journal.end()), pin!(step)).await {
            Either::Left(_) => Err(Ended),
            Either::Right((value, _)) => Ok(value),
        }
    }
}
