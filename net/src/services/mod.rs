//! etcd's gRPC services. Each method converts its request, submits it through [`Admission`], and converts the
//! reply.
//!
//! The core validates keys and owns all cluster state. This module implements the protocol's own behaviour:
//! headers, status codes, streams and size limits. It also implements locks and elections, which etcd
//! likewise builds from puts, ranges and watches.
//!
//! [`router`] wraps all services in one guard layer, so that no method can miss the common rules. [`Direct`]
//! is the fast path for the most frequent calls.

mod auth;
mod cluster;
mod contents;
mod direct;
mod election;
mod guard;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod methods;
mod migration;
mod prefixes;
mod range_stream;
mod recipe;
mod report;
mod watch;

#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use cairn_client::proto::{etcdserverpb, health as healthpb, migrationpb, prefixpb, v3electionpb, v3lockpb};
use cairn_core::api::{Header, Request};
use cairn_core::error::Error;
use futures::{Stream, TryFutureExt};
use tonic::codec::CompressionEncoding;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::{Response, Status};

use crate::admission::{Admission, ClientHandle};
use crate::auth::Authenticator;
use crate::budget::{Budget, Claim};
use crate::convert;
use crate::handle::MemberStatus;
use crate::reply::Reply;
pub use crate::views::{Export, Views};
use crate::wake_flag::WakeFlag;

pub use contents::summarize_command;
pub use direct::{CallMetrics, Direct};
pub(crate) use direct::{Method, ReplyBody};
pub use guard::too_large;
pub use methods::METHODS;
pub use report::{CallLog, Reports, WatchResponses};

/// The allowance that etcd adds to `--max-request-bytes` for the gRPC receive limit.
const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

/// A stream that requires a leader ends after this many election timeouts without a leader.
const LEADERLESS_TIMEOUTS: u32 = 3;

/// The stream of a streaming response.
type Outgoing<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The configuration and dependencies of the services.
#[derive(Clone)]
pub struct ServerInfo {
    /// The etcd version that the API reports, e.g. `3.7.0`.
    pub api_version: String,
    /// The storage version, e.g. `3.7.0`.
    pub storage_version: String,
    /// The largest request (`--max-request-bytes`).
    pub max_request_bytes: usize,
    /// The election timeout.
    pub election_timeout: Duration,
    /// The memory budget for large responses.
    pub budget: Budget,
    /// Reads store views.
    pub views: Arc<dyn Views>,
    /// Authenticates clients.
    pub auth: Arc<Authenticator>,
    /// The logging and tracing of calls.
    pub reports: Reports,
    /// Becomes false when the member is stopping. The health service then reports NOT_SERVING, and open
    /// streams end.
    pub serving: tokio::sync::watch::Receiver<bool>,
}

impl std::fmt::Debug for ServerInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerInfo")
            .field("api_version", &self.api_version)
            .field("max_request_bytes", &self.max_request_bytes)
            .finish_non_exhaustive()
    }
}

/// Builds the routes of all services for the client port.
pub fn router(admission: Admission, info: ServerInfo) -> Routes {
    let receive_bytes_max = info.max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES);
    let status = admission.status();
    let serving = info.serving.clone();
    let member = Member { handle: admission.anonymous(), info: Arc::new(info) };
    let guard = guard::GuardLayer::new(member.clone());
    macro_rules! routes {
        ($($server:path => $service:expr;)*) => {
            Routes::builder()
                $(.add_service(
                    <$server>::new($service)
                        .max_decoding_message_size(receive_bytes_max)
                        .max_encoding_message_size(usize::MAX)
                        .accept_compressed(CompressionEncoding::Gzip)
                        // The guard limits this to responses to compressed requests.
                        .send_compressed(CompressionEncoding::Gzip),
                ))*
                .to_owned()
                .routes()
        };
    }
    let watch = watch::server(member.clone(), receive_bytes_max);
    let mut routes = routes! {
        etcdserverpb::kv_server::KvServer<_> => kv::KvService(member.clone());
        etcdserverpb::lease_server::LeaseServer<_> => lease::LeaseService(member.clone());
        etcdserverpb::cluster_server::ClusterServer<_> => cluster::ClusterService(member.clone());
        etcdserverpb::maintenance_server::MaintenanceServer<_> => maintenance::MaintenanceService(member.clone());
        etcdserverpb::auth_server::AuthServer<_> => auth::AuthService(member.clone());
        migrationpb::migration_server::MigrationServer<_> => migration::MigrationService(member.clone());
        prefixpb::prefixes_server::PrefixesServer<_> => prefixes::PrefixService(member.clone());
        v3lockpb::lock_server::LockServer<_> => lock::LockService(member.clone());
        v3electionpb::election_server::ElectionServer<_> => election::ElectionService(member);
        healthpb::health_server::HealthServer<_> => health::HealthService(serving, status);
    }
    .add_service(watch);
    let inner = std::mem::take(routes.axum_router_mut());
    *routes.axum_router_mut() = inner.layer(guard);
    routes.prepare()
}

/// The handle through which a service submits requests to the member, and the server's configuration.
#[derive(Clone, Debug)]
struct Member {
    handle: ClientHandle,
    info: Arc<ServerInfo>,
}

