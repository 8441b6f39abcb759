//! Repeatedly kills a single-member cluster under load.
//!
//! A single member has no peer to copy from. It must recover every acknowledged write from its own disk, and
//! it must restart without errors wherever the kill interrupted it.

use std::time::Duration;

use cairn_core::rng::Rng;
use cairn_harness::figures::{Figures, ms, percentile};
use cairn_harness::{Binary, Cluster, Error, Result};

use crate::workload::{Plan, Workloads};
use crate::{control, report};

/// The flags of `kill-single`.
#[derive(Clone, Debug, clap::Args)]
pub struct KillSingle {
    /// Number of kills.
    #[arg(long, default_value_t = 100)]
    pub kills: u32,
    /// Number of concurrent writers.
    #[arg(long, default_value_t = 16)]
    pub writers: u32,
    /// A restarted member must be healthy within this many milliseconds.
    #[arg(long, default_value_t = 10_000)]
    pub restart_ms: u64,
    /// Maximum number of operations between two kills.
    #[arg(long, default_value_t = 400)]
    pub between: u64,
    /// The member's `--snapshot-count`; low, so that kills also interrupt snapshots.
    #[arg(long, default_value_t = 1_000)]
    pub snapshot_count: u64,
    /// Seed of the writers' random choices and of the kill times.
    #[arg(long, default_value_t = 4)]
    pub seed: u64,
}

impl KillSingle {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A write is lost, or a restart is slow or logs an error.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let count = self.snapshot_count.to_string();
        let mut cluster = control::start_cluster(binary, 1, &["--snapshot-count", &count])?;
        let plan = Plan { writers: self.writers, keys: 64, value_bytes: 128, pause_ms: 0, seed: self.seed };
        let load = Workloads::start_writers(cluster.clients(), plan);
        let outcome = self.faults(&mut cluster, &load).await;
        load.finish(&cluster, outcome).await
    }

    async fn faults(&self, cluster: &mut Cluster, load: &Workloads) -> Result<Figures> {
        let mut rng = Rng::new(self.seed);
        let mut starts = Vec::new();
        for kill in 1..=self.kills {
            let count = usize::try_from(1 + rng.below(self.between)).expect("a count of operations fits");
            load.wait_for_operations(count, &format!("kill {kill}")).await?;
            let member = &mut cluster.members[0];
            control::kill(member);
            control::spawn(member)?;
            starts.push(
                member
                    .wait_healthy_async(Duration::from_millis(self.restart_ms))
                    .await
                    .map_err(|error| error.with(format!("kill {kill}")))?,
            );
            if let Some(first) = control::error_lines(&member.log()).next() {
                return Err(Error::new(format!("restart {kill} logged an error: {first}")));
            }
        }
        let longest = starts.iter().max().copied().unwrap_or_default();
        report::holds("every start is clean", starts.len() as u64, "starts");
        let mut figures = Figures::default();
        figures.add("kills, all followed by a clean restart", self.kills);
        figures.add(
            "exec to healthy: median, longest",
            format!("{}, {}", ms(percentile(&mut starts, 50)), ms(longest)),
        );
        Ok(figures)
    }
}
