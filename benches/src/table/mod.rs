//! `cairn-bench table`: measures Cairn against the best of several etcd releases with others' clients and on cold
//! disks, and Cairn alone at saturation.
//!
//! `benchmark`, `kubernetes`, `serial` and `scenarios` measure the rows, and [`crate::runner`] runs them.

mod benchmark;
mod kubernetes;
mod options;
mod profile;
mod scenarios;
mod serial;

use std::time::Duration;

use cairn_harness::Binary;
use clap::ValueEnum as _;

pub use self::options::{Row, TableOptions};
use crate::error::BenchError;
use crate::machine::Machine;
use crate::runner::{self, Job, Outcome, Schedule, Server};

/// The size of the clusters.
const MEMBERS: usize = 3;
/// A run that takes longer is considered hung. `join` has timeouts of its own.
const RUN_TIMEOUT: Duration = Duration::from_secs(900);

/// Runs the rounds, and calls `progress` with the figures of each run.
///
/// # Errors
/// A program does not run, or the results cannot be written. Failed runs are reported in the outcome instead.
pub async fn table(
    options: &TableOptions,
    cairn: &Binary,
    progress: impl Fn(&str),
) -> Result<Outcome, BenchError> {
    options.check()?;
    let paths = options.etcd.iter().chain([&cairn.path]);
    let servers =
        paths.map(|path| Binary::at(path.clone()).map(Server::new)).collect::<Result<Vec<_>, _>>()?;
    let TableOptions { duration, compaction_interval, nodes, requests, cold_keys, gigabytes, .. } = options;
    let schedule = Schedule {
        command: "table",
        setting: format!(
            "--duration {duration:?} --compaction-interval {compaction_interval:?} --nodes {nodes} \
             --requests {requests} --cold-keys {cold_keys} --gigabytes {gigabytes}"
        ),
        machine: Machine::inspect([&servers[0].binary.path; 2], &cairn.path),
        servers: &servers,
        jobs: options.rows.iter().map(|row| job(options, *row)).collect(),
        plot: None,
        rounds: options.rounds.get(),
        repeats: 0,
        budget: None,
        dir: &options.dir,
        results: options.results.as_deref(),
    };
    runner::run(schedule, progress).await
}

fn job(options: &TableOptions, row: Row) -> Job<'_> {
    Job {
        row: row.to_string(),
        work: row.to_possible_value().and_then(|row| row.get_help().cloned()).unwrap_or_default().to_string(),
        runs_etcd: row.runs_etcd(),
        once: row == Row::Join,
        long: row == Row::Join,
        timeout: if row == Row::Join { Duration::MAX } else { RUN_TIMEOUT + 2 * options.duration },
        measure: Box::new(move |server| match row {
            Row::Cold => Box::pin(scenarios::cold(options, server)),
            Row::Serial => Box::pin(serial::measure(options, server)),
            Row::Kubernetes => Box::pin(kubernetes::measure(options, server)),
            Row::Benchmark => Box::pin(benchmark::measure(options, server)),
            Row::Join => Box::pin(scenarios::join(options, server)),
        }),
    }
}
