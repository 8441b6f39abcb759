//! Sends clients to the other members while this member's published status has a [`Referral`].
//!
//! The node decides which requests are referred. This module decides how, by what it knows about the client, and needs no
//! event loop for that.
//!
//! Invariant: a request that changes state is referred only before it is submitted.

use std::pin::pin;
use std::time::{Duration, Instant};

use cairn_core::error::Error;
use cairn_core::node::condition::{Need, Referral};
use cairn_core::referral::ALTERNATIVE_HEADER;
use futures::FutureExt;
use futures::future::{BoxFuture, Either, select};
use http::header::USER_AGENT;
use http::{HeaderMap, HeaderName};

use super::{Admission, ClientHandle};
use crate::fair::Source;
use crate::fair::retries::Attempt;
use crate::timeout;

/// The metadata that etcd's Go client sends with each call.
static API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
static ALTERNATIVE: HeaderName = HeaderName::from_static(ALTERNATIVE_HEADER);
/// The start of jetcd's user agent.
const JAVA_AGENT: &str = "grpc-java";
/// The methods that etcd's Go client neither repeats nor reopens.
const UNREPEATED: [&str; 2] = ["/etcdserverpb.KV/RangeStream", "/v3electionpb.Election/Observe"];
/// The streams that etcd's Go client reopens.
const REOPENED: [&str; 2] = ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"];
/// The wait before the referral of a call that has no other member. The 100 attempts of etcd's Go client then outlast a
/// request timeout, so the client rides out the same faults as if its call had waited.
const DELAY: Duration = Duration::from_millis(500);
/// A call with less time left could not return to a member that can serve it.
const RETRY_TIME: Duration = Duration::from_millis(100);

/// What a client does after a referral.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// The client may pass the error to its application.
    #[default]
    Unknown,
    /// The client's gRPC library repeats a refused call once, at its next endpoint.
    RetriesOnce,
    /// The client repeats the call at its endpoints in turn.
    Retries(Attempt),
    /// The client tries another endpoint.
    Moves,
}

impl Reaction {
    /// Recognizes the client of a call.
    pub(crate) fn of(path: &str, headers: &HeaderMap) -> Self {
        if headers.get(&ALTERNATIVE).is_some_and(|value| value == "true") {
            Self::Moves
        } else if headers.contains_key(&API_VERSION) && !UNREPEATED.contains(&path) {
            let deadline = timeout::of(headers).map(|timeout| Instant::now() + timeout);
            Self::Retries(Attempt { deadline, is_stream: REOPENED.contains(&path) })
        } else if user_agent(headers).starts_with(JAVA_AGENT) {
            Self::RetriesOnce
        } else {
            Self::Unknown
        }
    }

    /// Returns whether only a transport error moves this call. Its referral then refuses the HTTP/2 stream, or closes the
    /// HTTP/1.1 connection.
    pub(crate) fn needs_transport_error(path: &str, headers: &HeaderMap) -> bool {
        let agent = user_agent(headers);
        let needs_error = if agent.starts_with("grpc-go/") {
            // gRPC opens a refused stream once more, at its next endpoint. etcd's client would log in first, and with two
            // endpoints that login would always get the healthy one.
            (REOPENED.contains(&path) || UNREPEATED.contains(&path)) && headers.contains_key(&API_VERSION)
        } else {
            // jetcd repeats no write itself. python-etcd and Patroni 3 stay at any member that responds.
            agent.starts_with(JAVA_AGENT)
                || agent.starts_with("Patroni/")
                || (agent.starts_with("python-urllib3/") && path.starts_with("/v2/"))
        };
        // A proxy needs the response, to know that a write was not executed.
        needs_error && !headers.contains_key(&ALTERNATIVE) && !headers.contains_key("x-forwarded-for")
    }

    /// Records the arrival of a call, and returns whether a referral may still lead that call to another member.
    pub(crate) fn may_move(self, fingerprint: impl FnOnce() -> u32) -> bool {
        match (self, Source::current()) {
            (Self::Moves, _) => true,
            (Self::Retries(attempt), Some(source)) => {
                !source.retries().record(Instant::now(), fingerprint(), attempt)
            }
            (Self::Retries(_), None) | (Self::Unknown | Self::RetriesOnce, _) => false,
        }
    }

    /// Returns how long a call waits before it is referred, or `None` if the member serves the call.
    fn decide(self, referral: Referral, need: Need, fingerprint: impl FnOnce() -> u32) -> Option<Duration> {
        if !referral.covers(need) {
            return (referral.offers(need) && !self.stays(referral, fingerprint)).then_some(Duration::ZERO);
        }
        if need == Need::Probe || self.may_move(fingerprint) {
            return Some(Duration::ZERO);
        }
        // The client's only endpoint may be a load balancer, which chooses a member for each connection.
        Source::drain_current();
        Some(if matches!(self, Self::Retries(_)) { DELAY } else { Duration::ZERO })
    }

    /// Returns whether a member that may still serve a call keeps that call.
    fn stays(self, referral: Referral, fingerprint: impl FnOnce() -> u32) -> bool {
        let (Self::Retries(attempt), Some(source)) = (self, Source::current()) else {
            return self != Self::Moves;
        };
        let now = Instant::now();
        let is_kept = if referral.is_own_fault() {
            source.retries().keeps(now, fingerprint(), attempt)
        } else {
            // Without a quorum a kept call times out, so a wrong guess must not spread to other calls.
            source.retries().record(now, fingerprint(), attempt)
        };
        is_kept || attempt.deadline.is_some_and(|deadline| deadline < now + RETRY_TIME)
    }
}

