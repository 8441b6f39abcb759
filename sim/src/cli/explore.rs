//! Runs the guided search for a given time, and prints each failure with its replay command.

use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use super::budget::Budget;
use super::run_catching_panics;
use crate::options::Options;
use crate::parallel::map_in_parallel;
use crate::planted::Bug;
use crate::search::Explorer;

/// The search stops after this many failures, which often have the same cause.
const FAILURES_MAX: u64 = 10;
/// The time between two progress lines.
const PROGRESS_SECONDS: u64 = 10;

/// The state that the jobs share.
struct Progress {
    explorer: Explorer,
    runs: u64,
    failures: u64,
    next_line: u64,
}

impl Progress {
    fn line(&self, budget: Budget) -> String {
        let (seconds, pairs) = (budget.elapsed_seconds(), self.explorer.pairs().iter().sum::<usize>());
        format!("{seconds} s: {} runs, {pairs} pairs, {} failures", self.runs, self.failures)
    }
}

/// Explores from the seed `start` on, until the budget or the runs are spent. With an injected bug, succeeds as soon as
/// a run fails.
pub fn explore(start: u64, bug: Option<Bug>, jobs: u64, budget: Budget, runs_max: u64) -> ExitCode {
    // The output shows failed assertions.
    std::panic::set_hook(Box::new(|_| {}));
    let failures_max = if bug.is_some() { 1 } else { FAILURES_MAX };
    let progress = Mutex::new(Progress {
        explorer: Explorer::new(start, true),
        runs: 0,
        failures: 0,
        next_line: PROGRESS_SECONDS,
    });
    let lock = || progress.lock().unwrap_or_else(PoisonError::into_inner);
    map_in_parallel(&vec![(); jobs.max(1) as usize], jobs, |()| {
        while !budget.is_spent() && lock().failures < failures_max && lock().runs < runs_max {
            let route = lock().explorer.next_route();
            let outcome =
                run_catching_panics(Options { bug, observed: true, ..Options::of_route(&route) }, None);
            let mut progress = lock();
            progress.runs += 1;
            match outcome {
                Ok(report) => progress.explorer.add(route, &report.moments),
                Err(violation) => {
                    progress.failures += 1;
                    let short: String =
                        violation.to_string().replace('\n', " | ").chars().take(400).collect();
                    let replay =
                        bug.map_or(format!("sim {route}"), |bug| format!("planted {route} --bug {bug}"));
                    println!("FAILED: {short} (replay: cargo {replay})");
                }
            }
            if budget.elapsed_seconds() >= progress.next_line {
                progress.next_line += PROGRESS_SECONDS;
                eprintln!("{}", progress.line(budget));
            }
        }
    });
    let progress = lock();
    println!("{}", progress.line(budget));
    if let Some(bug) = bug.filter(|_| progress.failures == 0) {
        println!("{bug} was not found");
    }
    ExitCode::from(u8::from((progress.failures > 0) != bug.is_some()))
}
