//! Finds the events that decide a failure.
//!
//! A [`Branch`] repeats a run up to an event and continues with other randomness. The share of such reruns that violate
//! the same rule estimates the probability of the failure at that event. It rises from the rate of the seed's options to
//! 1, and it jumps where a random choice makes the failure much more likely. The search measures a coarse grid, and then
//! bisects the steepest rise until each rise lies between two consecutive events.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use cairn_checkers::page::{Explanation, Jump, Probability};

use super::budget::Budget;
use super::report::{Run, record, record_events};
use super::run_catching_panics;
use crate::options::{Branch, Options};
use crate::parallel::map_in_parallel;
use crate::time::SECOND;

/// The number of intervals of the first, coarse measurement.
const GRID: u64 = 8;
/// The number of reruns that one step adds to an event.
const RUNS_PER_STEP: u64 = 16;
/// A jump is reported only if both of its sides have this many reruns.
const CONFIRMING_RUNS: u64 = 48;
/// A smaller rise of the probability is not investigated.
const RISE_MIN: f64 = 0.2;

/// The reruns that branch at one event.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    runs: u64,
    failures: u64,
}

impl Sample {
    fn probability(self) -> f64 {
        self.failures as f64 / self.runs as f64
    }
}

/// The samples, by the number of the first event with other randomness.
#[derive(Debug, Default)]
struct Curve(BTreeMap<u64, Sample>);

/// A rise of the probability between two neighbouring samples.
#[derive(Clone, Copy, Debug)]
struct Rise {
    from: (u64, Sample),
    to: (u64, Sample),
}

impl Rise {
    fn height(&self) -> f64 {
        self.to.1.probability() - self.from.1.probability()
    }

    /// Returns the event to sample next, or `None` if the rise is a confirmed jump.
    fn next_event(&self) -> Option<u64> {
        if self.to.0 - self.from.0 > 1 {
            return Some(self.from.0.midpoint(self.to.0));
        }
        [self.from, self.to].iter().find(|(_, sample)| sample.runs < CONFIRMING_RUNS).map(|(event, _)| *event)
    }
}

impl Curve {
    /// Measures a run of `events` events, until every rise is a jump or `proceed` returns false. `failures` runs
    /// branches and returns the number of those that fail.
    fn search(
        events: u64,
        failures: impl Fn(&[Branch]) -> u64,
        mut proceed: impl FnMut(&Self) -> bool,
    ) -> Self {
        let mut curve = Self::default();
        // The ends come first, so that even a short search covers the whole run. No branch changes the last point.
        let mut grid = [0, GRID].into_iter().chain(1..GRID).map(|step| 1 + events * step / GRID);
        while let Some(event) = grid.next().or_else(|| curve.next_event()) {
            let sample = curve.0.entry(event).or_default();
            let branches: Vec<Branch> =
                (sample.runs..sample.runs + RUNS_PER_STEP).map(|number| Branch { event, number }).collect();
            sample.runs += RUNS_PER_STEP;
            sample.failures += failures(&branches);
            if curve.0.len() > 1 && !proceed(&curve) {
                break;
            }
        }
        curve
    }

    fn rises(&self) -> impl Iterator<Item = Rise> + '_ {
        let samples = || self.0.iter().map(|(event, sample)| (*event, *sample));
        let rises = samples().zip(samples().skip(1)).map(|(from, to)| Rise { from, to });
        rises.filter(|rise| rise.height() >= RISE_MIN)
    }

    fn next_event(&self) -> Option<u64> {
        let open = self.rises().filter(|rise| rise.next_event().is_some());
        open.max_by(|left, right| left.height().total_cmp(&right.height()))?.next_event()
    }

    fn jumps(&self) -> impl Iterator<Item = Rise> + '_ {
        self.rises().filter(|rise| rise.next_event().is_none())
    }

    fn runs(&self) -> u64 {
        self.0.values().map(|sample| sample.runs).sum()
    }

    /// Adds the times and descriptions of the events, which `run` must have recorded.
    fn explanation(&self, run: &Run) -> Explanation {
        let point = |(event, sample): (&u64, &Sample)| Probability {
            at: run.event(*event).at,
            event: *event,
            runs: sample.runs,
            failures: sample.failures,
        };
        let jump = |Rise { from: (event, before), to: (_, after) }| {
            let recorded = run.event(event);
            let (before, after) = (before.probability(), after.probability());
            Jump { at: recorded.at, event, before, after, lines: recorded.lines }
        };
        Explanation { points: self.0.iter().map(point).collect(), jumps: self.jumps().map(jump).collect() }
    }
}

