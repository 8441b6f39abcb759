//! Watch clients. Each follows a key range across any number of streams, and checks every response.

use cairn_checkers::Violation;
use cairn_checkers::watch::{Verdict, Watcher as WatchChecker};
use cairn_core::api::{WatchCreateRequest, WatchResponse};
use cairn_core::node::{Input, NodeEvent, Output};
use cairn_core::rng::Rng;
use cairn_core::types::{self, Index, KeyRange, MemberId};

use super::Requests;
use crate::checks::auth::WatchPermission;
use crate::checks::is_fatal;
use crate::cluster::{Cluster, Process};
use crate::coverage::Activity;
use crate::history::convert;
use crate::model::Model;
use crate::random::pick;
use crate::rule::Rule;
use crate::time::{MS, SECOND};
use crate::workload::auth::USERS;
use crate::workload::identity::Identity;
use crate::workload::watch;
use crate::world::{Event, Tag, World};

/// The ID in the response to a progress request.
const NO_WATCHER: i64 = -1;
/// In a recovered cluster, a response may be this late.
const DELAY_MAX: u64 = 5 * SECOND;
/// The size of a crowd, per member.
const CROWD: usize = 16;

#[derive(Debug)]
struct Watcher {
    rng: Rng,
    identity: Identity,
    /// A slow watcher delays its flow-control credits.
    is_slow: bool,
    request: WatchCreateRequest,
    stream: u64,
    /// `None` until the first stream is opened.
    checker: Option<WatchChecker>,
    permission: WatchPermission,
    /// The events of the fragments whose last part has not arrived yet.
    fragments: Vec<types::Event>,
    /// When the oldest unanswered progress request of the stream was sent.
    asked_at: Option<u64>,
    /// When the stream was opened, or when its watcher last got a response.
    heard_at: u64,
}

impl Watcher {
    /// Returns the watcher with this number, which has no stream yet.
    fn new(seed: u64, number: usize, identity: Identity) -> Self {
        let mut rng = Rng::derive(seed, &[11, number as u64]);
        Self {
            is_slow: rng.chance(1, 4),
            rng,
            identity,
            request: WatchCreateRequest::default(),
            stream: 0,
            checker: None,
            permission: WatchPermission::default(),
            fragments: Vec::new(),
            asked_at: None,
            heard_at: 0,
        }
    }

    /// Returns the complete response, unless more of its fragments follow.
    fn assemble(&mut self, response: &WatchResponse) -> Result<Option<WatchResponse>, Violation> {
        // The response to a progress request and the refusal of a watcher have no watcher's ID.
        let has_id = !response.events.is_empty() || response.created && !response.canceled;
        if has_id && response.watch_id != self.request.watch_id || response.fragment && !self.request.fragment
        {
            return Err(Rule::Assertion.violated(format!("the response does not fit {:?}", self.request)));
        }
        if response.events.is_empty() {
            return Ok(Some(response.clone()));
        }
        self.fragments.extend_from_slice(&response.events);
        if response.fragment {
            return Ok(None);
        }
        Ok(Some(WatchResponse { events: std::mem::take(&mut self.fragments).into(), ..response.clone() }))
    }

    /// Checks a response of a member that has applied the log up to `applied`.
    fn check(
        &mut self,
        response: &WatchResponse,
        applied: Index,
        model: &Model,
    ) -> Result<Verdict, Violation> {
        let Some(response) = self.assemble(response)? else { return Ok(Verdict::Continue) };
        self.permission.check_response(&self.range(), &response, applied, model)?;
        let checker = self.checker.as_mut().expect("a watcher with a stream has a checker");
        checker.received(&convert::watch_response(&response), &model.replay, model.revision, model.compact)
    }

    /// Checks that the watcher gets the progress responses that it has asked for. A watcher of the future gets none.
    fn check_progress(&self, world: &World, model: &Model) -> Result<(), Violation> {
        if self.request.start_revision > model.revision + 1 {
            return Ok(());
        }
        // A watcher is idle after a whole interval without events. Jitter and a slow clock stretch each interval.
        let silence_max = 3 * world.options.watch_progress_interval.as_nanos() as u64 + DELAY_MAX;
        if self.asked_at.is_some_and(|at| world.now > at + DELAY_MAX) {
            Rule::Liveness.fail(format!("a progress request has no response: {self:?}"))
        } else if self.request.progress_notify && world.now > self.heard_at + silence_max {
            Rule::Liveness.fail(format!("an idle watcher gets no progress notification: {self:?}"))
        } else {
            Ok(())
        }
    }

