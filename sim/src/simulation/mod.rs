//! A simulation run: creates the parts, and dispatches events to them.

mod aimed;
mod audits;
mod availability;
mod costs;
pub(crate) mod experiments;
mod half_failures;
mod learners;
mod liveness;
mod majorities;
mod recovery;
mod report;
mod retention;
mod shrinking;
#[cfg(test)]
mod tests;

use cairn_checkers::{Verdicts, Violation};
use cairn_core::api::Request;
use cairn_core::cluster::Cluster as Membership;
use cairn_core::node::{Input, Shortage, bootstrap_batch};
use cairn_core::types::MemberId;

pub use self::report::Report;
use crate::checks::{Checks, history};
use crate::clients::{Clients, Requests, Watchers};
use crate::cluster::{Cluster, DamagePolicy, ToClient};
use crate::coverage::Activity;
use crate::history::Reply;
use crate::kinds;
use crate::nemesis::{self, Nemesis, Targets};
use crate::operator::{self, Operator};
use crate::options::{Branch, Options};
use crate::search::Observer;
use crate::world::recording::Recording;
use crate::world::runtime::Runtime;
use crate::world::{Event, FaultEvent, World};

/// One seed in this many also runs the slow search for a linearization.
const SEARCH_ONE_IN: u64 = 16;

/// Runs a simulation to its end, or to its first violation.
pub fn run(options: Options) -> Report {
    run_recorded(options, None)
}

/// Runs a simulation, and stores the data for an HTML report in `recording`.
pub(crate) fn run_recorded(options: Options, recording: Option<Recording>) -> Report {
    Runtime::run(options.seed, |runtime| {
        crate::planted::plant(options.bug);
        let mut simulation = Simulation::new(World::new(options, runtime, recording));
        if let Err(violation) = simulation.run() {
            simulation.world.fail(violation);
        }
        report::finish(simulation)
    })
}

/// The parts of a run. They do not know about this type, and receive the other parts that they need as
/// parameters.
pub struct Simulation {
    world: World,
    cluster: Cluster,
    checks: Checks,
    requests: Requests,
    clients: Clients,
    watchers: Watchers,
    nemesis: Nemesis,
    operator: Operator,
    observer: Option<Observer>,
    /// The results of the checks of the whole history.
    history_verdicts: Verdicts,
}

impl Simulation {
    /// Bootstraps a cluster and schedules the first events of each part.
    fn new(mut world: World) -> Self {
        let initial: Vec<(String, Vec<String>)> = (0..world.options.members)
            .map(|i| (format!("m{i}"), vec![format!("http://10.1.0.{}:2380", i + 1)]))
            .collect();
        let founders = Membership::from_initial("sim", &initial).expect("the list is well formed");
        let (batch, start) = bootstrap_batch(&founders);
        let checks = Checks::new(&world.options, start.index);
        let mut cluster = Cluster::new(world.options.seed, founders.clone());
        for member in founders.members() {
            cluster.create(&mut world, &checks.model, member.id, member.name.clone(), &batch, start);
        }
        Self {
            cluster,
            checks,
            requests: Requests::default(),
            clients: Clients::start(&mut world),
            watchers: Watchers::start(&mut world),
            nemesis: Nemesis::start(&mut world),
            operator: Operator::start(&mut world),
            observer: None,
            history_verdicts: Verdicts::default(),
            world,
        }
    }

    /// Runs the fault phase and the recovery phase, and then checks the whole history.
    fn run(&mut self) -> Result<(), Violation> {
        if let Some(last) = self.world.options.detours.last() {
            self.run_until(last.at())?;
        }
        self.observer = self.world.options.observed.then(Observer::default);
        self.observe(None);
        self.run_until(self.world.faults_end)?;
        nemesis::end_faults(&mut self.world, &mut self.cluster, &self.checks.model);
        recovery::run(self)?;
        let search = self.world.seed.is_multiple_of(SEARCH_ONE_IN);
        history::check(
            &self.requests.history,
            &self.checks.model.replay,
            search,
            &mut self.history_verdicts,
        )?;
        history::check_scripts(&self.clients.script_history, &mut self.history_verdicts)
    }

    /// Handles all events up to the time `end`, or up to the first violation.
    fn run_until(&mut self, end: u64) -> Result<(), Violation> {
        while let Some(event) = self.world.next_event(end) {
            let events = self.world.stats.events;
            if let Some(Branch { event, number }) = self.world.options.branch.filter(|at| at.event == events)
            {
                self.reseed(&[0xb4a2, event, number]);
            }
            if let Event::Fault(FaultEvent::Detour(detour)) = event {
                self.reseed(&[0xde70, detour.micros, detour.number]);
            }
            // Other events change no fact before the next iteration of an event loop.
            let changed = match event {
                Event::Process { member, .. } | Event::Wake { member, .. } => Some(Some(member)),
                Event::Fault(_) | Event::Restart { .. } => Some(None),
                _ => None,
            };
            self.handle(event);
            if let Some(member) = changed {
                self.observe(member);
            }
        }
        self.world.violation.clone().map_or(Ok(()), Err)
    }

    fn reseed(&mut self, choice: &[u64]) {
        self.world.reseed(choice);
        self.cluster.reseed(self.world.seed);
        self.watchers.reseed(self.world.seed);
    }

    /// Updates the abstract state of one member or of all members, during the faults of an observed run.
    fn observe(&mut self, only: Option<MemberId>) {
        let Some(observer) = self.observer.as_mut().filter(|_| self.world.faults_enabled) else { return };
        for member in self.cluster.members.values().filter(|member| only.is_none_or(|id| id == member.id)) {
            observer.observe(&self.world, &self.cluster, member);
        }
    }

