//! `cairn-bench table`: measures Cairn against the best of several etcd releases with others' clients and on cold
//! disks, and Cairn alone at saturation.
//!
//! `benchmark`, `kubernetes`, `serial` and `scenarios` measure the rows, and `outcome` judges their figures.
//!
//! Invariant: a failed run loses only its own figures.

mod benchmark;
mod figure;
mod kubernetes;
mod options;
mod outcome;
mod profile;
mod scenarios;
mod serial;
mod server;

use std::time::{Duration, Instant};

use cairn_harness::Binary;

use self::figure::Figure;
pub use self::options::{Row, TableOptions};
pub use self::outcome::Outcome;
use self::outcome::Run;
use self::server::Server;
use crate::compare::BackgroundCpu;
use crate::error::BenchError;
use crate::machine::Machine;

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
    let servers = paths.map(|path| Server::at(path)).collect::<Result<Vec<_>, _>>()?;
    let machine = Machine::inspect([&servers[0].binary.path; 2], &cairn.path);
    let mut outcome = Outcome::new(&machine, options, &servers);
    for round in 1..=options.rounds.get() {
        for &row in options.rows.iter().filter(|row| round == 1 || **row != Row::Join) {
            let first = if row.runs_etcd() { 0 } else { options.etcd.len() };
            for (index, server) in servers.iter().enumerate().skip(first) {
                let (started, background) = (Instant::now(), BackgroundCpu::start());
                let figures = measure(options, row, server).await.map_err(|error| error.to_string());
                let (seconds, other_cores) = (started.elapsed().as_secs(), background.share());
                let run = Run { round, row, server: index, seconds, other_cores, figures };
                progress(&outcome.describe(&run));
                outcome.add(run);
                if let Some(directory) = &options.results {
                    outcome.write(directory, &machine)?;
                }
            }
        }
    }
    Ok(outcome)
}

async fn measure(options: &TableOptions, row: Row, server: &Server) -> Result<Vec<Figure>, BenchError> {
    let run = async {
        match row {
            Row::Cold => scenarios::cold(options, server).await,
            Row::Serial => serial::measure(options, server).await,
            Row::Kubernetes => kubernetes::measure(options, server).await,
            Row::Benchmark => benchmark::measure(options, server).await,
            Row::Join => scenarios::join(options, server).await,
        }
    };
    let timeout = if row == Row::Join { Duration::MAX } else { RUN_TIMEOUT + 2 * options.duration };
    let result = tokio::time::timeout(timeout, run).await;
    result.map_err(|_| BenchError::Failed(format!("timed out after {timeout:?}")))?
}
