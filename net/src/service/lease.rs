//! The lease service.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, ready};

use cairn_client::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use cairn_core::api::{Request, ResponseBody};
use cairn_core::error::Error;
use cairn_core::node::condition::Need;
use futures::{FutureExt, Stream, StreamExt};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use super::{Incoming, Member, expect_body};
use crate::convert;
use crate::respond::Responses;
use crate::respond::reply::Reply;
use crate::wake_flag::WakeFlag;

/// The number of renewals that every stream may have in flight. Responses keep the order of the requests.
const RENEWALS_GUARANTEED: usize = 32;
/// The number of further renewals that all streams share. Each renewal waits for two round trips at a follower, so a
/// client with many leases needs many in flight. This is half of what a peer's queue holds.
const RENEWALS_SHARED: usize = 2048;

/// The free part of [`RENEWALS_SHARED`], for all ports of the member. Without a permit, a stream reads no further request.
static SHARED_PERMITS: Semaphore = Semaphore::const_new(RENEWALS_SHARED);

pub(super) async fn lease_grant(
    member: Member,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    let LeaseGrantRequest { id, ttl } = request;
    let reply = member.request(Request::LeaseGrant { id, ttl }).await?;
    let (header, (id, ttl)) = expect_body!(reply, ResponseBody::LeaseGrant { id, ttl } => (id, ttl));
    let header = Some(convert::header(header));
    Ok(LeaseGrantResponse { header, id, ttl, error: String::new() })
}

pub(super) async fn lease_revoke(
    member: Member,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Status> {
    let reply = member.request(Request::LeaseRevoke { id: request.id }).await?;
    let (header, ()) = expect_body!(reply, ResponseBody::LeaseRevoke => ());
    Ok(LeaseRevokeResponse { header: Some(convert::header(header)) })
}

pub(super) async fn lease_keep_alive(
    member: Member,
    requests: Incoming<LeaseKeepAliveRequest>,
) -> Result<Responses, Status> {
    member.handle.begin(Need::Renewal).await.map_err(convert::read_status)?;
    let member = member.with_handle(member.handle.after_headers());
    Ok(member.streaming(renewals(member.clone(), requests)))
}

pub(super) async fn lease_time_to_live(
    member: Member,
    request: LeaseTimeToLiveRequest,
) -> Result<Responses, Status> {
    let LeaseTimeToLiveRequest { id, keys } = request;
    let read = || async {
        let request = || Request::LeaseTimeToLive { id, keys };
        let first = member.handle.request(request(), None);
        let reply = retry_after_leader_change(&member, first, request).await.map_err(convert::status)?;
        let (header, (id, ttl, granted_ttl, keys)) = expect_body!(
            reply,
            ResponseBody::LeaseTimeToLive { id, ttl, granted_ttl, keys } => (id, ttl, granted_ttl, keys)
        );
        let header = Some(convert::header(header));
        Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys })
    };
    member.read_within_budget(read).await
}

pub(super) async fn lease_leases(member: Member, _: LeaseLeasesRequest) -> Result<Responses, Status> {
    let read = || async {
        let reply = member.request(Request::LeaseLeases).await?;
        let (header, leases) = expect_body!(reply, ResponseBody::LeaseLeases { leases } => leases);
        let header = Some(convert::header(header));
        Ok(LeaseLeasesResponse { header, leases: convert::leases(leases) })
    };
    member.read_within_budget(read).await
}

/// Produces one response per request, in order, until the client half-closes the stream.
fn renewals(
    member: Member,
    requests: Incoming<LeaseKeepAliveRequest>,
) -> impl Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send + 'static {
    let (member, mut requests, arrived) = (Arc::new(member), requests.fuse(), WakeFlag::new());
    // A renewal is submitted when it is queued, so only the oldest renewal needs to be polled.
    let mut waiting = VecDeque::new();
    futures::stream::poll_fn(move |cx| {
        while waiting.len() < RENEWALS_SHARED
            && let Ok(permit) =
                (waiting.len() >= RENEWALS_GUARANTEED).then(|| SHARED_PERMITS.try_acquire()).transpose()
            && let Poll::Ready(Some(request)) = arrived.poll(cx, |cx| requests.poll_next_unpin(cx))
        {
            waiting.push_back(match request {
                Ok(LeaseKeepAliveRequest { id }) => {
                    let reply = member.handle.request(Request::LeaseKeepAlive { id }, None);
                    let response = renewal_response(member.clone(), id, reply).boxed();
                    match permit {
                        Some(permit) => release_after(response, permit).boxed(),
                        None => response,
                    }
                }
                Err(status) => std::future::ready(Err(status)).boxed(),
            });
        }
        let Some(oldest) = waiting.front_mut() else {
            return if requests.is_done() { Poll::Ready(None) } else { Poll::Pending };
        };
        let response = ready!(oldest.poll_unpin(cx));
        waiting.pop_front();
        Poll::Ready(Some(response))
    })
}

/// Completes a renewal in a task of its own, so that a client that reads no responses holds no permits.
fn release_after(
    response: impl Future<Output = Result<LeaseKeepAliveResponse, Status>> + Send + 'static,
    permit: SemaphorePermit<'static>,
) -> impl Future<Output = Result<LeaseKeepAliveResponse, Status>> {
    tokio::spawn(response.inspect(|_| drop(permit)))
        .map(|ended| ended.unwrap_or_else(|_| Err(convert::status(Error::Stopped))))
}

/// Awaits a reply that only the leader can give. After a leader change, the request is submitted once more
/// and goes to the new leader, because an error would end the keepalive stream for all of the client's
/// leases.
async fn retry_after_leader_change(
    member: &Member,
    first: impl Future<Output = Result<Reply, Error>>,
    request: impl FnOnce() -> Request,
) -> Result<Reply, Error> {
    match first.await {
        Err(Error::LeaderChanged) => {}
        reply => return reply,
    }
    Box::pin(member.handle.request(request(), None)).await
}

/// Builds the response to a renewal. An unknown or expired lease gets a TTL of 0, and the stream stays open.
async fn renewal_response(
    member: Arc<Member>,
    id: i64,
    reply: impl Future<Output = Result<Reply, Error>>,
) -> Result<LeaseKeepAliveResponse, Status> {
    match retry_after_leader_change(&member, reply, || Request::LeaseKeepAlive { id }).await {
        Ok(reply) => {
            let (header, (id, ttl)) =
                expect_body!(reply, ResponseBody::LeaseKeepAlive { id, ttl } => (id, ttl));
            Ok(LeaseKeepAliveResponse { header: Some(convert::header(header)), id, ttl })
        }
        Err(Error::LeaseNotFound) => {
            Ok(LeaseKeepAliveResponse { header: Some(Box::pin(member.current_header()).await?), id, ttl: 0 })
        }
        Err(error) => Err(convert::read_status(error)),
    }
}
