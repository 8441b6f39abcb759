//! Stage 3: etcd's gRPC services. A method's handler converts its request, submits it as the admitted client, and converts the
//! reply. It knows no transport.
//!
//! The core validates keys and owns all cluster state. This module implements the protocol's own behaviour:
//! headers, status codes and streams. It also implements locks and elections, which etcd
//! likewise builds from puts, ranges and watches.

mod auth;
mod cluster;
mod compression;
mod election;
mod handlers;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod migration;
mod prefixes;
mod range_stream;
mod recipe;
mod watch;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use cairn_client::proto::etcdserverpb;
use cairn_core::api::{Header, Request};
use cairn_core::error::Error;
use futures::stream::BoxStream;
use futures::{Stream, TryFutureExt};
use tonic::Status;

pub(crate) use self::handlers::{Requests, start};
use crate::admit::auth::Authenticator;
use crate::admit::{ClientHandle, LEADERLESS_TIMEOUTS};
use crate::convert;
use crate::dispatch::handle::MemberStatus;
use crate::head::Options;
use crate::respond::budget::Budget;
use crate::respond::reply::Reply;
use crate::respond::views::{Export, Views};
use crate::respond::{Reports, Responses};
use crate::wake_flag::WakeFlag;

/// The requests of a stream.
type Incoming<T> = BoxStream<'static, Result<T, Status>>;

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
    /// The metrics, logging and tracing of calls.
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

/// The member as one call sees it: the handle that submits its requests, the server's configuration, and the call's options.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    handle: ClientHandle,
    info: Arc<ServerInfo>,
    options: Options,
}

impl Member {
    pub(crate) fn new(handle: ClientHandle, info: Arc<ServerInfo>, options: Options) -> Self {
        Self { handle, info, options }
    }

    /// Returns a `Member` whose requests run as the admitted client of `handle`.
    fn with_handle(&self, handle: ClientHandle) -> Self {
        Self { handle, info: self.info.clone(), options: self.options }
    }

    /// Submits a request, and converts an error into the status that etcd sends.
    fn request(&self, request: Request) -> impl Future<Output = Result<Reply, Status>> + Send + use<> {
        self.handle.request(request, None).map_err(convert::status)
    }

    /// Responds with the result of a read that the node builds as a whole; see [`Budget::read`].
    async fn read_within_budget<T: prost::Message, F: Future<Output = Result<T, Status>>>(
        &self,
        read: impl Fn() -> F,
    ) -> Result<Responses, Status> {
        let read = self
            .info
            .budget
            .read(self.options.timeout, read, |result| result.as_ref().map_or(0, T::encoded_len));
        let (message, claim) = read.await.map_err(convert::status)?;
        Ok(Responses::of_message(&message?)?.with_claim(claim))
    }

    /// Builds a header from the member's published status, for messages that get no header from the core.
    fn header(&self, revision: i64) -> Header {
        self.handle.with_status(|status| Header {
            cluster_id: status.cluster_id,
            member_id: status.member_id,
            revision,
            raft_term: status.term,
        })
    }

    /// Returns a header with the store's current revision.
    async fn current_header(&self) -> Result<etcdserverpb::ResponseHeader, Status> {
        self.handle.admission().current_header().await.map(convert::header).map_err(convert::status)
    }

    /// Completes with etcd's error when a stream must end: when the member stops or, if the client requires a
    /// leader, after three election timeouts without a leader.
    fn stream_end(&self) -> impl Future<Output = Error> + Send + use<> {
        let timeout =
            self.options.requires_leader.then_some(self.info.election_timeout * LEADERLESS_TIMEOUTS);
        wait_for_stream_end(self.info.serving.clone(), self.handle.status(), timeout)
    }

    /// Turns `stream` into a response that ends when [`Self::stream_end`] completes.
    fn streaming<T: prost::Message>(
        &self,
        stream: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> Responses {
        // Poll `end` only after a wake-up, because each poll takes locks that all streams share.
        let (mut end, may_end) = (Box::pin(self.stream_end()), WakeFlag::new());
        let mut open = Some(Box::pin(stream));
        let bounded = futures::stream::poll_fn(move |cx| {
            let Some(stream) = &mut open else { return Poll::Ready(None) };
            if let Poll::Ready(error) = may_end.poll(cx, |cx| end.as_mut().poll(cx)) {
                open = None;
                return Poll::Ready(Some(Err(convert::status(error))));
            }
            stream.as_mut().poll_next(cx)
        });
        Responses::of_stream(bounded)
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
            _ => return Err($crate::service::mismatch(&reply)),
        }
    }};
}
use expect_body;
