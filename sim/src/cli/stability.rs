//! Checks that ordinary jitter does not change the leader of a healthy cluster.

use cairn_checkers::Violation;

use super::run_catching_panics;
use crate::options::Options;
use crate::rule::Rule;
use crate::time::{Latency, MS, SECOND};

/// The total number of operations per simulated second.
const OPERATIONS: u64 = 5;

/// Simulates three healthy members for `seconds` seconds, and returns the number of operations.
///
/// One message in a hundred takes up to 200 ms, one sync of the log in a hundred up to 400 ms, and one flush in twenty
/// up to 2 s. One iteration of an event loop in a thousand starts up to 100 ms late.
///
/// # Errors
/// The leader changed, or another check failed.
pub fn check(seed: u64, seconds: u64) -> Result<u64, Violation> {
    let jitter = |max, outliers, outlier_max| Latency { min: MS / 10, max, outliers, outlier_max };
    let options = Options {
        network: jitter(2 * MS, 10, 200 * MS),
        append: jitter(10 * MS, 10, 400 * MS),
        flush: jitter(50 * MS, 50, 2 * SECOND),
        process: jitter(MS / 5, 1, 100 * MS),
        ..Options::steady(seed, seconds, OPERATIONS)
    };
    let stats = run_catching_panics(options, None)?.stats;
    if stats.elections != 1 {
        return Rule::Leadership.fail(format!("the cluster had {} leaders", stats.elections));
    }
    Ok(stats.operations)
}

#[cfg(test)]
mod tests {
    #[test]
    fn jitter_does_not_change_the_leader() {
        assert!(super::check(1, 120).unwrap() > 300);
    }
}
