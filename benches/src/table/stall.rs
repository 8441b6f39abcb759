//! The row in which the disks of all members stall under the steady load, while clients renew short leases.
//!
//! The row freezes the file system that holds the disks' images. The members' own file systems keep working, so a
//! write to the page cache succeeds and a write to the device waits, as on a network volume that hangs.

use std::time::{Duration, Instant};

use cairn_harness::client::{Client, retry};
use cairn_harness::{Cluster, TIMEOUT};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::disk::start_on_disks;
use super::loads::{Sample, Target};
use crate::connection::READY;
use crate::disk::Disk;
use crate::error::BenchError;
use crate::steady::{RATE, SteadyLoad};

const STALL: Duration = Duration::from_secs(7);
/// The time for the compaction and the first renewals to be committed before the stall.
const LEAD_MIN: Duration = Duration::from_secs(4);
const TTLS: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(10)];
/// The number of leases for each member and TTL. Their renewals are evenly spread.
const LEASES: u32 = 5;
/// With fewer keys, the updates that queue during the stall keep conflicting with each other.
const KEYS_MIN: usize = 2_000;

/// What happened to a lease.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    Kept,
    /// The server kept the lease, but confirmed no renewal for a whole TTL. etcd's client gives such a lease up.
    Unconfirmed,
    Expired,
}

pub(super) async fn stall(target: Target<'_>) -> Result<Sample, BenchError> {
    let mut backing = Disk::create(target.parent(), target.parent()).await?;
    let (_disks, testbed) = start_on_disks(target, &backing.path).await?;
    let (cluster, interval) = (&testbed.cluster, target.options.compaction_interval);
    let keys = (target.options.keys as usize / 10).max(KEYS_MIN);
    let mut load = SteadyLoad::create(&testbed, keys, interval).await?;
    load.build_history(RATE).await?;

    let (mut holders, (running, ended)) = (JoinSet::new(), watch::channel(()));
    for client in (0..cluster.members.len()).map(|index| cluster.client(index).with_timeout(TIMEOUT)) {
        for ttl in TTLS {
            for number in 0..LEASES {
                let id = client.grant(ttl.as_secs() as i64).await.or_fail("grant a lease")?.id;
                holders.spawn(hold(client.clone(), id, ttl, ttl / 3 * number / LEASES, ended.clone()));
            }
        }
    }
    let term_before = term(cluster).await?;
    let stalled = async {
        sleep((interval / 6).max(LEAD_MIN)).await;
        backing.freeze(STALL).await?;
        sleep(interval / 3).await;
        Ok(())
    };
    load.compact_only_at_start();
    let ((), _, run) = load.run_during(RATE, stalled).await?;
    let (longest, failures) = (Duration::from_micros(run.report.latency_us.max), run.report.failures());
    if failures == 0 && longest < STALL / 2 {
        return Err(BenchError::Failed("no update waited for the stalled disks".to_owned()));
    }
    let elections = term(cluster).await? - term_before;
    drop(running);
    let fates = holders.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let count = |wanted| fates.iter().filter(|fate| **fate == wanted).count() as f64;
    Ok(vec![elections as f64, count(Fate::Expired), count(Fate::Unconfirmed), failures as f64].into())
}

/// Renews a lease after `pause`, then a third of its TTL after each response, and once more when `ended` loses its sender.
async fn hold(
    client: Client,
    id: i64,
    ttl: Duration,
    mut pause: Duration,
    mut ended: watch::Receiver<()>,
) -> Result<Fate, BenchError> {
    let mut fate = Fate::Kept;
    loop {
        let confirmed = Instant::now();
        let is_last = timeout(pause, ended.changed()).await.is_ok();
        if retry("renew a lease", || client.renew(id)).await? <= 0 {
            return Ok(Fate::Expired);
        }
        if confirmed.elapsed() > ttl {
            fate = Fate::Unconfirmed;
        }
        if is_last {
            return Ok(fate);
        }
        pause = ttl / 3;
    }
}

/// Returns the term after a write has succeeded, and thus after any pending election or revocation.
async fn term(cluster: &Cluster) -> Result<u64, BenchError> {
    let client = cluster.client(0);
    retry("write a key", || client.put(READY, "")).await?;
    Ok(cluster.leader_async().await?.term)
}
