//! An in-memory node without a log, and the settings of the real services in front of it. The simulated tests use this
//! file too.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use cairn_client::method::Method;
use cairn_core::api::{RangeRequest, RangeResponse, ResponseBody, WatchBatch};
use cairn_core::backend::mem::MemBackend;
use cairn_core::cluster::Cluster;
use cairn_core::error::Error;
use cairn_core::mvcc::{RangeOutcome, Selected, StoreView};
use cairn_core::node::{Config, Input, Output};
use cairn_core::testing::{Driver, NoLog, bootstrap};
use cairn_core::time::Time;
use cairn_core::types::{KeyValue, MemberId};
use cairn_net::admit::auth::Authenticator;
use cairn_net::dispatch::handle::{Call, Responder, StreamId};
use cairn_net::respond::budget::Budget;
use cairn_net::respond::call_report::Report;
use cairn_net::respond::reply::Reply;
use cairn_net::respond::views::{Export, Views};
use cairn_net::respond::{CallLog, CallMetrics, Reports, WatchResponses};
use cairn_net::service::ServerInfo;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

/// The size of the largest request that the member accepts.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Translates between the services' calls and the node's inputs and outputs.
pub(crate) struct EventLoop {
    pub(crate) driver: Driver<NoLog>,
    auth: Arc<Authenticator>,
    pub(crate) now: Time,
    next_id: u64,
    replies: BTreeMap<u64, Responder>,
    streams: BTreeMap<StreamId, UnboundedSender<WatchBatch>>,
}

impl EventLoop {
    pub(crate) fn new(cluster: &Cluster, member_id: MemberId, seed: u64, auth: Arc<Authenticator>) -> Self {
        let backend = Arc::new(MemBackend::new());
        let recovered = bootstrap(cluster, &*backend);
        let config = Config { name: "member".to_owned(), ..Config::new(member_id, cluster.id(), 1, seed) };
        let driver = Driver::start(config, recovered, NoLog, backend, Time(0)).expect("a new member starts");
        let (replies, streams) = Default::default();
        Self { driver, auth, now: Time(0), next_id: 0, replies, streams }
    }

    pub(crate) fn has_clients(&self) -> bool {
        !self.replies.is_empty() || !self.streams.is_empty()
    }

    pub(crate) fn input(&mut self, call: Call) -> Option<Input> {
        Some(match call {
            Call::Request { caller, request, timeout, reply, .. } => {
                self.next_id += 1;
                self.replies.insert(self.next_id, reply);
                Input::Request { id: self.next_id, caller, request, timeout }
            }
            // The fuzzer waits for each response.
            Call::Abandoned(_) => return None,
            Call::WatchOpen { stream, out, .. } => {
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

    /// Handles an input and all the work that it causes. `other` receives the outputs that do not concern clients.
    pub(crate) fn handle(&mut self, input: Input, mut other: impl FnMut(Output)) {
        let mut next = Some(input);
        while let Some(input) = next {
            self.driver.node.handle(self.now, input);
            while let Some(output) = self.driver.poll(self.now) {
                self.dispatch(output, &mut other);
            }
            next = self.driver.is_due(self.now).then_some(Input::Wakeup);
        }
    }

    fn dispatch(&mut self, output: Output, other: &mut impl FnMut(Output)) {
        match output {
            Output::Reply { id, result } => {
                let reply = result.map(|response| {
                    let view = match response.body {
                        ResponseBody::Snapshot { view } => self.driver.node.take_view(view),
                        _ => None,
                    };
                    Reply { response, view: view.map(Box::new), large: None }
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
            output => other(output),
        }
    }
}

/// Returns the settings for the services in front of an [`EventLoop`].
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
        reports: Reports {
            metrics: Arc::new(NoCallLog),
            slow_after: Duration::from_secs(60),
            log: Arc::new(NoCallLog),
            tracer: None,
        },
    }
}

/// Reads views on the calling thread.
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

impl CallMetrics for NoCallLog {
    fn started(&self, _: Method, _: &http::HeaderMap) {}
    fn received(&self, _: Method, _: usize) {}
    fn sent(&self, _: Method, _: usize, _: usize) {}
    fn handled(&self, _: Method, _: tonic::Code, _: &str, _: Duration) {}
}

impl CallLog for NoCallLog {
    fn sent(&self, _: Duration) {}
    fn wants(&self, _: bool) -> bool {
        false
    }
    fn ended(&self, _: &Report, _: bool) {}
    fn watched(&self, _: WatchResponses, _: Duration) {}
}
