//! Sends requests of any kind to one member, and records them in the report's history.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_checkers::{Action, Operation};
use cairn_harness::client::Client;

use crate::report::{self, Report};
use crate::wire;

/// A request's timeout. It is longer than an election, and short enough for a client to move on during a fault.
const TIMEOUT: Duration = Duration::from_millis(2_500);

/// A connection to a member. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The client, for requests that are not recorded.
    pub client: Client,
    /// The number of the member's current process.
    boot: Arc<AtomicU64>,
    report: Report,
}

impl Endpoint {
    /// Creates an endpoint that records in the current report.
    pub(crate) fn new(url: &str) -> Self {
        Self::of(Client::new(url, TIMEOUT), report::current())
    }

    /// Creates an endpoint with the connection and the timeout of `client`.
    pub(crate) fn of(client: Client, report: Report) -> Self {
        Self { client, boot: Arc::default(), report }
    }

    /// Records that the member's previous process has ended and that another one is about to start.
    pub(crate) fn count_boot(&self) {
        self.boot.fetch_add(1, Ordering::SeqCst);
    }

    /// Sends a request of client number `client` once, and returns the recorded operation.
    pub async fn perform(&self, client: u64, action: Action) -> Operation {
        let (boot, call) = (self.boot.load(Ordering::SeqCst), self.report.now());
        let outcome = wire::send(&self.client, &action).await;
        let (ret, member) = (self.report.now(), report::member(&self.client.url));
        // After a restart, either process may have responded, so the operation gets a number of its own.
        let boot = if boot == self.boot.load(Ordering::SeqCst) { boot } else { call };
        self.report.history(|history| {
            let number = history.operations.len() as u64;
            let operation = Operation { number, client, member, boot, call, ret, action, outcome };
            history.operations.push(operation.clone());
            operation
        })
    }
}
