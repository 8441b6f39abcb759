//! The rows in which each flush of the members' disks is delayed.
//!
//! A device runs one flush at a time. The log and the database therefore have a disk each, so that a sync costs one delay.
//!
//! Invariant: a run fails if its median update is faster than one sync, because the server has then escaped the delay.

use std::time::Duration;

use cairn_harness::Member;

use super::loads::{Sample, Target, columns};
use crate::error::BenchError;
use crate::log_syncs::LogSyncs;
use crate::report::Report;
use crate::security::Security;
use crate::slow_disk::SlowDisk;
use crate::steady::{INTERVALS, RATE, Run, SteadyLoad, highest_rate, list};
use crate::testbed::Testbed;

const MEMBERS: usize = 3;
const UPDATE_RATE: f64 = 500.0;
const GET_RATE: f64 = 100.0;

/// Measures the latency of updates and of gets beside them, and then one list.
pub(super) async fn latency(target: Target<'_>, delay_ms: u64) -> Result<Sample, BenchError> {
    let (keys, interval) = (target.options.keys as usize / 10, target.options.compaction_interval);
    let cluster = SlowCluster::start(target).await?;
    let mut load = SteadyLoad::create(&cluster.testbed, keys, interval).await?;
    load.build_history(UPDATE_RATE).await?;
    cluster.testbed.settle().await?;
    let before = cluster.delay_syncs(delay_ms).await?;

    let gets = load.gets(GET_RATE, INTERVALS * interval);
    let (run, gets) = tokio::join!(load.run(UPDATE_RATE, INTERVALS * interval), gets);
    let report = check_delay(run?, delay_ms)?;
    let values = vec![
        report.latency_us.p50 as f64 / 1e3,
        report.latency_us.p99 as f64 / 1e3,
        gets.latency.value_at_quantile(0.99) as f64 / 1e3,
        list(&load.member(), keys, 0).await?.as_secs_f64() * 1e3,
        (report.failures() + gets.errors.values().sum::<u64>()) as f64,
        LogSyncs::read(&cluster.testbed).await?.mean_ms_since(&before),
    ];
    Ok(Sample::with_loads(values, vec![("update", columns(&report))]))
}

/// Searches for the highest rate.
pub(super) async fn rate(target: Target<'_>, delay_ms: u64) -> Result<Sample, BenchError> {
    let options = target.options;
    let cluster = SlowCluster::start(target).await?;
    let mut load =
        SteadyLoad::create(&cluster.testbed, options.keys as usize / 10, options.compaction_interval).await?;
    let before = cluster.delay_syncs(delay_ms).await?;
    // The first updates compete with the deferred work of writing the keys, and would end the search too early.
    check_delay(load.run(RATE, options.duration).await?, delay_ms)?;
    let sync_ms = LogSyncs::read(&cluster.testbed).await?.mean_ms_since(&before);
    let rate = highest_rate(&mut load, options.duration).await?;
    Ok(vec![rate, sync_ms].into())
}

struct SlowCluster {
    /// The members are dropped before their disks.
    testbed: Testbed,
    disks: Vec<SlowDisk>,
}

impl SlowCluster {
    async fn start(target: Target<'_>) -> Result<Self, BenchError> {
        let mut disks = Vec::new();
        for _ in 0..2 * MEMBERS {
            disks.push(SlowDisk::create(target.parent()).await?);
        }
        let mut unused = disks.chunks(2);
        let place = |member: &mut Member| {
            let pair = unused.next().expect("each member has two disks");
            member.data_dir = pair[0].data_dir();
            member.flags.push(format!("--wal-dir={}", pair[1].data_dir().display()));
            // A member that outlived a killed benchmark would keep its loop devices.
            member.wrapper = ["setpriv", "--pdeathsig", "KILL"].map(str::to_owned).into();
        };
        let testbed =
            Testbed::start_with(target.binary(), target.parent(), MEMBERS, Security::Open, place).await?;
        Ok(Self { testbed, disks })
    }

    /// Starts the delay, and returns the syncs before it.
    async fn delay_syncs(&self, delay_ms: u64) -> Result<LogSyncs, BenchError> {
        self.disks.iter().for_each(|disk| disk.image.delay_syncs(Duration::from_millis(delay_ms)));
        LogSyncs::read(&self.testbed).await
    }
}

fn check_delay(run: Run, delay_ms: u64) -> Result<Report, BenchError> {
    let p50 = run.report.latency_us.p50;
    if p50 < delay_ms * 1_000 {
        return Err(BenchError::Failed(format!("the median update took {p50} us, so it waited for no sync")));
    }
    Ok(run.report)
}
