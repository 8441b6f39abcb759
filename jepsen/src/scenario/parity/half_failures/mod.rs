//! Measures how Cairn and etcd serve a client while a process, a link or a disk fails without a crash.
//!
//! Each run has a new cluster and mostly waits, so many runs proceed in parallel. The runs of Cairn and etcd
//! alternate, so that both servers see the same host.

pub(super) mod case;
mod run;
mod table;

use std::num::{NonZeroU16, NonZeroU32};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_harness::figures::{Figures, ms};
use cairn_harness::{Binary, Error, Result};
use clap::ValueEnum as _;
use tokio::task::{JoinSet, LocalSet};

pub use self::case::Case;
pub use self::run::Sample;
pub use self::table::Table;
use crate::report;
use crate::testbed::Testbed;

/// The least time for which the client runs before the fault.
const WARM_UP: Duration = Duration::from_secs(1);

/// A run's fault, server and outcome.
type Finished = (Case, &'static str, Result<Sample>);

/// The flags of `half-failures`.
#[derive(Clone, Debug, clap::Args)]
pub struct HalfFailures {
    /// Runs for each fault and server.
    #[arg(long, default_value = "10")]
    pub runs: NonZeroU32,
    /// Runs that proceed at the same time.
    #[arg(long, default_value = "8")]
    pub jobs: NonZeroU16,
    /// Duration of a fault in seconds.
    #[arg(long, default_value = "12")]
    pub seconds: NonZeroU16,
    /// The faults, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Case::value_variants().to_vec(), hide_default_value = true)]
    pub faults: Vec<Case>,
    /// The etcd to compare with [default: the one on the PATH]
    #[arg(long, value_name = "BINARY", conflicts_with = "alone")]
    pub etcd: Option<PathBuf>,
    /// Run only the server under test.
    #[arg(long)]
    pub alone: bool,
}

impl HalfFailures {
    /// Runs the scenario and prints the table. Each run leaves its report and its logs in `directory`.
    ///
    /// # Errors
    /// A run fails, or Cairn misses a requirement.
    pub async fn run(&self, binary: &Binary, directory: &Path) -> Result<Figures> {
        let (table, failures) = self.measure(binary, directory).await?;
        println!("\n{table}\nthe reports and logs of the runs: {}", directory.display());
        let mut figures = Figures::default();
        for [fault, server, gap, latency, leader, lost, _, verdict] in table.rows() {
            let text =
                format!("gap {gap}, latency {latency}, new leader {leader}, leases lost {lost} {verdict}");
            figures.add(format!("{fault}: {server}"), text);
        }
        report::figures(figures);
        let misses = table.misses();
        if misses.is_empty() && failures.is_empty() {
            return Ok(Figures::default());
        }
        let error =
            Error::new(format!("missed requirements: {}, failed runs: {}", misses.len(), failures.len()));
        Err(failures.iter().fold(misses.iter().fold(error, Error::with), Error::with))
    }

    /// Performs all runs, and returns their table and the errors of those that failed.
    ///
    /// # Errors
    /// A privilege or a program is missing.
    pub async fn measure(&self, binary: &Binary, directory: &Path) -> Result<(Table, Vec<Error>)> {
        Testbed::check_requirements()?;
        // Dropping a local set drops its tasks at once, so no testbed outlives a cancellation.
        LocalSet::new().run_until(self.run_all(&self.servers(binary)?, directory)).await
    }

    async fn run_all(&self, servers: &[Binary], directory: &Path) -> Result<(Table, Vec<Error>)> {
        let (duration, jobs) = (Duration::from_secs(self.seconds.get().into()), self.jobs.get());
        let (mut table, mut failures) = (Table::default(), Vec::new());
        let mut running: JoinSet<Finished> = JoinSet::new();
        let mut collect = |(case, server, outcome): Finished| match outcome {
            Ok(sample) => table.add(case, server, sample),
            Err(error) => failures.push(Error::new(format!("{}, {server}: {error}", case.title()))),
        };
        for number in 0..self.runs.get() {
            // The runs' faults start at evenly spaced times between two renewals.
            let warm_up = WARM_UP + run::TTL / 3 * number / self.runs.get();
            for (case, server) in
                self.faults.iter().flat_map(|case| servers.iter().map(move |server| (*case, server.clone())))
            {
                if running.len() >= usize::from(jobs)
                    && let Some(finished) = running.join_next().await
                {
                    collect(finished?);
                }
                let fault = case.to_possible_value().expect("no case is hidden");
                let path = directory.join(format!("{}-{}-{number}.html", fault.get_name(), server.label()));
                let command = format!(
                    "cairn-jepsen half-failures --faults {} --seconds {}",
                    fault.get_name(),
                    self.seconds
                );
                running.spawn_local(async move {
                    (case, server.label(), run_once(&server, case, warm_up, duration, &command, &path).await)
                });
                // A start takes more CPU time than the rest of a run, so the starts are spread out.
                tokio::time::sleep((duration / u32::from(jobs)).min(WARM_UP)).await;
            }
        }
        while let Some(finished) = running.join_next().await {
            collect(finished?);
        }
        Ok((table, failures))
    }

    fn servers(&self, binary: &Binary) -> Result<Vec<Binary>> {
        if self.alone {
            return Ok(vec![binary.clone()]);
        }
        let etcd = self.etcd.clone().map_or_else(Binary::etcd, Binary::at)?;
        if !binary.cairn || etcd.cairn {
            let (first, second) = (binary.path.display(), etcd.path.display());
            return Err(Error::new(format!(
                "{first} must be Cairn and {second} must be etcd; otherwise use --alone"
            )));
        }
        Ok(vec![binary.clone(), etcd])
    }
}

/// Performs a run, and writes its report to `path` and the members' logs next to it.
async fn run_once(
    server: &Binary,
    case: Case,
    warm_up: Duration,
    duration: Duration,
    command: &str,
    path: &Path,
) -> Result<Sample> {
    let (mut sample, log) = (None, path.with_extension("log"));
    let scenario = async {
        let (measured, logs) =
            Testbed::run(server, case.members(), &[], async move |testbed: &mut Testbed| {
                let measured = run::measure(testbed, case, warm_up, duration).await?;
                let logs = testbed
                    .cluster()
                    .members
                    .iter()
                    .map(|member| format!("--- {}\n{}", member.name, member.full_log()));
                Ok((measured, logs.collect::<String>()))
            })
            .await?;
        std::fs::write(&log, logs)?;
        sample = Some(measured);
        let mut figures = Figures::default();
        figures.add("gap", ms(measured.gap));
        figures.add("latency", measured.latency.map_or("no write".to_owned(), ms));
        figures.add("new leader", measured.new_leader.map_or("none".to_owned(), ms));
        figures.add("lease", if measured.lease_lost { "lost" } else { "kept" });
        Ok(figures)
    };
    let figures = report::record(scenario, command, path).await?;
    let figures: Vec<String> = figures.all().iter().map(|(name, value)| format!("{name} {value}")).collect();
    println!("{}: {}", path.file_stem().unwrap_or_default().display(), figures.join(", "));
    Ok(sample.expect("a run that passes has a sample"))
}
