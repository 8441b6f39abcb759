//! The flags of `table`.

use std::fmt;
use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};

use crate::options::{minutes, seconds};

/// The flags of `table`.
#[derive(Args, Clone, Debug)]
pub struct TableOptions {
    /// Path of an etcd binary, with etcdctl and etcdutl beside it; can be repeated. The best of them is the baseline of each figure.
    #[arg(long)]
    pub etcd: Vec<PathBuf>,
    /// Path of the etcd binary for the v2 rows; the v2 API exists up to etcd 3.5.
    #[arg(long, default_value = "etcd")]
    pub etcd_v2: PathBuf,
    /// Path of the server of Cairn's last release, with cairnctl beside it. It is shown, and is no baseline.
    #[arg(long)]
    pub previous: Option<PathBuf>,
    /// Path of the `benchmark` tool of etcd 3.7 or newer.
    #[arg(long, default_value = "benchmark")]
    pub benchmark: PathBuf,
    /// Path of kube-apiserver.
    #[arg(long, default_value = "kube-apiserver")]
    pub kube_apiserver: PathBuf,
    /// The rows to run. A name is a row, one load such as list/count, or a set: features, clients, saturation, slow or long.
    #[arg(long, value_delimiter = ',', default_value = "features,clients")]
    pub rows: Vec<String>,
    /// Number of rounds; each round runs all servers.
    #[arg(long, default_value = "3")]
    pub rounds: NonZero<usize>,
    /// Time budget. A row or repetition is not started if its previous duration would exceed the budget. The
    /// first round and the plot have priority.
    #[arg(long, value_name = "MINUTES", value_parser = minutes)]
    pub budget: Option<Duration>,
    /// How often a run is repeated if other processes disturbed it.
    #[arg(long, default_value_t = 0)]
    pub repeats: usize,
    /// Also measure latency against offered load and plot it.
    #[arg(long)]
    pub plot: bool,
    /// Directory for the results (text, JSON and plot), which are updated after each run.
    #[arg(long)]
    pub results: Option<PathBuf>,
    /// Parent of the data directories. Written bytes are those of its whole device.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub dir: PathBuf,
    /// Size of the features' loads in percent: their keys, watchers, leases and operations.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u64).range(1..=10_000))]
    pub percent: u64,
    /// Seconds of each load of the sets saturation, slow and long.
    #[arg(long, value_parser = seconds, default_value = "5")]
    pub duration: Duration,
    /// Measured seconds of `kubernetes`, which has one compaction in that time, and of each load of `serial`.
    #[arg(long, value_parser = whole_seconds, default_value = "20")]
    pub kubernetes_duration: Duration,
    /// Seconds between the compactions of the steady load, which runs for three such intervals.
    #[arg(long, value_parser = seconds, default_value = "30")]
    pub compaction_interval: Duration,
    /// Number of keys in `million`. The sizes of the sets slow and long are proportional to it.
    #[arg(long, default_value_t = 1_000_000)]
    pub keys: u64,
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

fn whole_seconds(text: &str) -> Result<Duration, std::num::ParseIntError> {
    text.parse().map(|seconds: NonZero<u64>| Duration::from_secs(seconds.get()))
}

/// Lists the sizes and durations that a reader needs to interpret the figures.
impl fmt::Display for TableOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { percent, duration, kubernetes_duration, compaction_interval, keys, .. } = self;
        let Self { nodes, requests, cold_keys, gigabytes, .. } = self;
        write!(
            f,
            "--percent {percent} --duration {duration:?} --kubernetes-duration {kubernetes_duration:?} \
             --compaction-interval {compaction_interval:?} --keys {keys} --nodes {nodes} --requests {requests} \
             --cold-keys {cold_keys} --gigabytes {gigabytes}"
        )
    }
}
