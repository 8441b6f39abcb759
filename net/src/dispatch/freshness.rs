//! The one check before a member answers from its own state: is that state as new as all that its endpoint has shown?
//!
//! A peer's answer may show a client any part of a newer state, and only keys have revisions. So each such answer makes the
//! local state doubtful, until a quorum has confirmed that the member has caught up. The state of a member that began empty
//! is doubtful too. [`is_exempt`] lists the requests that need no check.
//!
//! The answers about a lease or an alarm cannot wait for that check, so their revision is raised instead. Only a leader's
//! answer that shows a lease's keys or its end waits for the local state.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::api::{Request, Response, ResponseBody};
use cairn_core::error::Error;
use cairn_core::node::condition::Need;

use super::Dispatcher;
use crate::dispatch::handle::{MemberStatus, Start};
use crate::respond::reply::Reply;

/// The number of peers' answers that clients have got, and how many of them the local state is known to include.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    shown: AtomicU64,
    confirmed: AtomicU64,
    /// The highest revision in those answers.
    revision: AtomicI64,
}

impl Freshness {
    /// Records a peer's answer before a client gets it.
    pub(super) fn record_answer(&self) {
        self.shown.fetch_add(1, Ordering::SeqCst);
    }

    /// Records the revision in a peer's answer before a client gets it.
    pub(super) fn record_revision(&self, revision: i64) {
        self.revision.fetch_max(revision, Ordering::SeqCst);
    }

    /// Gives the response about a lease or an alarm the highest revision that a peer has shown, unless it has a higher one.
    pub(super) fn raise_revision(&self, request: &Request, response: &mut Response) {
        if matches!(request, Request::Alarm(_)) || Need::of(request) == Some(Need::Renewal) {
            response.header.revision = response.header.revision.max(self.revision.load(Ordering::SeqCst));
        }
    }

    pub(super) fn is_current(&self, status: &MemberStatus) -> bool {
        status.start != Start::Empty
            && self.confirmed.load(Ordering::SeqCst) >= self.shown.load(Ordering::SeqCst)
    }
}

impl Dispatcher {
    /// Returns whether the local state is known to be as new as all that this endpoint has shown.
    pub(crate) fn is_current(&self) -> bool {
        self.local().with_status(|status| self.0.freshness.is_current(status))
    }

    /// Waits until the local state has every write that was acknowledged before this call.
    ///
    /// # Errors
    /// The node refuses reads, or no quorum has confirmed its state within the timeout.
    pub(crate) async fn confirm(&self, timeout: Option<Duration>) -> Result<(), Error> {
        let Freshness { shown, confirmed, .. } = &self.0.freshness;
        let before = shown.load(Ordering::SeqCst);
        self.local().barrier(timeout).await?;
        confirmed.fetch_max(before, Ordering::SeqCst);
        Ok(())
    }

    /// Like [`Self::confirm`], but does nothing if the local state is current.
    pub(crate) async fn await_current(&self, timeout: Option<Duration>) -> Result<(), Error> {
        if self.is_current() { Ok(()) } else { self.confirm(timeout).await }
    }

    /// Awaits the node's reply about a lease's time to live, which a follower gets from the leader. A reply that shows the
    /// lease's keys or its end is held back until the follower has caught up. A doubt instead would outlast the quorum.
    pub(super) async fn await_time_to_live(
        &self,
        reply: impl Future<Output = Result<Reply, Error>>,
        lists_keys: bool,
        timeout: Option<Duration>,
    ) -> Result<Reply, Error> {
        let leads = || self.local().with_status(|status| status.leader == status.member_id);
        let has_led = leads();
        let reply = reply.await?;
        let has_ended = matches!(reply.response.body, ResponseBody::LeaseTimeToLive { ttl: -1, .. });
        if (lists_keys || has_ended) && !(has_led && leads()) {
            self.confirm(timeout).await?;
        }
        Ok(reply)
    }

    /// Confirms the state of a recovered member after a late answer of a peer, while a quorum is still there to ask.
    pub(super) async fn confirm_late_answer(&self) {
        if self.local().with_status(|status| status.verdict().has_recovered()) {
            // After a failure, the next local answer asks again.
            let _ = self.await_current(Some(self.0.election_timeout)).await;
        }
    }
}

/// Returns whether the member may handle a request although its state is doubtful.
pub(super) fn is_exempt(request: &Request) -> bool {
    match request {
        // These requests describe or change this very member, whatever its state.
        Request::Status | Request::Hash | Request::HashKv { .. } | Request::Defragment => true,
        // No member reaches the last revision, so such a range only checks the caller's permission.
        Request::Range(range) => range.revision == i64::MAX,
        // The leader decides these requests.
        Request::MoveLeader { .. } | Request::Migrate(_) | Request::Prefix(_) | Request::Alarm(_) => true,
        _ => matches!(Need::of(request), Some(Need::Write | Need::Renewal | Need::Status)),
    }
}
