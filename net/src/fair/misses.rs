//! Recognises a *cold* connection: more than a quarter of its recent requests have waited for the disk.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::time::Instant;

use super::thresholds::{COLD_FOR, COLD_SCORE_MAX, COLD_SCORE_MIN, MISS_SCORE};
use crate::panics;

/// The recent misses of one connection. A connection without misses needs neither the lock nor a clock.
#[derive(Debug, Default)]
pub(super) struct Misses {
    score: AtomicUsize,
    last: Mutex<Option<Instant>>,
}

impl Misses {
    pub(super) fn record_request(&self) {
        self.change_score(|score| score.checked_sub(1));
    }

    pub(super) fn record_miss(&self) {
        *panics::lock(&self.last) = Some(Instant::now());
        self.change_score(|score| (score < COLD_SCORE_MAX).then_some(score + MISS_SCORE));
    }

    pub(super) fn is_cold(&self) -> bool {
        self.score.load(Relaxed) >= COLD_SCORE_MIN
            && panics::lock(&self.last).is_some_and(|last| last.elapsed() < COLD_FOR)
    }

    fn change_score(&self, change: impl Fn(usize) -> Option<usize>) {
        // An error means that the score is at its limit.
        let _ = self.score.fetch_update(Relaxed, Relaxed, change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_one_miss_in(requests: usize) -> Misses {
        let misses = Misses::default();
        for _ in 0..10_000 {
            (0..requests).for_each(|_| misses.record_request());
            misses.record_miss();
        }
        misses
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_cold_while_over_a_quarter_of_its_requests_miss() {
        assert_eq!(
            [1, 3, 4, 20].map(|requests| with_one_miss_in(requests).is_cold()),
            [true, true, false, false]
        );

        let (cached, idle) = (with_one_miss_in(1), with_one_miss_in(1));
        (0..COLD_SCORE_MAX).for_each(|_| cached.record_request());
        assert!(!cached.is_cold());
        tokio::time::advance(COLD_FOR).await;
        assert!(!idle.is_cold());
    }
}
