//! The flags of `table`, and the names of its rows.

use std::fmt;
use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use cairn_harness::programs;
use clap::{Args, ValueEnum, value_parser};

use crate::error::BenchError;
use crate::options::seconds;

/// The flags of `table`.
#[derive(Args, Clone, Debug)]
pub struct TableOptions {
    /// Path of an etcd binary; can be repeated. The best of them is the baseline of each figure.
    #[arg(long)]
    pub etcd: Vec<PathBuf>,
    /// Path of the `benchmark` tool of etcd 3.7 or newer.
    #[arg(long, default_value = "benchmark")]
    pub benchmark: PathBuf,
    /// Path of kube-apiserver.
    #[arg(long, default_value = "kube-apiserver")]
    pub kube_apiserver: PathBuf,
    /// Number of rounds; each round runs all servers.
    #[arg(long, default_value = "3")]
    pub rounds: NonZero<usize>,
    /// The rows to run.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "cold,serial,kubernetes,benchmark")]
    pub rows: Vec<Row>,
    /// Directory for the results (text and JSON), which are updated after each run.
    #[arg(long)]
    pub results: Option<PathBuf>,
    /// Parent of the data directories.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub dir: PathBuf,
    /// Measured seconds of `kubernetes`, and of each load of `serial`.
    #[arg(long, value_parser = seconds, default_value = "20")]
    pub duration: Duration,
    /// Seconds between the compactions of `kubernetes` and `join`. --duration should be a multiple.
    #[arg(long, value_parser = seconds, default_value = "20")]
    pub compaction_interval: Duration,
    /// Number of nodes in `kubernetes`. There are three pods for two nodes.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u64).range(1..))]
    pub nodes: u64,
    /// Number of keys, of puts and of gets for etcd's tool.
    #[arg(long, default_value_t = 40_000, value_parser = value_parser!(u64).range(1_000..))]
    pub requests: u64,
    /// Number of keys in `cold`.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1_000..))]
    pub cold_keys: u64,
    /// Size of the database in `join`.
    #[arg(long, default_value_t = 20.0)]
    pub gigabytes: f64,
}

impl TableOptions {
    /// Checks that the rows have their programs, so that a wrong path does not show only after minutes.
    pub(super) fn check(&self) -> Result<(), BenchError> {
        if self.duration.min(self.compaction_interval) < Duration::from_secs(1) {
            return Err(BenchError::Options(
                "--duration and --compaction-interval must be at least 1".to_owned(),
            ));
        }
        for row in &self.rows {
            if row.runs_etcd() && self.etcd.is_empty() {
                return Err(BenchError::Options(format!("the row {row} needs --etcd")));
            }
            let program = match row {
                Row::Serial | Row::Benchmark => &self.benchmark,
                Row::Kubernetes => &self.kube_apiserver,
                Row::Cold | Row::Join => continue,
            };
            programs::output(programs::command(program).arg("--help"))?;
        }
        Ok(())
    }
}

/// A workload of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Row {
    /// Requests that miss all caches; requires root.
    Cold,
    /// Cairn alone: the event loop's share of the leader's CPU time.
    Serial,
    /// A real kube-apiserver.
    Kubernetes,
    /// etcd's own benchmark tool.
    Benchmark,
    /// Cairn alone, once: the p99 while a member joins.
    Join,
}

impl Row {
    pub(super) fn runs_etcd(self) -> bool {
        matches!(self, Self::Cold | Self::Kubernetes | Self::Benchmark)
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no row is hidden").get_name())
    }
}
