//! One run: the cluster starts, the copies run under the faults, the faults heal, and the copies must end.
//!
//! **Invariant:** a failure of the program stands only if every member is still running, and serves once the faults have
//! healed.

mod hosts;
mod http;
mod injector;
mod journal;
mod observer;
mod operator;

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;

use cairn_machine::world;
use cairn_sim::time::{MS, SECOND};
use futures::future::{Either, join, join_all, select};

use self::hosts::Hosts;
use self::journal::{Journal, State};
use self::observer::Observer;
use self::operator::Operator;
use crate::error::Error;
use crate::failure::{Culprit, Failure, Since};
use crate::fault::{Fault, Kind, Plan};
use crate::lab::Lab;
use crate::record::Record;
use crate::tally::Incident;

/// The lab waits for no longer TTL by itself, because a copy that hangs would cost too much CPU time.
pub(crate) const TTL_WAIT_MAX: u64 = 600 * SECOND;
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
    hosts: RefCell<Hosts<'a>>,
    operator: Operator,
}

/// All copies have ended, or the run has failed.
struct Ended;

impl<'a> Run<'a> {
    fn new(lab: &'a Lab, seed: u64) -> Self {
        let journal = Journal::new(lab);
        let hosts = RefCell::new(Hosts::new(lab, seed, journal.clone()));
        let operator = Operator::new(lab, hosts::machine(seed, operator::ADDRESS));
        Self { lab, journal, hosts, operator }
    }

    async fn perform(self, faults: &[Fault]) -> Record {
        if self.prepare().await.is_ok() {
            self.exercise(faults).await;
            let now = self.journal.now();
            self.journal.with(|state| state.record.ended_at = now);
            self.hosts.borrow_mut().stop_copies();
            self.journal.with(|state| state.record.tally.refusals = self.hosts.borrow().refusals());
            if let Some(failure) = self.unfit_program().filter(|_| faults.is_empty()) {
                self.journal.fail(failure);
            }
            if let Err(failure) = self.inspect().await {
                self.journal.fail(failure);
            }
        }
        self.hosts.borrow().power_off();
        self.operator.power_off();
        // The journal's tasks still have to record the last output.
        world::sleep(MS).await;
        self.journal.with(|state| std::mem::take(&mut state.record))
    }

    /// Starts the cluster, and writes the initial keys.
    async fn prepare(&self) -> Result<(), Ended> {
        for member in self.lab.members() {
            self.hosts.borrow_mut().start(member);
        }
        self.demand(self.operator.await_service()).await?;
        for (key, value) in &self.lab.options.put {
            self.demand(self.operator.put(key, value)).await?;
        }
        Ok(())
    }

    /// Runs the copies until they end or hang.
    async fn exercise(&self, faults: &[Fault]) {
        self.journal.with(|state| state.origin = Some(world::now()));
        self.observe();
        let injections = join_all(faults.iter().map(|fault| self.inject(*fault)));
        for copy in self.lab.copies() {
            self.hosts.borrow_mut().start(copy);
        }
        let surroundings = join(injections, self.supervise());
        select(pin!(self.conclude()), pin!(surroundings)).await;
    }

    fn observe(&self) {
        // An empty store has revision 1.
        let next_revision = 2 + self.lab.options.put.len() as i64;
        let observer = Observer::new(self.journal.clone(), self.operator.clone(), next_revision);
        for member in self.lab.members() {
            madsim::task::spawn_local(observer.clone().follow_member(member));
        }
        for copy in self.lab.copies() {
            let tap = self.hosts.borrow().tap(copy);
            madsim::task::spawn_local(observer.clone().follow_copy(copy, self.lab.members(), tap));
        }
    }

    /// Waits for the end of the faults, and then for that of the copies. An aimed fault may start at any time.
    async fn conclude(&self) -> Result<(), Ended> {
        loop {
            self.unless_ended(self.journal.until(|state| state.open_faults == 0)).await?;
            let disturbance = self.journal.until(|state| state.open_faults > 0);
            if let Either::Right((result, _)) = select(pin!(disturbance), pin!(self.await_copies())).await {
                return result;
            }
        }
    }

    async fn await_copies(&self) -> Result<(), Ended> {
        let had_faults = self.journal.with(|state| !state.record.faults.is_empty());
        let mut since = Since::Start;
        if had_faults {
            // The copies are not responsible for the time that the cluster needs to recover.
            self.demand(self.operator.await_service()).await?;
            since = Since::Recovery;
        }
        if let Some(time) = self.lab.options.run_for {
            if had_faults {
                self.wait_patiently(RECOVERY).await?;
            }
            self.wait_until(time).await?;
            self.hosts.borrow().terminate_copies();
            since = Since::Sigterm;
        }
        let timeout = self.wait_patiently(self.lab.options.timeout).await?;
        let copies = self.journal.with(|state| state.unfinished.iter().copied().collect());
        self.journal.fail(Failure::Hangs { copies, timeout, since });
        Ok(())
    }

    /// Waits for a duration, and for the delays that a correct program cannot avoid. Returns the sum.
    async fn wait_patiently(&self, duration: u64) -> Result<u64, Ended> {
        let start = self.journal.now();
        // A lease with a longer TTL may appear during the wait.
        loop {
            let total = duration + self.journal.with(|state| unavoidable_delay(&state.record));
            if self.journal.now() >= start + total {
                return Ok(total);
            }
            self.wait_until(start + total).await?;
        }
    }

    /// Returns the reason if a run without faults shows that the program does not work in the lab at all.
    fn unfit_program(&self) -> Option<Failure> {
        let run_for = self.lab.options.run_for;
        self.journal.with(|state| match &state.record.failure {
            Some(_) => None,
            // Only the supervisor has kept these copies going.
            None if state.record.tally.of(Incident::Restart) > 0
                && state.record.tally.of(Incident::Response) == 0
                && !state.has_succeeded =>
            {
                Some(Failure::NeverSucceeds)
            }
            // A daemon has worked until SIGTERM, whatever its exit code is.
            None if state.has_sent_sigterm => None,
            None if !state.has_succeeded => Some(Failure::NeverSucceeds),
            None if run_for.is_some_and(|time| state.record.ended_at < time) => Some(Failure::EndsEarly),
            None => None,
        })
    }

    /// Heals all faults, makes sure that the cluster is not the cause of a failure, and reads the store.
    async fn inspect(&self) -> Result<(), Failure> {
        let culprit = self.journal.with(|state| state.record.failure.as_ref().map(Failure::culprit));
        if culprit.is_some_and(|culprit| culprit != Culprit::Program) {
            return Ok(());
        }
        self.hosts.borrow_mut().heal_all();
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
        match select(pin!(self.journal.until(State::has_ended)), pin!(step)).await {
            Either::Left(_) => Err(Ended),
            Either::Right((value, _)) => Ok(value),
        }
    }
}

/// Returns how long a correct program may stand still after the faults have healed.
fn unavoidable_delay(record: &Record) -> u64 {
    // TCP doubles its pauses during a partition, so a connection may stay silent for as long again.
    let partitions =
        record.faults.iter().filter(|fault| matches!(fault.kind, Kind::PartitionCopy | Kind::DropReplies));
    let silence =
        |host| partitions.clone().filter(|fault| fault.host == host).map(|fault| fault.duration).sum();
    let backoff: u64 = partitions.clone().map(|fault| silence(fault.host)).max().unwrap_or(0);
    // A lock or a leadership is free only when the lease of its dead holder has expired.
    let ttl = record.tally.ttls.range(..=TTL_WAIT_MAX).last().unwrap_or(&0);
    backoff + ttl
}
