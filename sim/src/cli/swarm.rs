//! Runs many seeds in child processes. A failed assertion then ends only one child, and `check` can verify
//! that a seed behaves identically in different processes.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::coverage::Coverage;
use crate::options::Options;
use crate::simulation::run;

/// With at least this many seeds, a coverage gap is a failure.
const COVERAGE_SEEDS_MIN: usize = 1000;
/// The maximum number of seeds per child process.
const SEEDS_PER_PROCESS: u64 = 50;

/// A range of seeds to run.
#[derive(Clone, Copy, Debug)]
pub struct Swarm {
    /// The first seed.
    pub start: u64,
    /// The number of seeds.
    pub seeds: u64,
    /// The number of concurrent child processes.
    pub jobs: u64,
    /// The simulated seconds of faults in each run.
    pub seconds: u64,
}

/// A child process's report on one seed.
#[derive(Clone, Debug, Default)]
struct Outcome {
    hash: String,
    simulated: f64,
    failure: Option<String>,
    coverage: Coverage,
}

/// Runs seeds in this process, and prints the lines that [`Swarm`] and `cargo mutated` parse.
pub fn batch(start: u64, seeds: u64, seconds: u64) {
    for seed in start..start + seeds {
        println!("begin {seed}");
        let report = run(Options::draw(seed, seconds));
        if let Some(violation) = report.violation.or_else(|| crate::migration::run(seed, None, false).err()) {
            println!("failure {}", violation.to_string().replace('\n', " | "));
        }
        println!("coverage {}", report.coverage.encode());
        println!("end {:016x} {:.1}", report.hash, report.simulated as f64 / 1e9);
    }
}

impl Swarm {
    /// Runs every seed and prints each failure and the coverage.
    pub fn run(&self) -> ExitCode {
        let outcomes = self.outcomes(true);
        let failures = outcomes.values().filter(|outcome| outcome.failure.is_some()).count();
        let hours = outcomes.values().map(|outcome| outcome.simulated).sum::<f64>() / 3600.0;
        let mut coverage = Coverage::default();
        outcomes.values().for_each(|outcome| coverage.merge(&outcome.coverage));
        println!("{}", coverage.table());
        let gaps = coverage.gaps();
        let enough = outcomes.len() >= COVERAGE_SEEDS_MIN;
        if !gaps.is_empty() {
            let verdict =
                if enough { "FAILED: never reached" } else { "not reached (too few seeds to require it)" };
            println!("{verdict}: {}", gaps.join(", "));
        }
        println!("{} seeds, {failures} failures, {hours:.1} simulated hours", outcomes.len());
        ExitCode::from(u8::from(failures > 0 || enough && !gaps.is_empty()))
    }

    /// Prints each seed's trace hash on its own line, so that two builds can be compared.
    pub fn hashes(&self) -> ExitCode {
        let outcomes = self.outcomes(false);
        for (seed, outcome) in &outcomes {
            println!("{seed} {}", outcome.hash);
        }
        ExitCode::from(u8::from(outcomes.values().any(|outcome| outcome.hash.is_empty())))
    }

    /// Runs every seed, and each seed in `more`, in two processes and compares the trace hashes.
    pub fn check(&self, more: &[u64]) -> ExitCode {
        let mut differ = 0;
        let mut checked = 0;
        let alone = more.iter().map(|seed| Self { start: *seed, seeds: 1, ..*self });
        for swarm in alone.chain([*self]) {
            let [first, second] = [(); 2].map(|()| swarm.outcomes(false));
            for (seed, outcome) in &first {
                checked += 1;
                let again = second.get(seed).map(|outcome| outcome.hash.as_str()).unwrap_or_default();
                if more.contains(seed) {
                    println!("seed {seed}: {} and {again}", outcome.hash);
                }
                if outcome.hash != again || outcome.hash.is_empty() {
                    differ += 1;
                    println!("DIFFERS seed {seed}: {} and {again}", outcome.hash);
                }
            }
        }
        println!("{checked} seeds in two processes each, {differ} differ");
        ExitCode::from(u8::from(differ > 0 || checked == 0))
    }

    fn outcomes(&self, print_failures: bool) -> BTreeMap<u64, Outcome> {
        let next = AtomicU64::new(self.start);
        let end = self.start + self.seeds;
        let outcomes = Mutex::new(BTreeMap::new());
        let size = SEEDS_PER_PROCESS.min(self.seeds.div_ceil(self.jobs.max(1))).max(1);
        std::thread::scope(|scope| {
            for _ in 0..self.jobs.max(1) {
                scope.spawn(|| {
                    loop {
                        let first = next.fetch_add(size, Ordering::Relaxed);
                        let last = (first + size).min(end);
                        let mut at = first;
                        while at < last {
                            at = self.child(at, last - at, &mut |seed, outcome| {
                                if let Some(what) = outcome.failure.as_ref().filter(|_| print_failures) {
                                    self.print_failure(seed, what);
                                }
                                let mut all = outcomes.lock().unwrap_or_else(PoisonError::into_inner);
                                all.insert(seed, outcome);
                            });
                        }
                        if last >= end {
                            return;
                        }
                    }
                });
            }
        });
        outcomes.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn print_failure(&self, seed: u64, what: &str) {
        let short: String = what.chars().take(400).collect();
        let mode = if what.starts_with("migration:") { "migration " } else { "" };
        println!("FAILED seed {seed}: {short} (replay: cargo sim {mode}{seed} --seconds {})", self.seconds);
    }

    /// Runs seeds in one child process. Returns the next seed to run, which is earlier than planned after a
    /// panic.
    fn child(&self, start: u64, seeds: u64, done: &mut dyn FnMut(u64, Outcome)) -> u64 {
        let binary = std::env::current_exe().expect("the binary's path is known");
        let numbers = [("--start", start), ("--seeds", seeds), ("--seconds", self.seconds)];
        let mut command = Command::new(binary);
        command.arg("batch").stdout(Stdio::piped()).stderr(Stdio::piped());
        for (name, number) in numbers {
            command.args([name, &number.to_string()]);
        }
        let mut child = command.spawn().expect("the binary can start itself");
        let mut seed = start;
        let mut current: Option<Outcome> = None;
        for line in BufReader::new(child.stdout.take().expect("stdout is piped")).lines() {
            let Ok(line) = line else { break };
            let (word, rest) = line.split_once(' ').unwrap_or((&line, ""));
            match word {
                "begin" => {
                    seed = rest.parse().unwrap_or(seed);
                    current = Some(Outcome::default());
                }
                "failure" => {
                    if let Some(outcome) = &mut current {
                        outcome.failure = Some(rest.to_owned());
                    }
                }
                "coverage" => {
                    if let Some(outcome) = &mut current {
                        outcome.coverage = Coverage::decode(rest);
                    }
                }
                "end" => {
                    if let Some(mut outcome) = current.take() {
                        let (hash, simulated) = rest.split_once(' ').unwrap_or((rest, "0"));
                        outcome.hash = hash.to_owned();
                        outcome.simulated = simulated.parse().unwrap_or(0.0);
                        done(seed, outcome);
                    }
                }
                _ => {}
            }
        }
        let output = child.wait_with_output();
        if let Some(mut outcome) = current {
            let text =
                output.map(|output| String::from_utf8_lossy(&output.stderr).into_owned()).unwrap_or_default();
            let lines = text.lines().filter(|line| !line.trim().is_empty()).take(4);
            outcome.failure = Some(format!("panic: {}", lines.collect::<Vec<_>>().join(" | ")));
            done(seed, outcome);
        }
        seed + 1
    }
}
