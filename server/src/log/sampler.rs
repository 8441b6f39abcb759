//! Samples repetitive log lines as etcd's logger does: in each second, the first hundred lines of a kind are
//! written, and then every hundredth.
//!
//! Without sampling, an overloaded server would log every slow request, and spend more time on logging than
//! on requests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// The number of lines per second that are written before sampling starts.
const INITIAL_LINES: u64 = 100;
/// After that, one in this many lines is written.
const SAMPLE_INTERVAL: u64 = 100;

/// Counts the lines of one kind in the current second.
#[derive(Debug, Default)]
pub(crate) struct Sampler(AtomicU64);

impl Sampler {
    /// Counts a line, and returns whether to write it.
    pub(crate) fn admits(&self, start: Instant) -> bool {
        self.count(start.elapsed().as_secs())
    }

    /// The counter's upper 32 bits hold the second, and the lower 32 bits the number of lines in that second.
    fn count(&self, second: u64) -> bool {
        let next = |before: u64| if before >> 32 == second { before + 1 } else { second << 32 | 1 };
        let before = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |before| Some(next(before)));
        let count = next(before.expect("the closure always returns a value")) & u64::from(u32::MAX);
        count <= INITIAL_LINES || (count - INITIAL_LINES).is_multiple_of(SAMPLE_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_hundred_lines_per_second_are_written_then_every_hundredth() {
        let sampler = Sampler::default();
        let written = |second, lines| (0..lines).filter(|_| sampler.count(second)).count();
        assert_eq!([written(0, 100), written(0, 99), written(0, 1), written(0, 1_000)], [100, 0, 1, 10]);
        assert_eq!([written(1, 50), written(7, 100_000)], [50, 1_099]);
    }
}
