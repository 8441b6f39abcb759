//! Finds the highest rate of the steady load at which no update fails and the p99 stays under 100 ms.
//!
//! The rate doubles until a step fails, and is then bisected. A step that is shorter than the compaction interval has
//! no compaction.

use std::time::Duration;

use super::load::{RATE, SteadyLoad};
use crate::error::BenchError;

const P99_US_MAX: u64 = 100_000;
/// The search ends when the failing rate is at most this multiple of the passing rate.
const PRECISION: f64 = 1.05;
/// The search gives up below this rate.
const RATE_MIN: f64 = 50.0;

/// Returns the highest rate in updates per second. Each rate is tried for `step`.
pub(crate) async fn highest_rate(load: &mut SteadyLoad, step: Duration) -> Result<f64, BenchError> {
    let mut bounds = Bounds::default();
    while let Some(rate) = bounds.next_rate() {
        let report = load.run(rate, step).await?.report;
        bounds.add(rate, report.failures() == 0 && report.latency_us.p99 < P99_US_MAX);
    }
    bounds.passed.ok_or_else(|| BenchError::Failed("no rate has a p99 under 100 ms".to_owned()))
}

/// The highest rate that passed and the lowest rate that failed.
#[derive(Debug, Default)]
struct Bounds {
    passed: Option<f64>,
    failed: Option<f64>,
}

impl Bounds {
    fn next_rate(&self) -> Option<f64> {
        match (self.passed, self.failed) {
            (None, None) => Some(2.0 * RATE),
            (Some(passed), None) => Some(2.0 * passed),
            (None, Some(failed)) => Some(failed / 2.0).filter(|rate| *rate >= RATE_MIN),
            (Some(passed), Some(failed)) => (failed > passed * PRECISION).then(|| (passed * failed).sqrt()),
        }
    }

    fn add(&mut self, rate: f64, passed: bool) {
        *(if passed { &mut self.passed } else { &mut self.failed }) = Some(rate);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_just_below_the_capacity() {
        let search = |capacity: f64| {
            let mut bounds = Bounds::default();
            while let Some(rate) = bounds.next_rate() {
                bounds.add(rate, rate <= capacity);
            }
            bounds.passed
        };
        for capacity in [300.0, 2_000.0, 23_456.0] {
            assert!((capacity / PRECISION..=capacity).contains(&search(capacity).unwrap()), "{capacity}");
        }
        assert_eq!(search(10.0), None);
    }
}
