//! Connects several drivers with a message queue and a virtual clock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::driver::{Driver, Task, bootstrap};
use super::log::{Log, MemLog};
use crate::api::{Request, Response, ResponseBody, WatchResponse};
use crate::backend::Backend;
use crate::backend::mem::MemBackend;
use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::error::{Error, Fatal};
use crate::node::{AuthUpdate, Config, Input, NodeEvent, Output, Recovered, Role};
use crate::time::Time;
use crate::types::MemberId;

/// How far [`TestCluster::run`] advances the clock in each step.
const STEP: Duration = Duration::from_millis(10);
/// How many steps [`TestCluster::call`] waits for a response.
const CALL_STEPS_MAX: usize = 1000;
/// How often one member is woken within a step, so that a node that is always due cannot stop the clock.
const WAKEUPS_MAX: usize = 10_000;

/// Returns the initial membership of a cluster with `size` voters, named `m0`, `m1` and so on.
pub fn membership(size: usize) -> Cluster {
    let member = |number| (format!("m{number}"), vec![format!("http://127.0.0.1:{}", 2380 + number)]);
    let members: Vec<_> = (0..size).map(member).collect();
    Cluster::from_initial("token", &members).expect("the names and URLs are distinct")
}

/// The faults that a [`TestCluster`] injects. By default there are none.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// Messages and snapshots from or to these members are lost.
    pub isolated: BTreeSet<MemberId>,
    /// Messages and snapshots on these links, each from a sender to a recipient, are lost.
    pub cut: BTreeSet<(MemberId, MemberId)>,
    /// Every message is delivered twice.
    pub duplicate_messages: bool,
    /// Messages that match this predicate are lost.
    pub drop_messages: Option<fn(&Bytes) -> bool>,
    /// The number of upcoming snapshot transfers that fail.
    pub failed_snapshots: usize,
    /// The snapshots of these senders neither arrive nor fail.
    pub hung_snapshots: BTreeSet<MemberId>,
    /// Changes the header of each snapshot on its way.
    pub change_snapshot_header: Option<fn(Bytes) -> Bytes>,
    /// The clients of these watch streams do not read.
    pub unread_streams: BTreeSet<u64>,
    /// A member that reports a fatal error is removed from the cluster. Otherwise the error causes a panic.
    pub allow_fatal_errors: bool,
}

/// A cluster in memory. Messages arrive in order and take no time.
///
/// The fields are public so that a test can reorder messages, stop members or move the clock. Methods panic if
/// they are given a member that is not running.
#[derive(Debug)]
pub struct TestCluster<L = MemLog> {
    /// The virtual clock.
    pub now: Time,
    /// The membership that the cluster was created with.
    pub membership: Cluster,
    /// The random seed for members that start later.
    pub seed: u64,
    /// The running members.
    pub members: BTreeMap<MemberId, Driver<L>>,
    /// The faults to inject.
    pub faults: Faults,
    /// Messages in flight: sender, recipient and payload.
    pub messages: VecDeque<(MemberId, MemberId, Bytes)>,
    /// Responses that the test has not taken yet, by request ID.
    pub replies: BTreeMap<u64, Result<Response, Error>>,
    /// The responses of all watch streams.
    pub watch_responses: Vec<WatchResponse>,
    /// Every event, with the member that reported it.
    pub events: Vec<(MemberId, NodeEvent)>,
    /// Every auth update, with the member that reported it.
    pub auth_updates: Vec<(MemberId, AuthUpdate)>,
    /// The message bytes that each member has received.
    pub bytes_received: BTreeMap<MemberId, usize>,
    last_request_id: u64,
    boots: u64,
    configure: fn(&mut Config),
}

impl TestCluster {
    /// Starts a new cluster of `size` members. `configure` adjusts a member's settings at each of its starts.
    pub fn new(size: usize, configure: fn(&mut Config)) -> Self {
        Self::with_logs(size, configure, MemLog::from)
    }

