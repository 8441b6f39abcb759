//! A limit on the real time of a search. It decides how many runs there are, and never affects a run.

#![allow(clippy::disallowed_types, clippy::disallowed_methods)]

use std::time::{Duration, Instant};

/// The time that a search may take, counted from its creation.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    started: Instant,
    limit: Duration,
}

impl Budget {
    /// Starts the clock.
    pub fn minutes(minutes: u64) -> Self {
        Self { started: Instant::now(), limit: Duration::from_secs(minutes.saturating_mul(60)) }
    }

    pub(super) fn is_spent(&self) -> bool {
        self.started.elapsed() >= self.limit
    }

    pub(super) fn elapsed_seconds(&self) -> u64 {
        self.started.elapsed().as_secs()
    }
}
