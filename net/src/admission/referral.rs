//! Sends clients to the other members while this member has a [`Referral`], and no peer to pass their requests on to.
//!
//! The node decides which requests it cannot serve. This module decides what their clients get, and needs no event loop
//! for that.
//!
//! Invariants:
//! - A wait never becomes an error. A client that is not known to repeat its call waits as on etcd, and is only asked to
//!   reconnect. Where a member of etcd would have exited, its call is dropped with a transport error.
//! - A request that changes state is referred only before it is submitted.

use std::pin::pin;
use std::time::{Duration, Instant};

use cairn_core::api::{AlarmKind, AlarmMember};
use cairn_core::error::Error;
use cairn_core::node::condition::{Limit, Need, Refer, Referral};
use cairn_core::referral::{ACCEPT_HEADER, ALTERNATIVE_HEADER};
use futures::FutureExt;
use futures::future::{BoxFuture, Either, select};
use http::{HeaderMap, HeaderName};

use super::{Admission, ClientHandle};
use crate::fair::Source;
use crate::fair::retries::Attempt;
use crate::handle::{MemberStatus, Phase};
use crate::{panics, timeout};

/// The metadata that etcd's Go client sends with each call.
static API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
static ALTERNATIVE: HeaderName = HeaderName::from_static(ALTERNATIVE_HEADER);
static ACCEPT: HeaderName = HeaderName::from_static(ACCEPT_HEADER);
/// The calls for a member's own status, which must get the reason of its fault.
const STATUS: [&str; 3] = ["Maintenance/Status", "/maintenance/status", "/stats/store"];
/// The header with which an HTTP proxy names its client.
pub(crate) const FORWARDED_FOR: &str = "x-forwarded-for";
/// The methods that etcd's Go client neither repeats nor reopens.
const UNREPEATED: [&str; 2] = ["/etcdserverpb.KV/RangeStream", "/v3electionpb.Election/Observe"];
/// The streams that etcd's Go client reopens.
const REOPENED: [&str; 2] = ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"];
/// The wait before the referral of a call that keeps returning. Its client reconnects meanwhile.
const DELAY: Duration = Source::DRAIN_AFTER.saturating_add(Duration::from_millis(50));
/// How many new connections such a call tries before it stays. A load balancer may choose this member again.
const RECONNECTS_MAX: u32 = 5;
/// How long such a call with a deadline then waits for the member's recovery, before it tries one more connection.
const HOLD: Duration = cairn_client::referral::TIMEOUT;
/// A call with less time left could not return to a member that can serve it.
const RETRY_TIME: Duration = Duration::from_millis(100);

/// What a client does after a referral.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// The client may pass the error to its application.
    #[default]
    Unknown,
    /// The client repeats the call at its endpoints in turn.
    Retries(Attempt),
    /// The client tries another endpoint.
    Moves,
    /// The client is a proxy that tries another endpoint, but does not resume a response that has begun.
    Forwards,
}

impl Reaction {
    /// Recognizes the client of a call.
    pub(crate) fn of(path: &str, headers: &HeaderMap) -> Self {
        if headers.get(&ALTERNATIVE).is_some_and(|value| value == "true") {
            let is_forwarded = headers.contains_key(FORWARDED_FOR) || UNREPEATED.contains(&path);
            if is_forwarded { Self::Forwards } else { Self::Moves }
        } else if headers.contains_key(&API_VERSION) && !UNREPEATED.contains(&path) {
            let deadline = timeout::of(headers).map(|timeout| Instant::now() + timeout);
            Self::Retries(Attempt { deadline, is_stream: REOPENED.contains(&path) })
        } else {
            Self::Unknown
        }
    }

    /// Records the arrival of a call, and returns whether a referral may still lead that call to another member.
    pub(crate) fn may_move(self, fingerprint: impl FnOnce() -> u32) -> bool {
        match (self, Source::current()) {
            (Self::Moves | Self::Forwards, _) => true,
            (Self::Retries(attempt), Some(source)) => {
                !source.retries().record(Instant::now(), fingerprint(), attempt)
            }
            (Self::Retries(_), None) | (Self::Unknown, _) => false,
        }
    }
}

/// The form in which a client gets a referral.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// A response whose message names the reason.
    Reason,
    /// A response with the message after which etcd's Go client repeats the call.
    NotSent,
    /// A refused HTTP/2 stream, or a closed HTTP/1.1 connection.
    TransportError,
}

