//! `cairn-bench compare`: runs etcd and Cairn alternately on the same disk and checks the results against the
//! bounds in [`ROWS`].
//!
//! In each round, every row runs etcd and then Cairn, so that a slowdown of the machine affects both. Every
//! run starts with an empty directory. A figure is the median over the rounds, and the ratio of Cairn's
//! median to etcd's is checked against the row's bounds. The disk's sync time is recorded too, because
//! results from a disk that ignores syncs are meaningless. A run that other processes disturbed is repeated,
//! and is flagged if the disturbance persists.
//!
//! Invariant: a failed run fails its own row only.

mod background;
mod busy;
mod disk;
mod footprint;
mod lifecycle;
mod loads;
mod outcome;
mod plot;
mod rows;
mod secured;
mod slow_syncs;
mod stall;
mod steady;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;

use crate::error::BenchError;
use crate::machine;
use crate::options::{minutes, seconds};

/// A run that takes longer is considered hung. Loading ten million keys takes minutes.
const RUN_TIMEOUT: Duration = Duration::from_secs(1_800);

pub use crate::disk::Disk;
pub use crate::machine::Machine;
pub(crate) use background::{BackgroundCpu, SHARE_MAX};
pub(crate) use loads::check_measurements;
pub use outcome::Outcome;
pub(crate) use outcome::{number, spread};
pub use rows::{Bound, Figure, ROWS, Row};

/// The flags of `compare`.
#[derive(Args, Clone, Debug)]
pub struct CompareOptions {
    /// Path of the etcd binary.
    #[arg(long, default_value = "etcd")]
    pub etcd: PathBuf,
    /// Path of the etcd binary for the v2 rows; the v2 API exists up to etcd 3.5.
    #[arg(long, default_value = "etcd")]
    pub etcd_v2: PathBuf,
    /// Path of the Cairn binary.
    #[arg(long, env = "CAIRN_BIN", default_value = "target/release/cairn")]
    pub cairn: PathBuf,
    /// Parent of the servers' data directories [default: the temporary directory].
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Number of rounds; each round runs both servers.
    #[arg(long, default_value_t = 3)]
    pub rounds: usize,
    /// Time budget. A row or repetition is not started if its previous duration would exceed the budget. The
    /// first round and the plot have priority.
    #[arg(long, value_name = "MINUTES", value_parser = minutes)]
    pub budget: Option<Duration>,
    /// How often a run is repeated if other processes disturbed it.
    #[arg(long, default_value_t = 2)]
    pub repeats: usize,
    /// Duration of each load in seconds.
    #[arg(long, value_parser = seconds, default_value = "5")]
    pub duration: Duration,
    /// Names of the rows to run [default: all except those of --long and --steady].
    #[arg(long, value_delimiter = ',')]
    pub rows: Vec<String>,
    /// Also run `ten-million` and `scale`, once. With --steady, also run its variants and the rows of a busy host.
    #[arg(long)]
    pub long: bool,
    /// Run the rows of the steady load and of slow disks instead of the others. Four of them need root.
    #[arg(long, conflicts_with = "rows")]
    pub steady: bool,
    /// Seconds between the compactions of the steady load, which runs for three such intervals.
    #[arg(long, value_parser = seconds, default_value = "30")]
    pub compaction_interval: Duration,
    /// Number of keys in the `million` row. The sizes of the --steady rows are proportional to it.
    #[arg(long, default_value_t = 1_000_000)]
    pub keys: u64,
    /// Smoke test: run one round with short loads and few keys. The figures are meaningless.
    #[arg(long)]
    pub quick: bool,
    /// Also measure latency against offered load and plot it.
    #[arg(long)]
    pub plot: bool,
    /// Directory for the results (text, JSON and plot), named by date and commit. The files are updated after
    /// each round.
    #[arg(long)]
    pub results: Option<PathBuf>,
}

impl CompareOptions {
    fn effective(&self) -> Self {
        let mut effective = self.clone();
        if self.quick {
            effective.rounds = 1;
            effective.repeats = 0;
            effective.duration = Duration::from_millis(700);
            effective.compaction_interval = Duration::from_secs(1);
            effective.keys = self.keys.min(50_000);
        }
        effective
    }

    fn rows(&self) -> Result<Vec<&'static Row>, BenchError> {
        if let Some(unknown) = self.rows.iter().find(|name| ROWS.iter().all(|row| row.name != **name)) {
            let names: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
            return Err(BenchError::Options(format!(
                "unknown row {unknown}; the rows are {}",
                names.join(", ")
            )));
        }
        let wanted = |row: &&Row| {
            let (steady, extra) = (rows::STEADY.contains(&row.name), rows::STEADY_LONG.contains(&row.name));
            match self.rows.is_empty() {
                true if self.steady => steady || (self.long && extra),
                true if row.long => self.long,
                true => !steady && !extra,
                false => self.rows.iter().any(|name| name == row.name),
            }
        };
        Ok(ROWS.iter().filter(wanted).collect())
    }
}