/// Prints the events that decide a failing run, and writes its report into `directory`. `command` replays the run.
pub fn explain(options: Options, command: &str, jobs: u64, budget: Budget, directory: &Path) -> ExitCode {
    let first = record(options.clone(), String::new());
    let Err(original) = &first.outcome else {
        println!("seed {} does not fail", options.seed);
        return ExitCode::from(2);
    };
    println!("seed {}: {}", options.seed, original.to_string().lines().next().unwrap_or_default());
    // Many reruns may fail the same assertion.
    std::panic::set_hook(Box::new(|_| {}));
    let fails = |branch: &Branch| {
        run_catching_panics(Options { branch: Some(*branch), ..options.clone() }, None)
            .is_err_and(|violation| violation.rule == original.rule)
    };
    let failures =
        |branches: &[Branch]| map_in_parallel(branches, jobs, fails).into_iter().map(u64::from).sum();
    let curve = Curve::search(first.events(), failures, |curve| {
        if curve.runs().is_multiple_of(10 * RUNS_PER_STEP) {
            eprintln!(
                "{} s: {} reruns, {} jumps",
                budget.elapsed_seconds(),
                curve.runs(),
                curve.jumps().count()
            );
        }
        !budget.is_spent()
    });
    let mut run = record_events(options.clone(), command.to_owned(), curve.0.keys().copied());
    let explanation = curve.explanation(&run);
    let seconds = |at: u64| at as f64 / SECOND as f64;
    for Jump { at, event, before, after, lines } in &explanation.jumps {
        let (at, before, after) = (seconds(*at), before * 100.0, after * 100.0);
        println!("at {at:.6} s, event {event} raises the probability from {before:.0}% to {after:.0}%:");
        lines.iter().for_each(|line| println!("    {line}"));
    }
    for rise in curve.rises().filter(|rise| rise.next_event().is_some()) {
        let [from, to] = [rise.from.0, rise.to.0].map(|event| seconds(run.event(event).at));
        println!(
            "the time ran out before the rise between {from:.6} s and {to:.6} s was located; raise --minutes"
        );
    }
    if curve.rises().next().is_none()
        && let Some(Probability { runs, failures, .. }) = explanation.points.first()
    {
        println!("no single event decides the failure: {failures} of {runs} reruns from the start fail too");
    }
    println!("{} reruns in {} s", curve.runs(), budget.elapsed_seconds());
    run.explanation = Some(explanation);
    match run.write(directory) {
        Ok(page) => {
            println!("report: {}", page.display());
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("no report: {}: {error}", directory.display());
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::rng::Rng;

    use super::*;

    /// Searches a run of 100,000 events whose branches fail with the given percentage.
    fn search(percent: fn(u64) -> u64, steps_max: u64) -> Curve {
        let fails =
            |branch: &&Branch| Rng::derive(branch.event, &[branch.number]).chance(percent(branch.event), 100);
        let failures = |branches: &[Branch]| branches.iter().filter(fails).count() as u64;
        Curve::search(100_000, failures, |curve| curve.runs() < steps_max * RUNS_PER_STEP)
    }

    #[test]
    fn the_deciding_events_are_located_exactly() {
        let percent = |event| match event {
            ..=31_337 => 0,
            31_338..=70_001 => 50,
            _ => 100,
        };
        let jumps: Vec<u64> = search(percent, 60).jumps().map(|rise| rise.from.0).collect();
        assert!(jumps.contains(&31_337) && jumps.contains(&70_001), "{jumps:?}");
    }

    #[test]
    fn a_failure_that_is_certain_has_no_jump() {
        let curve = search(|_| 100, u64::from(u32::MAX));
        assert_eq!((curve.rises().count(), curve.runs()), (0, (GRID + 1) * RUNS_PER_STEP));
    }

    #[test]
    fn an_unfinished_search_reports_no_jump() {
        let curve = search(|event| if event > 50_123 { 100 } else { 0 }, 12);
        assert_eq!((curve.rises().count(), curve.jumps().count()), (1, 0));
    }

    #[test]
    fn a_branch_repeats_the_run_up_to_its_event() {
        let run = |branch| {
            let options = Options { branch, ..Options::draw(3, 2) };
            record_events(options, String::new(), [199, 200, 300].into_iter())
        };
        let hash = |run: &Run| run.outcome.as_ref().unwrap().hash;
        let branched = |number| run(Some(Branch { event: 200, number }));
        let (original, first, second) = (run(None), branched(0), branched(1));
        assert_eq!(first.event(199), original.event(199));
        assert_eq!(first.event(200).at, original.event(200).at);
        assert_ne!(first.event(300), original.event(300));
        assert!(hash(&first) != hash(&original) && hash(&first) != hash(&second));
        assert_eq!(hash(&first), hash(&branched(0)));
        assert_eq!(hash(&run(Some(Branch { event: original.events() + 1, number: 0 }))), hash(&original));
    }
}
