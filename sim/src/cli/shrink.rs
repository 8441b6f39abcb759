//! Shrinks a failing run by delta debugging (Zeller and Hildebrandt 2002): removes faults and operations as
//! long as the run still violates the same rule, and prints the command that replays the result.
//!
//! Each fault and each operation has its own random generator, so removing one does not change the others.
//! Their consequences may still change, so every candidate is run.
//!
//! **Invariant:** candidates are tried in a fixed order, so the result depends only on the seed and on when the time
//! runs out. The result is always a run that fails.

use std::collections::BTreeSet;
use std::process::ExitCode;

use super::budget::Budget;
use super::report::record;
use super::run_catching_panics;
use crate::options::{Options, Selection};

/// The time between two progress lines.
const PROGRESS_SECONDS: u64 = 5;

/// Returns a small subsequence of `items` that is still `sufficient`, or the smallest so far when the budget is spent.
fn minimize<T: Clone>(items: &[T], budget: Budget, mut sufficient: impl FnMut(&[T]) -> bool) -> Vec<T> {
    let mut left = items.to_vec();
    if !budget.is_spent() && sufficient(&[]) {
        return Vec::new();
    }
    let mut size = left.len().div_ceil(2);
    while size > 0 && !left.is_empty() {
        let mut at = 0;
        let mut dropped = false;
        while at < left.len() && !budget.is_spent() {
            let mut candidate = left.clone();
            candidate.drain(at..(at + size).min(left.len()));
            if sufficient(&candidate) {
                left = candidate;
                dropped = true;
            } else {
                at += size;
            }
        }
        // The chunk size is halved down to single items, which are retried until none can be dropped.
        size = if dropped && size == 1 { 1 } else { size / 2 };
    }
    left
}

/// Shrinks a run, and prints `command` with the flags that select the remaining faults and operations.
pub fn shrink(options: Options, command: &str, budget: Budget) -> ExitCode {
    let first = record(options.clone(), String::new());
    let Err(original) = &first.outcome else {
        println!("seed {} does not fail", options.seed);
        return ExitCode::from(2);
    };
    let (mut faults, mut ops) = first.faults_and_ops();
    let (faults_before, ops_before) = (faults.len(), ops.len());
    // Many candidates may fail the same assertion.
    std::panic::set_hook(Box::new(|_| {}));
    let (mut runs, mut smallest, mut next_report) = (0, (faults_before, ops_before), 0);
    let mut still_fails = |selection: Selection| {
        runs += 1;
        let size = (
            selection.faults.as_ref().map_or(faults_before, BTreeSet::len),
            selection.ops.as_ref().map_or(ops_before, BTreeSet::len),
        );
        let fails = run_catching_panics(Options { selection, ..options.clone() }, None)
            .is_err_and(|violation| violation.rule == original.rule);
        if fails {
            smallest = size;
        }
        let seconds = budget.elapsed_seconds();
        if seconds >= next_report {
            eprintln!("{seconds} s: {} faults and {} operations after {runs} runs", smallest.0, smallest.1);
            next_report = seconds + PROGRESS_SECONDS;
        }
        fails
    };
    let mut selection = Selection::default();
    for _ in 0..2 {
        let with =
            |faults: &[_]| Selection { faults: Some(faults.iter().copied().collect()), ..selection.clone() };
        faults = minimize(&faults, budget, |part| still_fails(with(part)));
        selection = with(&faults);
        let with = |ops: &[_]| Selection { ops: Some(ops.iter().copied().collect()), ..selection.clone() };
        ops = minimize(&ops, budget, |part| still_fails(with(part)));
        selection = with(&ops);
    }
    let (rule, faults, ops) = (&original.rule, faults.len(), ops.len());
    println!(
        "{rule}: {faults_before} faults and {ops_before} operations became {faults} and {ops} in {runs} runs"
    );
    if budget.is_spent() {
        println!("the time ran out; a higher --minutes may find a smaller run");
    }
    println!("{command}{selection}");
    ExitCode::SUCCESS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_necessary_items_remain() {
        let items: Vec<u64> = (0..100).collect();
        let (mut runs, budget) = (0, Budget::minutes(60));
        let left = minimize(&items, budget, |part| {
            runs += 1;
            [3, 57, 58].iter().all(|item| part.contains(item))
        });
        assert_eq!(left, [3, 57, 58]);
        assert!(runs < 100, "{runs} runs");
        assert!(minimize(&items, budget, |_| true).is_empty());
        assert_eq!(minimize(&items, Budget::minutes(0), |_| true), items, "the time is up");
        assert_eq!(minimize(&items, budget, |part| part.len() == 100).len(), 100);
    }
}