/// Runs the comparison and calls `progress` after each step.
///
/// # Errors
/// A row name is unknown, or the results cannot be written. Failed runs are reported in the outcome instead.
pub async fn compare(options: &CompareOptions, progress: impl Fn(&str)) -> Result<Outcome, BenchError> {
    let options = options.effective();
    let rows = options.rows()?;
    let parent = options.dir.clone().unwrap_or_else(std::env::temp_dir);
    let machine = Machine::inspect([&options.etcd, &options.etcd_v2], &options.cairn);
    let targets = [("etcd", &options.etcd), ("cairn", &options.cairn)]
        .map(|(server, binary)| loads::Target { server, binary, parent: &parent, options: &options });
    let mut comparison = Comparison {
        options: &options,
        outcome: Outcome::new(machine, options.clone()),
        started: Instant::now(),
        last: BTreeMap::new(),
        repeating: Duration::ZERO,
        progress,
    };
    for round in 1..=options.rounds {
        let sync = machine::sync_time(&parent).map_err(BenchError::io("measuring the disk"))?;
        comparison.outcome.sync_us.push(sync);
        for row in
            rows.iter().filter(|row| round == 1 || !row.long || options.steady || !options.rows.is_empty())
        {
            if !comparison.has_time_for(row.name) {
                comparison.log(&format!("round {round} {:12} skipped: over budget", row.name));
                continue;
            }
            let began = Instant::now();
            for target in targets {
                if target.server != "etcd" || row.runs_etcd() {
                    comparison.run(round, row, target).await;
                }
            }
            comparison.last.insert(row.name, began.elapsed());
        }
        if options.plot && round == 1 {
            comparison.plot(targets).await;
        }
        if let Some(directory) = &options.results {
            let stem = comparison.outcome.write(directory)?;
            comparison.log(&format!("round {round} written: {}.*", stem.display()));
        }
    }
    Ok(comparison.outcome)
}

struct Comparison<'a, P> {
    options: &'a CompareOptions,
    outcome: Outcome,
    started: Instant,
    /// The last duration of each row, for both servers together.
    last: BTreeMap<&'static str, Duration>,
    /// The total duration of the runs that were discarded and repeated.
    repeating: Duration,
    progress: P,
}

impl<P: Fn(&str)> Comparison<'_, P> {
    fn log(&self, step: &str) {
        let seconds = self.started.elapsed().as_secs();
        (self.progress)(&format!("{:3}:{:02} {step}", seconds / 60, seconds % 60));
    }

    /// Returns whether a step of this duration would finish within the budget.
    fn fits(&self, time: Duration) -> bool {
        self.options.budget.is_none_or(|budget| self.started.elapsed() + time <= budget)
    }

    fn has_time_for(&self, row: &str) -> bool {
        self.fits(self.last.get(row).copied().unwrap_or_default())
    }

    /// Runs a row on one server, and repeats the run up to `--repeats` times while other processes disturb
    /// it.
    async fn run(&mut self, round: usize, row: &'static Row, target: loads::Target<'_>) {
        let server = target.server;
        for repeat in 0..=self.options.repeats {
            let began = Instant::now();
            let watch = background::BackgroundCpu::start();
            let sample = match tokio::time::timeout(RUN_TIMEOUT, (row.measure)(target)).await {
                Ok(sample) => sample,
                Err(_) => Err(BenchError::Failed(format!("timed out after {} s", RUN_TIMEOUT.as_secs()))),
            };
            let (others, took) = (watch.share(), began.elapsed());
            let head = format!("round {round} {:12} {server:5} {:5.1} s", row.name, took.as_secs_f64());
            let sample = match sample {
                Ok(sample) => sample,
                Err(error) => {
                    self.log(&format!("{head} FAILED: {error}"));
                    self.outcome.fail(row, server, error.to_string());
                    return;
                }
            };
            let disturbed = others > background::SHARE_MAX;
            let note =
                if disturbed { format!("; other processes used {others:.2} cores") } else { String::new() };
            if disturbed && repeat < self.options.repeats && self.may_repeat(round, row, took) {
                self.log(&format!("{head} {:.1?}{note}: repeating", sample.values));
                self.outcome.repeated += 1;
                continue;
            }
            self.log(&format!("{head} {:.1?}{note}", sample.values));
            self.outcome.add(row, server, &sample, others);
            return;
        }
    }

    /// Returns whether a run may be repeated. Repetitions may use a fifth of the budget, so that enough
    /// rounds remain for a median.
    fn may_repeat(&mut self, round: usize, row: &Row, took: Duration) -> bool {
        let Some(budget) = self.options.budget else { return true };
        let spent = self.repeating + took;
        let may = spent <= budget / 5 && self.fits(took) && !(round == 1 && row.long);
        if may {
            self.repeating = spent;
        }
        may
    }

    async fn plot(&mut self, targets: [loads::Target<'_>; 2]) {
        let watch = background::BackgroundCpu::start();
        match loads::offered(targets).await {
            Ok([etcd, cairn]) => {
                let counts = (etcd.len(), cairn.len());
                self.log(&format!("latency against offered load: {} and {} points", counts.0, counts.1));
                self.outcome.offered = vec![("etcd", etcd), ("cairn", cairn)];
                self.outcome.offered_others = watch.share();
            }
            Err(error) => {
                self.log(&format!("latency against offered load FAILED: {error}"));
                self.outcome.failed.push(("plot", "both", error.to_string()));
            }
        }
    }
}