    fn range(&self) -> KeyRange {
        KeyRange::new(self.request.key.clone(), self.request.range_end.clone())
    }
}

/// The watch clients.
#[derive(Debug)]
pub struct Watchers {
    watchers: Vec<Watcher>,
    last_stream: u64,
    /// Each progress request makes a member look at the stream again, which hides a forgotten one. So some runs send none.
    asks_for_progress: bool,
    /// The number of events that members have sent.
    pub(crate) events: u64,
}

impl Watchers {
    /// Creates the watchers of a run. A run with authentication has one additional watcher per user.
    pub(crate) fn start(world: &mut World) -> Self {
        let mut identities = vec![Identity::Root; world.options.watchers];
        if world.options.auth_clients > 0 {
            identities.extend(USERS.map(Identity::Certificate));
        }
        let mut watchers = Vec::new();
        for (watcher, identity) in identities.into_iter().enumerate() {
            watchers.push(Watcher::new(world.options.seed, watcher, identity));
            world.schedule(SECOND, Event::WatchOpen { watcher });
            world.schedule(2 * SECOND, Event::WatchPoll { watcher });
        }
        let asks_for_progress = Rng::derive(world.options.seed, &[0x9a06]).chance(3, 4);
        Self { watchers, last_stream: 0, asks_for_progress, events: 0 }
    }

    /// Adds watchers that resume in the same instant, from all over the history.
    pub(crate) fn add_crowd(
        &mut self,
        world: &mut World,
        cluster: &mut Cluster,
        requests: &Requests,
        model: &Model,
    ) {
        let oldest = model.compact.max(1);
        for _ in 0..CROWD * cluster.members.running().len() {
            let index = self.watchers.len();
            let mut watcher = Watcher::new(world.seed, index, Identity::Root);
            watcher.request =
                watch::create(&mut requests.generator(world, &cluster.members, &mut watcher.rng));
            watcher.request.start_revision =
                oldest + watcher.rng.below((model.revision - oldest) as u64 + 1) as i64;
            watcher.checker = Some(WatchChecker::new(convert::watch_request(&watcher.request)));
            self.watchers.push(watcher);
            self.open(world, cluster, requests, model, index);
        }
    }

    /// Replaces the watchers' generators.
    pub(crate) fn reseed(&mut self, seed: u64) {
        for (number, watcher) in (0..).zip(&mut self.watchers) {
            watcher.rng = Rng::derive(seed, &[11, number]);
        }
    }

    /// Opens a stream to a random member. The watcher usually resumes, and sometimes starts over with a new
    /// request.
    pub(crate) fn open(
        &mut self,
        world: &mut World,
        cluster: &mut Cluster,
        requests: &Requests,
        model: &Model,
        index: usize,
    ) {
        let running = cluster.members.running();
        if running.is_empty() {
            return world.schedule(200 * MS, Event::WatchOpen { watcher: index });
        }
        let watcher = &mut self.watchers[index];
        let id = pick(&mut watcher.rng, &running);
        if let Some(checker) = &mut watcher.checker
            && !(world.faults_enabled && watcher.rng.chance(1, 4))
        {
            watcher.request.start_revision = checker.resume();
        } else {
            watcher.request =
                watch::create(&mut requests.generator(world, &cluster.members, &mut watcher.rng));
            watcher.checker = Some(WatchChecker::new(convert::watch_request(&watcher.request)));
        }
        self.last_stream += 1;
        watcher.stream = self.last_stream;
        watcher.fragments.clear();
        (watcher.asked_at, watcher.heard_at) = (None, world.now);
        let (stream, request) = (watcher.stream, watcher.request.clone());
        world.log(|| format!("{id:16x} stream {stream} opens: {request:?}"));

        let caller = watcher.identity.caller(cluster.members.has_auth_enabled(id), &model.auth);
        let Some(process) = cluster.members.process_mut(id) else { return };
        process.calls.streams.insert(stream, index);
        let (boot, requested_at) = (process.boot, process.node.progress().applied);
        watcher.permission =
            WatchPermission { caller: caller.clone(), requested_at, ..WatchPermission::default() };
        if (1..model.revision).contains(&request.start_revision) {
            cluster.note_activity(world, id, Activity::CatchingUpWatcher);
        }
        cluster.feed(world, id, boot, Input::WatchOpen { stream });
        cluster.feed(world, id, boot, Input::WatchCreate { stream, caller, request });
    }

