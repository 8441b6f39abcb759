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

mod guarded;
mod lifecycle;
mod loads;
mod machine;
mod others;
mod outcome;
mod plot;
mod rows;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;

use crate::connection::BenchError;
use crate::options::seconds;

/// A run that takes longer is considered hung. Loading ten million keys takes minutes.
const RUN_MAX: Duration = Duration::from_secs(1_200);

pub use machine::Machine;
pub use outcome::Outcome;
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
    /// Names of the rows to run [default: all except `ten-million` and `scale`].
    #[arg(long, value_delimiter = ',')]
    pub rows: Vec<String>,
    /// Also run `ten-million` and `scale`.
    #[arg(long)]
    pub long: bool,
    /// Number of keys in the `million` row.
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
    fn settled(&self) -> Self {
        let mut settled = self.clone();
        if self.quick {
            settled.rounds = 1;
            settled.repeats = 0;
            settled.duration = Duration::from_millis(700);
            settled.keys = self.keys.min(50_000);
        }
        settled
    }

    fn rows(&self) -> Result<Vec<&'static Row>, BenchError> {
        if let Some(unknown) = self.rows.iter().find(|name| ROWS.iter().all(|row| row.name != **name)) {
            let names: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
            return Err(BenchError::Options(format!("no row {unknown}; there are {}", names.join(", "))));
        }
        let wanted = |row: &&Row| match self.rows.is_empty() {
            true => self.long || !row.long,
            false => self.rows.iter().any(|name| name == row.name),
        };
        Ok(ROWS.iter().filter(wanted).collect())
    }
}

fn minutes(text: &str) -> Result<Duration, String> {
    let minutes: f64 = text.parse().map_err(|_| format!("{text} is no number of minutes"))?;
    Duration::try_from_secs_f64(minutes * 60.0).map_err(|error| error.to_string())
}

/// Runs the comparison and calls `progress` after each step.
///
/// # Errors
/// A row name is unknown, or the results cannot be written. Failed runs are reported in the outcome instead.
pub async fn compare(options: &CompareOptions, progress: impl Fn(&str)) -> Result<Outcome, BenchError> {
    let options = options.settled();
    let rows = options.rows()?;
    let parent = options.dir.clone().unwrap_or_else(std::env::temp_dir);
    let machine = Machine::look([&options.etcd, &options.etcd_v2], &options.cairn);
    let sites = [("etcd", &options.etcd), ("cairn", &options.cairn)].map(|(server, program)| loads::Site {
        server,
        program,
        parent: &parent,
        options: &options,
    });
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
        for row in rows.iter().filter(|row| round == 1 || !row.long) {
            if !comparison.has_time_for(row.name) {
                comparison.tell(&format!("round {round} {:12} left out: the time is up", row.name));
                continue;
            }
            let began = Instant::now();
            for site in sites {
                // etcd keeps an index of all keys in memory, so ten million keys would measure swapping.
                if !(row.long && site.server == "etcd") {
                    comparison.run(round, row, site).await;
                }
            }
            comparison.last.insert(row.name, began.elapsed());
        }
        if options.plot && round == 1 {
            comparison.plot(sites).await;
        }
        if let Some(folder) = &options.results {
            let stem = comparison.outcome.write(folder)?;
            comparison.tell(&format!("round {round} written: {}.*", stem.display()));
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
    fn tell(&self, step: &str) {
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
    async fn run(&mut self, round: usize, row: &'static Row, site: loads::Site<'_>) {
        let server = site.server;
        for repeat in 0..=self.options.repeats {
            let began = Instant::now();
            let watch = others::Others::watch();
            let taken = match tokio::time::timeout(RUN_MAX, (row.measure)(site)).await {
                Ok(taken) => taken,
                Err(_) => Err(BenchError::Options(format!("not over after {} s", RUN_MAX.as_secs()))),
            };
            let (others, took) = (watch.share(), began.elapsed());
            let head = format!("round {round} {:12} {server:5} {:5.1} s", row.name, took.as_secs_f64());
            let taken = match taken {
                Ok(taken) => taken,
                Err(error) => {
                    self.tell(&format!("{head} FAILED: {error}"));
                    self.outcome.fail(row, server, error.to_string());
                    return;
                }
            };
            let disturbed = others > others::SHARE_MAX;
            let note = if disturbed { format!("; others used {others:.2} cores") } else { String::new() };
            if disturbed && repeat < self.options.repeats && self.may_repeat(round, row, took) {
                self.tell(&format!("{head} {:.1?}{note}: again", taken.values));
                self.outcome.repeated += 1;
                continue;
            }
            self.tell(&format!("{head} {:.1?}{note}", taken.values));
            self.outcome.add(row, server, &taken, others);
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

    async fn plot(&mut self, sites: [loads::Site<'_>; 2]) {
        let watch = others::Others::watch();
        match loads::offered(sites).await {
            Ok([etcd, cairn]) => {
                let counts = (etcd.len(), cairn.len());
                self.tell(&format!("latency against offered load: {} and {} points", counts.0, counts.1));
                self.outcome.offered = vec![("etcd", etcd), ("cairn", cairn)];
                self.outcome.offered_others = watch.share();
            }
            Err(error) => {
                self.tell(&format!("latency against offered load FAILED: {error}"));
                self.outcome.failed.push(("plot", "both", error.to_string()));
            }
        }
    }
}
