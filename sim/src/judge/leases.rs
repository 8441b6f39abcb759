//! The earliest end of each abandoned lease, according to `docs/leases.md`.

use std::collections::BTreeMap;

use crate::time::{MS, SECOND};

/// The grace period after an outage. No TTL may be longer.
pub const GRACE: u64 = 10 * SECOND;

/// The leases that nobody renews, and that are not known to have ended.
#[derive(Debug, Default)]
pub struct AbandonedLeases {
    leases: BTreeMap<i64, Lease>,
    /// Since when no member runs.
    down_since: Option<u64>,
    /// The number of events since then that may have erased a member's memory.
    disturbances: u64,
    /// Whether a process has ended since then.
    has_lost_process: bool,
}

#[derive(Debug)]
struct Lease {
    ttl: u64,
    expiry: u64,
    grace_end: u64,
}

impl AbandonedLeases {
    /// Adds a lease whose grant was requested at `start`.
    pub fn add(&mut self, id: i64, start: u64, ttl: u64) {
        self.leases.insert(id, Lease { ttl, expiry: start + ttl, grace_end: 0 });
    }

    /// Returns the leases' IDs.
    pub fn ids(&self) -> impl Iterator<Item = i64> {
        self.leases.keys().copied()
    }

    /// Records that the last running member has stopped.
    pub fn begin_outage(&mut self, now: u64) {
        (self.down_since, self.disturbances) = (Some(now), 0);
        self.has_lost_process = false;
    }

    /// Records that a member starts.
    pub fn end_outage(&mut self, now: u64) {
        let Some(since) = self.down_since.take() else { return };
        for lease in self.leases.values_mut() {
            // A lease in its last second gets no grace.
            lease.grace_end = if lease.expiry > since + 2 * SECOND { now + lease.ttl } else { 0 };
        }
    }

    /// Records an event that may erase a member's memory.
    pub fn disturb(&mut self) {
        self.disturbances += 1;
    }

    /// Records that a member's process has ended. The record of an outage that it begins comes second.
    pub fn record_exit(&mut self) {
        self.has_lost_process = true;
    }

    /// Returns whether a lease may end at `now` only because the members may have forgotten its grace period.
    pub fn has_lost_grace(&self, id: i64, now: u64) -> bool {
        self.may_forget_grace() && self.leases.get(&id).is_some_and(|lease| now < lease.grace_end)
    }

    /// Forgets a lease that has ended.
    ///
    /// # Errors
    /// The lease has ended too early.
    pub fn check_end(&mut self, id: i64, now: u64) -> Result<(), String> {
        let Some(lease) = self.leases.remove(&id) else { return Ok(()) };
        let earliest = lease.expiry.max(if self.may_forget_grace() { 0 } else { lease.grace_end });
        if now < earliest {
            Err(format!("lease {id:x} expired {} ms early: {lease:?}", (earliest - now) / MS))
        } else {
            Ok(())
        }
    }

    /// The grace period is only in the members' memory.
    fn may_forget_grace(&self) -> bool {
        self.disturbances > 1 && self.has_lost_process
    }
}
