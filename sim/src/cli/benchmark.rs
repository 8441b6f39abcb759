//! Measures the CPU time that a search takes to find each hard bug. `papers/search.md` describes the experiment.
//!
//! The runs have no scripted scenarios. The benchmark runs one simulation at a time, so the process's CPU time is the
//! time of that simulation.

use std::process::ExitCode;
use std::time::Duration;

use super::budget::cpu_time;
use super::hard_bugs::Half;
use super::run_catching_panics;
use crate::options::Options;
use crate::planted::Bug;
use crate::search::{Explorer, Method};

/// Each trial has its own range of seeds.
const SEEDS_PER_TRIAL: u64 = 10_000_000;

/// One trial of a search method on some bugs.
#[derive(Clone, Debug)]
pub struct Trial {
    /// The bugs to find.
    pub bugs: Vec<Bug>,
    /// The search method.
    pub method: Method,
    /// Selects the seeds.
    pub number: u64,
    /// The CPU time after which a bug counts as missed.
    pub cap: Duration,
    /// The simulated seconds of faults in each run of `swarm`.
    pub seconds: u64,
}

/// The search for one bug.
#[derive(Debug)]
struct Attempt {
    bug: Bug,
    runs: u64,
    cpu: Duration,
    /// The violated rule, and the run that violates it.
    found: Option<(String, String)>,
}

impl Attempt {
    fn new(bug: Bug) -> Self {
        Self { bug, runs: 0, cpu: Duration::ZERO, found: None }
    }
}

impl Trial {
    /// Searches for each bug, and prints one CSV row per bug. Fails if a run fails without a bug.
    pub fn run(&self) -> ExitCode {
        std::panic::set_hook(Box::new(|_| {}));
        let searched = if self.method == Method::Swarm { self.swarm() } else { self.explore() };
        searched.map_or_else(
            |failure| {
                eprintln!("FAILED without a bug: {failure}");
                ExitCode::FAILURE
            },
            |()| ExitCode::SUCCESS,
        )
    }

    /// Runs consecutive seeds as `swarm` does.
    ///
    /// Each seed first runs without a bug. If that run never reaches a bug's switch, it is also the run with that bug,
    /// and its time is charged to the bug. Otherwise the seed runs again with the bug. This gives the result of
    /// separate searches in a fraction of their time.
    fn swarm(&self) -> Result<(), String> {
        let mut open: Vec<Attempt> = self.bugs.iter().copied().map(Attempt::new).collect();
        let mut seed = self.number * SEEDS_PER_TRIAL;
        while !open.is_empty() {
            seed += 1;
            let run = |bug| {
                let (options, before) = (Options::draw(seed, self.seconds), cpu_time());
                let outcome = run_catching_panics(Options { bug, scripted: false, ..options }, None);
                (outcome, cpu_time() - before)
            };
            let (outcome, shared_cpu) = run(None);
            let reached = outcome.map_err(|violation| format!("{seed}: {violation}"))?.reached_bugs;
            for attempt in &mut open {
                attempt.runs += 1;
                if reached.contains(&attempt.bug) {
                    let (outcome, cpu) = run(Some(attempt.bug));
                    attempt.cpu += cpu;
                    attempt.found = outcome.err().map(|violation| (violation.rule, seed.to_string()));
                } else {
                    attempt.cpu += shared_cpu;
                }
            }
            for attempt in open.extract_if(.., |attempt| attempt.found.is_some() || attempt.cpu >= self.cap) {
                self.print(&attempt);
            }
        }
        Ok(())
    }

    /// Runs one search of routes per bug. The time includes all replays.
    fn explore(&self) -> Result<(), String> {
        for &bug in &self.bugs {
            let (started, mut explorer) = (
                cpu_time(),
                Explorer::new(self.number * SEEDS_PER_TRIAL + 1, self.method == Method::Explore),
            );
            let mut attempt = Attempt::new(bug);
            while attempt.found.is_none() && attempt.cpu < self.cap {
                let route = explorer.next_route();
                let options = Options { bug: Some(bug), observed: true, ..Options::of_route(&route) };
                let outcome = run_catching_panics(options.clone(), None);
                match outcome {
                    Ok(report) => explorer.add(route, &report.moments),
                    Err(violation) => {
                        run_catching_panics(Options { bug: None, ..options }, None)
                            .map_err(|violation| format!("{route}: {violation}"))?;
                        attempt.found = Some((violation.rule, route.to_string()));
                    }
                }
                attempt.runs += 1;
                attempt.cpu = cpu_time() - started;
            }
            self.print(&attempt);
        }
        Ok(())
    }

    /// Prints a row of `papers/data/hard_bugs.csv`.
    fn print(&self, Attempt { bug, runs, cpu, found }: &Attempt) {
        let (rule, run) = found.clone().unwrap_or_default();
        let (half, seconds) = (Half::of(bug), (*cpu).min(self.cap).as_secs_f64());
        println!("{bug},{half},{},{},{seconds:.2},{runs},{rule},{run}", self.method, self.number);
    }
}
