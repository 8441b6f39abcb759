//! The referrals of a client's streams and waits, which the mechanism in `dispatch` does not see as single requests.

use std::time::Duration;

use cairn_core::api::{AlarmKind, AlarmMember};
use cairn_core::error::Error;
use cairn_core::node::condition::Need;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::ClientHandle;
use crate::dispatch::handle::MemberStatus;
use crate::dispatch::{Reaction, Referable, SHORT_HOLD};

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

    /// Describes this client's call; see [`Referable::new`].
    pub(super) fn referable(&self, need: Need, untimed_hold: Duration) -> Referable {
        Referable::new(self.admission.0.dispatcher.clone(), self.reaction, need, untimed_hold)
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