    fn run_for(&mut self, duration: u64) -> Result<(), Violation> {
        self.run_until(self.world.now + duration)
    }

    /// Sends a request to a member as the operator, and returns the operation's number.
    fn send_as_operator(&mut self, id: MemberId, request: Request) -> u64 {
        self.requests.send_as_operator(&mut self.world, &mut self.cluster, id, request)
    }

    fn damage_policy(&self) -> DamagePolicy {
        DamagePolicy {
            membership_index: self.checks.membership_index,
            last_replacement: self.operator.last_replacement,
        }
    }

    fn handle(&mut self, event: Event) {
        let damage_policy = self.damage_policy();
        let Self { world, cluster, checks, requests, clients, watchers, nemesis, operator, .. } = self;
        match event {
            Event::Process { member, boot } => self.iterate(member, boot, false),
            Event::Wake { member, boot } => self.iterate(member, boot, true),
            Event::Feed { member, boot, input } => {
                if matches!(
                    input,
                    Input::StorageFull
                        | Input::DatabaseSpace { has_reserve: false }
                        | Input::LogSpace { shortage: Shortage::Log }
                ) {
                    checks.space.note_full_disk(member);
                    cluster.note_activity(world, member, Activity::NoSpace);
                }
                cluster.feed(world, member, boot, input);
            }
            Event::LogDone { member, boot } => cluster.finish_log_job(world, member, boot),
            Event::StorageDone { member, boot } => cluster.finish_storage_job(world, member, boot),
            Event::ReadDone { member, boot, running, request, task } => {
                if let Some(reply) = cluster.finish_read(world, (member, boot), running, request, *task) {
                    self.deliver_reply(member, request, reply);
                }
            }
            Event::JobDone { member, boot, running, job } => {
                cluster.finish_job(world, (member, boot), running, *job)
            }
            Event::Restart { member } => cluster.start(world, &checks.model, member),
            Event::Stop { member, boot } => cluster.stop_removed(world, member, boot),

            Event::Deliver { from, to, epoch, message } => cluster.deliver(world, from, to, epoch, message),
            Event::Straggler(straggler) => cluster.deliver_straggler(world, *straggler),
            Event::Transmit { from, to } => cluster.network.transmit(world, (from, to)),
            Event::Snapshot { from, boot, to, header, view } => {
                cluster.finish_snapshot(world, (from, boot), to, header, &view)
            }

            Event::ClientNext { client } => {
                clients.send_next(world, cluster, requests, &checks.model, client)
            }
            Event::ClientTimeout { client, number } => {
                requests.abandon(world, cluster, number);
                clients.complete(world, client, number, None);
            }
            Event::WatchOpen { watcher } => watchers.open(world, cluster, requests, &checks.model, watcher),
            Event::WatchPoll { watcher } => watchers.poll(world, cluster, watcher),

            Event::ChangeMembership => operator::change_randomly(world, cluster, requests, damage_policy),
            Event::Reconcile => operator.reconcile(world, cluster, requests, &checks.model),

            Event::Fault(event) => {
                let leases = &mut checks.leases;
                nemesis.handle(&mut Targets { world, cluster, requests, leases, damage_policy }, event);
            }
        }
    }

    /// Runs one iteration of a process's event loop, and routes its replies and watch responses to the
    /// clients.
    fn iterate(&mut self, id: MemberId, boot: u64, is_wakeup: bool) {
        let observer = self.observer.as_mut().filter(|_| self.world.faults_enabled);
        let inbox = self
            .cluster
            .members
            .process(id)
            .filter(|_| observer.is_some())
            .map(|process| &process.event_loop.inbox);
        let inputs = Vec::from_iter(inbox.into_iter().flatten().map(kinds::of_input));
        let Some(outputs) = self.cluster.poll(&mut self.world, &mut self.checks, (id, boot), is_wakeup)
        else {
            return;
        };
        if let Some(observer) = observer {
            observer.happened.extend(inputs.into_iter().chain(outputs.iter().map(kinds::of_output)));
        }
        if let Some(process) = self.cluster.members.process(id) {
            self.watchers.note_snapshots(process, &outputs);
        }
        for output in outputs {
            let Self { world, cluster, checks, watchers, .. } = self;
            match cluster.perform(world, id, output) {
                None => {}
                Some(ToClient::Reply { request, reply }) => self.deliver_reply(id, request, reply),
                Some(ToClient::Watch { stream, batch }) => {
                    for response in batch.responses() {
                        watchers.receive(world, cluster, &checks.model, (id, stream), &response);
                    }
                }
                Some(ToClient::CloseWatch { stream }) => {
                    if let Some(process) = cluster.members.process_mut(id) {
                        watchers.closed_by_member(world, process, stream);
                    }
                }
            }
            if self.world.has_failed() {
                return;
            }
        }
        if let Some(process) = self.cluster.members.process_mut(id) {
            process.schedule_wakeup(&mut self.world);
        }
    }

    fn deliver_reply(&mut self, id: MemberId, request: u64, reply: Reply) {
        let Self { world, cluster, checks, requests, clients, .. } = self;
        if let Some(process) = cluster.members.process_mut(id)
            && let Some((client, number, reply)) = requests.receive(world, checks, process, request, reply)
        {
            clients.complete(world, client, number, Some(&reply));
        }
    }
}