impl Delivery {
    /// Returns the form that moves the client of a call.
    pub(crate) fn of(path: &str, headers: &HeaderMap) -> Self {
        let is_go = headers.contains_key(&API_VERSION);
        let needs_error = if is_go {
            // gRPC opens a refused stream once more, at its next endpoint. etcd's client would log in first, and with two
            // endpoints that login would always get the healthy one.
            REOPENED.contains(&path) || UNREPEATED.contains(&path)
        } else {
            // Many clients stay at any member that responds, and leave etcd only because it has exited.
            !STATUS.iter().any(|end| path.ends_with(end))
        };
        // A proxy needs the response, to know that a write was not executed.
        let needs_response = || {
            headers.contains_key(&ACCEPT)
                || headers.contains_key(&ALTERNATIVE)
                || headers.contains_key(FORWARDED_FOR)
        };
        if needs_error && !needs_response() {
            Self::TransportError
        } else if is_go {
            Self::NotSent
        } else {
            Self::Reason
        }
    }
}

/// A call that the member has accepted, and may have to refer later.
pub(super) struct Accepted {
    admission: Admission,
    reaction: Reaction,
    need: Need,
    /// Whether the call waits for events.
    is_waiting: bool,
    /// The referral under which the call was accepted.
    referral: Option<Referral>,
}

impl Accepted {
    /// Returns the referral that applies to this call.
    fn referral_of(&self, status: &MemberStatus) -> Option<Referral> {
        // A peer cannot answer for this member's status or health.
        if matches!(self.need, Need::Status | Need::Alarms) {
            return status.referral;
        }
        let referral = status.active_referral()?;
        // A member that only cannot write fails reads to make that known, but it still has all events.
        if self.is_waiting && status.condition.duties().refer == Refer::Writes {
            return Some(Referral { refer: referral.refer.min(Refer::Writes), ..referral });
        }
        Some(referral)
    }

    /// Returns the referral if the member cannot serve this call.
    fn covering(&self, status: &MemberStatus) -> Option<Referral> {
        self.referral_of(status).filter(|referral| referral.covers(self.need))
    }

    /// Returns how long the call waits before it is referred, or `None` if the call stays.
    fn decide(&self, referral: Referral, fingerprint: impl FnOnce() -> u32) -> Option<Duration> {
        if !referral.covers(self.need) {
            let moves = referral.offers(self.need) && !self.stays(referral, fingerprint);
            return moves.then_some(Duration::ZERO);
        }
        match self.reaction {
            Reaction::Moves | Reaction::Forwards => Some(Duration::ZERO),
            Reaction::Retries(attempt) => self.decide_retry(referral, attempt, fingerprint()),
            // The client's only endpoint may be a load balancer, which chooses a member for each connection.
            Reaction::Unknown if referral.stops_etcd => {
                Source::drain_current();
                Some(Duration::ZERO)
            }
            Reaction::Unknown => {
                Source::drain_current_soon();
                None
            }
        }
    }

    /// Returns whether a member that may still serve a call keeps that call.
    fn stays(&self, referral: Referral, fingerprint: impl FnOnce() -> u32) -> bool {
        let (Reaction::Retries(attempt), Some(source)) = (self.reaction, Source::current()) else {
            return !matches!(self.reaction, Reaction::Moves | Reaction::Forwards);
        };
        // The client logs in before each attempt. Over a slow link, its stream would return too late to be recognized.
        if attempt.is_stream && self.admission.with_status(MemberStatus::passes_on) {
            return true;
        }
        let now = Instant::now();
        let fingerprint = fingerprint();
        let has_returned =
            panics::lock(&self.admission.0.returns).record(now, source.address(), fingerprint, attempt);
        let is_kept = if referral.is_own_fault() {
            source.retries().keeps(now, fingerprint, attempt)
        } else {
            // Without a quorum a kept call times out, so a wrong guess must not spread to other calls.
            source.retries().record(now, fingerprint, attempt)
        };
        is_kept || has_returned || attempt.ends_before(now + RETRY_TIME)
    }