    /// Starts a member from the given storage, replacing any running member with that ID.
    pub fn start(&mut self, id: MemberId, log: MemLog, backend: Arc<dyn Backend>) {
        self.try_start(id, log.recovered(), log, backend).expect("the member starts");
    }

    /// Crashes a member and starts it from its log and backend. Messages on their way to it are lost.
    pub fn restart(&mut self, id: MemberId) {
        let member = self.members.remove(&id).expect("the member is running");
        self.messages.retain(|(_, to, _)| *to != id);
        self.start(id, member.log, member.backend);
    }
}

impl<L: Log> TestCluster<L> {
    /// Creates a cluster of `size` members, none of which is running yet.
    pub fn stopped(size: usize, configure: fn(&mut Config)) -> Self {
        Self {
            now: Time(0),
            membership: membership(size),
            seed: 7,
            members: BTreeMap::new(),
            faults: Faults::default(),
            messages: VecDeque::new(),
            replies: BTreeMap::new(),
            watch_responses: Vec::new(),
            events: Vec::new(),
            auth_updates: Vec::new(),
            bytes_received: BTreeMap::new(),
            last_request_id: 0,
            boots: 0,
            configure,
        }
    }

    /// Like [`TestCluster::new`], but `create_log` creates each member's log from its initial contents.
    pub fn with_logs(size: usize, configure: fn(&mut Config), create_log: fn(Recovered) -> L) -> Self {
        let mut cluster = Self::stopped(size, configure);
        for member in cluster.membership.clone().members() {
            let backend = Arc::new(MemBackend::new());
            let recovered = bootstrap(&cluster.membership, &*backend);
            let log = create_log(recovered.clone());
            cluster.try_start(member.id, recovered, log, backend).expect("a new member starts");
        }
        cluster
    }

    /// Starts a member. `recovered` must describe the contents of `log`.
    ///
    /// # Errors
    /// Fails if the node rejects the log or the backend.
    pub fn try_start(
        &mut self,
        id: MemberId,
        recovered: Recovered,
        log: L,
        backend: Arc<dyn Backend>,
    ) -> Result<(), Fatal> {
        self.try_start_with(id, recovered, log, backend, |_| {})
    }

    /// Like [`TestCluster::try_start`], but `adjust` changes this start's configuration.
    ///
    /// # Errors
    /// Fails if the node rejects the log or the backend.
    pub fn try_start_with(
        &mut self,
        id: MemberId,
        recovered: Recovered,
        log: L,
        backend: Arc<dyn Backend>,
        adjust: impl FnOnce(&mut Config),
    ) -> Result<(), Fatal> {
        self.boots += 1;
        let mut config = Config::new(id, self.membership.id(), self.boots, self.seed);
        config.name = self.membership.member(id).map_or("joined", |member| &member.name).to_owned();
        config.client_urls = vec![format!("http://client-{id:x}")];
        // The members know each other as Cairn only if a test introduces them, and cannot ask each other before.
        config.allows_missing_founders = true;
        (self.configure)(&mut config);
        adjust(&mut config);
        self.members.insert(id, Driver::start(config, recovered, log, backend, self.now)?);
        self.drain(id);
        Ok(())
    }

    /// Introduces every running member to the others.
    pub fn introduce(&mut self) {
        for id in self.ids() {
            for peer in self.ids().into_iter().filter(|peer| *peer != id) {
                self.input(id, Input::PeerIntroduced { peer });
            }
        }
    }

    /// Returns a running member.
    pub fn member(&mut self, id: MemberId) -> &mut Driver<L> {
        self.members.get_mut(&id).expect("the member is running")
    }

    /// Returns the IDs of the running members.
    pub fn ids(&self) -> Vec<MemberId> {
        self.members.keys().copied().collect()
    }

