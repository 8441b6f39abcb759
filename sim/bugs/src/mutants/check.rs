//! Runs the simulations with one mutant enabled at a time.
//!
//! Each seed first runs without a mutant, and records the mutants that would have changed a step. Only those repeat it.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "the real time only limits the runs")]

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::jobs::in_parallel;

/// A run hangs if it takes this much longer than ten runs without the mutant.
const HANG_MARGIN: Duration = Duration::from_secs(20);
const UNMODIFIED_TIMEOUT: Duration = Duration::from_secs(600);

/// A simulation, with its arguments before the seed.
#[derive(Clone, Debug)]
pub(crate) struct Simulation {
    /// The executable.
    pub(crate) program: PathBuf,
    /// The arguments.
    pub(crate) args: Vec<String>,
}

/// The result of one process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The process has ended without a failure.
    Passed,
    /// The first failure.
    Failed(String),
    /// The process was killed at its time limit.
    TimedOut,
}

/// The runs of one simulation with one mutant.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attempt {
    /// The mutant's number.
    pub(crate) number: usize,
    /// The number of runs.
    pub(crate) runs: usize,
    /// How the mutant was detected, if it was.
    pub(crate) failure: Option<String>,
    spent: Duration,
}

impl Simulation {
    /// Simulated machines pass only files with this extension to the host, and only in the directory of `LLVM_PROFILE_FILE`.
    fn reached_file(&self, seed: usize) -> PathBuf {
        self.program.with_extension(format!("{seed}.profraw"))
    }

    /// Runs until the first failure, and returns the time that this took. Number 0 is the unmodified code.
    pub(crate) fn run(&self, seed: usize, number: usize, limit: Duration) -> (Outcome, Duration) {
        let (mut command, start) = (Command::new(&self.program), Instant::now());
        command.args(&self.args).arg(seed.to_string()).env("CAIRN_MUTANT", number.to_string());
        command.env("LLVM_PROFILE_FILE", self.reached_file(seed));
        command.env("CAIRN_REACHED", self.reached_file(seed)).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().expect("the program was just built");
        let (output, (sender, failures)) = (child.stdout.take().expect("stdout is piped"), mpsc::channel());
        thread::spawn(move || {
            let mut lines = BufReader::new(output).lines().map_while(Result::ok);
            lines.find_map(|line| parse_failure(&line)).map(|what| sender.send(what))
        });
        let received = failures.recv_timeout(limit);
        if received != Err(RecvTimeoutError::Disconnected) {
            let _ = child.kill();
        }
        let outcome = match (received, child.wait().expect("the process is a child of this one")) {
            (Ok(what), _) => Outcome::Failed(what),
            (Err(RecvTimeoutError::Timeout), _) => Outcome::TimedOut,
            (_, status) if status.success() => Outcome::Passed,
            (_, status) => Outcome::Failed(status.to_string()),
        };
        (outcome, start.elapsed())
    }

    /// Tries the seeds from 1 on, until each mutant is detected or has spent its `budget`. Also returns the failures of the
    /// unmodified code, whose seeds count for no mutant.
    pub(crate) fn check(
        &self,
        numbers: &[usize],
        seeds: usize,
        budget: Duration,
        jobs: usize,
    ) -> (Vec<Attempt>, Vec<String>) {
        let attempts = Vec::from_iter(numbers.iter().map(|&number| Attempt { number, ..Attempt::default() }));
        let results = Mutex::new((attempts, Vec::new()));
        let lock = || results.lock().unwrap_or_else(PoisonError::into_inner);
        let is_open = |attempt: &Attempt| attempt.failure.is_none() && attempt.spent < budget;
        in_parallel(seeds, jobs, |at| {
            let (seed, open) = (at + 1, lock().0.iter().filter(|attempt| is_open(attempt)).count());
            if open == 0 {
                return;
            } else if seed.is_multiple_of(seeds.div_ceil(10)) {
                eprintln!("seed {seed} of {seeds}: {open} mutants are open");
            }
            let (outcome, usual) = self.run(seed, 0, UNMODIFIED_TIMEOUT);
            let reached = fs::read_to_string(self.reached_file(seed)).unwrap_or_default();
            let reached: BTreeSet<usize> = reached.lines().flat_map(str::parse).collect();
            let _ = fs::remove_file(self.reached_file(seed));
            if outcome != Outcome::Passed {
                return lock().1.push(format!("seed {seed} without a mutant: {outcome:?}"));
            }
            for at in
                (0..numbers.len()).filter(|at| reached.contains(&numbers[*at]) && is_open(&lock().0[*at]))
            {
                let (outcome, time) = self.run(seed, numbers[at], HANG_MARGIN + 10 * usual);
                let attempt = &mut lock().0[at];
                (attempt.runs, attempt.spent) = (attempt.runs + 1, attempt.spent + time);
                match outcome {
                    Outcome::Passed => {}
                    Outcome::Failed(what) => attempt.failure = Some(format!("seed {seed}: {what}")),
                    Outcome::TimedOut => attempt.failure = Some(format!("seed {seed}: hangs")),
                }
            }
        });
        std::mem::take(&mut lock())
    }
}

fn parse_failure(line: &str) -> Option<String> {
    let what = line.strip_prefix("failure ").or_else(|| Some(line.split_once("FAILED: ")?.1))?;
    Some(what.chars().take(160).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mutant_repeats_only_the_passing_seeds_that_reach_it() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("sh");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let script = r#"case $0.$CAIRN_MUTANT in 1.*) exit 1;; *.0) printf '1\n2\n' >"$CAIRN_REACHED";; 3.[13]) echo failure x;; esac"#;
        let simulation = Simulation { program, args: vec!["-c".to_owned(), script.to_owned()] };
        let (attempts, failures) = simulation.check(&[1, 2, 3], 4, Duration::MAX, 1);
        let found = Vec::from_iter(attempts.iter().map(|attempt| (attempt.runs, attempt.failure.as_deref())));
        assert_eq!((found, failures.len()), (vec![(2, Some("seed 3: x")), (3, None), (0, None)], 1));
    }
}
