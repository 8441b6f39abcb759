//! Runs the steady load on one member with a large database, and measures a restart, a backup and a new member.
//!
//! The backup and the new member's catch-up run under the load. Adding a member is the part of a replacement whose
//! duration depends on the database.
//!
//! Invariant: at most two copies of the database exist, because the backup is discarded as it arrives.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_harness::client::retry;
use cairn_harness::figures::{Figures, mib, ms};
use cairn_harness::{Binary, Cluster, Deadline, Member, Ports};
use clap::Args;

use super::load::{RATE, Run, SteadyLoad, WORK_TIMEOUT, connect, describe};
use super::objects::{Class, Objects};
use crate::connection::{self, Access};
use crate::error::BenchError;
use crate::maintenance::{database_bytes, snapshot};
use crate::options::seconds;
use crate::security::Security;
use crate::testbed::Testbed;

/// The free space that a run needs, as a multiple of the database: two copies, their logs and their growth.
const SPACE_FACTOR: f64 = 2.2;
/// The fewest keys that are added at a time.
const GROW_KEYS_MIN: usize = 1_000;

/// The flags of `scale`.
#[derive(Args, Clone, Debug)]
pub struct Scale {
    /// Size of the database in GB.
    #[arg(long, default_value_t = 20.0)]
    pub gigabytes: f64,
    /// Updates per second.
    #[arg(long, default_value_t = RATE)]
    pub rate: f64,
    /// Seconds of the load before the restart.
    #[arg(long, value_parser = seconds, default_value = "90")]
    pub duration: Duration,
    /// Seconds between compactions.
    #[arg(long, value_parser = seconds, default_value = "30")]
    pub compaction_interval: Duration,
    /// Parent of the data directories [default: the temporary directory].
    #[arg(long)]
    pub dir: Option<PathBuf>,
}

impl Scale {
    /// Runs the measurement.
    ///
    /// # Errors
    /// The disk is too small, or a step or an update fails. The message includes the figures up to then.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, BenchError> {
        let mut testbed = self.start(binary).await?;
        let mut figures = Figures::default();
        match self.measure(&mut testbed, &mut figures).await {
            Ok(()) => Ok(figures),
            Err(error) => Err(BenchError::Failed(format!("{error}\n{figures}"))),
        }
    }

    /// Returns the load's p99 in milliseconds, without and during the join of a new member.
    ///
    /// # Errors
    /// The disk is too small, or a step or an update fails.
    pub async fn join_latencies(&self, binary: &Binary) -> Result<[f64; 2], BenchError> {
        let mut testbed = self.start(binary).await?;
        let mut figures = Figures::default();
        let objects = self.fill(&testbed, &mut figures).await?;
        let mut load = SteadyLoad::open(describe(&testbed), objects.into(), self.compaction_interval).await?;
        load.build_history(RATE).await?;
        let without = load.run(self.rate, self.duration).await?;
        add_run(&mut figures, "load", &without)?;
        let ((), _, with) = load.run_during(self.rate, add_member(&mut testbed.cluster)).await?;
        add_run(&mut figures, "new member", &with)?;
        Ok([without, with].map(|run| run.report.latency_us.p99 as f64 / 1e3))
    }

    async fn start(&self, binary: &Binary) -> Result<Testbed, BenchError> {
        let parent = self.dir.clone().unwrap_or_else(std::env::temp_dir);
        check_space(&parent, self.gigabytes * SPACE_FACTOR)?;
        let unlimited = |member: &mut Member| member.flags.push("--quota-backend-bytes=-1".to_owned());
        Testbed::start_with(&binary.path, &parent, 1, Security::Open, unlimited).await
    }

    async fn measure(&self, testbed: &mut Testbed, figures: &mut Figures) -> Result<(), BenchError> {
        let objects = Arc::new(self.fill(testbed, figures).await?);
        let mut load = SteadyLoad::open(describe(testbed), objects.clone(), self.compaction_interval).await?;
        load.build_history(RATE).await?;
        let run = load.run(self.rate, self.duration).await?;
        figures.add("database", mib(run.database_bytes));
        add_run(figures, "load", &run)?;

        testbed.cluster.members[0].kill();
        figures.add("start to first get after kill -9", ms(testbed.restart(0).await?));
        figures.add("RSS after the start", mib(testbed.cluster.members[0].usage()?.rss_bytes));

        let mut load = SteadyLoad::open(describe(testbed), objects, self.compaction_interval).await?;
        let maintenance =
            MaintenanceClient::new(connection::connect(&testbed.endpoint(), &Access::default()).await?);
        let backup = async { snapshot(maintenance).await.map_err(BenchError::prepare("the backup")) };
        let bytes = self.under_load(&mut load, figures, "backup", backup).await?;
        figures.add("backup: size", mib(bytes));

        self.under_load(&mut load, figures, "new member", add_member(&mut testbed.cluster)).await?;
        figures.add("new member: its peak RSS", mib(testbed.cluster.members[1].usage()?.rss_peak_bytes));
        Ok(())
    }

    /// Adds objects until the database has its size. Each step adds half of the missing bytes as values, which leaves
    /// room for the server's overhead.
    async fn fill(&self, testbed: &Testbed, figures: &mut Figures) -> Result<Objects, BenchError> {
        let (started, members) = (Instant::now(), connect(&describe(testbed)).await?);
        let pair_bytes: usize = Class::ALL.map(Class::value_bytes).iter().sum();
        let (mut objects, mut keys) = (Objects::default(), 0);
        loop {
            // The database size omits the values that the server has not flushed yet.
            let bytes = (database_bytes(&members.of(0)).await? as usize).max(keys * pair_bytes);
            let missing = ((self.gigabytes * 1e9) as usize).saturating_sub(bytes);
            if missing == 0 {
                figures.add("keys", 2 * keys);
                figures.add("writing the keys", ms(started.elapsed()));
                return Ok(objects);
            }
            keys += (missing / 2 / pair_bytes).max(GROW_KEYS_MIN);
            for class in Class::ALL {
                objects.grow(&members, class, keys).await?;
            }
        }
    }

    /// Runs the load for as long as `work` takes, and reports both.
    async fn under_load<T>(
        &self,
        load: &mut SteadyLoad,
        figures: &mut Figures,
        name: &str,
        work: impl Future<Output = Result<T, BenchError>>,
    ) -> Result<T, BenchError> {
        let (value, took, run) = load.run_during(self.rate, work).await?;
        figures.add(format!("{name}: time"), ms(took));
        add_run(figures, name, &run)?;
        Ok(value)
    }
}

