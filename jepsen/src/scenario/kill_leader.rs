//! Repeatedly kills the leader of three members under load.
//!
//! Each round measures the time from the kill until a write that started after the kill is acknowledged. The
//! member is then restarted and must catch up, so that a quorum survives the next kill.

use cairn_harness::client::{Client, REQUEST_TIMEOUT};
use cairn_harness::figures::{Figures, ms, percentile};
use cairn_harness::{Binary, Cluster, Error, Leader, Result, TIMEOUT};

use crate::proxy::Proxy;
use crate::workload::{Plan, Workloads};
use crate::{control, report};

/// The flags of `kill-leader`.
#[derive(Clone, Debug, clap::Args)]
pub struct KillLeader {
    /// Number of kills.
    #[arg(long, default_value_t = 20)]
    pub kills: u32,
    /// Number of concurrent writers.
    #[arg(long, default_value_t = 32)]
    pub writers: u32,
    /// Writes must resume within this many milliseconds; the default is two election timeouts.
    #[arg(long, default_value_t = 2_000)]
    pub resume_ms: u64,
    /// Operations between two kills.
    #[arg(long, default_value_t = 500)]
    pub between: usize,
    /// Seed of the writers' random choices.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Send all requests through a proxy of this kind: `grpc-proxy` or `gateway`.
    #[arg(long, value_name = "KIND")]
    pub proxy: Option<String>,
}

impl KillLeader {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A write is lost, the members' data differs, or writes resume too late.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let mut cluster = control::start_cluster(binary, 3, &[])?;
        let proxy = self.proxy.as_ref().map(|kind| Proxy::start(binary, kind, &cluster, &[])).transpose()?;
        let members = proxy
            .as_ref()
            .map_or_else(|| cluster.clients(), |it| vec![Client::new(&it.url, REQUEST_TIMEOUT)]);
        let plan = Plan { writers: self.writers, keys: 64, value_bytes: 64, pause_ms: 2, seed: self.seed };
        let load = Workloads::start_writers(members, plan);
        let outcome = self.faults(&mut cluster, &load).await;
        load.finish(&cluster, outcome).await
    }

    async fn faults(&self, cluster: &mut Cluster, load: &Workloads) -> Result<Figures> {
        let mut figures = Figures::default();
        let mut gaps = Vec::new();
        for kill in 1..=self.kills {
            load.wait_for_operations(self.between, &format!("kill {kill}")).await?;
            let Leader { index: leader, term, .. } = control::leader(cluster).await?;
            control::kill(&mut cluster.members[leader]);
            let gap = load.wait_for_write().await.map_err(|error| error.with(format!("kill {kill}")))?;
            let name = &cluster.members[leader].name;
            figures.add(format!("kill {kill}: {name}, term {term}; next ack after"), ms(gap));
            gaps.push(gap);
            if gap.as_millis() > u128::from(self.resume_ms) {
                // Fail at once, while the ends of the logs still show the cause of the delay.
                let what = format!("writes resumed later than {} ms after kill {kill}", self.resume_ms);
                return Err(Error::new(what).with(figures.to_string()));
            }
            control::spawn(&mut cluster.members[leader])?;
            cluster.members[leader].wait_healthy_async(TIMEOUT).await?;
            cluster.wait_caught_up(leader, (leader + 1) % 3, TIMEOUT).await?;
        }
        let longest = gaps.iter().max().copied().unwrap_or_default();
        report::holds("writes resume in time", gaps.len() as u64, "kills");
        figures.add(
            "time to the next ack: median, longest",
            format!("{}, {}", ms(percentile(&mut gaps, 50)), ms(longest)),
        );
        Ok(figures)
    }
}