    /// Returns the leader, ignoring isolated members.
    pub fn leader(&self) -> Option<MemberId> {
        self.connected().find(|id| self.members[id].node.status().role == Role::Leader)
    }

    /// Returns a member that is neither the leader nor isolated.
    pub fn follower(&self) -> MemberId {
        let leader = self.leader();
        self.connected().find(|id| Some(*id) != leader).expect("the cluster has a follower")
    }

    fn connected(&self) -> impl Iterator<Item = MemberId> {
        self.members.keys().copied().filter(|id| !self.faults.isolated.contains(id))
    }

    /// Passes an input to a member and handles the resulting outputs. Messages are queued, not delivered.
    pub fn input(&mut self, id: MemberId, input: Input) {
        let now = self.now;
        self.member(id).node.handle(now, input);
        self.drain(id);
    }

    /// Handles all of a member's pending outputs.
    pub fn drain(&mut self, id: MemberId) {
        while let Some(output) = self.members.get_mut(&id).and_then(|member| member.poll(self.now)) {
            match output {
                Output::Send { to, message } => self.send_message(id, to, message),
                Output::SendSnapshot { to, view, header } => self.send_snapshot(id, to, view, header),
                Output::SetPeer { id: peer, .. } => {
                    self.member(id).completions.push_back(Input::PeerConnected { peer });
                }
                Output::Reply { id: request, result } => {
                    let earlier = self.replies.insert(request, result);
                    assert!(earlier.is_none(), "request {request} received two responses");
                }
                Output::Watch { stream, batch } if !self.faults.unread_streams.contains(&stream) => {
                    for response in batch.responses() {
                        self.watch_responses.push(response);
                        self.member(id).completions.push_back(Input::WatchCredit { stream, responses: 1 });
                    }
                }
                Output::Event(event) => self.events.push((id, event)),
                Output::Auth(update) => self.auth_updates.push((id, update)),
                Output::Fatal(fatal) => {
                    assert!(self.faults.allow_fatal_errors, "member {id:x} failed: {fatal}");
                    self.members.remove(&id);
                }
                // The remaining outputs concern connections, which this cluster does not have.
                _ => {}
            }
        }
    }

    fn send_message(&mut self, from: MemberId, to: MemberId, message: Bytes) {
        if self.faults.drop_messages.is_some_and(|matches| matches(&message)) {
            return;
        }
        if self.faults.duplicate_messages {
            self.messages.push_back((from, to, message.clone()));
        }
        self.messages.push_back((from, to, message));
    }

    fn send_snapshot(&mut self, from: MemberId, to: MemberId, view: u64, header: Bytes) {
        if self.faults.hung_snapshots.contains(&from) {
            return;
        }
        let has_path = match self.members[&from].node.status().relays.get(&to) {
            Some(&via) => self.can_reach(from, via) && self.can_reach(via, to),
            None => self.can_reach(from, to),
        };
        // Like the server, a member refuses a transfer until it has installed or discarded the previous snapshot.
        let is_admitted = has_path && self.members[&to].incoming_snapshot.is_none();
        let ok = self.faults.failed_snapshots == 0 && is_admitted;
        self.faults.failed_snapshots = self.faults.failed_snapshots.saturating_sub(1);
        let sender = self.member(from);
        let snapshot = sender.node.take_view(view).expect("the node announced the view");
        sender.completions.push_back(Input::SnapshotSent { to, ok });
        if is_admitted {
            let now = self.now;
            self.member(to).node.handle(now, Input::SnapshotStarted { from });
            if ok {
                let header = self.faults.change_snapshot_header.unwrap_or(std::convert::identity)(header);
                self.member(to).incoming_snapshot = Some(snapshot);
                self.input(to, Input::SnapshotReceived { from, header });
            } else {
                self.input(to, Input::SnapshotFailed { from });
            }
        }
    }

