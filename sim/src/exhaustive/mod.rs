//! A bounded, exhaustive search of the core: every schedule of a short script with up to a few deviations.
//!
//! - `scenarios` has the prepared states and the scripts.
//! - `replay` runs one schedule, and defines the deviations.
//! - `members` and `disk` run the nodes, and `audit` checks them after each input.
//!
//! A node cannot be copied, so each schedule starts from a new cluster. `papers/raft-additions.md` has the results.
//!
//! **Invariant:** the search runs each schedule within the bound exactly once, and the shorter schedules first.

mod audit;
mod disk;
mod members;
mod replay;
mod scenarios;
mod schedule;

use std::ops::Range;

use cairn_checkers::Violation;

pub use self::replay::replay;
pub use self::scenarios::{SCENARIOS, Scenario};
pub use self::schedule::Schedule;
use crate::parallel::map_in_parallel;

/// The number of schedules that the threads share at a time. A failure ends the search after its batch.
const BATCH: usize = 1024;

/// A schedule that violates a rule.
#[derive(Debug)]
pub struct Failure {
    /// The schedule. No schedule with fewer deviations fails.
    pub schedule: Schedule,
    /// The violation.
    pub violation: Violation,
}

/// Runs all schedules with up to `bound` deviations, and returns their counts by the number of deviations. `run` returns
/// the deviations that can extend its schedule.
///
/// # Errors
/// The first failure, which does not depend on `jobs`.
pub fn search(
    bound: usize,
    jobs: u64,
    run: impl Fn(&Schedule) -> Result<Range<u32>, Violation> + Sync,
) -> Result<Vec<usize>, Box<Failure>> {
    let mut counts = Vec::new();
    let mut schedules: Box<dyn Iterator<Item = Schedule>> = Box::new(std::iter::once(Schedule::default()));
    for deviations in 0..=bound {
        let mut count = 0;
        let mut parents = Vec::new();
        loop {
            let batch = Vec::from_iter(schedules.by_ref().take(BATCH));
            if batch.is_empty() {
                break;
            }
            count += batch.len();
            let outcomes = map_in_parallel(&batch, jobs, &run);
            for (schedule, outcome) in batch.into_iter().zip(outcomes) {
                match outcome {
                    Ok(extensions) if deviations < bound => parents.push((schedule, extensions)),
                    Ok(_) => {}
                    Err(violation) => return Err(Box::new(Failure { schedule, violation })),
                }
            }
        }
        counts.push(count);
        let extend =
            |(parent, numbers): (Schedule, Range<u32>)| numbers.map(move |number| parent.with(number));
        schedules = Box::new(parents.into_iter().flat_map(extend));
    }
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Mutex;

    use super::schedule::Choices;
    use super::*;
    use crate::rule::Rule;

    /// Spells a word of twelve letters. Each `a` or `b` is a deviation.
    fn spell(schedule: &Schedule) -> (String, Range<u32>) {
        let mut choices = Choices::new(schedule);
        let word = (0..12).map(|_| choices.choose(&['a', 'b']).unwrap_or('.')).collect();
        (word, choices.extensions().unwrap())
    }

    #[test]
    fn each_combination_runs_once() {
        let words = Mutex::new(BTreeSet::new());
        let counts = search(3, 2, |schedule| {
            let (word, extensions) = spell(schedule);
            assert!(words.lock().unwrap().insert(word));
            Ok(extensions)
        });
        assert_eq!(counts.unwrap(), [1, 12 * 2, 66 * 4, 220 * 8]);
    }

    #[test]
    fn the_shortest_failure_is_reported_and_replays_from_its_text() {
        let run = |schedule: &Schedule| match spell(schedule) {
            (word, _) if word.ends_with("b.a") => Rule::Assertion.fail(word),
            (_, extensions) => Ok(extensions),
        };
        assert!(search(1, 2, run).is_ok());
        let text = search(3, 2, run).unwrap_err().schedule.to_string();
        assert_eq!(spell(&text.parse().unwrap()).0, ".........b.a");
    }
}
