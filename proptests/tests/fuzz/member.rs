//! A member in memory behind the services: the core's node on a thread, with a map for its rows and no log.
//!
//! Its time stands still while nobody waits for it, and runs fast while somebody does, so that whatever a request waits
//! for happens soon: the end of a lease, or of a request that no quorum can answer.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, LazyLock, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cairn_core::api::{RangeRequest, RangeResponse, ResponseBody, WatchBatch};
use cairn_core::backend::Backend;
use cairn_core::backend::mem::MemBackend;
use cairn_core::cluster::Cluster;
use cairn_core::error::Error;
use cairn_core::mvcc::{Groups, GroupsRequest, KeyChange, RangeOutcome, Selected, StoreView, compact_batch};
use cairn_core::node::{Config, Input, Node, Output, Recovered, bootstrap_batch};
use cairn_core::time::Time;
use cairn_core::types::{KeyValue, Revision};
use cairn_core::wal::HardState;
use cairn_net::auth::Authenticator;
use cairn_net::budget::Budget;
use cairn_net::handle::{Call, Handle, MemberStatus, Reply, Responder, StreamId};
use cairn_net::services::{CallLog, Export, Report, Reports, ServerInfo, Views, WatchResponses};
use tokio::sync::{mpsc as channel, watch};

/// The longest request that the member takes.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 20;
/// How far time moves while somebody waits.
const STEP: Duration = Duration::from_millis(20);
/// How long the thread waits for a call before time moves on.
const PATIENCE: Duration = Duration::from_micros(100);

enum Message {
    Call(Box<Call>),
    Stop,
}

/// A running member.
pub(crate) struct Member {
    pub(crate) handle: Handle,
    messages: mpsc::Sender<Message>,
    thread: JoinHandle<()>,
}

impl Member {
    /// A cluster of one. It tells `auth` of its users.
    pub(crate) fn start(seed: u64, auth: Arc<Authenticator>) -> Self {
        let (messages, received) = mpsc::channel();
        let urls = vec!["http://127.0.0.1:2380".to_owned()];
        let cluster = Cluster::from_initial("fuzz", &[("fuzz".to_owned(), urls)]).expect("one member");
        let member_id = cluster.members().next().expect("one member").id;
        let status = MemberStatus {
            cluster_id: cluster.id(),
            member_id,
            leader: member_id,
            term: 2,
            cluster_version: "3.7.0".to_owned(),
            ..MemberStatus::default()
        };
        let mut driver = Driver::new(&cluster, member_id, seed, auth);
        let thread = thread::spawn(move || driver.run(&received));
        let calls = messages.clone();
        let submit = move |call| calls.send(Message::Call(Box::new(call))).map_err(|_| Error::Stopped);
        Self { handle: Handle::new(Arc::new(submit), watch::channel(status).1), messages, thread }
    }

    /// Whether its thread has panicked.
    pub(crate) fn has_failed(&self) -> bool {
        self.thread.is_finished()
    }

    /// Ends it; false if it had panicked.
    pub(crate) fn stop(self) -> bool {
        let _ = self.messages.send(Message::Stop);
        self.thread.join().is_ok()
    }
}

struct Driver {
    node: Node,
    backend: Arc<MemBackend>,
    auth: Arc<Authenticator>,
    now: Time,
    next_id: u64,
    replies: BTreeMap<u64, Responder>,
    streams: BTreeMap<StreamId, channel::UnboundedSender<WatchBatch>>,
}

impl Driver {
    fn new(cluster: &Cluster, member_id: u64, seed: u64, auth: Arc<Authenticator>) -> Self {
        let backend = Arc::new(MemBackend::new());
        let (batch, log_start) = bootstrap_batch(cluster);
        backend.commit(&batch).expect("memory takes it");
        let hard_state = HardState { term: 1, vote: 0, commit: log_start.index };
        let recovered = Recovered { log_start, hard_state, ..Recovered::default() };
        let config = Config { name: "fuzz".to_owned(), ..Config::new(member_id, cluster.id(), 1, seed) };
        let node = Node::start(config, recovered, backend.clone(), Time(0)).expect("a fresh member starts");
        let (replies, streams) = Default::default();
        Self { node, backend, auth, now: Time(0), next_id: 0, replies, streams }
    }

    fn run(&mut self, messages: &mpsc::Receiver<Message>) {
        loop {
            let awaited = !self.replies.is_empty() || !self.streams.is_empty();
            let message = match awaited {
                true => messages.recv_timeout(PATIENCE),
                false => messages.recv().map_err(|_| mpsc::RecvTimeoutError::Disconnected),
            };
            let input = match message {
                Ok(Message::Call(call)) => self.input(*call),
                Err(mpsc::RecvTimeoutError::Timeout) => {
                    self.now = self.now + STEP;
                    Some(Input::Wakeup)
                }
                Ok(Message::Stop) | Err(mpsc::RecvTimeoutError::Disconnected) => return,
            };
            if let Some(input) = input {
                self.turn(input);
            }
        }
    }

    fn input(&mut self, call: Call) -> Option<Input> {
        Some(match call {
            Call::Request { caller, request, timeout, reply, .. } => {
                self.next_id += 1;
                self.replies.insert(self.next_id, reply);
                Input::Request { id: self.next_id, caller, request, timeout }
            }
            Call::WatchOpen { stream, out } => {
                self.streams.insert(stream, out);
                Input::WatchOpen { stream }
            }
            Call::WatchCreate { stream, caller, request, .. } => {
                Input::WatchCreate { stream, caller, request }
            }
            Call::WatchRefuse { stream, error } => Input::WatchRefuse { stream, error },
            Call::WatchCancel { stream, watch_id } => Input::WatchCancel { stream, watch_id },
            Call::WatchProgress { stream } => Input::WatchProgress { stream },
            Call::WatchCredit { stream, responses } => Input::WatchCredit { stream, responses },
            Call::WatchClose { stream } => {
                self.streams.remove(&stream)?;
                Input::WatchClose { stream }
            }
        })
    }

