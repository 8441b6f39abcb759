//! Simplifies the faults of a failing run: first fewer faults, then shorter ones.
//!
//! Removing a fault changes the timing of all that follows, so a simpler list may miss the moment that mattered. The
//! result is therefore small, but not always minimal.

use cairn_sim::time::MS;

use crate::fault::{Fault, Faults};

/// A fault is not shortened by less than this.
const STEP_MIN: u64 = 250 * MS;

/// Returns the simplest faults with which the run has failed, within about `runs_max` runs.
///
/// `first_failing` runs the candidates in order until one fails, and returns its position.
pub fn shrink(
    faults: Faults,
    runs_max: usize,
    first_failing: impl FnMut(&[Faults]) -> Option<usize>,
) -> Faults {
    let mut shrinker = Shrinker { best: faults, runs_left: runs_max, passed: Vec::new(), first_failing };
    // The other third of the runs is kept for the durations.
    let reserve = runs_max / 3;
    shrinker.runs_left -= reserve;
    while shrinker.attempt(subsets(&shrinker.best)) {}
    shrinker.runs_left += reserve;
    for position in 0..shrinker.best.0.len() {
        shrinker.shorten(position);
    }
    shrinker.best
}

struct Shrinker<F> {
    best: Faults,
    runs_left: usize,
    /// The candidates that did not fail.
    passed: Vec<Faults>,
    first_failing: F,
}

impl<F: FnMut(&[Faults]) -> Option<usize>> Shrinker<F> {
    /// Keeps the first candidate that fails, and returns whether there was one.
    fn attempt(&mut self, candidates: Vec<Faults>) -> bool {
        let mut fresh = Vec::new();
        for candidate in candidates {
            if !self.passed.contains(&candidate) && !fresh.contains(&candidate) {
                fresh.push(candidate);
            }
        }
        fresh.truncate(self.runs_left);
        let failing = (self.first_failing)(&fresh);
        if let Some(position) = failing {
            self.best = fresh[position].clone();
            self.runs_left -= 1;
            fresh.truncate(position);
        }
        self.runs_left -= fresh.len();
        self.passed.extend(fresh);
        failing.is_some()
    }

    /// Bisects the duration of one fault, until the remaining gain is small.
    fn shorten(&mut self, position: usize) {
        let mut too_short = 0;
        while self.runs_left > 0 {
            let duration = self.best.0[position].duration;
            let step = (duration - too_short) / 2 / MS * MS;
            if step < STEP_MIN.max(duration / 8) {
                return;
            }
            let mut candidate = self.best.clone();
            candidate.0[position].duration -= step;
            if !self.attempt(vec![candidate]) {
                too_short = duration - step;
            }
        }
    }
}

/// Returns the lists that lack one block of the faults, from the largest blocks to single faults.
///
/// Within one size, later blocks come first, because their removal leaves the earlier part of the run unchanged.
fn subsets(Faults(faults): &Faults) -> Vec<Faults> {
    let mut subsets = Vec::new();
    let mut size = faults.len();
    while size > 0 {
        for start in (0..faults.len()).step_by(size).rev() {
            let mut subset: Vec<Fault> = faults.clone();
            subset.drain(start..faults.len().min(start + size));
            subsets.push(Faults(subset));
        }
        size = if size == 1 { 0 } else { size.div_ceil(2) };
    }
    subsets
}