    /// Like [`Self::decide`], for a call of etcd's Go client that the member cannot serve. The call tries the client's
    /// other endpoints, then a few new connections, and then waits or gets its error.
    fn decide_retry(&self, referral: Referral, attempt: Attempt, fingerprint: u32) -> Option<Duration> {
        let now = Instant::now();
        let is_repairing = self.admission.with_status(|status| status.is_limited(Limit::Repair));
        let address = Source::current().and_then(|source| source.address());
        let mut returns = panics::lock(&self.admission.0.returns);
        if !returns.record(now, address, fingerprint, attempt) && self.reaction.may_move(|| fingerprint) {
            return Some(Duration::ZERO);
        }
        Source::drain_current_soon();
        // In the node, the call could time out before its deadline, and a write could not be referred any more.
        let hold = (attempt.deadline.is_some() && !referral.stops_etcd).then_some(HOLD);
        let reconnects =
            returns.count_reconnect(now, address, fingerprint, attempt, hold.unwrap_or_default());
        match reconnects {
            _ if self.need == Need::Alarms && (referral.stops_etcd || reconnects > RECONNECTS_MAX) => None,
            _ if attempt.ends_before(now + DELAY + RETRY_TIME) => None,
            // Each connection counts this call anew. With this delay, the client's 100 attempts outlast a short fault.
            0 => Some(2 * DELAY),
            1..=RECONNECTS_MAX => Some(DELAY),
            // The node would refuse the call at once, although a repair ends by itself.
            _ if is_repairing => Some(DELAY),
            _ => hold,
        }
    }

    /// Awaits the result of `work`, which must be safe to repeat, unless the member refers the call first.
    pub(super) async fn run<T>(self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        // The box keeps the future of every request small, and is allocated only if the work has to wait.
        let is_short = matches!(self.reaction, Reaction::Retries(Attempt { is_stream: false, .. }));
        let referred = async move { Box::pin(self.referred(is_short, |_| true)).await };
        match select(pin!(work), pin!(referred)).await {
            Either::Left((result, _)) => result,
            Either::Right((error, _)) => Err(error),
        }
    }

    /// With `is_short`, the call is a single read that its client repeats at once. `can_resume` says whether the client
    /// could continue the call at another member.
    async fn referred(mut self, is_short: bool, can_resume: impl Fn(&MemberStatus) -> bool) -> Error {
        let mut status = self.admission.status();
        loop {
            let changed = status
                .wait_for(|status| self.referral_of(status) != self.referral)
                .await
                .map(|status| self.referral_of(&status));
            // A member that stops ends its calls for that reason.
            let Ok(referral) = changed else { return std::future::pending().await };
            self.referral = referral;
            // A member that still serves finishes its long calls. A client may be unable to log in and reopen a watch.
            if let Some(referral) = referral
                && (is_short || referral.covers(self.need) || !referral.is_own_fault())
                && (referral.stops_etcd || self.admission.with_status(&can_resume))
                && self.decide(referral, || 0).is_some()
            {
                // A client that only holds streams returns too slowly to be recognized behind a load balancer.
                if matches!(self.reaction, Reaction::Retries(Attempt { is_stream: true, .. })) {
                    Source::drain_current();
                }
                return referral.error();
            }
        }
    }
}

/// A call that the member refers or refuses.
pub(super) struct Referred {
    pub(super) error: Error,
    delay: Duration,
    call: Box<Accepted>,
}

impl Referred {
    /// Completes with the call's error after the delay, or as soon as the member can serve the call's next attempt.
    pub(super) async fn error(self) -> Error {
        self.wait().await;
        self.error
    }

    /// Like [`Self::error`], for a stream that is open during the delay. That stream stays if the member has recovered
    /// or has compacted meanwhile, because its next attempt could start from a compacted revision.
    async fn end_of_stream(self, can_resume: impl Fn(&MemberStatus) -> bool) -> Error {
        self.wait().await;
        let must_end = |status: &MemberStatus| {
            self.call.covering(status).is_some_and(|referral| referral.stops_etcd || can_resume(status))
        };
        if self.call.admission.with_status(must_end) {
            return self.error;
        }
        self.call.referred(false, can_resume).await
    }