fn user_agent(headers: &HeaderMap) -> &str {
    headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default()
}

/// A call that the member has accepted, and may have to refer later.
pub(super) struct Accepted {
    admission: Admission,
    reaction: Reaction,
    need: Need,
    /// The referral under which the call was accepted.
    referral: Option<Referral>,
}

impl Accepted {
    /// Awaits the result of `work`, which must be safe to repeat, unless the member refers the call first.
    pub(super) async fn run<T>(self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        // The box keeps the future of every request small, and is allocated only if the work has to wait.
        let is_short = matches!(self.reaction, Reaction::Retries(Attempt { is_stream: false, .. }));
        let referred = async move { Box::pin(self.referred(is_short)).await };
        match select(pin!(work), pin!(referred)).await {
            Either::Left((result, _)) => result,
            Either::Right((error, _)) => Err(error),
        }
    }

    /// With `is_short`, the call is a single read that its client repeats at once.
    async fn referred(mut self, is_short: bool) -> Error {
        let mut status = self.admission.status();
        loop {
            let changed = status
                .wait_for(|status| status.referral != self.referral)
                .await
                .map(|status| status.referral);
            // A member that stops ends its calls for that reason.
            let Ok(referral) = changed else { return std::future::pending().await };
            self.referral = referral;
            // A member that still serves finishes its long calls. A client may be unable to log in and reopen a watch.
            if let Some(referral) = referral
                && (is_short || referral.covers(self.need) || !referral.is_own_fault())
                && self.reaction.decide(referral, self.need, || 0).is_some()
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

/// A call that the member refers.
pub(super) struct Referred {
    pub(super) referral: Referral,
    delay: Duration,
}

impl Referred {
    /// Completes with the call's error when that error is due.
    pub(super) async fn error(self) -> Error {
        if !self.delay.is_zero() {
            Box::pin(tokio::time::sleep(self.delay)).await;
        }
        self.referral.error()
    }
}

impl ClientHandle {
    /// Returns this handle for a client with that reaction.
    pub(crate) fn with_reaction(&self, reaction: Reaction) -> Self {
        Self { reaction, ..self.clone() }
    }

    /// Decides about a call that has just arrived.
    pub(super) fn accept(&self, need: Need, fingerprint: impl FnOnce() -> u32) -> Result<Accepted, Referred> {
        let referral = self.with_status(|status| status.referral);
        if let Some(referral) = referral
            && let Some(delay) = self.reaction.decide(referral, need, fingerprint)
        {
            return Err(Referred { referral, delay });
        }
        Ok(Accepted { admission: self.admission.clone(), reaction: self.reaction, need, referral })
    }

    /// Runs `work`, which must be safe to repeat, unless the member refers the call before or meanwhile.
    pub(super) async fn unless_referred<T>(
        &self,
        need: Need,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        match self.accept(need, || 0) {
            Ok(accepted) => accepted.run(work).await,
            Err(referred) => Err(referred.error().await),
        }
    }

    /// Completes with its error when a call that waits for an event must go to another member.
    pub(crate) fn referred(&self) -> BoxFuture<'static, Error> {
        match self.accept(Need::Read, || 0) {
            Ok(accepted) => accepted.referred(false).boxed(),
            Err(referred) => referred.error().boxed(),
        }
    }

    /// Returns the error of a member that refers every client's calls with this need.
    pub(crate) fn referral_for(&self, need: Need) -> Option<Error> {
        self.with_status(|status| status.referral)
            .filter(|referral| referral.covers(need))
            .map(Referral::error)
    }

    /// Accepts a watch stream, and returns a future like [`Self::referred`]. A client that may have no other member gets
    /// the time to read this member's history first.
    ///
    /// # Errors
    /// The stream is referred before it opens.
    pub(crate) async fn accept_watch(&self) -> Result<BoxFuture<'static, Error>, Error> {
        let referred = match self.accept(Need::Read, || 0) {
            Ok(accepted) => return Ok(accepted.referred(false).boxed()),
            Err(referred) => referred,
        };
        let may_move = referred.delay.is_zero() && self.reaction != Reaction::Unknown;
        if may_move || referred.referral.covers(Need::LocalRead) {
            return Err(referred.error().await);
        }
        Ok(Referred { delay: DELAY, ..referred }.error().boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_that_ignore_a_referral_get_a_transport_error() {
        for (agent, path, other, expected) in [
            ("Patroni/3.0.2 Python/3.11.2 Linux", "/v3/kv/txn", "accept", true),
            ("Patroni/3.0.2 Python/3.11.2 Linux", "/v2/keys/a", "x-forwarded-for", false),
            ("python-urllib3/1.26.12", "/v2/keys/a", "accept", true),
            ("curl/7.88.1", "/v2/keys/a", "accept", false),
            ("grpc-java-netty/1.70.0", "/etcdserverpb.KV/Put", "te", true),
            ("grpc-go/1.83.2", "/etcdserverpb.KV/Put", "client-api-version", false),
            ("grpc-go/1.83.2", "/etcdserverpb.Watch/Watch", "client-api-version", true),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(USER_AGENT, agent.parse().unwrap());
            headers.insert(other, "1".parse().unwrap());
            assert_eq!(Reaction::needs_transport_error(path, &headers), expected, "{agent} at {path}");
        }
    }
}