fn check_space(parent: &Path, needed_gb: f64) -> Result<(), BenchError> {
    let inspecting = BenchError::io(format!("inspecting {}", parent.display()));
    let disk = rustix::fs::statvfs(parent).map_err(|error| inspecting(error.into()))?;
    let free_gb = disk.f_bavail as f64 * disk.f_frsize as f64 / 1e9;
    if free_gb >= needed_gb {
        return Ok(());
    }
    let parent = parent.display();
    Err(BenchError::Options(format!(
        "the run needs {needed_gb:.1} GB, but {parent} has {free_gb:.1} GB free"
    )))
}

fn add_run(figures: &mut Figures, name: &str, run: &Run) -> Result<(), BenchError> {
    let (latency, used) = (run.report.latency_us, run.report.server.unwrap_or_default());
    figures.add(
        format!("{name}: p50, p99, max"),
        format!("{}, {}, {} us", latency.p50, latency.p99, latency.max),
    );
    figures.add(format!("{name}: CPU per update"), format!("{:.0} us", used.cpu_us_per_op));
    figures
        .add(format!("{name}: RSS, peak"), format!("{}, {}", mib(used.rss_bytes), mib(used.rss_peak_bytes)));
    let compactions = format!("{}, median {:.0} ms", run.compactions.len(), run.compaction_ms());
    figures.add(format!("{name}: compactions"), compactions);
    match run.report.errors.iter().next() {
        None => Ok(()),
        Some((text, count)) => Err(BenchError::Failed(format!("{name}: {count} updates failed: {text}"))),
    }
}

/// Adds a learner, waits until it has caught up, and promotes it.
pub(crate) async fn add_member(cluster: &mut Cluster) -> Result<(), BenchError> {
    let (leader, new) = (cluster.client(cluster.leader_async().await?.index), cluster.members.len());
    let peer_url = cluster.add_member(Ports::free()).peer_url();
    let added = retry("add a learner", || leader.member_add(&peer_url, true)).await?;
    let id = added.member.map_or(0, |member| member.id);
    let goal = leader.status().await.or_fail("read the leader's index")?.raft_index;
    cluster.members[new].spawn()?;
    let (learner, deadline) = (cluster.client(new), Deadline::after(WORK_TIMEOUT));
    while learner.status().await.ok().is_none_or(|status| status.raft_applied_index < goal) {
        cluster.members[new].process().check_running()?;
        deadline.pause_async("the learner to catch up").await?;
    }
    retry("promote the learner", || leader.member_promote(id)).await?;
    Ok(())
}
