//! Passes the requests of a sick member's clients on to a healthy peer, below all client protocols.
//!
//! The node says whether other members serve better, and `choice` then finds the serving peer. A [`Dispatcher`] sends each
//! request to that peer or to the local node, and `watch` moves open streams between the two. None of these steps needs
//! the event loop or the disk. `crate::admission::PassedCalls` is the serving side.
//!
//! Invariants:
//! - A write goes to one node. It is offered to another only if it was declined before it reached the first.
//! - A client never sees an older state than before, wherever its requests move (`freshness`).

mod choice;
mod freshness;
mod parts;
mod requests;
#[cfg(test)]
mod tests;
mod watch;
pub(crate) mod wire;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::Request;
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::node::condition::Need;
use cairn_core::types::MemberId;
use futures::FutureExt;
use futures::future::{Either, select};
use futures::stream::BoxStream;

pub use self::choice::next_serving_peer;
use self::freshness::Freshness;
pub(crate) use self::watch::{MovableStream, Requests as WatchRequests};
use self::wire::PassedRequest;
use crate::budget::Budget;
use crate::handle::{Handle, MemberStatus, ServingPeer, Submission};
use crate::reply::Reply;

/// How many pauses a request or a stream waits for a member. They add up to the default request timeout.
const PAUSES_MAX: u32 = 70;

/// The connections to the other members.
pub trait Peers: Send + Sync {
    /// Returns the IDs of the other members.
    fn ids(&self) -> Vec<MemberId>;
    /// Returns whether any peer is connected in both directions.
    fn is_any_connected(&self) -> bool;
    /// Sends messages to a peer's `PassedCalls`, and returns the chunks of its answers.
    fn exchange(
        &self,
        to: MemberId,
        messages: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Result<Bytes, Failure>>;
}

/// Why a peer has given no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The peer has certainly not executed the call.
    Declined,
    /// The peer may have executed the call.
    Lost,
}

/// The member that serves a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Here,
    Peer(MemberId),
}

impl Place {
    /// Returns `None` while the member looks for a peer.
    fn of(status: &MemberStatus) -> Option<Self> {
        match &status.serving_peer {
            ServingPeer::None => Some(Self::Here),
            ServingPeer::Sought => None,
            ServingPeer::Found(peer) => Some(Self::Peer(peer.member_id)),
        }
    }
}

/// Submits the requests of clients to the member that serves them. Clones share their state.
#[derive(Clone)]
pub struct Dispatcher(Arc<Shared>);

struct Shared {
    local: Handle,
    peers: Option<Arc<dyn Peers>>,
    budget: Budget,
    election_timeout: Duration,
    recent_events: watch::RecentEvents,
    /// The number of requests that peers have answered.
    answered: AtomicU64,
    freshness: Freshness,
}

impl std::fmt::Debug for Dispatcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dispatcher").finish_non_exhaustive()
    }
}

impl From<Handle> for Dispatcher {
    /// Creates the dispatcher of a member without peers.
    fn from(local: Handle) -> Self {
        Self(Arc::new(Shared {
            local,
            peers: None,
            budget: Budget::default(),
            election_timeout: Duration::ZERO,
            recent_events: Default::default(),
            answered: AtomicU64::new(0),
            freshness: Freshness::default(),
        }))
    }
}

impl Dispatcher {
    /// Creates a dispatcher. The large responses of peers use the memory of `budget`.
    pub fn new(local: Handle, peers: Arc<dyn Peers>, budget: Budget, election_timeout: Duration) -> Self {
        Self(Arc::new(Shared {
            local,
            peers: Some(peers),
            budget,
            election_timeout,
            recent_events: Default::default(),
            answered: AtomicU64::new(0),
            freshness: Freshness::default(),
        }))
    }

    /// Returns the handle of the local node.
    pub(crate) fn local(&self) -> &Handle {
        &self.0.local
    }

    /// Returns the time between two attempts.
    fn pause(&self) -> Duration {
        self.0.election_timeout / 10
    }

    /// Like [`Handle::request`], for a request that the member makes in order to serve a client.
    pub(crate) fn request(
        &self,
        request: Request,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        self.request_as(Caller::Internal, request, Submission { timeout, ..Submission::default() })
    }

    /// Like [`Handle::request_as`].
    pub(crate) fn request_as(
        &self,
        caller: Caller,
        request: Request,
        submission: Submission,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        let local = self.local();
        let (may_be_outdated, is_alone) = local.with_status(|status| {
            (status.passes_on() || !self.0.freshness.is_current(status), status.members.len() == 1)
        });
        let is_movable = Need::of(&request).is_some_and(|need| need != Need::Status);
        if request == Request::Snapshot || is_movable && may_be_outdated {
            let passed = PassedRequest::new(caller, request, &submission);
            Either::Right(self.pass_on(passed, submission.audit))
        } else if is_movable && !is_alone && wire::is_repeatable(&request) {
            let passed = PassedRequest::new(caller.clone(), request.clone(), &submission);
            let reply = local.request_as(caller, request, submission);
            Either::Right(self.clone().await_read(reply, passed).boxed())
        } else {
            debug_assert!(is_movable || freshness::is_exempt(&request), "{request:?} skips the check");
            Either::Left(local.request_as(caller, request, submission))
        }
    }

    /// Awaits the local reply to a read, and also passes the read on if the member falls sick meanwhile.
    async fn await_read(
        self,
        reply: impl Future<Output = Result<Reply, Error>> + Send,
        passed: PassedRequest,
    ) -> Result<Reply, Error> {
        let (mut reply, mut status) = (pin!(reply), self.local().status());
        // The reply must not live across the later `await`, because each read would have to store and copy that space.
        let is_sick = match select(reply.as_mut(), pin!(status.wait_for(MemberStatus::passes_on))).await {
            Either::Left((result, _)) => return result,
            Either::Right((changed, _)) => changed.is_ok(),
        };
        if is_sick { Box::pin(self.read(&passed, Some(reply.boxed()))).await } else { reply.await }
    }
}
