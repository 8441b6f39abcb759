//! `cairn-bench cold`: measures gets and updates whose values are in no cache, on disks with slow reads.
//!
//! `round` runs the loads on a new cluster, and `disk` counts the reads of its disks.

mod disk;
mod round;

use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use cairn_harness::Binary;
use cairn_harness::figures::Figures;
use clap::Args;

use self::round::Round;
use crate::error::BenchError;
use crate::median::median;
use crate::options::seconds;

/// The flags of `cold`.
#[derive(Args, Clone, Debug)]
pub struct Cold {
    /// Number of members.
    #[arg(long, default_value = "3")]
    pub members: NonZero<usize>,
    /// Number of rounds, each on a new cluster.
    #[arg(long, default_value = "3")]
    pub rounds: NonZero<usize>,
    /// Number of clients that are compared with one client.
    #[arg(long, default_value = "64")]
    pub clients: NonZero<usize>,
    /// Number of keys of 3 KB. A load ends early when it has used a quarter of them.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    pub keys: u64,
    /// Seconds of each of a round's seven loads.
    #[arg(long, value_parser = seconds, default_value = "5")]
    pub duration: Duration,
    /// Delay of each read in milliseconds.
    #[arg(long, default_value_t = 5)]
    pub read_ms: u64,
    /// Do not read the index before each load. Many clients warm it sooner than one, which inflates the ratios.
    #[arg(long)]
    pub cold_index: bool,
    /// Parent of the disks' mount points and the logs [default: the temporary directory].
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Additional flags for the servers.
    #[arg(last = true)]
    pub server_flags: Vec<String>,
}

impl Cold {
    /// Runs the rounds, and returns the median of each figure, followed by its value in each round.
    ///
    /// # Errors
    /// A disk cannot be mounted, a member does not start, or a request fails.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, BenchError> {
        let mut rounds = Vec::new();
        for _ in 0..self.rounds.get() {
            rounds.push(self.round(binary).await?);
        }
        let mut figures = Figures::default();
        for (index, (name, _)) in rounds[0].iter().enumerate() {
            let values: Vec<f64> = rounds.iter().map(|round| round[index].1).collect();
            figures.add(name, format!("{:9.2}  {values:.2?}", median(&values)));
        }
        figures.add("bounds on the ratios", "NOT CHECKED");
        Ok(figures)
    }

    /// Runs one round, and returns its named figures.
    pub(crate) async fn round(&self, binary: &Binary) -> Result<Vec<(String, f64)>, BenchError> {
        Round::start(self, binary).await?.measure().await
    }
}