    /// Handles an input and all that follows from it.
    fn turn(&mut self, input: Input) {
        let mut inputs = vec![input];
        while !inputs.is_empty() {
            for input in inputs.drain(..) {
                self.node.handle(self.now, input);
            }
            while let Some(output) = self.node.poll() {
                inputs.extend(self.perform(output));
            }
            let due = self.node.next_wakeup().is_some_and(|wakeup| wakeup.at <= self.now);
            if inputs.is_empty() && due {
                inputs.push(Input::Wakeup);
            }
        }
    }

    fn perform(&mut self, output: Output) -> Option<Input> {
        match output {
            Output::Append { seq, .. } | Output::Repair { seq, .. } => return Some(Input::Appended { seq }),
            Output::Reply { id, result } => {
                let reply = result.map(|response| {
                    let view = match response.body {
                        ResponseBody::Snapshot { view } => self.node.take_view(view),
                        _ => None,
                    };
                    Reply { response, view, long: None }
                });
                self.reply(id, reply);
            }
            Output::StartRead { id } => {
                let read =
                    self.node.take_read(id).expect("just announced").run().expect("memory does not fail");
                self.reply(id, read.map(|response| Reply { response, view: None, long: None }));
            }
            Output::StartJob { id } => {
                let job =
                    self.node.take_job(id).expect("just announced").run().expect("memory does not fail");
                return job.map(|done| Input::JobDone { done });
            }
            Output::Watch { stream, batch } => {
                if let Some(out) = self.streams.get(&stream) {
                    // Its client may have gone.
                    let _ = out.send(batch);
                }
            }
            Output::CloseWatch { stream } => drop(self.streams.remove(&stream)),
            Output::Flush { flush } => {
                self.backend.commit(&flush.into_batch()).expect("memory takes it");
                return Some(Input::Flushed { size: self.backend.size() });
            }
            Output::Compact { from, to } => {
                let mut next = Some(Revision::new(from, 0));
                while let Some(cursor) = next {
                    let view = self.backend.view().expect("memory does not fail");
                    let (batch, rest) =
                        compact_batch(&*view, cursor, to, 1000).expect("memory does not fail");
                    self.backend.commit(&batch).expect("memory takes it");
                    next = rest;
                }
                return Some(Input::Compacted { to, size: self.backend.size() });
            }
            Output::Defragment => {
                return Some(Input::Defragmented { result: Ok(()), size: self.backend.size() });
            }
            Output::Auth(news) => self.auth.learn(news),
            Output::Fatal(fatal) => panic!("the member failed: {fatal}"),
            // There is nobody else, and no log.
            _ => {}
        }
        None
    }

    fn reply(&mut self, id: u64, reply: Result<Reply, Error>) {
        if let Some(sender) = self.replies.remove(&id) {
            // Whoever asked may have given up.
            let _ = sender.send(reply.into());
        }
    }
}

/// The settings of the services in front of such a member.
pub(crate) fn server_info(auth: Arc<Authenticator>) -> ServerInfo {
    // A closed channel would end every stream at once.
    static SERVING: LazyLock<watch::Sender<bool>> = LazyLock::new(|| watch::Sender::new(true));
    ServerInfo {
        api_version: "3.7.1".to_owned(),
        storage_version: "3.7.0".to_owned(),
        max_request_bytes: REQUEST_BYTES_MAX,
        election_timeout: Duration::from_secs(1),
        answers: Budget::new(1 << 20),
        views: Arc::new(MemoryViews),
        auth,
        serving: SERVING.subscribe(),
        reports: Reports { slow_after: Duration::from_secs(60), log: Arc::new(NoLog), tracer: None },
    }
}

/// Reads the views of such a member.
struct MemoryViews;

impl Views for MemoryViews {
    fn range(&self, view: &StoreView, request: &RangeRequest) -> Result<RangeResponse, Error> {
        match view.range(request, None).expect("memory does not fail")? {
            RangeOutcome::Done(response) => Ok(response),
            RangeOutcome::TooLarge => panic!("no bound was given"),
        }
    }

    fn slice(
        &self,
        view: &StoreView,
        request: &RangeRequest,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        let rows = view.slice(request, request.revision, &request.key, rows_max, bytes_max);
        Ok(rows.and_then(Selected::response).expect("memory does not fail").kvs)
    }

    fn groups(&self, view: &StoreView, request: &GroupsRequest) -> Result<Groups, Error> {
        Ok(view.groups(request).expect("memory does not fail"))
    }

    fn key_changes(
        &self,
        view: &StoreView,
        key: &[u8],
        from: Option<Revision>,
        changes_max: usize,
    ) -> Result<(Vec<KeyChange>, Option<Revision>), Error> {
        Ok(view.key_changes(key, from, changes_max).expect("memory does not fail"))
    }

    fn export(&self, _: StoreView) -> io::Result<Export> {
        Ok((512, Box::new(io::Cursor::new(vec![0; 512]))))
    }
}

/// Nobody reads how long calls took.
struct NoLog;

impl CallLog for NoLog {
    fn sent(&self, _: Duration) {}
    fn wants(&self, _: bool) -> bool {
        false
    }
    fn ended(&self, _: &Report, _: bool) {}
    fn watched(&self, _: WatchResponses, _: Duration) {}
}
