//! The rows that measure large stores, restarts, leader failover and storage maintenance.

use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::proto::etcdserverpb::{CompactionRequest, DefragmentRequest, PutRequest, RangeRequest};
use tokio::task::JoinHandle;
use tonic::Status;

use super::loads::{Sample, Target, check_report};
use crate::connection::{Access, Connections, connect};
use crate::error::BenchError;
use crate::load;
use crate::maintenance::snapshot;
use crate::median::median;
use crate::options::{Consistency, Kind, LoadOptions};
use crate::report::mebibytes;
use crate::testbed::Testbed;
use crate::unary::UnaryClient;
use crate::workload::{Keys, KvWorker};

/// The number of clients that write the keys.
const FILLERS: u64 = 8;
/// Puts per second during storage maintenance.
const STALL_RATE: f64 = 1_000.0;
/// The number of restarts whose median is reported.
const STARTS: usize = 5;
/// The number of restarts when two medians of a few dozen milliseconds are compared.
const STARTS_COMPARED: usize = 11;
/// Keys that are rewritten before each kill, so that the restart has unflushed entries to replay. The number
/// is too low to trigger a flush. At 20,000 keys some members flush, depending on their IDs, and then use
/// half the memory.
const KEYS_BEFORE_KILL: u64 = 15_000;
/// How often the loads of `scale` alternate.
const SCALE_TURNS: usize = 3;
/// The idle time after which a server has flushed its deferred writes.
const IDLE_TIME: Duration = Duration::from_secs(2);
/// The number of leaders that are killed in each round.
const FAILOVERS: usize = 3;
/// The interval between write attempts after the leader is killed.
const FAILOVER_POLL: Duration = Duration::from_millis(10);
/// How long a cluster may take to accept writes again.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);

/// Writes `keys` keys, each once.
async fn fill(testbed: &Testbed, keys: u64) -> Result<(), BenchError> {
    let endpoints = vec![testbed.endpoint()];
    let connections =
        Connections::<UnaryClient>::open(&endpoints, FILLERS as usize, &Access::default()).await?;
    let options = LoadOptions { keys, endpoints, ..LoadOptions::default() };
    let names = Keys::new(&options)?;
    let share = keys.div_ceil(FILLERS);
    let fillers: Vec<_> = (0..FILLERS)
        .map(|filler| {
            let channel = connections.of(filler as usize);
            let mut worker =
                KvWorker::new(channel, Kind::Put, names.clone(), &options, filler, Instant::now());
            tokio::spawn(async move { worker.fill(filler * share..keys.min((filler + 1) * share)).await })
        })
        .collect();
    for filler in fillers {
        filler.await.expect("a client does not panic")?;
    }
    Ok(())
}

fn rss_mib(testbed: &Testbed) -> Result<f64, BenchError> {
    Ok(mebibytes(testbed.cluster.members[0].usage()?.rss_bytes))
}

/// Loads `keys` keys and returns the memory after loading and after a restart in MiB, then the restart time
/// and the time of a full snapshot in milliseconds.
async fn loaded(target: &Target<'_>, keys: u64, starts: usize) -> Result<Vec<f64>, BenchError> {
    let mut testbed = target.start(1).await?;
    fill(&testbed, keys).await?;
    let rss = rss_mib(&testbed)?;
    // After this flush, the amount of unflushed data at a kill does not depend on the number of keys.
    tokio::time::sleep(IDLE_TIME).await;
    let (mut started, mut after_restart) = (Vec::with_capacity(starts), Vec::with_capacity(starts));
    for _ in 0..starts {
        fill(&testbed, keys.min(KEYS_BEFORE_KILL)).await?;
        testbed.cluster.members[0].kill();
        started.push(testbed.restart(0).await?.as_secs_f64() * 1e3);
        // Count all keys to verify that the restarted server has lost none.
        count(&testbed, keys).await?;
        after_restart.push(rss_mib(&testbed)?);
    }
    let requested = Instant::now();
    let maintenance = MaintenanceClient::new(connect(&testbed.endpoint(), &Access::default()).await?);
    snapshot(maintenance).await.map_err(BenchError::prepare("the snapshot"))?;
    let snapshot = requested.elapsed().as_secs_f64() * 1e3;
    Ok(vec![rss, median(&after_restart), median(&started), snapshot])
}

/// Checks that the server has exactly `keys` keys.
async fn count(testbed: &Testbed, keys: u64) -> Result<(), BenchError> {
    let mut kv = KvClient::new(connect(&testbed.endpoint(), &Access::default()).await?);
    let (key, range_end) = Keys::new(&LoadOptions { keys, ..LoadOptions::default() })?.all();
    let all = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let found = kv.range(all).await.map_err(BenchError::prepare("counting the keys"))?.into_inner().count;
    if found == i64::try_from(keys).unwrap_or(i64::MAX) {
        return Ok(());
    }
    Err(BenchError::Failed(format!("{found} of {keys} keys exist after the restart")))
}

pub(super) async fn million(target: Target<'_>) -> Result<Sample, BenchError> {
    Ok(loaded(&target, target.options.keys, STARTS).await?.into())
}

pub(super) async fn ten_times(target: Target<'_>) -> Result<Sample, BenchError> {
    let small = loaded(&target, target.options.keys, STARTS_COMPARED).await?;
    let large = loaded(&target, 10 * target.options.keys, STARTS_COMPARED).await?;
    Ok(vec![large[1] / small[1], large[2] / small[2]].into())
}

