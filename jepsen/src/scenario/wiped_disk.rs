//! Wipes a member's data directory under load. The member is removed and rejoins as a new member.

use std::fs;

use cairn_harness::client::retry;
use cairn_harness::figures::{Figures, ms};
use cairn_harness::{Binary, Cluster, Result};

use crate::control;
use crate::workload::{Plan, Workloads};

/// The flags of `wiped-disk`.
#[derive(Clone, Debug, clap::Args)]
pub struct WipedDisk {
    /// Number of times that a disk is wiped.
    #[arg(long, default_value_t = 3)]
    pub rounds: u32,
    /// Number of concurrent writers.
    #[arg(long, default_value_t = 8)]
    pub writers: u32,
    /// Operations before each wipe.
    #[arg(long, default_value_t = 3_000)]
    pub between: usize,
    /// The members' `--snapshot-count`; low, so that a new member needs a snapshot.
    #[arg(long, default_value_t = 500)]
    pub snapshot_count: u64,
    /// Seed of the writers' random choices.
    #[arg(long, default_value_t = 2)]
    pub seed: u64,
}

impl WipedDisk {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A write is lost, the members' data differs, or the member does not rejoin.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let count = self.snapshot_count.to_string();
        let mut cluster = control::start_cluster(binary, 3, &["--snapshot-count", &count])?;
        let plan = Plan { writers: self.writers, keys: 500, value_bytes: 512, pause_ms: 2, seed: self.seed };
        let load = Workloads::start_writers(cluster.clients(), plan);
        let outcome = self.faults(&mut cluster, &load).await;
        load.finish(&cluster, outcome).await
    }

    async fn faults(&self, cluster: &mut Cluster, load: &Workloads) -> Result<Figures> {
        let mut figures = Figures::default();
        for round in 1..=self.rounds {
            load.wait_for_operations(self.between, &format!("round {round}")).await?;
            // Odd rounds wipe a follower, and even rounds wipe the leader.
            let leader = control::leader(cluster).await?.index;
            let lost = if round % 2 == 1 { (leader + 1) % 3 } else { leader };
            let id = cluster.member_id(lost).await?;
            let mut member = cluster.members.remove(lost);
            control::kill(&mut member);
            fs::remove_dir_all(&member.data_dir)?;
            control::fault(&member, "its disk is wiped");
            load.set_members(cluster.clients());
            let leader = control::leader(cluster).await?.index;
            let client = cluster.client(leader);
            retry("member remove", || client.member_remove(id)).await?;
            let name = &member.name;
            let took = control::grow(cluster, name, member.ports, false).await?;
            load.set_members(cluster.clients());
            figures.add(format!("round {round}: {name} rejoined and caught up after"), ms(took));
        }
        Ok(figures)
    }
}
