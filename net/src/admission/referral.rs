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

use cairn_core::api::{AlarmKind, AlarmMember};
use cairn_core::error::Error;
use cairn_core::node::condition::{Need, Referral};
use futures::FutureExt;
use futures::future::{BoxFuture, Either, select};

use super::{Admission, ClientHandle, Reaction};
use crate::fair::Source;
use crate::handle::{MemberStatus, Phase};

/// The hold of a stream and of the login before it, which must move soon, and of the calls of other clients than Go's.
pub(super) const SHORT_HOLD: Duration = Duration::from_millis(250);
/// The longest hold. The Go client makes 100 attempts, and on etcd each of them waits for the request timeout.
pub(super) const HOLD_MAX: Duration = cairn_client::referral::TIMEOUT;
/// A hold takes this part of the time that a call has left, so that those attempts last until about the deadline.
const HOLD_DIVISOR: u32 = 32;

/// A call that the member may have to refer.
pub(super) struct Referable {
    admission: Admission,
    reaction: Reaction,
    need: Need,
    hold: Duration,
}

impl Referable {
    /// Returns whether the call must be held. If the fault is the member's own, any client is asked to reconnect, because
    /// its only endpoint may be a load balancer.
    pub(super) fn arrive(&self) -> bool {
        let Some(referral) = self.admission.with_status(|status| status.referral_of(self.need)) else {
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
    pub(super) async fn hold(&self) -> Result<(), Error> {
        if !self.reaction.has_alternative() {
            let mut status = self.admission.status();
            let ended = status.wait_for(|it| it.phase == Phase::Stopping || self.referral(it).is_none());
            drop(tokio::time::timeout(self.hold, ended).await);
        }
        let Some(referral) = self.admission.with_status(|status| self.referral(status)) else {
            return Ok(());
        };
        // This client does not hide the error, so its next call must not meet this member again.
        if self.reaction == Reaction::Unknown {
            Source::drain_current();
        }
        Err(referral.error())
    }

    /// Awaits the result of `work`, which must be safe to repeat, unless the member refers the call first.
    pub(super) async fn run<T>(self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        // The box keeps the future of every request small, and is allocated only if the work has to wait.
        let referred = async move { Box::pin(self.referred(|_| true)).await };
        match select(pin!(work), pin!(referred)).await {
            Either::Left((result, _)) => result,
            Either::Right((error, _)) => Err(error),
        }
    }

    /// Completes once the member refers the call. `can_resume` says whether the client could continue it at another member.
    async fn referred(self, can_resume: impl Fn(&MemberStatus) -> bool) -> Error {
        let (mut status, mut seen) = (self.admission.status(), None);
        loop {
            let changed = status.wait_for(|status| status.referral_of(self.need) != seen).await;
            // A member that stops ends its calls for that reason.
            let Ok(current) = changed.map(|status| status.referral_of(self.need)) else {
                return std::future::pending().await;
            };
            seen = current;
            if let Some(referral) = current.filter(|_| self.arrive()) {
                match self.hold().await {
                    Err(error) if referral.stops_etcd || self.admission.with_status(&can_resume) => {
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

impl ClientHandle {
    /// Returns this handle for a client with that reaction.
    pub(crate) fn with_reaction(&self, reaction: Reaction) -> Self {
        Self { reaction, ..self.clone() }
    }

    /// Returns this handle for the rest of a call whose response has begun.
    pub(crate) fn after_headers(&self) -> Self {
        match self.reaction {
            Reaction::Forwards => self.with_reaction(Reaction::Unknown),
            _ => self.clone(),
        }
    }

    /// Returns what the client does after a referral.
    pub(crate) fn reaction(&self) -> Reaction {
        self.reaction
    }

    /// Returns the entry that a sick member adds to the Go client's list of alarms, so that `etcdctl endpoint health`
    /// fails. The entry has no type, because tools act on the types.
    pub(crate) fn own_alarm(&self) -> Option<AlarmMember> {
        let member_id = self.with_status(|status| status.verdict().fault().and(Some(status.member_id)))?;
        matches!(self.reaction, Reaction::Retries { .. })
            .then_some(AlarmMember { member_id, alarm: AlarmKind::Unnamed(0) })
    }

    /// Describes this client's call. `untimed_hold` is the hold if it is one of the Go client, without a deadline.
    pub(super) fn referable(&self, need: Need, untimed_hold: Duration) -> Referable {
        let need = if need == Need::Alarms && !self.reaction.has_alternative() { Need::Read } else { need };
        let hold = match self.reaction {
            Reaction::Retries { timeout } => {
                timeout.map_or(untimed_hold, |it| HOLD_MAX.min(it / HOLD_DIVISOR))
            }
            Reaction::Unknown | Reaction::Moves | Reaction::Forwards => SHORT_HOLD,
        };
        Referable { admission: self.admission.clone(), reaction: self.reaction, need, hold }
    }

    /// Lets a call with this need begin.
    ///
    /// # Errors
    /// The call is referred.
    pub(crate) async fn begin(&self, need: Need) -> Result<(), Error> {
        let call = self.referable(need, SHORT_HOLD);
        if call.arrive() { Box::pin(call.hold()).await } else { Ok(()) }
    }

    /// Runs `work`, which must be safe to repeat, unless the member refers the call before or meanwhile.
    pub(super) async fn unless_referred<T>(
        &self,
        need: Need,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.begin(need).await?;
        self.referable(need, SHORT_HOLD).run(work).await
    }

    /// Completes with its error when a call that waits for an event must go to another member. Such a wait of the Go client
    /// stays, as on etcd, because it may outlast all attempts.
    pub(crate) fn referred(&self) -> BoxFuture<'static, Error> {
        let reaction = if self.reaction.has_alternative() { self.reaction } else { Reaction::Unknown };
        self.with_reaction(reaction).referable(Need::Read, SHORT_HOLD).referred(|_| true).boxed()
    }

    /// Accepts a watch stream, and returns a future that completes when the stream must go to another member. A client that
    /// may have no other member reads this member's history during the hold. An open stream stays unless `can_resume` holds.
    ///
    /// # Errors
    /// The stream is referred before it opens.
    pub(crate) async fn accept_watch(
        &self,
        can_resume: impl Fn(&MemberStatus) -> bool + Send + 'static,
    ) -> Result<BoxFuture<'static, Error>, Error> {
        self.begin(if matches!(self.reaction, Reaction::Retries { .. }) {
            Need::LocalRead
        } else {
            Need::Read
        })
        .await?;
        Ok(self.after_headers().referable(Need::Read, SHORT_HOLD).referred(can_resume).boxed())
    }
}
