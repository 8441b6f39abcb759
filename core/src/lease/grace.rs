//! The grace period after an outage, in which a lease that is about to expire stays renewable.
//!
//! The grace is neither reported nor checkpointed. A lease whose last second was checkpointed before the outage gets none, so
//! repeated outages do not add up.

use super::{Lease, seconds};
use crate::time::Time;
use crate::types::Term;

/// Seconds for which a lease stays renewable after an outage, unless its TTL is shorter.
pub(crate) const GRACE_SECONDS: i64 = 10;

/// The grace period after one outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grace {
    /// The term whose leader ended the outage.
    pub term: Term,
    /// The end of the period. It ends earlier for a lease with a short TTL.
    pub end: Time,
}

impl Grace {
    /// Returns the grace period that the leader of `term` starts at `start`.
    pub fn starting(term: Term, start: Time) -> Self {
        Self { term, end: start + seconds(GRACE_SECONDS) }
    }

    /// Returns the end of this period for a lease whose last checkpoint is from `checkpoint_term`, if the lease has a share in it.
    pub(super) fn end_for(&self, lease: &Lease, checkpoint_term: Term) -> Option<Time> {
        (lease.seconds_left() > 1 || checkpoint_term >= self.term)
            .then(|| self.end - seconds(GRACE_SECONDS - lease.ttl))
    }
}
