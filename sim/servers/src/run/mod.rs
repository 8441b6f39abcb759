//! One run: its shared state, and the tasks that act on it. `director` orders the phases.
//!
//! All tasks run on one thread, and hold no borrow while they wait.

mod application;
mod audit;
mod calls;
mod comparison;
mod conversion;
mod damage;
mod director;
mod gateway;
mod hosts;
mod leases;
mod ledger;
mod load;
mod locks;
mod membership;
mod minority;
mod mistakes;
mod monitoring;
mod nemesis;
mod operator;
mod proxies;
mod recovery;
mod watchers;

use std::cell::{Cell, RefCell, RefMut};
use std::fmt::Display;
use std::net::Ipv4Addr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use cairn_checkers::Violation;
use cairn_core::rng::Rng;
use cairn_machine::world::{self, now};
use cairn_machine::{Conditions, Machine, Volume};
use cairn_sim::random::pick;
use cairn_sim::time::{MS, SECOND};
use futures::channel::oneshot;
use futures::future::select;
use madsim::task::{AbortHandle, JoinHandle};

use self::hosts::Host;
use self::ledger::Ledger;
use self::load::Recording;
use self::nemesis::Active;
use self::recovery::Backup;
use crate::client::Client;
use crate::plan::{Plan, Release, Setting};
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

/// What a run prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Verbosity {
    /// Only the result.
    Nothing,
    /// Faults, commands, starts and exits.
    Events,
    /// The servers' logs.
    Logs,
    /// Requests and responses.
    Requests,
    /// System calls.
    Calls,
}

struct Run {
    plan: Plan,
    programs: Programs,
    verbosity: Verbosity,
    rng: RefCell<Rng>,
    machines: Vec<Machine>,
    hosts: [RefCell<Host>; OFFICE],
    faults: RefCell<Vec<Active>>,
    era: RefCell<Rc<Era>>,
    ledger: RefCell<Ledger>,
    backup: RefCell<Option<Backup>>,
    /// Whether a disk has been full, which explains NOSPACE.
    had_full_disk: Cell<bool>,
    /// Whether members of etcd may belong to the cluster.
    is_in_transition: Cell<bool>,
    report: RefCell<Report>,
    tasks: RefCell<Vec<AbortHandle>>,
    /// Dropping this sender ends the run.
    alive: Cell<Option<oneshot::Sender<()>>>,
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
    /// When a fault last may have kept running members from connecting.
    hindered_at: Cell<u64>,
    /// The number of floods in progress.
    floods: Cell<u64>,
    recording: RefCell<Recording>,
    leases: RefCell<AbandonedLeases>,
}

/// Runs a seed.
pub fn run(seed: u64, programs: &Programs, verbosity: Verbosity) -> Report {
    let simulate = async || {
        let (alive, failed) = oneshot::channel();
        let run = Rc::new(Run::new(seed, programs.clone(), verbosity, alive));
        select(failed, Box::pin(run.direct())).await;
        run.machines.iter().for_each(Machine::power_off);
        // madsim leaks the tasks that remain at its end, and they hold all volumes.
        run.tasks.take().iter().for_each(AbortHandle::abort);
        world::sleep(MS).await;
        Report { duration: now(), ..run.report.take() }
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
        let (is_over, leader, hindered_at, floods, recording, leases) = Default::default();
        Self {
            number,
            client: Client::start(office, programs),
            is_over,
            leader,
            lone_etcd_led_at: Cell::default(),
            hindered_at,
            floods,
            recording,
            leases,
        }
    }

    /// Returns whether a read that began at `call` may be stale through a fault of etcd: as the only voter, a new leader
    /// serves reads before it has committed an entry.
    fn may_be_stale(&self, call: u64) -> bool {
        self.lone_etcd_led_at.get().is_some_and(|led_at| call < led_at + cairn_sim::time::SECOND)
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
        let (hosts, faults, ledger, backup, had_full_disk, is_in_transition, report, tasks) =
            Default::default();
        let era = RefCell::new(Rc::new(Era::new(0, &machines[OFFICE], &programs)));
        let (rng, alive) = (RefCell::new(Rng::new(seed)), Cell::new(Some(alive)));
        Self {
            plan,
            programs,
            verbosity,
            rng,
            machines,
            hosts,
            faults,
            era,
            ledger,
            backup,
            had_full_disk,
            is_in_transition,
            report,
            tasks,
            alive,
        }
    }

    fn host(&self, host: usize) -> RefMut<'_, Host> {
        self.hosts[host].borrow_mut()
    }

    fn era(&self) -> Rc<Era> {
        self.era.borrow().clone()
    }

    fn situation(&self) -> Situation {
        let mut effects: Vec<_> =
            self.faults.borrow().iter().map(|fault| (fault.machine, fault.effect)).collect();
        for host in 0..HOSTS {
            // A takeover needs free space.
            if effects.contains(&(host, Effect::FullDisk)) && self.awaits_takeover(host) {
                effects.push((host, Effect::Down));
            }
        }
        Situation {
            standings: std::array::from_fn(|host| self.host(host).standing),
            harms: std::array::from_fn(|host| self.host(host).harm),
            effects,
        }
    }

    fn awaits_takeover(&self, host: usize) -> bool {
        self.plan.origin == Release::Etcd && self.host(host).served_at == 0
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
                world::sleep(run.below(pause_max)).await;
                if era.is_over.get() {
                    return;
                }
                step(run, &era).await;
            }
        });
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    fn one_in(&self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        pick(&mut self.rng.borrow_mut(), choices)
    }

    fn any_member(&self) -> usize {
        self.pick(&self.situation().members())
    }

    fn print(&self, level: Verbosity, text: impl Display) {
        if level <= self.verbosity {
            println!("{:10.6} {text}", now() as f64 / SECOND as f64);
        }
    }

    fn note(&self, text: impl Display) {
        self.print(Verbosity::Events, text);
    }

    /// Ends the run with a violation. The caller continues until it waits.
    fn fail(&self, rule: &str, what: impl Display) {
        if self.alive.take().is_some() {
            // The workloads pad their values with dots.
            self.report.borrow_mut().violation =
                Some(Violation::new(rule, what.to_string().replace("....", ""), &[]));
        }
    }
}
