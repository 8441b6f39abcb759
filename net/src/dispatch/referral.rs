//! Sends clients to the other members while this member can neither serve a call nor pass it on.
//!
//! The member holds such a call for a moment, and refers it unless it has recovered by then. It remembers no call. A client
//! with other endpoints loses that moment, and a client without them returns until the member serves.
//!
//! Invariants:
//! - A client that is not known to repeat its call waits as on etcd.
//!   Where a member of etcd would have exited, its call is dropped with a transport error.
//! - A request that changes state is referred only before it is submitted.

use std::pin::pin;
use std::time::Duration;

use cairn_core::error::Error;
use cairn_core::node::condition::{Need, Referral};
use futures::future::{Either, select};

use super::{Dispatcher, Reaction};
use crate::dispatch::handle::{MemberStatus, Phase};
use crate::fair::Source;

/// The hold of a stream and of the login before it, which must move soon, and of the calls of other clients than Go's.
pub(crate) const SHORT_HOLD: Duration = Duration::from_millis(250);
/// The longest hold. The Go client makes 100 attempts, and on etcd each of them waits for the request timeout.
pub(crate) const HOLD_MAX: Duration = cairn_client::referral::TIMEOUT;
/// A hold takes this part of the time that a call has left, so that those attempts last until about the deadline.
const HOLD_DIVISOR: u32 = 32;

/// A call that the member may have to refer.
pub(crate) struct Referable {
    dispatcher: Dispatcher,
    reaction: Reaction,
    need: Need,
    hold: Duration,
}

impl Referable {
    /// Describes a client's call. `untimed_hold` is the hold if it is one of the Go client, without a deadline.
    pub(crate) fn new(
        dispatcher: Dispatcher,
        reaction: Reaction,
        need: Need,
        untimed_hold: Duration,
    ) -> Self {
        let need = if need == Need::Alarms && !reaction.has_alternative() { Need::Read } else { need };
        let hold = match reaction {
            Reaction::Retries { timeout } => {
                timeout.map_or(untimed_hold, |it| HOLD_MAX.min(it / HOLD_DIVISOR))
            }
            Reaction::Unknown | Reaction::Moves | Reaction::Forwards => SHORT_HOLD,
        };
        Self { dispatcher, reaction, need, hold }
    }

    /// Returns whether the member refers any client's call with this call's need.
    pub(super) fn is_concerned(&self, status: &MemberStatus) -> bool {
        status.referral_of(self.need).is_some()
    }

    /// Returns whether the call must be held. If the fault is the member's own, any client is asked to reconnect, because
    /// its only endpoint may be a load balancer.
    pub(crate) fn arrive(&self) -> bool {
        let Some(referral) = self.dispatcher.local().with_status(|status| status.referral_of(self.need))
        else {
            return false;
        };
        if referral.is_own_fault() && !self.reaction.has_alternative() {
            Source::drain_current_soon();
        }
        self.applies(referral)
    }

    /// Returns whether the call's client gets this referral.
    fn applies(&self, referral: Referral) -> bool {
        referral.stops_etcd || self.reaction != Reaction::Unknown
    }

    /// Returns the referral that the call would get now.
    fn referral(&self, status: &MemberStatus) -> Option<Referral> {
        status.referral_of(self.need).filter(|referral| self.applies(*referral))
    }

    /// Holds a call until the member can serve it.
    ///
    /// # Errors
    /// The call is referred.
    pub(crate) async fn hold(&self) -> Result<(), Error> {
        if !self.reaction.has_alternative() {
            let mut status = self.dispatcher.local().status();
            let ended = status.wait_for(|it| it.phase == Phase::Stopping || self.referral(it).is_none());
            drop(tokio::time::timeout(self.hold, ended).await);
        }
        let Some(referral) = self.dispatcher.local().with_status(|status| self.referral(status)) else {
            return Ok(());
        };
        // This client does not hide the error, so its next call must not meet this member again.
        if self.reaction == Reaction::Unknown {
            Source::drain_current();
        }
        Err(referral.error())
    }

    /// Awaits the result of `work`, which must be safe to repeat, unless the member refers the call first.
    pub(crate) async fn run<T>(self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        match select(pin!(work), pin!(self.referred(|_| true))).await {
            Either::Left((result, _)) => result,
            Either::Right((error, _)) => Err(error),
        }
    }

    /// Completes once the member refers the call. `can_resume` says whether the client could continue it at another member.
    pub(crate) async fn referred(self, can_resume: impl Fn(&MemberStatus) -> bool) -> Error {
        let (mut status, mut seen) = (self.dispatcher.local().status(), None);
        loop {
            let changed = status.wait_for(|status| status.referral_of(self.need) != seen).await;
            // A member that stops ends its calls for that reason.
            let Ok(current) = changed.map(|status| status.referral_of(self.need)) else {
                return std::future::pending().await;
            };
            seen = current;
            if let Some(referral) = current.filter(|_| self.arrive()) {
                match self.hold().await {
                    Err(error) if referral.stops_etcd || self.dispatcher.local().with_status(&can_resume) => {
                        return error;
                    }
                    Err(_) => {}
                    // The same fault may return before this task looks again.
                    Ok(()) => seen = None,
                }
            }
        }
    }
}
