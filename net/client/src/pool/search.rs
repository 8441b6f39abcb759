//! The progress of one request through the endpoints.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::error::Error;
use cairn_core::node::condition::Disk;
use cairn_core::referral::{ACCEPT_HEADER, ALTERNATIVE_HEADER, NOT_SENT};
use http::HeaderMap;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::endpoint::Endpoint;
use crate::{error, referral};

/// The headers that tell a member that the client retries after a referral. etcd's Go client sends the second.
pub(super) const RETRY_HEADERS: [&str; 2] = [ALTERNATIVE_HEADER, "client-api-version"];

pub(super) struct Search {
    endpoints: Vec<Arc<Endpoint>>,
    /// The endpoints that a fail-fast pool has yet to try in this round.
    pub(super) remaining: VecDeque<Arc<Endpoint>>,
    /// The endpoints that were never tried.
    untried: Vec<Arc<Endpoint>>,
    /// Whether the current endpoint was tried before.
    is_repeat: bool,
    /// The last `Unavailable` status that a member returned, other than a referral.
    pub(super) unavailable: Option<Status>,
    /// The last referral of this round.
    referral: Option<Status>,
    /// How long the request waits while all endpoints refer it, and since when it has.
    referral_timeout: Duration,
    waiting_since: Option<Instant>,
    /// How many more learners the request may skip.
    learner_skips: usize,
}

impl Search {
    pub(super) fn new(endpoints: Vec<Arc<Endpoint>>, referral_timeout: Duration) -> Self {
        Self {
            remaining: endpoints.clone().into(),
            untried: endpoints.clone(),
            is_repeat: false,
            unavailable: None,
            referral: None,
            referral_timeout,
            waiting_since: None,
            learner_skips: endpoints.len().saturating_sub(1),
            endpoints,
        }
    }

    /// Returns a fail-fast pool's next endpoint, or the request's final status.
    pub(super) async fn next(&mut self) -> Result<Arc<Endpoint>, Status> {
        if self.remaining.is_empty() && self.unavailable.is_none() && self.referral.is_some() {
            self.pause().await?;
            self.remaining = self.endpoints.clone().into();
        }
        let next = self.remaining.pop_front();
        next.ok_or_else(|| self.unavailable.take().unwrap_or_else(|| Status::unavailable(NOT_SENT)))
    }

    /// Pauses after a referral. Returns that referral instead if the request has waited long enough.
    pub(super) async fn pause(&mut self) -> Result<(), Status> {
        let Some(status) = self.referral.take() else { return Ok(()) };
        let waited = self.waiting_since.get_or_insert_with(Instant::now).elapsed();
        // An exhausted disk needs an operator, so the reason is more useful than a wait.
        let is_final = self.endpoints.len() == 1 && referral::mode(&status) == Disk::Exhausted.name();
        if is_final || waited >= self.referral_timeout {
            return Err(status);
        }
        sleep(referral::PAUSE).await;
        Ok(())
    }

    /// Records the start of an attempt.
    pub(super) fn visit(&mut self, endpoint: &Arc<Endpoint>) {
        let before = self.untried.len();
        self.untried.retain(|other| !Arc::ptr_eq(other, endpoint));
        self.is_repeat = self.untried.len() == before;
    }

    pub(super) fn is_repeat(&self) -> bool {
        self.is_repeat
    }

    /// Returns whether an untried endpoint may be reachable.
    pub(super) fn has_alternative(&self) -> bool {
        self.untried.iter().any(|endpoint| !endpoint.unreachable.is_recent())
    }

    /// Tells the member whether it may refer the current attempt at once. A proxy with one endpoint leaves that to its
    /// client.
    pub(super) fn declare(&self, headers: &mut HeaderMap) {
        headers.insert(ACCEPT_HEADER, http::HeaderValue::from_static("true"));
        if self.has_alternative() {
            referral::declare_alternative(headers, true);
        } else if self.is_repeat && self.endpoints.len() > 1 {
            for name in RETRY_HEADERS {
                headers.remove(name);
            }
        }
    }

    /// Records a referral. The endpoint gets a second attempt after its alternatives.
    pub(super) fn record_referral(&mut self, endpoint: &Arc<Endpoint>, status: Status) {
        if !self.is_repeat && self.endpoints.len() > 1 {
            self.remaining.push_back(endpoint.clone());
        }
        self.referral = Some(status);
        self.learner_skips = self.endpoints.len().saturating_sub(1);
    }

    /// Returns whether `status` is a learner's rejection and another endpoint is left to try.
    pub(super) fn skips_learner(&mut self, status: &Status) -> bool {
        let skips = self.learner_skips > 0 && error::of(status) == Error::NotSupportedForLearner;
        self.learner_skips -= usize::from(skips);
        skips
    }
}