    fn can_reach(&self, from: MemberId, to: MemberId) -> bool {
        let isolated = &self.faults.isolated;
        let is_cut =
            isolated.contains(&from) || isolated.contains(&to) || self.faults.cut.contains(&(from, to));
        self.members.contains_key(&to) && !is_cut
    }

    /// Delivers the oldest message, or drops it if its recipient is unreachable. Returns `false` if no message
    /// was in flight.
    pub fn deliver_next(&mut self) -> bool {
        let Some((from, to, message)) = self.messages.pop_front() else { return false };
        if self.can_reach(from, to) {
            *self.bytes_received.entry(to).or_default() += message.len();
            self.input(to, Input::Peer { from, message });
        }
        true
    }

    /// Delivers messages until none is in flight.
    pub fn deliver(&mut self) {
        while self.deliver_next() {}
    }

    /// Advances the clock in a single jump, lets every member finish the work that is due, and delivers all
    /// messages.
    pub fn step(&mut self, elapsed: Duration) {
        self.now = self.now + elapsed;
        for id in self.ids() {
            for _ in 0..WAKEUPS_MAX {
                self.input(id, Input::Wakeup);
                if !self.members.get(&id).is_some_and(|member| member.is_due(self.now)) {
                    break;
                }
            }
        }
        self.deliver();
    }

    /// Runs the cluster for `duration`, in steps of 10 ms.
    pub fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.step(STEP);
        }
    }

    /// Delays the completion of a member's tasks of one kind until [`TestCluster::resume`].
    pub fn stall(&mut self, id: MemberId, task: Task) {
        self.member(id).stalled.insert(task);
    }

    /// Ends all of a member's stalls and reports the delayed completions to it, in order.
    pub fn resume(&mut self, id: MemberId) {
        let member = self.member(id);
        member.stalled.clear();
        for completion in std::mem::take(&mut member.delayed) {
            self.input(id, completion);
        }
    }

    /// Passes a request to a member without handling any output, so that several requests can share a group
    /// commit. Returns the request's ID.
    pub fn enqueue(
        &mut self,
        at: MemberId,
        caller: Caller,
        request: Request,
        timeout: Option<Duration>,
    ) -> u64 {
        self.last_request_id += 1;
        let (id, now) = (self.last_request_id, self.now);
        self.member(at).node.handle(now, Input::Request { id, caller, request, timeout });
        id
    }

    /// Submits an anonymous request without delivering any message. Returns the request's ID.
    pub fn submit(&mut self, at: MemberId, request: Request) -> u64 {
        let id = self.enqueue(at, Caller::Anonymous, request, None);
        self.drain(at);
        id
    }

    /// Submits an anonymous request and delivers all messages, without advancing the clock. Returns the request's
    /// ID.
    pub fn send(&mut self, at: MemberId, request: Request) -> u64 {
        let id = self.submit(at, request);
        self.deliver();
        id
    }

    /// Takes the response to a request, if it has arrived.
    pub fn take_reply(&mut self, request: u64) -> Option<Result<ResponseBody, Error>> {
        self.replies.remove(&request).map(|result| result.map(|response| response.body))
    }

    /// Sends an anonymous request and runs the cluster until the response arrives.
    ///
    /// # Errors
    /// Returns the member's error response.
    pub fn call(&mut self, at: MemberId, request: Request) -> Result<ResponseBody, Error> {
        self.call_as(at, &Caller::Anonymous, request)
    }

    /// Like [`TestCluster::call`], on behalf of `caller`.
    ///
    /// # Errors
    /// Returns the member's error response.
    pub fn call_as(
        &mut self,
        at: MemberId,
        caller: &Caller,
        request: Request,
    ) -> Result<ResponseBody, Error> {
        let id = self.enqueue(at, caller.clone(), request, None);
        self.drain(at);
        self.deliver();
        for _ in 0..CALL_STEPS_MAX {
            if let Some(result) = self.take_reply(id) {
                return result;
            }
            self.step(STEP);
        }
        panic!("request {id} received no response");
    }
}