/// Compares the CPU time per operation in a small and a large store. Both servers run at once and their loads
/// alternate, because the speed of the machine's memory varies over time. The puts include their last flush.
pub(super) async fn scale(target: Target<'_>) -> Result<Sample, BenchError> {
    let mut sizes = Vec::new();
    for keys in [10_000, 10 * target.options.keys] {
        let testbed = target.start(1).await?;
        fill(&testbed, keys).await?;
        testbed.settle().await?;
        sizes.push((testbed, keys, [Vec::new(), Vec::new()]));
    }
    let gets = Kind::Mixed { consistency: Consistency::L, read_percent: 100 };
    for _ in 0..SCALE_TURNS {
        for (at, kind) in [Kind::Put, gets].into_iter().enumerate() {
            for (testbed, keys, costs) in &mut sizes {
                let load = LoadOptions { keys: *keys, filled: true, ..target.load(testbed, 10, 100) };
                let before = testbed.cluster.members[0].usage()?.cpu;
                let report = check_report(load::run(kind, &load).await?)?;
                if matches!(kind, Kind::Put) {
                    testbed.settle().await?;
                }
                let cpu = testbed.cluster.members[0].usage()?.cpu.saturating_sub(before);
                costs[at].push(cpu.as_secs_f64() / report.operations as f64);
            }
        }
    }
    let cost = |size: usize, kind: usize| median(&sizes[size].2[kind]);
    Ok(vec![cost(1, 0) / cost(0, 0), cost(1, 1) / cost(0, 1)].into())
}

/// Measures the milliseconds from killing the leader to the first successful write that was sent after the
/// kill.
pub(super) async fn failover(target: Target<'_>) -> Result<Sample, BenchError> {
    let mut times = Vec::new();
    for _ in 0..FAILOVERS {
        let mut testbed = target.start(3).await?;
        let leader = testbed.cluster.leader_async().await?.index;
        let survivor = connect(&testbed.cluster.client_url((leader + 1) % 3), &Access::default()).await?;
        let (done, mut first) = tokio::sync::mpsc::unbounded_channel();
        testbed.cluster.members[leader].kill();
        let killed = Instant::now();
        let mut tries = tokio::time::interval(FAILOVER_POLL);
        let recovered = loop {
            tokio::select! {
                time = first.recv() => break time,
                _ = tries.tick() => {
                    if killed.elapsed() > FAILOVER_TIMEOUT {
                        break None;
                    }
                    let (mut kv, done) = (KvClient::new(survivor.clone()), done.clone());
                    tokio::spawn(async move {
                        let put = PutRequest { key: "failover".into(), ..PutRequest::default() };
                        if kv.put(put).await.is_ok() {
                            // The receiver is dropped after the first success.
                            let _ = done.send(killed.elapsed());
                        }
                    });
                }
            }
        };
        let Some(time) = recovered else {
            return Err(BenchError::Failed("no write succeeds after the leader is killed".to_owned()));
        };
        times.push(time.as_secs_f64() * 1e3);
    }
    Ok(vec![median(&times)].into())
}

/// Measures the p99 of puts at a fixed rate during each kind of storage maintenance, the duration of the
/// maintenance, and the p99 without maintenance.
pub(super) async fn stalls(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(1).await?;
    for _ in 0..4 {
        fill(&testbed, target.options.keys / 4).await?;
    }
    let load = LoadOptions { rate: Some(STALL_RATE), ..target.load(&testbed, 10, 100) };
    let puts =
        async || Ok::<_, BenchError>(check_report(load::run(Kind::Put, &load).await?)?.latency_us.p99 as f64);
    let quiet = puts().await?;
    let channel = connect(&testbed.endpoint(), &Access::default()).await?;

    let mut kv = KvClient::new(channel.clone());
    let newest = kv.range(RangeRequest { key: "ready".into(), ..RangeRequest::default() }).await;
    let header = newest.map_err(BenchError::prepare("reading the revision"))?.into_inner().header;
    let revision = header.map_or(0, |header| header.revision);
    let compact = CompactionRequest { revision, physical: true };
    let compaction = tokio::spawn(async move {
        let started = Instant::now();
        kv.compact(compact).await.map(|_| started.elapsed())
    });
    let compacting = (puts().await?, joined(compaction).await?);

    // Defragmentation and snapshots are quick on a small database, so they are repeated for the duration of
    // the load.
    let until = Instant::now() + target.options.duration;
    let maintenance = MaintenanceClient::new(channel.clone());
    let defragment = tokio::spawn(repeated(until, move || {
        let mut maintenance = maintenance.clone();
        async move { maintenance.defragment(DefragmentRequest {}).await.map(drop) }
    }));
    let defragmenting = (puts().await?, joined(defragment).await?);

    let until = Instant::now() + target.options.duration;
    let maintenance = MaintenanceClient::new(channel);
    let snapshots = tokio::spawn(repeated(until, move || snapshot(maintenance.clone())));
    let sending = (puts().await?, joined(snapshots).await?);
    let all = [compacting, defragmenting, sending];
    let times = all.map(|(_, time)| time.as_secs_f64() * 1e3);
    Ok([&all.map(|(p99, _)| p99 / 1e3)[..], &times, &[quiet / 1e3]].concat().into())
}

/// Runs `work` once, and again while another run would finish before `until`. Returns the longest duration.
async fn repeated<T, W: Future<Output = Result<T, Status>>>(
    until: Instant,
    work: impl Fn() -> W,
) -> Result<Duration, Status> {
    let mut longest = Duration::ZERO;
    loop {
        let started = Instant::now();
        work().await?;
        longest = longest.max(started.elapsed());
        if Instant::now() + longest >= until {
            return Ok(longest);
        }
    }
}

async fn joined(task: JoinHandle<Result<Duration, Status>>) -> Result<Duration, BenchError> {
    task.await.expect("a client does not panic").map_err(BenchError::prepare("storage maintenance"))
}
