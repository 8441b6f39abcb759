//! Fairness between clients.
//!
//! Each call carries the connection that it came from ([`Source`]). This lets the member serve connections
//! round-robin, and lets the listener pause a connection that has too many calls in flight. This module knows
//! neither sockets nor the member.

mod source;
pub mod thresholds;

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use source::Unsent;
pub use source::{InFlight, Source};

/// Counters of how often clients were throttled.
#[derive(Debug, Default)]
pub struct Counts {
    /// Calls that were queued because other clients were served first.
    pub queued: AtomicU64,
    /// Times that reading from a connection was paused because it had too many calls in flight.
    pub paused: AtomicU64,
    /// Reads from connections that are not busy. A busy connection is throttled further only while this
    /// counter grows.
    pub(crate) ordinary_reads: AtomicU64,
    /// Requests rejected by their user's rate limit.
    pub user_limited: AtomicU64,
    /// Requests rejected by their address's rate limit.
    pub address_limited: AtomicU64,
}

impl Counts {
    /// Increments one of the counters.
    pub fn add(number: &AtomicU64, count: u64) {
        number.fetch_add(count, Ordering::Relaxed);
    }
}