impl Member {
    /// Returns a `Member` whose requests run as the client that sent `request`.
    fn for_request<T>(&self, request: &tonic::Request<T>) -> Self {
        self.with_handle(request.extensions().get().cloned().expect("the guard admits every call"))
    }

    /// Returns a `Member` whose requests run as the admitted client of `handle`.
    fn with_handle(&self, handle: ClientHandle) -> Self {
        Self { handle, info: self.info.clone() }
    }

    /// Submits a request, and converts an error into the status that etcd sends.
    fn request(&self, request: Request) -> impl Future<Output = Result<Reply, Status>> + Send + use<> {
        self.handle.request(request, None).map_err(convert::status)
    }

    /// Responds with the result of a read that the node builds as a whole; see [`Budget::read`].
    async fn read_within_budget<T: prost::Message, F: Future<Output = Result<T, Status>>>(
        &self,
        client_timeout: Option<Duration>,
        read: impl Fn() -> F,
    ) -> Result<Response<T>, Status> {
        let read =
            self.info.budget.read(client_timeout, read, |result| result.as_ref().map_or(0, T::encoded_len));
        let (message, claim) = read.await.map_err(convert::status)?;
        Ok(response_with_claim(message?, claim))
    }

    /// Builds a header from the member's published status, for messages that get no header from the core.
    fn header(&self, revision: i64) -> Header {
        let status = self.handle.status();
        let status = status.borrow();
        Header {
            cluster_id: status.cluster_id,
            member_id: status.member_id,
            revision,
            raft_term: status.term,
        }
    }

    /// Returns a header with the store's current revision.
    async fn current_header(&self) -> Result<etcdserverpb::ResponseHeader, Status> {
        self.handle.admission().current_header().await.map(convert::header).map_err(convert::status)
    }

    /// Completes with etcd's error when a stream must end: when the member stops or, if the client requires a
    /// leader, after three election timeouts without a leader.
    fn stream_end(&self, metadata: &MetadataMap) -> impl Future<Output = Error> + Send + use<> {
        let required = metadata.get(guard::REQUIRE_LEADER).is_some_and(|value| value.as_bytes() == b"true");
        let timeout = required.then_some(self.info.election_timeout * LEADERLESS_TIMEOUTS);
        wait_for_stream_end(self.info.serving.clone(), self.handle.status(), timeout)
    }

    /// Turns `stream` into a response that ends when [`Self::stream_end`] completes.
    fn streaming<T: Send + 'static>(
        &self,
        metadata: &MetadataMap,
        stream: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> Response<Outgoing<T>> {
        // Poll `end` only after a wake-up, because each poll takes locks that all streams share.
        let (mut end, may_end) = (Box::pin(self.stream_end(metadata)), WakeFlag::new());
        let mut open = Some(Box::pin(stream));
        let bounded = futures::stream::poll_fn(move |cx| {
            let Some(stream) = &mut open else { return Poll::Ready(None) };
            if let Poll::Ready(error) = may_end.poll(cx, |cx| end.as_mut().poll(cx)) {
                open = None;
                return Poll::Ready(Some(Err(convert::status(error))));
            }
            stream.as_mut().poll_next(cx)
        });
        Response::new(Box::pin(bounded))
    }
}

/// Builds a response whose claim, if any, the listener keeps until the response is sent.
fn response_with_claim<T>(message: T, claim: Option<Claim>) -> Response<T> {
    let response = Response::new(message);
    match claim {
        Some(claim) => claim.attach(response),
        None => response,
    }
}

/// Completes when an open stream must end, with the reason.
async fn wait_for_stream_end(
    mut serving: tokio::sync::watch::Receiver<bool>,
    status: tokio::sync::watch::Receiver<MemberStatus>,
    timeout: Option<Duration>,
) -> Error {
    let leaderless = async {
        match timeout {
            Some(timeout) => wait_for_leader_loss(status, timeout).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        // The sender is dropped only when the process exits.
        _ = serving.wait_for(|serving| !serving) => Error::Stopped,
        () = leaderless => Error::NoLeader,
    }
}

/// Completes when the member has had no leader for the whole of `timeout`.
async fn wait_for_leader_loss(mut status: tokio::sync::watch::Receiver<MemberStatus>, timeout: Duration) {
    loop {
        if status.wait_for(|status| !status.has_leader()).await.is_err() {
            // The member is stopping; the stream ends for that reason.
            return std::future::pending().await;
        }
        if tokio::time::timeout(timeout, status.wait_for(MemberStatus::has_leader)).await.is_err() {
            return;
        }
    }
}

/// Returns the error for a reply whose body does not match its request, which is a bug in the driver.
fn mismatch(reply: &Reply) -> Status {
    Status::internal(format!("cairn: unexpected reply {:?}", std::mem::discriminant(&reply.response.body)))
}

/// Takes the header and the expected body out of a reply, or returns from the method.
macro_rules! expect_body {
    ($reply:expr, $pattern:pat => $value:expr) => {{
        let reply = $reply;
        match reply.response.body {
            $pattern => (reply.response.header, $value),
            _ => return Err($crate::services::mismatch(&reply)),
        }
    }};
}
use expect_body;
