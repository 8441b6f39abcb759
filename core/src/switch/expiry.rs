//! Decides from `LeaseTimeToLive` responses which leases have ended at a fenced source.
//!
//! A fenced source cannot revoke a lease, so an expired lease stays listed. etcd then reports a negative TTL. Cairn
//! reports 0, which also stands for the last second of a live lease.
//!
//! Invariant: a lease counts as ended only if it has expired, however late the responses are.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::lease::GRACE_SECONDS;
use crate::time::Time;
use crate::types::LeaseId;

/// Seconds for which a TTL must stay 0, in addition to the grace period that the lease may have after an outage.
const ZERO_SECONDS: i64 = 2;

/// A `LeaseTimeToLive` response from the source's leader.
#[derive(Clone, Copy, Debug)]
pub struct LeaseReading {
    /// The lease.
    pub id: LeaseId,
    /// The remaining seconds, rounded towards 0.
    pub ttl: i64,
    /// The granted seconds.
    pub granted_ttl: i64,
    /// When the request was sent.
    pub sent: Time,
    /// When the response arrived.
    pub received: Time,
}

#[derive(Clone, Copy, Debug)]
enum LeaseObservation {
    LiveUntil(Time),
    Zero { since: Time, last_sent: Time },
}

/// The leases that may still be live at the source.
#[derive(Debug)]
pub struct SourceLeases(BTreeMap<LeaseId, LeaseObservation>);

impl SourceLeases {
    /// Tracks these leases.
    pub fn new(ids: Vec<LeaseId>) -> Self {
        Self(ids.into_iter().map(|id| (id, LeaseObservation::LiveUntil(Time(0)))).collect())
    }

    /// Returns whether every lease has ended.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the leases to query now.
    pub fn due(&self, now: Time) -> Vec<LeaseId> {
        let due = self
            .0
            .iter()
            .filter(|(_, seen)| !matches!(seen, LeaseObservation::LiveUntil(until) if *until > now));
        due.map(|(id, _)| *id).collect()
    }

    /// Takes a response, and returns whether the lease has ended.
    pub fn handle_reading(&mut self, reading: LeaseReading) -> bool {
        let LeaseReading { id, ttl, granted_ttl, sent, received } = reading;
        let seconds = |count: i64| Duration::from_secs(count.clamp(0, u32::MAX.into()).unsigned_abs());
        let since = match self.0.remove(&id) {
            // After a renewal, the TTL stays above 0 for all but one of the granted seconds. No renewal can
            // therefore hide between two readings this close.
            Some(LeaseObservation::Zero { since, last_sent })
                if received.since(last_sent) < seconds(granted_ttl - 1) =>
            {
                since
            }
            _ => received,
        };
        let seen = match ttl {
            1.. => LeaseObservation::LiveUntil(sent + seconds(ttl)),
            0 if sent.since(since) < seconds(granted_ttl.min(GRACE_SECONDS) + ZERO_SECONDS) => {
                LeaseObservation::Zero { since, last_sent: sent }
            }
            _ => return true,
        };
        self.0.insert(id, seen);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which a 5-second lease counts as ended, given (second, TTL) readings.
    fn ends_at(readings: &[(u64, i64)]) -> Option<u64> {
        let mut leases = SourceLeases::new(vec![1]);
        let ended = readings.iter().find(|&&(second, ttl)| {
            let at = Time(0) + Duration::from_secs(second);
            leases.handle_reading(LeaseReading { id: 1, ttl, granted_ttl: 5, sent: at, received: at })
        });
        ended.map(|(second, _)| *second)
    }

    #[test]
    fn a_ttl_of_zero_counts_only_if_no_renewal_fits_between_the_readings() {
        assert_eq!(ends_at(&[(0, 0), (1, -1)]), Some(1));
        assert_eq!(ends_at(&[(0, 0), (3, 0), (6, 0), (7, 0)]), Some(7));
        assert_eq!(ends_at(&[(0, 0), (3, 0), (4, 4), (8, 0)]), None);
        assert_eq!(ends_at(&[(0, 0), (5, 0), (10, 0)]), None);
    }
}
