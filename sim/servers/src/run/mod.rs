//! One run, and the tasks that act on it. `director` orders the phases.
//!
//! `dice`, `journal`, `faults`, `Ledger` and `Era` own their state, and do not see the run.
//! All tasks run on one thread, and hold no borrow while they wait.

mod application;
mod archive;
mod audit;
mod calls;
mod comparison;
mod conversion;
mod copies;
mod damage;
mod dice;
mod director;
mod faults;
mod gateway;
mod handover;
mod hosts;
mod journal;
mod leases;
mod ledger;
mod load;
mod locks;
mod lost_volumes;
mod membership;
mod minority;
mod mistakes;
mod monitoring;
mod nemesis;
mod openings;
mod operator;
mod proxies;
mod recovery;
mod revert;
mod space;
#[cfg(test)]
mod tests;
mod watchers;

use std::cell::{Cell, RefCell, RefMut};
use std::net::Ipv4Addr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use cairn_checkers::Violation;
use cairn_core::rng::Rng;
use cairn_machine::world::{self, now};
use cairn_machine::{Conditions, Machine, Volume};
use cairn_sim::time::{MS, SECOND};
use futures::channel::oneshot;
use futures::future::select;
use madsim::task::{AbortHandle, JoinHandle};

use self::archive::Archive;
use self::dice::Dice;
use self::faults::Faults;
use self::hosts::Host;
use self::journal::Journal;
pub use self::journal::Verbosity;
use self::ledger::Ledger;
use self::load::Recording;
use self::recovery::Backup;
use crate::client::Client;
use crate::plan::{Plan, Setting};
use crate::programs::Programs;
use crate::report::Report;
use cairn_sim::judge::{AbandonedLeases, Effect, HOSTS, Situation};

/// The machines of the proxies. The members' machines come before them.
const PROXIES: [usize; 2] = [HOSTS, HOSTS + 1];
/// The machine on which the operator tries recoveries.
const LAB: usize = HOSTS + 2;
/// The machine of the clients and the operator.
const OFFICE: usize = HOSTS + 3;
/// The directory with all files of a member.
const HOME: &str = "/cairn";

/// The file with the login for comparisons with etcd.
const LOGIN_FILE: &str = "/login";

struct Run {
    plan: Plan,
    programs: Programs,
    dice: Dice,
    journal: Journal,
    faults: Faults,
    machines: Vec<Machine>,
    hosts: [RefCell<Host>; OFFICE],
    era: RefCell<Rc<Era>>,
    ledger: RefCell<Ledger>,
    backup: RefCell<Option<Backup>>,
    archive: Option<Rc<Archive>>,
    /// Whether members of etcd may belong to the cluster.
    is_in_transition: Cell<bool>,
    /// Whether the director only lets time pass, so that a new fault disturbs no audit.
    is_between_events: Cell<bool>,
    tasks: RefCell<Vec<AbortHandle>>,
}

/// The life of one cluster, which a recovery ends. The workloads of each era have their own keys.
struct Era {
    number: u64,
    client: Client,
    is_over: Cell<bool>,
    /// The host that has last announced its leadership.
    leader: Cell<usize>,
    /// When a member of etcd last became the leader while it may have been the only voter.
    lone_etcd_led_at: Cell<Option<u64>>,
    /// When the operator last worked on a membership change.
    changed_at: Cell<u64>,
    /// The revision of the last acknowledged write of the ledger.
    ledger_revision: Cell<i64>,
    /// The number of floods in progress.
    floods: Cell<u64>,
    /// When the last flood ended.
    flooded_at: Cell<u64>,
    recording: RefCell<Recording>,
    leases: RefCell<AbandonedLeases>,
}

/// Runs a seed.
pub fn run(seed: u64, programs: &Programs, verbosity: Verbosity) -> Report {
    run_script(seed, programs, verbosity, async |run| run.direct().await)
}

fn run_script(
    seed: u64,
    programs: &Programs,
    verbosity: Verbosity,
    script: impl AsyncFnOnce(&Rc<Run>) + Send,
) -> Report {
    let simulate = async move || {
        let (alive, failed) = oneshot::channel();
        let run = Rc::new(Run::new(seed, programs.clone(), verbosity, alive));
        select(failed, Box::pin(script(&run))).await;
        run.check_renames();
        run.machines.iter().for_each(Machine::power_off);
        run.archive.iter().for_each(|archive| archive.power_off());
        // madsim leaks the tasks that remain at its end, and they hold all volumes.
        run.tasks.take().iter().for_each(AbortHandle::abort);
        world::sleep(MS).await;
        let report = std::mem::take(&mut *run.journal.report());
        Report { duration: now(), ..report }
    };
    match catch_unwind(AssertUnwindSafe(|| world::run(seed, simulate))) {
        Ok((report, trace)) => Report { seed, trace, ..report },
        Err(panic) => {
            let what = panic.downcast_ref::<String>().map_or("a panic", String::as_str);
            Report { seed, violation: Some(Violation::new("simulator", what, &[])), ..Report::default() }
        }
    }
}

