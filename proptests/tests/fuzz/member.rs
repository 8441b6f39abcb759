//! A single in-memory member behind the real services. Its node runs on a thread and keeps no log.
//!
//! The member's clock stops while no request or stream is open, and runs fast otherwise. Lease expiries and request
//! timeouts therefore happen quickly.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, LazyLock, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cairn_core::api::{RangeRequest, RangeResponse, ResponseBody, WatchBatch};
use cairn_core::backend::mem::MemBackend;
use cairn_core::cluster::Cluster;
use cairn_core::error::Error;
use cairn_core::mvcc::{RangeOutcome, Selected, StoreView};
use cairn_core::node::{Config, Input, Output};
use cairn_core::testing::{Driver, NoLog, bootstrap};
use cairn_core::time::Time;
use cairn_core::types::KeyValue;
use cairn_net::auth::Authenticator;
use cairn_net::budget::Budget;
use cairn_net::call_report::Report;
use cairn_net::handle::{Call, Handle, MemberStatus, Responder, StreamId};
use cairn_net::reply::Reply;
use cairn_net::services::{CallLog, Export, Reports, ServerInfo, Views, WatchResponses};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

/// The size of the largest request that the member accepts.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 20;
/// How far the clock advances in each step while a request or stream is open.
const STEP: Duration = Duration::from_millis(20);
/// How long the thread waits for a call before it advances the clock.
const IDLE_TIMEOUT: Duration = Duration::from_micros(100);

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
    /// Starts a single-member cluster, which reports changes of its users to `auth`.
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
        let mut event_loop = EventLoop::new(&cluster, member_id, seed, auth);
        let thread = thread::spawn(move || event_loop.run(&received));
        let calls = messages.clone();
        let submit = move |call| calls.send(Message::Call(Box::new(call))).map_err(|_| Error::Stopped);
        Self { handle: Handle::new(Arc::new(submit), watch::channel(status).1), messages, thread }
    }

    /// Returns whether the member's thread has panicked.
    pub(crate) fn has_failed(&self) -> bool {
        self.thread.is_finished()
    }

    /// Stops the member. Returns `false` if its thread had panicked.
    pub(crate) fn stop(self) -> bool {
        let _ = self.messages.send(Message::Stop);
        self.thread.join().is_ok()
    }
}

/// Translates between the services' calls and the node's inputs and outputs.
struct EventLoop {
    driver: Driver<NoLog>,
    auth: Arc<Authenticator>,
    now: Time,
    next_id: u64,
    replies: BTreeMap<u64, Responder>,
    streams: BTreeMap<StreamId, UnboundedSender<WatchBatch>>,
}

impl EventLoop {
    fn new(cluster: &Cluster, member_id: u64, seed: u64, auth: Arc<Authenticator>) -> Self {
        let backend = Arc::new(MemBackend::new());
        let recovered = bootstrap(cluster, &*backend);
        let config = Config { name: "fuzz".to_owned(), ..Config::new(member_id, cluster.id(), 1, seed) };
        let driver = Driver::start(config, recovered, NoLog, backend, Time(0)).expect("a new member starts");
        let (replies, streams) = Default::default();
        Self { driver, auth, now: Time(0), next_id: 0, replies, streams }
    }

    fn run(&mut self, messages: &mpsc::Receiver<Message>) {
        loop {
            let has_clients = !self.replies.is_empty() || !self.streams.is_empty();
            let message = match has_clients {
                true => messages.recv_timeout(IDLE_TIMEOUT),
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
                self.handle(input);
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

    /// Handles an input and all the work that it causes.
    fn handle(&mut self, input: Input) {
        let mut next = Some(input);
        while let Some(input) = next {
            self.driver.node.handle(self.now, input);
            while let Some(output) = self.driver.poll(self.now) {
                self.dispatch(output);
            }
            next = self.driver.is_due(self.now).then_some(Input::Wakeup);
        }
    }

    fn dispatch(&mut self, output: Output) {
        match output {
            Output::Reply { id, result } => {
                let reply = result.map(|response| {
                    let view = match response.body {
                        ResponseBody::Snapshot { view } => self.driver.node.take_view(view),
                        _ => None,
                    };
                    Reply { response, view, large: None }
                });
                if let Some(sender) = self.replies.remove(&id) {
                    // The client may have canceled the request.
                    let _ = sender.send(reply.into());
                }
            }
            Output::Watch { stream, batch } => {
                if let Some(out) = self.streams.get(&stream) {
                    // The client may have closed the stream.
                    let _ = out.send(batch);
                }
            }
            Output::CloseWatch { stream } => drop(self.streams.remove(&stream)),
            Output::Auth(update) => self.auth.update(update),
            Output::Fatal(fatal) => panic!("the member failed: {fatal}"),
            // The member has no peers, and its events are not logged.
            _ => {}
        }
    }
}

/// Returns the settings for the services in front of a [`Member`].
pub(crate) fn server_info(auth: Arc<Authenticator>) -> ServerInfo {
    // A closed channel would end every stream at once.
    static SERVING: LazyLock<watch::Sender<bool>> = LazyLock::new(|| watch::Sender::new(true));
    ServerInfo {
        api_version: "3.7.1".to_owned(),
        storage_version: "3.7.0".to_owned(),
        max_request_bytes: REQUEST_BYTES_MAX,
        election_timeout: Duration::from_secs(1),
        budget: Budget::new(1 << 20),
        views: Arc::new(MemoryViews),
        auth,
        serving: SERVING.subscribe(),
        reports: Reports { slow_after: Duration::from_secs(60), log: Arc::new(NoCallLog), tracer: None },
    }
}

/// Reads a [`Member`]'s views on the calling thread.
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

    fn export(&self, _: StoreView) -> io::Result<Export> {
        Ok((512, Box::new(io::Cursor::new(vec![0; 512]))))
    }
}

/// A call log that discards everything.
struct NoCallLog;

impl CallLog for NoCallLog {
    fn sent(&self, _: Duration) {}
    fn wants(&self, _: bool) -> bool {
        false
    }
    fn ended(&self, _: &Report, _: bool) {}
    fn watched(&self, _: WatchResponses, _: Duration) {}
}
