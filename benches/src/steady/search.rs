//! Finds the highest rate of the steady load at which no update fails and the p99 stays under 100 ms.
//!
//! The rate doubles until a step fails, and is then bisected. A step that is shorter than the compaction interval has
//! no compaction. A step ends as soon as it cannot pass.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::load::{INTERVALS, RATE, SteadyLoad};
use crate::error::BenchError;

/// The search ends when the failing rate is at most this multiple of the passing rate.
const PRECISION: f64 = 1.05;
/// The precision of [`sustained_rate`], whose steps are long.
const SUSTAINED_PRECISION: f64 = 1.1;
/// The search gives up below this rate.
const RATE_MIN: f64 = 50.0;
/// How often a step checks whether it can still pass.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the highest rate in updates per second. Each rate is tried for `step`.
pub(crate) async fn highest_rate(load: &mut SteadyLoad, step: Duration) -> Result<f64, BenchError> {
    let mut bounds = Bounds::default();
    while let Some(rate) = bounds.next_rate(PRECISION) {
        bounds.add(rate, passes(load, rate, step).await?);
    }
    bounds.passed.ok_or_else(|| BenchError::Failed("no rate has a p99 under 100 ms".to_owned()))
}

/// Returns the highest rate that holds for three compaction intervals. If none does, the result is [`RATE_MIN`], so
/// that the other server still has a ratio.
///
/// Steps of length `step` find a rate that is too high, and steps of one interval bisect below it. Steps of full length
/// then descend, so that only one of them runs to its end.
pub(crate) async fn sustained_rate(load: &mut SteadyLoad, step: Duration) -> Result<f64, BenchError> {
    let mut rate = 2.0 * RATE;
    while passes(load, rate, step).await? {
        rate *= 2.0;
    }
    let mut bounds = Bounds { passed: None, failed: Some(rate) };
    while let Some(rate) = bounds.next_rate(SUSTAINED_PRECISION.powi(2)) {
        bounds.add(rate, sustains(load, rate, 1).await?);
    }
    rate = bounds.passed.unwrap_or_default() * SUSTAINED_PRECISION;
    while rate > RATE_MIN && !sustains(load, rate, INTERVALS).await? {
        rate /= SUSTAINED_PRECISION;
    }
    Ok(rate.max(RATE_MIN))
}

/// Runs a step in which each compaction removes the updates of one interval at this rate.
async fn sustains(load: &mut SteadyLoad, rate: f64, intervals: u32) -> Result<bool, BenchError> {
    load.build_history(rate).await?;
    // The members may still be flushing or compacting that history.
    tokio::time::sleep(load.interval / 15).await;
    passes(load, rate, intervals * load.interval).await
}

async fn passes(load: &mut SteadyLoad, rate: f64, duration: Duration) -> Result<bool, BenchError> {
    load.misses = Arc::default();
    let (misses, late_max) = (load.misses.clone(), (rate * duration.as_secs_f64() / 100.0) as u64);
    let can_pass =
        || misses.failed.load(Ordering::Relaxed) == 0 && misses.late.load(Ordering::Relaxed) <= late_max;
    let lost = async {
        while can_pass() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    Ok(load.run_until(rate, duration, lost).await?.report.failures() == 0 && can_pass())
}

/// The highest rate that passed and the lowest rate that failed.
#[derive(Debug, Default)]
struct Bounds {
    passed: Option<f64>,
    failed: Option<f64>,
}

impl Bounds {
    fn next_rate(&self, precision: f64) -> Option<f64> {
        match (self.passed, self.failed) {
            (None, None) => Some(2.0 * RATE),
            (Some(passed), None) => Some(2.0 * passed),
            (None, Some(failed)) => Some(failed / 2.0).filter(|rate| *rate >= RATE_MIN),
            (Some(passed), Some(failed)) => (failed > passed * precision).then(|| (passed * failed).sqrt()),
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
            while let Some(rate) = bounds.next_rate(PRECISION) {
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
