//! What keeps one client from taking the time of all others.
//!
//! A call knows the connection that it came from ([`Source`]). The member takes the calls of many connections in
//! rounds, the listener pauses a connection that has too many unanswered ones, and an operator may limit how many
//! requests a user or an address sends ([`RateLimits`]). Nothing here reads sockets or knows the member.

mod limits;
mod source;

use std::sync::atomic::{AtomicU64, Ordering};

pub use limits::{RateLimits, Rates};
pub(crate) use source::Unsent;
pub use source::{Place, Source, has_many_unanswered};

/// How often clients were held back since the start.
#[derive(Debug, Default)]
pub struct Counts {
    /// Calls that waited for their turn because other clients were served first.
    pub queued: AtomicU64,
    /// Times that a connection was not read on because of its unanswered calls.
    pub paused: AtomicU64,
    /// Reads from connections that are not busy. A busy one gives way only while this grows.
    pub(crate) ordinary_reads: AtomicU64,
    /// Requests that were refused because of their user's rate.
    pub user_limited: AtomicU64,
    /// Requests that were refused because of their address's rate.
    pub address_limited: AtomicU64,
}

impl Counts {
    /// Adds to one of the numbers.
    pub fn add(number: &AtomicU64, count: u64) {
        number.fetch_add(count, Ordering::Relaxed);
    }
}
