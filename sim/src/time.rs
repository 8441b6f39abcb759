//! Simulated time. Instants and durations are `u64` nanoseconds, and a run starts at 0.

use cairn_core::rng::Rng;

/// Nanoseconds in a millisecond.
pub const MS: u64 = 1_000_000;
/// Nanoseconds in a second.
pub const SECOND: u64 = 1_000 * MS;

/// Returns the wall-clock time at `now`, in nanoseconds since the Unix epoch.
pub(crate) fn unix(now: u64) -> i64 {
    1_700_000_000_000_000_000 + now as i64
}

/// A uniform latency distribution with occasional outliers.
#[derive(Clone, Copy, Debug)]
pub struct Latency {
    /// The lowest latency.
    pub min: u64,
    /// The highest latency, not counting outliers.
    pub max: u64,
    /// The probability of an outlier, per thousand.
    pub outliers: u64,
    /// The highest latency of an outlier.
    pub outlier_max: u64,
}

impl Latency {
    /// Draws a latency.
    pub fn draw(&self, rng: &mut Rng) -> u64 {
        let is_outlier = self.outliers > 0 && rng.chance(self.outliers, 1000);
        let max = if is_outlier { self.outlier_max } else { self.max };
        self.min + rng.below(max.saturating_sub(self.min) + 1)
    }
}
