//! Serves clients' watch streams. One task per stream passes the requests to the [`Hub`] for the client's
//! credentials.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::extract::Request as HttpRequest;
use cairn_client::codec::MessageCodec;
use cairn_client::error::is_refusal;
use cairn_client::pool::Connection;
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use cairn_client::proto::etcdserverpb::{WatchRequest, WatchResponse};
use cairn_net::fair::Source;
use cairn_net::respond::budget::Budget;
use futures::FutureExt as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::metadata::MetadataMap;
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tower::service_fn;

use super::hub::{Command, Hub, Upstream};
use super::namespace::Namespace;
use super::outbox::Outbox;
use super::watch_check::WatchCheck;
use super::{Pool, WatchCounts, credentials, token_metadata};

/// The places in a client's [`Outbox`], which hold 4 MiB. When it overflows, the client's watchers are detached
/// from their feeds.
const RESPONSES_QUEUED: usize = 256;
/// The capacity of the queue from the member to the hub.
const UPSTREAM_QUEUED: usize = 8;
/// The pause before a new stream is opened after a stream has ended.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The pause doubles up to this limit while streams keep failing.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The Watch service, with one hub per set of credentials.
#[derive(Debug)]
pub(crate) struct Watches {
    pool: Pool,
    namespace: Namespace,
    budget: Budget,
    counts: Arc<WatchCounts>,
    hubs: Mutex<HashMap<Vec<u8>, mpsc::UnboundedSender<Command>>>,
    next_client: AtomicU64,
}

impl Watches {
    pub(crate) fn new(pool: Pool, namespace: Namespace, budget: Budget) -> Self {
        let (counts, hubs, next_client) = (Arc::default(), Mutex::default(), AtomicU64::new(1));
        Self { pool, namespace, budget, counts, hubs, next_client }
    }

    pub(crate) fn counts(&self) -> &WatchCounts {
        &self.counts
    }

    /// Serves one stream.
    pub(crate) async fn serve(&self, request: HttpRequest) -> http::Response<Body> {
        let service = service_fn(|request: Request<Streaming<WatchRequest>>| {
            let (metadata, _, requests) = request.into_parts();
            let hub = self.hub(&metadata);
            let client = self.next_client.fetch_add(1, Relaxed);
            let check = WatchCheck {
                pool: self.pool.clone(),
                namespace: self.namespace.clone(),
                metadata: token_metadata(&metadata),
            };
            let (out, responses) = Outbox::new(RESPONSES_QUEUED, self.budget.clone());
            async move {
                let needs_leader = metadata.get("hasleader").is_some_and(|value| value == "true");
                let open = Command::Open { client, out: out.clone(), needs_leader };
                hub.send(open).map_err(|_| Status::unavailable("the proxy is busy, try again"))?;
                let (to_hub, outbox) = (hub.clone(), out.clone());
                let reading =
                    Source::inherited(async move { read(requests, client, &check, &outbox, &to_hub).await });
                tokio::spawn(async move {
                    tokio::select! {
                        // A panic closes the connection, and the hub must still remove the client.
                        _ = AssertUnwindSafe(reading).catch_unwind() => out.closed().await,
                        () = out.closed() => {}
                    }
                    let _ = hub.send(Command::Close { client });
                });
                Ok::<_, Status>(Response::new(responses))
            }
        });
        Grpc::new(MessageCodec::<WatchResponse, WatchRequest>::default())
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX)
            .streaming(service, request)
            .await
    }

    /// Returns the hub for these credentials, and starts it if necessary.
    fn hub(&self, metadata: &MetadataMap) -> mpsc::UnboundedSender<Command> {
        let mut hubs = self.hubs.lock().unwrap_or_else(PoisonError::into_inner);
        hubs.retain(|_, hub| !hub.is_closed());
        let start = || {
            let (commands, command_rx) = mpsc::unbounded_channel();
            let (to_hub, events) = mpsc::channel(UPSTREAM_QUEUED);
            tokio::spawn(run_upstream(self.pool.clone(), token_metadata(metadata), to_hub));
            let hub = Hub::new(self.namespace.clone(), self.counts.clone(), commands.clone());
            tokio::spawn(hub.run(command_rx, events));
            commands
        };
        hubs.entry(credentials(metadata)).or_insert_with(start).clone()
    }
}

/// Passes a client's requests to the hub until the request stream ends.
async fn read(
    mut requests: Streaming<WatchRequest>,
    client: u64,
    check: &WatchCheck,
    out: &Outbox,
    hub: &mpsc::UnboundedSender<Command>,
) {
    while let Some(request) = requests.message().await.transpose() {
        let request = match request {
            Ok(request) => request,
            Err(status) => return out.fail(status),
        };
        // Each request adds a response, so a client that does not read must wait.
        out.room_for(0).await;
        let command = match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => match check.admit(request).await {
                Ok(request) => Command::Create { client, request },
                Err(reason) => Command::Refuse { client, reason },
            },
            Some(RequestUnion::CancelRequest(cancel)) => Command::Cancel { client, id: cancel.watch_id },
            Some(RequestUnion::ProgressRequest(_)) => Command::Progress { client },
            None => continue,
        };
        if hub.send(command).is_err() {
            return;
        }
    }
}

/// Keeps one stream to a member open for a hub, until the hub ends or a member refuses its credentials.
async fn run_upstream(pool: Pool, metadata: MetadataMap, to_hub: mpsc::Sender<Upstream>) {
    let mut pause = RETRY_PAUSE;
    while !to_hub.is_closed() {
        let start = Instant::now();
        let status = match pool.connect().await {
            Err(status) => status,
            Ok(connection) => {
                let (requests, to_member) = mpsc::unbounded_channel();
                // Notify the hub before the call, because etcd sends its headers only with the first
                // response.
                if to_hub.send(Upstream::Up(requests)).await.is_err() {
                    return;
                }
                let status = tokio::select! {
                    status = listen(&connection, to_member, metadata.clone(), &to_hub) => status,
                    () = to_hub.closed() => return,
                };
                connection.stream_failed(&status);
                status
            }
        };
        tracing::debug!(status = status.message(), "a watch stream to a member has ended");
        let is_refused = is_refusal(&status);
        if to_hub.send(Upstream::Down(status)).await.is_err() || is_refused {
            return;
        }
        if start.elapsed() > RETRY_PAUSE_MAX {
            pause = RETRY_PAUSE;
        }
        sleep(pause).await;
        pause = RETRY_PAUSE_MAX.min(pause * 2);
    }
}

/// Passes responses to the hub until the stream ends, and returns the reason.
async fn listen(
    connection: &Connection,
    requests: mpsc::UnboundedReceiver<WatchRequest>,
    metadata: MetadataMap,
    to_hub: &mpsc::Sender<Upstream>,
) -> Status {
    let mut responses = match connection.watch(UnboundedReceiverStream::new(requests), metadata).await {
        Ok(responses) => responses,
        Err(status) => return status,
    };
    loop {
        match responses.message().await {
            Ok(Some(response)) => {
                if to_hub.send(Upstream::Message(response)).await.is_err() {
                    return Status::cancelled("the hub has stopped");
                }
            }
            Ok(None) => return Status::unavailable("the member ended the stream"),
            Err(status) => return status,
        }
    }
}
