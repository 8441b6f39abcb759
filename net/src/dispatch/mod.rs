//! Stage 4: submits each request of a client to the member that serves it.
//!
//! A [`Dispatcher`] sends a request through the [`handle`] to the local node. If the node says that other members serve better,
//! `choice` finds a serving peer, `pass_on` sends the requests there, and `watch` moves open streams between the two. Without such
//! a peer, `referral` sends the client away. None of these steps needs the event loop or the disk.
//! `crate::admit::PassedCalls` is the serving side.
//!
//! Invariants:
//! - A write goes to one node. It is offered to another only if it was declined before it reached the first.
//! - A client never sees an older state than before, wherever its requests move (`freshness`).

mod choice;
mod freshness;
pub mod handle;
mod parts;
mod pass_on;
pub(crate) mod protocol;
mod reaction;
mod referral;
#[cfg(test)]
mod tests;
mod watch;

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
use futures::future::BoxFuture;
use futures::future::{Either, select};
use futures::stream::BoxStream;

pub use self::choice::next_serving_peer;
use self::freshness::Freshness;
use self::protocol::PassedRequest;
pub(crate) use self::reaction::{Delivery, FORWARDED_FOR, Reaction};
pub(crate) use self::referral::{HOLD_MAX, Referable, SHORT_HOLD};
pub(crate) use self::watch::{MovableStream, Requests as WatchRequests};
use crate::dispatch::handle::{Handle, MemberStatus, ServingPeer, Submission};
use crate::respond::budget::Budget;
use crate::respond::reply::Reply;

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
        self.submit(caller, request, submission, None)
    }

    /// Like [`Self::request_as`]. With `referable`, the client may be referred while the request waits.
    pub(crate) fn submit(
        &self,
        caller: Caller,
        request: Request,
        submission: Submission,
        referable: Option<Referable>,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        let local = self.local();
        let (may_be_outdated, is_alone) = local.with_status(|status| {
            (status.passes_on() || !self.0.freshness.is_current(status), status.members.len() == 1)
        });
        let is_movable = Need::of(&request).is_some_and(|need| need != Need::Status);
        let may_show_newer_state = matches!(request, Request::LeaseTimeToLive { .. }) && !is_alone;
        if request == Request::Snapshot || may_show_newer_state || is_movable && may_be_outdated {
            let passed = PassedRequest::new(caller, request, &submission);
            return Either::Right(unless_referred(referable, self.pass_on(passed, submission.audit)));
        }
        debug_assert!(is_movable || freshness::is_exempt(&request), "{request:?} skips the check");
        let passed = (is_movable && !is_alone && protocol::is_repeatable(&request))
            .then(|| PassedRequest::new(caller.clone(), request.clone(), &submission));
        let reply = local.request_as(caller, request, submission);
        if passed.is_none() && referable.is_none() {
            return Either::Left(reply);
        }
        Either::Right(self.clone().await_read(reply, passed, referable).boxed())
    }

    /// Awaits the local reply to a read. Only if the member falls sick meanwhile is the read passed on or referred.
    async fn await_read(
        self,
        reply: impl Future<Output = Result<Reply, Error>> + Send,
        passed: Option<PassedRequest>,
        referable: Option<Referable>,
    ) -> Result<Reply, Error> {
        let (mut reply, mut status) = (pin!(reply), self.local().status());
        let is_sick = |status: &MemberStatus| {
            passed.is_some() && status.passes_on()
                || referable.as_ref().is_some_and(|it| it.is_concerned(status))
        };
        // The reply must not live across the later `await`, because each read would have to store and copy that space.
        if let Either::Left((result, _)) = select(reply.as_mut(), pin!(status.wait_for(is_sick))).await {
            return result;
        }
        let reply = match &passed {
            Some(passed) => self.await_or_pass_on(reply.boxed(), passed).boxed(),
            None => reply.boxed(),
        };
        unless_referred(referable, reply).await
    }

    async fn await_or_pass_on(
        &self,
        mut reply: BoxFuture<'_, Result<Reply, Error>>,
        passed: &PassedRequest,
    ) -> Result<Reply, Error> {
        let mut status = self.local().status();
        let passes_on = match select(&mut reply, pin!(status.wait_for(MemberStatus::passes_on))).await {
            Either::Left((result, _)) => return result,
            Either::Right((changed, _)) => changed.is_ok(),
        };
        if passes_on { self.read(passed, Some(reply)).await } else { reply.await }
    }
}

fn unless_referred(
    referable: Option<Referable>,
    reply: BoxFuture<'_, Result<Reply, Error>>,
) -> BoxFuture<'_, Result<Reply, Error>> {
    match referable {
        Some(referable) => referable.run(reply).boxed(),
        None => reply,
    }
}
