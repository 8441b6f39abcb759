//! A client of the workloads, which paces its requests and moves between members.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_checkers::lock::LockEvent;
use cairn_checkers::{Action, Body, Operation, Outcome};
use cairn_core::rng::Rng;
use tokio::sync::RwLock;

use crate::endpoint::Endpoint;
use crate::report::Report;

/// A client sends at most [`BURST`] requests per tick. All clients share the ticks, so that their requests
/// overlap although the load is light.
pub(super) const TICK: Duration = Duration::from_millis(300);
const BURST: u64 = 2;
/// How long the same keys are in use. It bounds the lists' lengths and the search for a linearization.
const EPOCH: Duration = Duration::from_secs(30);

/// The state that all clients share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) report: Report,
    pub(super) stopped: AtomicBool,
    /// A writer holds this lock for reading while its request is in flight.
    pub(super) pause: RwLock<()>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) endpoints: Vec<Endpoint>,
    /// How often the clients have achieved each thing.
    pub(super) counts: BTreeMap<&'static str, u64>,
    /// The events of each lock. An accepted write has its revision, and any other event has 0.
    pub(super) locks: BTreeMap<String, Vec<(i64, LockEvent)>>,
    /// What the clients have found wrong outside the history.
    pub(super) violations: Vec<String>,
    /// Each lock that was granted after its key had expired, with the member that granted it.
    pub(super) expired_grants: Vec<(u64, String)>,
}

impl Shared {
    pub(super) fn new(report: Report, endpoints: Vec<Endpoint>) -> Self {
        Self {
            report,
            stopped: AtomicBool::new(false),
            pause: RwLock::new(()),
            state: Mutex::new(State { endpoints, ..State::default() }),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns endpoint `number`, wrapping around at the end of the list.
    pub(super) fn endpoint(&self, number: usize) -> Endpoint {
        let endpoints = &self.state().endpoints;
        endpoints[number % endpoints.len()].clone()
    }
}

/// A client with one request in flight at a time.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) number: u64,
    pub(super) rng: Rng,
    pub(super) shared: Arc<Shared>,
    endpoint: Option<Endpoint>,
    sent: u64,
    unique: u64,
}

impl Session {
    pub(super) fn new(shared: Arc<Shared>, number: u64, seed: u64) -> Self {
        Self { number, rng: Rng::derive(seed, &[number]), shared, endpoint: None, sent: 0, unique: 0 }
    }

    /// Sends a request once. The client moves to another member after an unknown outcome, and now and then.
    pub(super) async fn perform(&mut self, action: Action) -> Operation {
        if self.sent.is_multiple_of(BURST) {
            let tick = TICK.as_nanos() as u64;
            tokio::time::sleep(Duration::from_nanos(tick - self.shared.report.now() % tick)).await;
        }
        self.sent += 1;
        let endpoint = self.endpoint.take().unwrap_or_else(|| self.any_endpoint());
        let op = endpoint.perform(self.number, action).await;
        if !matches!(op.outcome, Outcome::Unknown { .. }) && !self.rng.chance(1, 10) {
            self.endpoint = Some(endpoint);
        }
        op
    }

    /// Grants a lease of 2 to 4 seconds, and returns its ID and its TTL.
    pub(super) async fn grant(&mut self) -> Option<(i64, Duration)> {
        let ttl = 2 + self.rng.below(3).cast_signed();
        match self.perform(Action::Grant { id: 0, ttl }).await.outcome {
            Outcome::Ok { body: Body::Lease { id, ttl }, .. } => {
                Some((id, Duration::from_secs(ttl.unsigned_abs())))
            }
            _ => None,
        }
    }

    pub(super) fn any_endpoint(&mut self) -> Endpoint {
        let endpoints = &self.shared.state().endpoints;
        endpoints[self.rng.below(endpoints.len() as u64) as usize].clone()
    }

    /// Returns a number that no client has used before.
    pub(super) fn unique(&mut self) -> u64 {
        self.unique += 1;
        self.unique * 100 + self.number
    }

    /// Returns a value that no client has used before.
    pub(super) fn value(&mut self) -> String {
        format!("v{}", self.unique())
    }

    pub(super) fn epoch(&self) -> u64 {
        self.shared.report.now() / EPOCH.as_nanos() as u64
    }

    pub(super) fn count(&self, achievement: &'static str, times: usize) {
        *self.shared.state().counts.entry(achievement).or_default() += times as u64;
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.shared.stopped.load(Ordering::Relaxed)
    }
}

/// Returns the body of a successful response.
pub(super) fn body(op: &Operation) -> Option<&Body> {
    match &op.outcome {
        Outcome::Ok { body, .. } => Some(body),
        Outcome::Refused { .. } | Outcome::Unknown { .. } => None,
    }
}

/// Returns the revision of a transaction whose comparisons held.
pub(super) fn committed(op: &Operation) -> Option<i64> {
    op.revision().filter(|_| matches!(body(op), Some(Body::Txn { succeeded: true, .. })))
}
