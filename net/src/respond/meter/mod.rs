//! Counts the clients' requests for `cairnctl top`, and logs slow lists.
//!
//! The driver counts a request when it responds. That covers every protocol, and also requests whose client has given up. A
//! `Metered` counts what the driver does not see to its end: refusals, logins, streams and deferred replies.
//!
//! Invariant: each request of a client is counted once, and the member's own requests are not counted.

mod grants;
mod operations;

use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cairn_core::api::ResponseBody;
use cairn_core::caller::{Caller, User};
use cairn_core::error::Error;
use cairn_core::types::LeaseId;
use cairn_usage::{Action, Client, Holding, Operation, Returned, Ticket, Usage, printable};
use serde::{Deserialize, Serialize};

use self::grants::Grants;
use self::operations::FAILED;
pub use self::operations::{add_operations, summarize};
pub(crate) use self::operations::{label, rows};
use crate::fair::Source;
use crate::panics::lock;
use crate::respond::reply::{DeferredReply, Reply};

/// Marks a request as a client's, and adds what its caller does not tell.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Attribution {
    /// The user of the v2 API, whom the node does not know.
    pub v2_user: Option<Arc<User>>,
    /// Whether only the v2 API has authentication, so that any client could read the counts of its keys.
    pub is_private: bool,
}

/// The counts of a member.
#[derive(Debug)]
pub struct Meter {
    usage: Usage,
    grants: Mutex<Grants>,
    /// A list that takes longer is logged.
    slow_list: Duration,
}

impl Meter {
    /// Creates a meter that logs lists above `slow_list`.
    pub fn new(slow_list: Duration) -> Self {
        Self { usage: Usage::new(RandomState::new().hash_one(0)), grants: Mutex::default(), slow_list }
    }

    /// Returns the counts.
    pub fn usage(&self) -> &Usage {
        &self.usage
    }

    /// Counts a request with its result.
    pub fn count(&self, ticket: &Ticket, result: &Result<Reply, Error>, took: Duration) {
        self.count_with(ticket, took, |operation| operations::returned(operation, result));
        if let Ok(reply) = result
            && let ResponseBody::LeaseGrant { id, .. } = reply.response.body
        {
            lock(&self.grants).add(id, ticket.client());
        }
    }

    /// Counts the `live` leases by the client that has granted them at this member.
    pub fn lease_holding(&self, live: &[LeaseId]) -> Holding {
        // The event loop must not wait for the search.
        let grants = lock(&self.grants).clone();
        grants.holding(live)
    }

    /// Counts a request when its deferred reply has been built, or when the client gives up.
    pub fn count_later(self: &Arc<Self>, ticket: Ticket, deferred: &mut DeferredReply, took: Duration) {
        let mut metered = Metered::new(self.clone(), ticket);
        metered.took = took;
        metered.start_clock();
        deferred.inspect(move |result| metered.end(result));
    }

    fn count_with(
        &self,
        ticket: &Ticket,
        took: Duration,
        returned: impl Fn(&Operation<'_>) -> Option<Returned>,
    ) {
        self.usage.count(ticket, took, &returned);
        if took > self.slow_list {
            self.log_slow_list(ticket, took, &returned);
        }
    }

    /// Writes etcd's line, which log parsers expect. As in etcd, the time includes the confirmation by the leader.
    #[cold]
    fn log_slow_list(
        &self,
        ticket: &Ticket,
        took: Duration,
        returned: &dyn Fn(&Operation<'_>) -> Option<Returned>,
    ) {
        let Some(list) = ticket.operations().find(|operation| !operation.range_end.is_empty()) else {
            return;
        };
        if ticket.operations().any(|operation| operation.action != Action::Read) {
            return;
        }
        let results = || ticket.operations().filter_map(|operation| returned(&operation));
        let keys: u64 = results().map(|result| result.keys).sum();
        let bytes: u64 = results().map(|result| result.bytes).sum();
        let has_failed = results().any(|result| result.has_failed);
        let client = ticket.client();
        tracing::warn!(
            "took" = format!("{took:?}"),
            "expected-duration" = format!("{:?}", self.slow_list),
            "prefix" = if list.position.is_some() { "read-only txn " } else { "read-only range " },
            "request" = summarize(ticket),
            "response" =
                if has_failed { String::new() } else { format!("range_response_count:{keys} size:{bytes}") },
            "remote" = client.remote(),
            "user" = name_field(client.user),
            "certificate" = name_field(client.certificate),
            "apply request took too long"
        );
    }
}

/// A request that is counted when this value is dropped. It counts as failed until it has a result.
#[derive(Debug)]
pub(crate) struct Metered {
    meter: Arc<Meter>,
    /// `None` once the request has been counted.
    ticket: Option<Ticket>,
    source: Option<Source>,
    returned: Returned,
    took: Duration,
    running_since: Option<Instant>,
}

impl Metered {
    pub(crate) fn new(meter: Arc<Meter>, ticket: Ticket) -> Self {
        Self {
            meter,
            ticket: Some(ticket),
            source: None,
            returned: FAILED,
            took: Duration::ZERO,
            running_since: None,
        }
    }

    /// Adds the time from now on to the request's duration.
    pub(crate) fn start_clock(&mut self) {
        self.running_since = Some(Instant::now());
    }

    /// Stops the clock, for example while a stream waits for its client.
    pub(crate) fn stop_clock(&mut self) {
        self.took += self.running_since.take().map_or(Duration::ZERO, |since| since.elapsed());
    }

    /// Counts the request under another ticket.
    pub(crate) fn replace_ticket(&mut self, ticket: Ticket) {
        self.ticket = Some(ticket);
    }

    /// Charges the request with the work for its connection, up to the request's end.
    pub(crate) fn charged_for(mut self, source: Option<Source>) -> Self {
        self.source = source;
        self
    }

    /// Adds a part of the response.
    pub(crate) fn add(&mut self, part: Returned) {
        self.returned.keys += part.keys;
        self.returned.visited += part.visited;
        self.returned.bytes += part.bytes;
        self.returned.has_failed = part.has_failed;
    }

    fn end(mut self, result: &Result<Reply, Error>) {
        self.stop_clock();
        if let Some(ticket) = self.ticket.take() {
            self.meter.count(&ticket, result, self.took);
        }
    }
}

impl Drop for Metered {
    fn drop(&mut self) {
        self.stop_clock();
        if let Some(mut ticket) = self.ticket.take() {
            if let Some(source) = &self.source {
                ticket.set_overhead(source.take_overhead());
            }
            self.meter.count_with(&ticket, self.took, |operation| {
                operations::is_attempted(operation).then_some(self.returned)
            });
        }
    }
}

/// Returns the estimated CPU time for accepting and closing a connection.
pub(crate) fn connection_cost(is_encrypted: bool) -> Duration {
    Duration::from_micros(if is_encrypted { 700 } else { 100 })
}

/// Describes the client that calls as `user` over a connection.
pub fn client<'a>(user: Option<&'a Arc<User>>, source: Option<&'a Source>) -> Client<'a> {
    let user = user.map_or(&[][..], |user| user.name.as_bytes());
    Client { user, ..source.map(Source::client).unwrap_or_default() }
}

/// Returns the user of an authenticated caller.
pub fn user(caller: &Caller) -> Option<&Arc<User>> {
    match caller {
        Caller::User(user) => Some(user),
        Caller::Anonymous | Caller::Internal => None,
    }
}

/// Returns a user's or a certificate's name for a log line, which omits the field for an empty name.
pub fn name_field(name: &[u8]) -> Option<String> {
    (!name.is_empty()).then(|| printable(name))
}
