//! `cairn-bench compare`: the flags and the rows that compare Cairn with one etcd under this crate's own loads.
//!
//! `rows` lists the rows with their bounds, and [`crate::runner`] runs them.

mod busy;
mod disk;
mod footprint;
mod lifecycle;
mod loads;
mod plot;
mod rows;
mod secured;
mod slow_syncs;
mod stall;
mod steady;

use std::path::PathBuf;
use std::time::Duration;

use cairn_harness::Binary;
use clap::Args;

use self::loads::Target;
pub(crate) use self::loads::check_measurements;
use self::rows::{ROWS, Row};
pub use crate::disk::Disk;
use crate::error::BenchError;
use crate::machine::Machine;
use crate::options::{minutes, seconds};
use crate::runner::{self, Job, Outcome, Plot, Schedule, Server};

/// A run that takes longer is considered hung. Loading ten million keys takes minutes.
const RUN_TIMEOUT: Duration = Duration::from_secs(1_800);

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
    /// Directory for the results (text, JSON and plot), which are updated after each run.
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
    let options = &options.effective();
    let parent = &options.dir.clone().unwrap_or_else(std::env::temp_dir);
    let servers = [(&options.etcd, false), (&options.cairn, true)]
        .map(|(path, cairn)| Server::new(Binary { path: path.clone(), cairn }));
    let job = |row: &'static Row| Job {
        row: row.name.to_owned(),
        work: row.work.to_owned(),
        runs_etcd: row.runs_etcd(),
        once: row.long && !options.steady && options.rows.is_empty(),
        long: row.long,
        timeout: RUN_TIMEOUT,
        measure: Box::new(move |server| Box::pin(row.run(Target::new(server, parent, options)))),
    };
    let plot = async {
        let targets = servers.each_ref().map(|server| Target::new(server, parent, options));
        let [etcd, cairn] = loads::offered(targets).await?;
        let points = [("etcd", etcd), ("cairn", cairn)];
        Ok(Plot { svg: plot::svg(&points), points: serde_json::json!(points) })
    };
    let machine = Machine::inspect([&options.etcd, &options.etcd_v2], &options.cairn);
    let CompareOptions { duration, compaction_interval, keys, .. } = options;
    let schedule = Schedule {
        command: "compare",
        setting: format!(
            "--duration {duration:?} --compaction-interval {compaction_interval:?} --keys {keys}; etcd {} for v2{}",
            machine.versions[1],
            if options.quick { "; QUICK: smoke test only" } else { "" },
        ),
        machine,
        servers: &servers,
        jobs: options.rows()?.into_iter().map(job).collect(),
        plot: if options.plot { Some(Box::pin(plot)) } else { None },
        rounds: options.rounds,
        repeats: options.repeats,
        budget: options.budget,
        dir: parent,
        results: options.results.as_deref(),
    };
    runner::run(schedule, progress).await
}
