//! The runner behind `table`: it runs rows on etcd and on Cairn in turn, and checks their figures.
//!
//! In each round, every row runs each etcd and then Cairn, so that a slowdown of the machine affects all. The disk's
//! sync time is recorded too, because results from a disk that ignores syncs are meaningless.
//!
//! `judge` checks the bounds, `outcome` and `costs` print the tables, and `results` writes the files.
//!
//! Invariant: a failed run loses only its own figures.

mod background;
mod costs;
mod figure;
mod judge;
mod outcome;
mod results;
mod server;

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::Pin;
use std::time::{Duration, Instant};

use self::background::{BackgroundCpu, SHARE_MAX};
pub(crate) use self::figure::{Bound, Cost, Figure};
pub use self::outcome::Outcome;
use self::outcome::Run;
pub(crate) use self::results::Plot;
pub(crate) use self::server::Server;
use crate::error::BenchError;
use crate::machine::{self, Machine};

pub(crate) type Measurement<'a, T> = Pin<Box<dyn Future<Output = Result<T, BenchError>> + 'a>>;

/// What a subcommand runs.
pub(crate) struct Schedule<'a> {
    /// The subcommand, which starts the names of the result files.
    pub(crate) command: &'static str,
    /// The sizes and durations that a reader needs to interpret the figures.
    pub(crate) setting: String,
    pub(crate) machine: Machine,
    /// Cairn is the last.
    pub(crate) servers: &'a [Server],
    /// The number of servers at the start that are baselines.
    pub(crate) baselines: usize,
    pub(crate) jobs: Vec<Job<'a>>,
    /// Measured after the first round.
    pub(crate) plot: Option<Measurement<'a, Plot>>,
    pub(crate) rounds: usize,
    /// How often a run is repeated if other processes disturbed it.
    pub(crate) repeats: usize,
    pub(crate) budget: Option<Duration>,
    /// The parent of the data directories.
    pub(crate) dir: &'a Path,
    pub(crate) results: Option<&'a Path>,
}

/// A selected row.
pub(crate) struct Job<'a> {
    pub(crate) row: String,
    /// A description of the workload.
    pub(crate) work: String,
    pub(crate) runs_etcd: bool,
    /// Whether the row takes so long that it runs in the first round only, and that a budget allows no repetition of it.
    pub(crate) is_long: bool,
    /// A run that takes longer is considered hung.
    pub(crate) timeout: Duration,
    pub(crate) measure: Box<dyn Fn(&'a Server) -> Measurement<'a, Vec<Figure>> + 'a>,
}

/// Runs the rounds, and calls `progress` after each step. Failed runs are reported in the outcome.
pub(crate) async fn run(mut schedule: Schedule<'_>, progress: impl Fn(&str)) -> Result<Outcome, BenchError> {
    let (mut plot, outcome) = (schedule.plot.take(), Outcome::new(&schedule));
    let mut runner =
        Runner { schedule: &schedule, outcome, started: Instant::now(), repeating: Duration::ZERO, progress };
    // The last duration of each row, for all servers together.
    let mut durations = BTreeMap::new();
    for round in 1..=schedule.rounds {
        let sync = machine::sync_time(schedule.dir).map_err(BenchError::io("measuring the disk"))?;
        runner.outcome.sync_us.push(sync);
        for job in schedule.jobs.iter().filter(|job| round == 1 || !job.is_long) {
            if !runner.fits(durations.get(&job.row).copied().unwrap_or_default()) {
                runner.log(&format!("round {round}, {}: skipped, over budget", job.row));
                continue;
            }
            let began = Instant::now();
            let first = if job.runs_etcd { 0 } else { schedule.servers.len() - 1 };
            for server in first..schedule.servers.len() {
                let run = runner.measure(round, job, server).await;
                runner.record(run)?;
            }
            durations.insert(&job.row, began.elapsed());
        }
        if let Some(plot) = plot.take() {
            let measurement = async {
                runner.outcome.plot = Some(plot.await?);
                Ok(Vec::new())
            };
            let run = observe(round, "plot", None, measurement).await;
            runner.record(run)?;
        }
    }
    if let Some(directory) = schedule.results {
        runner.log(&format!("written: {}.*", results::write(&runner.outcome, directory)?.display()));
    }
    Ok(runner.outcome)
}

struct Runner<'s, 'a, P> {
    schedule: &'s Schedule<'a>,
    outcome: Outcome,
    started: Instant,
    /// The total duration of the runs that were discarded and repeated.
    repeating: Duration,
    progress: P,
}

impl<'a, P: Fn(&str)> Runner<'_, 'a, P> {
    fn log(&self, step: &str) {
        let seconds = self.started.elapsed().as_secs();
        (self.progress)(&format!("{}:{:02} {}", seconds / 60, seconds % 60, step.trim_end()));
    }

    /// Returns whether a step of this duration would finish within the budget.
    fn fits(&self, time: Duration) -> bool {
        self.schedule.budget.is_none_or(|budget| self.started.elapsed() + time <= budget)
    }

    /// Runs a row on one server, and repeats the run while other processes disturb it and repetitions remain.
    async fn measure(&mut self, round: usize, job: &Job<'a>, server: usize) -> Run {
        let (servers, mut repeats) = (self.schedule.servers, self.schedule.repeats);
        loop {
            let measurement = async {
                let result = tokio::time::timeout(job.timeout, (job.measure)(&servers[server])).await;
                result.map_err(|_| BenchError::Failed(format!("timed out after {:?}", job.timeout)))?
            };
            let run = observe(round, &job.row, Some(server), measurement).await;
            if run.figures.is_err() || !run.is_disturbed() || repeats == 0 || !self.may_repeat(job, &run) {
                return run;
            }
            self.log(&format!("discarded and repeated: {}", self.outcome.describe(&run)));
            self.outcome.repeated += 1;
            self.repeating += run.took;
            repeats -= 1;
        }
    }

    /// Repetitions may use a fifth of the budget, so that enough rounds remain for a median.
    fn may_repeat(&self, job: &Job<'_>, run: &Run) -> bool {
        self.schedule.budget.is_none_or(|budget| {
            self.repeating + run.took <= budget / 5 && self.fits(run.took) && !job.is_long
        })
    }

    fn record(&mut self, run: Run) -> Result<(), BenchError> {
        self.log(&self.outcome.describe(&run));
        self.outcome.runs.push(run);
        self.schedule.results.map_or(Ok(()), |directory| results::write(&self.outcome, directory).map(drop))
    }
}

/// Awaits a measurement, and notes its duration and the activity of other processes.
async fn observe(
    round: usize,
    row: &str,
    server: Option<usize>,
    measurement: impl Future<Output = Result<Vec<Figure>, BenchError>>,
) -> Run {
    let (began, background) = (Instant::now(), BackgroundCpu::start());
    let figures = measurement.await.map_err(|error| error.to_string());
    Run {
        round,
        row: row.to_owned(),
        server,
        took: began.elapsed(),
        other_cores: background.share(),
        figures,
    }
}
