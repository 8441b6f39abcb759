//! The numbers of a row, and the load, which combines them into one measure of cost.
//!
//! The load estimates CPU time. It does not depend on durations, because those also rise for the victims of a heavy client.

use serde::{Deserialize, Serialize};

use crate::ticket::{Action, Operation, Overhead, Returned};

/// The load of a small read. The unit of load is one byte of a response.
const READ_LOAD: u64 = 4096;
/// A small read takes about 36 microseconds of CPU time.
const MICROSECOND_LOAD: u64 = READ_LOAD / 36;
/// A write is logged and applied by every member.
const WRITE_FACTOR: u64 = 3;
/// A lease also needs a timer, checkpoints and a revocation.
const GRANT_LOAD: u64 = 20 * READ_LOAD;
const EVENT_LOAD: u64 = READ_LOAD / 16;
/// The load of a key that a range visits, whether or not it returns the key.
const VISIT_LOAD: u64 = READ_LOAD / 256;

/// What a client has done, or what was done to a key or a prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Counts {
    /// The estimated cost.
    pub load: u64,
    /// All requests, including writes and failed requests.
    pub requests: u64,
    /// The requests that change keys or leases.
    pub writes: u64,
    /// The requests that ended with an error.
    pub failed: u64,
    /// The size of the keys and values in requests.
    pub received_bytes: u64,
    /// The size of the keys and values in responses and events.
    pub sent_bytes: u64,
    /// The sum of the requests' durations.
    pub micros: u64,
    /// The events for watchers.
    pub events: u64,
    /// The granted leases minus the revoked leases.
    pub leases: i64,
    /// The new connections, each counted with its first request.
    pub connections: u64,
}

/// A number by which rows can be sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Order {
    #[default]
    Load,
    Requests,
    Writes,
    Failed,
    Received,
    Sent,
    Time,
    Events,
    Leases,
    Connections,
}

impl Order {
    /// The orders whose first rows may have little load. New connections always add to the load.
    pub(crate) const BESIDES_LOAD: [Self; 8] = [
        Self::Requests,
        Self::Writes,
        Self::Failed,
        Self::Received,
        Self::Sent,
        Self::Time,
        Self::Events,
        Self::Leases,
    ];

    pub(crate) fn of(self, counts: &Counts) -> u64 {
        match self {
            Self::Load => counts.load,
            Self::Requests => counts.requests,
            Self::Writes => counts.writes,
            Self::Failed => counts.failed,
            Self::Received => counts.received_bytes,
            Self::Sent => counts.sent_bytes,
            Self::Time => counts.micros,
            Self::Events => counts.events,
            Self::Leases => counts.leases.max(0).unsigned_abs(),
            Self::Connections => counts.connections,
        }
    }
}

impl Counts {
    #[inline]
    pub(crate) fn of(operation: &Operation<'_>, returned: Returned, micros: u64) -> Self {
        let received_bytes = operation.bytes;
        let sent_bytes = returned.bytes;
        if operation.action == Action::Notify {
            let events = returned.keys;
            return Self { load: events * EVENT_LOAD + sent_bytes, events, sent_bytes, ..Self::default() };
        }
        let read_load = READ_LOAD + received_bytes;
        let (load, leases) = match operation.action {
            _ if returned.has_failed => (read_load, 0),
            Action::Read | Action::Notify => (read_load, 0),
            Action::Write => (WRITE_FACTOR * read_load, 0),
            Action::Grant => (GRANT_LOAD, 1),
            Action::Revoke => (WRITE_FACTOR * read_load, -1),
        };
        Self {
            load: load + sent_bytes + returned.visited * VISIT_LOAD,
            requests: 1,
            writes: (operation.action != Action::Read).into(),
            failed: returned.has_failed.into(),
            received_bytes,
            sent_bytes,
            micros,
            events: 0,
            leases,
            connections: 0,
        }
    }

    /// Returns the counts of a write for [`crate::Dimension::Writers`], whose load is the written size.
    #[inline]
    pub(crate) fn written(bytes: u64) -> Self {
        Self { load: bytes, requests: 1, writes: 1, received_bytes: bytes, ..Self::default() }
    }

    #[inline]
    pub(crate) fn add_overhead(&mut self, overhead: Overhead) {
        self.load += u64::from(overhead.cpu_micros) * MICROSECOND_LOAD;
        self.connections += u64::from(overhead.is_new_connection);
    }

    /// The sums wrap, so that no report of a peer can cause a panic.
    #[inline]
    pub(crate) fn add(&mut self, other: &Self) {
        self.load = self.load.wrapping_add(other.load);
        self.requests = self.requests.wrapping_add(other.requests);
        self.writes = self.writes.wrapping_add(other.writes);
        self.failed = self.failed.wrapping_add(other.failed);
        self.received_bytes = self.received_bytes.wrapping_add(other.received_bytes);
        self.sent_bytes = self.sent_bytes.wrapping_add(other.sent_bytes);
        self.micros = self.micros.wrapping_add(other.micros);
        self.events = self.events.wrapping_add(other.events);
        self.leases = self.leases.wrapping_add(other.leases);
        self.connections = self.connections.wrapping_add(other.connections);
    }
}
