//! Gives mutants to one simulation, or to the tests.
//!
//! Each run first has no mutant, and records the mutants that would have changed a step. Only those repeat it. A mutant is
//! detected if its run fails twice, and the unmodified code passes before each failure. So a busy host detects nothing.

use std::sync::OnceLock;
use std::time::Duration;

use super::journal::Journal;
use super::run::{Outcome, Record, Run};
use crate::jobs::in_parallel;

/// A run hangs if it takes this much longer than ten runs without the mutant.
const HANG_MARGIN: Duration = Duration::from_secs(20);

/// The runs of one simulation, or the tests.
#[derive(Debug)]
pub(crate) struct Stage {
    /// The name in the results.
    pub(crate) name: &'static str,
    /// The runs.
    pub(crate) runs: Vec<Run>,
    /// Whether a mutant gets the runs by their times, instead of in their order.
    pub(crate) is_cheapest_first: bool,
    /// The time limit of a run without a mutant.
    pub(crate) limit: Duration,
    /// The time after which a mutant gets no further run.
    pub(crate) budget: Duration,
}

/// The runs of one stage with one mutant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The number of runs that reach the mutant.
    pub(crate) reaching: usize,
    /// The number of those that the mutant got.
    pub(crate) tried: usize,
    /// How the mutant was detected, if it was.
    pub(crate) failure: Option<String>,
}

impl Stage {
    /// Returns an attempt for each mutant. Also returns the failures of the unmodified code, whose runs count for no mutant.
    pub(crate) fn check(
        &self,
        numbers: &[usize],
        journal: &Journal,
        jobs: usize,
    ) -> (Vec<Attempt>, Vec<String>) {
        let records = map_in_parallel(&self.runs, jobs, |run| journal.execute(run, 0, 0, self.limit));
        let (mut passed, failed): (Vec<_>, Vec<_>) =
            self.runs.iter().zip(records).partition(|(_, record)| record.outcome == Outcome::Passed);
        if self.is_cheapest_first {
            passed.sort_by_key(|(_, record)| record.time);
        }
        let attempts = map_in_parallel(numbers, jobs, |number| self.attempt(*number, &passed, journal));
        (attempts, failed.iter().map(|(run, record)| describe(run, &record.outcome)).collect())
    }

    fn attempt(&self, number: usize, passed: &[(&Run, Record)], journal: &Journal) -> Attempt {
        let reaching = Vec::from_iter(passed.iter().filter(|(_, usual)| usual.reached.contains(&number)));
        let mut attempt = Attempt { reaching: reaching.len(), ..Attempt::default() };
        let mut spent = Duration::ZERO;
        for (run, usual) in reaching {
            let limit = HANG_MARGIN + 10 * usual.time;
            let Record { outcome, time, .. } = journal.execute(run, number, 0, limit);
            attempt.tried += 1;
            spent += time;
            // Each mutant has its own round of the unmodified code, which then meets the same load.
            let passes =
                |mutant, round| journal.execute(run, mutant, round, limit).outcome == Outcome::Passed;
            if outcome != Outcome::Passed && passes(0, number) && !passes(number, 1) {
                attempt.failure = Some(describe(run, &outcome));
            }
            if attempt.failure.is_some() || spent >= self.budget {
                break;
            }
        }
        attempt
    }
}

fn describe(run: &Run, outcome: &Outcome) -> String {
    match outcome {
        Outcome::Failed(what) => format!("{}: {what}", run.name),
        _ => format!("{}: exceeds its time limit", run.name),
    }
}

fn map_in_parallel<T: Sync, U: Send + Sync>(
    items: &[T],
    jobs: usize,
    work: impl Fn(&T) -> U + Sync,
) -> Vec<U> {
    let results = Vec::from_iter(items.iter().map(|_| OnceLock::new()));
    in_parallel(items.len(), jobs, |at| _ = results[at].set(work(&items[at])));
    results.into_iter().filter_map(OnceLock::into_inner).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::run::tests::script;

    /// Checks the mutants 1 to 3 on the runs `a` to `d`, which reach 1 and 2. `cases` match the run and the mutant.
    fn check(cases: &str, budget: Duration, journal: &str) -> (Vec<Attempt>, Vec<String>) {
        let directory = tempfile::tempdir().unwrap();
        let text = format!(r#"printf '1\n2\n' >"$CAIRN_REACHED"; case $0$CAIRN_MUTANT in {cases}; esac"#);
        let runs = ["a", "b", "c", "d"].map(|name| script(directory.path(), name, &text)).into();
        let is_cheapest_first = !journal.is_empty();
        let path = directory.path().join("journal");
        std::fs::write(&path, journal).unwrap();
        let stage = Stage { name: "", runs, is_cheapest_first, limit: Duration::MAX, budget };
        stage.check(&[1, 2, 3], &Journal::open(&path, true).unwrap(), 1)
    }

    fn attempt(reaching: usize, tried: usize, failure: Option<&str>) -> Attempt {
        Attempt { reaching, tried, failure: failure.map(str::to_owned) }
    }

    #[test]
    fn a_mutant_repeats_only_the_passing_runs_that_reach_it() {
        let (attempts, failures) = check("a?) exit 1;; c[13]) echo failure x;", Duration::MAX, "");
        assert_eq!(attempts, [attempt(3, 2, Some("c: x")), attempt(3, 3, None), attempt(0, 0, None)]);
        assert_eq!(failures, ["a: exit status: 1"]);
    }

    #[test]
    fn a_failure_counts_only_if_it_repeats_and_needs_the_mutant() {
        let fails_once = "a1) ! mkdir failed;";
        let fails_from_then_on = "b2) touch broken; exit 1;; b0) [ ! -e broken ];";
        let (attempts, _) = check(&format!("{fails_once}; {fails_from_then_on}"), Duration::MAX, "");
        assert_eq!(attempts[..2], [attempt(4, 4, None), attempt(4, 4, None)]);
    }

    #[test]
    fn the_budget_goes_to_the_cheapest_run() {
        let line = |(name, secs)| format!(r#"[["{name}",0,0],false,null,{{"secs":{secs},"nanos":0}},[1,2]]"#);
        let journal = [("a", 3), ("b", 2), ("c", 1), ("d", 4)].map(line).join("\n");
        let (attempts, _) = check("c1|a2) echo failure x;", Duration::ZERO, &journal);
        assert_eq!(attempts[..2], [attempt(4, 1, Some("c: x")), attempt(4, 1, None)]);
    }
}