    /// Requests a progress notification, or sometimes closes the watcher's stream.
    pub(crate) fn poll(&mut self, world: &mut World, cluster: &mut Cluster, index: usize) {
        let Watcher { rng, stream, asked_at, .. } = &mut self.watchers[index];
        world.schedule(300 * MS + rng.below(3 * SECOND), Event::WatchPoll { watcher: index });
        let (stream, closes) = (*stream, world.faults_enabled && rng.chance(1, 8));
        let mut processes = cluster.members.values().filter_map(|member| member.process.as_ref());
        let Some(process) = processes.find(|process| process.calls.streams.contains_key(&stream)) else {
            return;
        };
        let (id, boot) = (process.member, process.boot);
        if closes {
            reconnect(world, cluster, id, stream);
        } else if self.asks_for_progress {
            asked_at.get_or_insert(world.now);
            cluster.feed(world, id, boot, Input::WatchProgress { stream });
        }
    }

    /// Records the snapshots that a process has installed in this iteration, before its outputs are
    /// performed.
    pub(crate) fn note_snapshots(&mut self, process: &Process, outputs: &[Output]) {
        for output in outputs {
            if let Output::Event(NodeEvent::SnapshotInstalled { index }) = output
                && !is_fatal(outputs)
            {
                for watcher in process.calls.streams.values() {
                    self.watchers[*watcher].permission.snapshot_at = Some(*index);
                }
            }
        }
    }

    /// Checks a response, and then grants a flow-control credit or reconnects.
    pub(crate) fn receive(
        &mut self,
        world: &mut World,
        cluster: &mut Cluster,
        model: &Model,
        (id, stream): (MemberId, u64),
        response: &WatchResponse,
    ) {
        world
            .trace
            .step(Tag::WatchResponse, &[stream, response.revision as u64, response.events.len() as u64]);
        world.log(|| format!("{id:16x} stream {stream} {response:?}"));
        self.events += response.events.len() as u64;
        let Some(process) = cluster.members.process(id) else { return };
        let Some(index) = process.calls.streams.get(&stream) else { return };
        let watcher = &mut self.watchers[*index];
        if response.watch_id == NO_WATCHER {
            watcher.asked_at = None;
        } else {
            watcher.heard_at = world.now;
        }
        let existed = watcher.permission.created_at.is_some();
        match watcher.check(response, process.observed.applied_range.1, model) {
            Ok(Verdict::Continue) => {
                let delay =
                    watcher.rng.below(if watcher.is_slow && world.faults_enabled { SECOND } else { MS });
                let input = Input::WatchCredit { stream, responses: 1 };
                world.schedule(delay, Event::Feed { member: id, boot: process.boot, input });
            }
            Ok(Verdict::Canceled) => {
                world.stats.revoked_watchers += u64::from(existed && response.compact_revision == 0);
                reconnect(world, cluster, id, stream);
            }
            Err(mut violation) => {
                violation.what +=
                    &format!("\n  stream {stream} of {id:x}: {response:?}\n  {:?}", watcher.checker);
                world.fail(violation);
            }
        }
    }

    /// Handles a stream that the member has closed.
    pub(crate) fn closed_by_member(&mut self, world: &mut World, process: &mut Process, stream: u64) {
        if let Some(watcher) = process.calls.streams.remove(&stream) {
            self.watchers[watcher].permission.created_at = None;
            world.schedule(100 * MS, Event::WatchOpen { watcher });
        }
    }

    /// Checks at the end of a run that each watcher has received all events and its progress, or has ended with its
    /// permission.
    pub(crate) fn check_caught_up(&self, world: &World, model: &Model) -> Result<(), Violation> {
        for watcher in &self.watchers {
            if watcher.permission.is_allowed(&watcher.range(), model) {
                watcher.checker.iter().try_for_each(|checker| checker.check_complete(&model.replay))?;
                watcher.check_progress(world, model)?;
            } else if watcher.permission.created_at.is_some() {
                return Rule::Permission.fail(format!("a watcher outlived its permission: {watcher:?}"));
            }
        }
        Ok(())
    }
}

/// Closes a stream from the client's side, and schedules a new stream for its watcher.
fn reconnect(world: &mut World, cluster: &mut Cluster, id: MemberId, stream: u64) {
    let Some(process) = cluster.members.process_mut(id) else { return };
    let Some(watcher) = process.calls.streams.remove(&stream) else { return };
    let boot = process.boot;
    cluster.feed(world, id, boot, Input::WatchClose { stream });
    world.schedule(100 * MS, Event::WatchOpen { watcher });
}