    async fn wait(&self) {
        if !self.delay.is_zero() {
            let mut status = self.call.admission.status();
            let recovered = status
                .wait_for(|status| status.phase == Phase::Stopping || self.call.covering(status).is_none());
            drop(Box::pin(tokio::time::timeout(self.delay, recovered)).await);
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
        matches!(self.reaction, Reaction::Retries(_))
            .then_some(AlarmMember { member_id, alarm: AlarmKind::Unnamed(0) })
    }

    /// Decides about a call that has just arrived. With `is_waiting`, the call waits for events.
    pub(super) fn accept(
        &self,
        need: Need,
        is_waiting: bool,
        fingerprint: impl FnOnce() -> u32,
    ) -> Result<Accepted, Referred> {
        let need = if need == Need::Alarms && self.reaction == Reaction::Unknown { Need::Read } else { need };
        let mut accepted = Accepted {
            admission: self.admission.clone(),
            reaction: self.reaction,
            need,
            is_waiting,
            referral: None,
        };
        accepted.referral = self.with_status(|status| accepted.referral_of(status));
        let Some(referral) = accepted.referral else { return Ok(accepted) };
        if let Some(delay) = accepted.decide(referral, fingerprint) {
            return Err(Referred { error: referral.error(), delay, call: Box::new(accepted) });
        }
        // The node would refer this write again, and this read would hide that the member cannot write.
        let fails = need == Need::Write || need == Need::Read && referral.covers(need);
        if fails && self.with_status(|status| status.is_limited(Limit::NoWrites) && !status.passes_on()) {
            // etcd's error for writes would blame the quota for a failed read.
            let error =
                if need == Need::Write { Error::NoSpace } else { Error::Other(referral.error().to_string()) };
            return Err(Referred { error, delay: Duration::ZERO, call: Box::new(accepted) });
        }
        Ok(accepted)
    }

    /// Runs `work`, which must be safe to repeat, unless the member refers the call before or meanwhile.
    pub(super) async fn unless_referred<T>(
        &self,
        need: Need,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        match self.accept(need, false, || 0) {
            Ok(accepted) => accepted.run(work).await,
            Err(referred) => Err(referred.error().await),
        }
    }

    /// Completes with its error when a call that waits for an event must go to another member.
    pub(crate) fn referred(&self) -> BoxFuture<'static, Error> {
        match self.accept(Need::Read, true, || 0) {
            Ok(accepted) => accepted.referred(false, |_| true).boxed(),
            Err(referred) => referred.error().boxed(),
        }
    }

    /// Returns the error of a member that cannot serve calls with this need, unless the client waits instead.
    pub(crate) fn referral_for(&self, need: Need) -> Option<Error> {
        self.with_status(MemberStatus::active_referral)
            .filter(|referral| referral.covers(need))
            .filter(|referral| referral.stops_etcd || self.reaction != Reaction::Unknown)
            .map(Referral::error)
    }

    /// Accepts a watch stream, and returns a future like [`Self::referred`]. A client that may have no other member gets
    /// the time to read this member's history first. An open stream stays unless `can_resume` holds.
    ///
    /// # Errors
    /// The stream is referred before it opens.
    pub(crate) async fn accept_watch(
        &self,
        can_resume: impl Fn(&MemberStatus) -> bool + Send + 'static,
    ) -> Result<BoxFuture<'static, Error>, Error> {
        match self.accept(Need::Read, true, || 0) {
            Ok(accepted) => {
                let open = Accepted { reaction: self.after_headers().reaction, ..accepted };
                Ok(open.referred(false, can_resume).boxed())
            }
            Err(referred) if referred.delay.is_zero() || self.referral_for(Need::LocalRead).is_some() => {
                Err(referred.error().await)
            }
            Err(referred) => Ok(referred.end_of_stream(can_resume).boxed()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_announces_nothing_gets_a_transport_error() {
        for (path, header, expected) in [
            ("/v3/kv/txn", "accept", Delivery::TransportError),
            ("/v3/maintenance/status", "accept", Delivery::Reason),
            ("/v2/keys/a", "x-forwarded-for", Delivery::Reason),
            ("/etcdserverpb.KV/Put", "te", Delivery::TransportError),
            ("/etcdserverpb.KV/Put", ACCEPT_HEADER, Delivery::Reason),
            ("/etcdserverpb.KV/Put", "client-api-version", Delivery::NotSent),
            ("/etcdserverpb.Watch/Watch", "client-api-version", Delivery::TransportError),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header, "1".parse().unwrap());
            assert_eq!(Delivery::of(path, &headers), expected, "{header} at {path}");
        }
    }
}
