//! A steady load on etcd, like that of Kubernetes: writes, linearizable reads and short leases.

use std::time::Duration;

use cairn_harness::Result;
use cairn_harness::client::Client;
use cairn_harness::figures::percentile;
use cairn_harness::random_text;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::TIMEOUT;

/// Together, the clients send 240 requests per second.
const CLIENTS: u32 = 24;
const INTERVAL: Duration = Duration::from_millis(100);
const VALUE_BYTES: usize = 2000;

/// Runs the load on all `urls`. A latency counts from the time at which the request was due, so a stall counts in full.
pub(super) async fn p99(urls: &[String], duration: Duration) -> Result<Duration> {
    let (start, mut clients) = (Instant::now() + 5 * INTERVAL, JoinSet::new());
    for (number, url) in (0..CLIENTS).zip(urls.iter().cycle()) {
        let (client, first) = (Client::new(url, TIMEOUT), start + INTERVAL * number / CLIENTS);
        clients.spawn(run(
            client,
            format!("/registry/leases/kube-node-lease/node-{number}"),
            first,
            start + duration,
        ));
    }
    let mut latencies = Vec::new();
    while let Some(finished) = clients.join_next().await {
        latencies.extend(finished??);
    }
    Ok(percentile(&mut latencies, 99))
}

async fn run(client: Client, key: String, mut due: Instant, end: Instant) -> Result<Vec<Duration>> {
    let (value, mut latencies) = (random_text(VALUE_BYTES), Vec::new());
    let (mut lease, mut step) = (0, 0);
    client.read(&key).await.or_fail("connect")?;
    // The last cycle is completed, so that no lease remains.
    while due < end || step != 0 {
        sleep_until(due).await;
        match step {
            0 => lease = client.grant(600).await.or_fail("grant a lease")?.id,
            1 | 3 | 5 => drop(client.put_leased(&key, &value, lease).await.or_fail("write a key")?),
            7 => drop(client.revoke(lease).await.or_fail("revoke a lease")?),
            _ => drop(client.read(&key).await.or_fail("read a key")?),
        }
        latencies.push(due.elapsed());
        (due, step) = (due + INTERVAL, (step + 1) % 8);
    }
    Ok(latencies)
}