impl Era {
    fn new(number: u64, office: &Machine, programs: &Programs) -> Self {
        Self {
            number,
            client: Client::start(office, programs),
            is_over: Cell::default(),
            leader: Cell::default(),
            lone_etcd_led_at: Cell::default(),
            changed_at: Cell::default(),
            ledger_revision: Cell::default(),
            floods: Cell::default(),
            flooded_at: Cell::default(),
            recording: RefCell::default(),
            leases: RefCell::default(),
        }
    }

    /// Returns whether a read that began at `call` may be stale through a fault of etcd: as the only voter, a new leader
    /// serves reads before it has committed an entry.
    fn may_be_stale(&self, call: u64) -> bool {
        self.lone_etcd_led_at.get().is_some_and(|led_at| call < led_at + SECOND)
    }

    fn namespace(&self) -> String {
        format!("era{}/", self.number)
    }
}

impl Run {
    fn new(seed: u64, programs: Programs, verbosity: Verbosity, alive: oneshot::Sender<()>) -> Self {
        let plan = Plan::draw(seed, &programs);
        let mut programs = if plan.has(Setting::FullSize) { programs } else { programs.in_miniature() };
        programs.env.push(("TMPDIR".to_owned(), "/".to_owned()));
        let machine = |index: usize| {
            let conditions =
                Conditions { prints_calls: verbosity == Verbosity::Calls, ..plan.conditions.clone() };
            let address = Ipv4Addr::new(192, 0, 2, 10 + index as u8);
            Machine::new(
                address,
                Volume::new(plan.volume_bytes),
                conditions,
                Rng::derive(seed, &[index as u64]),
            )
        };
        let machines: Vec<Machine> = (0..=OFFICE).map(machine).collect();
        let era = Era::new(0, &machines[OFFICE], &programs);
        let start_archive = || Rc::new(Archive::start(seed, &programs, plan.conditions.clone()));
        let archive = plan.has(Setting::Archive).then(start_archive);
        Self {
            plan,
            programs,
            dice: Dice::new(seed),
            journal: Journal::new(verbosity, alive),
            faults: Faults::default(),
            machines,
            hosts: Default::default(),
            era: RefCell::new(Rc::new(era)),
            ledger: RefCell::default(),
            backup: RefCell::default(),
            archive,
            is_in_transition: Cell::default(),
            is_between_events: Cell::default(),
            tasks: RefCell::default(),
        }
    }

    fn host(&self, host: usize) -> RefMut<'_, Host> {
        self.hosts[host].borrow_mut()
    }

    fn era(&self) -> Rc<Era> {
        self.era.borrow().clone()
    }

    fn situation(&self) -> Situation {
        let mut effects =
            Vec::from_iter(self.faults.active().iter().map(|fault| (fault.machine, fault.effect)));
        for host in 0..HOSTS {
            let has = |effect| self.faults.has(host, effect);
            // A takeover needs free space.
            let needs_space = self.host(host).awaits_takeover;
            // A pending kill or failure may stop the member at any time.
            if has(Effect::Armed) || has(Effect::Storm) || (has(Effect::FullDisk) && needs_space) {
                effects.push((host, Effect::Down));
            }
        }
        Situation {
            standings: std::array::from_fn(|host| self.host(host).standing),
            harms: std::array::from_fn(|host| self.host(host).harm),
            effects,
        }
    }

    fn spawn(self: &Rc<Self>, task: impl AsyncFnOnce(&Rc<Self>) + 'static) -> JoinHandle<()> {
        let run = self.clone();
        let handle = madsim::task::spawn_local(async move { task(&run).await });
        self.tasks.borrow_mut().push(handle.abort_handle());
        handle
    }

    /// Repeats a step until the era ends, with a random pause before each step.
    fn repeat(self: &Rc<Self>, pause_max: u64, mut step: impl AsyncFnMut(&Rc<Self>, &Era) + 'static) {
        let era = self.era();
        self.spawn(async move |run| {
            loop {
                world::sleep(run.dice.below(pause_max)).await;
                if era.is_over.get() {
                    return;
                }
                step(run, &era).await;
            }
        });
    }

    /// A power loss rarely falls between a rename and the next sync, so the rename itself fails the run.
    fn check_renames(&self) {
        // A takeover builds its log in a directory that a crash discards. The rename out of that directory counts.
        let is_staged = |path: &str| path.contains("takeover/") && path.ends_with(".wal");
        for (number, machine) in self.machines.iter().enumerate() {
            for program in ["cairn", "cairnctl"] {
                let paths = machine.unsynced_renames(&self.programs.directory.join(program));
                if let Some(path) = paths.iter().find(|path| !is_staged(path)) {
                    self.journal.fail(
                        "durability",
                        format_args!("m{number}: {program} renamed unsynced data to {path}"),
                    );
                }
            }
        }
    }

    fn any_member(&self) -> usize {
        self.dice.pick(&self.situation().members())
    }
}
