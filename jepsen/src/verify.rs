//! The end of a scenario: collects the members' final state and checks the load's history against it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_harness::client::{Client, Outcome, prefix_range, revision};
use cairn_harness::figures::Figures;
use cairn_harness::{Cluster, Error, Result, TIMEOUT};

use crate::check::{Op, check, kv, operations};
use crate::load::{Load, PREFIX};
use crate::{control, report};

/// The pause between two comparisons of the members' hashes, which are expensive to compute.
pub(crate) const HASH_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for reading a member's final state.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Stops the load. If the fault phase succeeded, checks the history and adds the checks' figures to `outcome`.
///
/// # Errors
/// Returns the fault phase's error or the first violation, with the seed and the members' logs.
pub async fn finish(cluster: &Cluster, load: Load, seed: u64, outcome: Result<Figures>) -> Result<Figures> {
    finish_with(cluster, &clients(cluster), load, seed, outcome).await
}

/// Like [`finish`], through the given client of each member.
pub(crate) async fn finish_with(
    cluster: &Cluster,
    clients: &[Client],
    mut load: Load,
    seed: u64,
    outcome: Result<Figures>,
) -> Result<Figures> {
    let tail = load.tail(40);
    let ops = load.stop().await;
    report::operations(&operations(&ops), load.begin());
    let checked = match outcome {
        Ok(mut figures) => check_cluster(clients, &ops).await.map(|more| {
            figures.add("seed", seed);
            figures.extend(more);
            figures
        }),
        Err(error) => Err(error.with(format!("the last operations:\n{tail}"))),
    };
    checked.map_err(|error| control::with_logs(cluster, error.with(format!("seed {seed}"))))
}

fn clients(cluster: &Cluster) -> Vec<Client> {
    (0..cluster.members.len()).map(|index| cluster.client(index)).collect()
}

/// Waits until all members have the same data, and checks the history against that data.
async fn check_cluster(clients: &[Client], ops: &[Op]) -> Result<Figures> {
    let (last, hash) = wait_for_equal_hashes(clients).await?;
    report::holds("equal data (HashKV)", clients.len() as u64, "members");
    let mut figures = check_history_with(clients, ops, 1).await?;
    figures.add("final revision, hash of all members", format!("{last}, {hash:08x}"));
    Ok(figures)
}

/// Waits until all members report the same revision and hash, and returns both.
pub(crate) async fn wait_for_equal_data(cluster: &Cluster) -> Result<(i64, u32)> {
    wait_for_equal_hashes(&clients(cluster)).await
}

async fn wait_for_equal_hashes(clients: &[Client]) -> Result<(i64, u32)> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut responses = BTreeMap::new();
        let mut readings = Vec::new();
        for client in clients {
            let outcome = client.hash_kv(0).await;
            if let Outcome::Ok(response) = &outcome {
                let reading = (revision(&response.header), response.hash, response.compact_revision);
                responses.insert(&client.url, format!("{reading:?}"));
                readings.push(reading);
            } else {
                responses.insert(&client.url, format!("{outcome:?}"));
            }
        }
        if readings.len() == clients.len() && readings.windows(2).all(|pair| pair[0] == pair[1]) {
            return Ok((readings[0].0, readings[0].1));
        }
        if Instant::now() > deadline {
            return Err(Error::new(format!("members differ (revision, hash, compacted): {responses:?}")));
        }
        tokio::time::sleep(HASH_INTERVAL).await;
    }
}

/// Checks a load's complete history against the final state of the members at `urls`, which must all agree, and
/// against their changes starting at revision `first`.
///
/// # Errors
/// Returns the first violation, with the operations around it.
pub async fn check_history(urls: &[String], ops: &[Op], first: i64) -> Result<Figures> {
    let clients: Vec<Client> = urls.iter().map(|url| Client::new(url, READ_TIMEOUT)).collect();
    check_history_with(&clients, ops, first).await
}

async fn check_history_with(clients: &[Client], ops: &[Op], first: i64) -> Result<Figures> {
    let mut states = Vec::new();
    for client in clients {
        let mut request = prefix_range(PREFIX);
        request.serializable = true;
        let response =
            client.with_timeout(READ_TIMEOUT).range(request).await.or_fail("read the final state")?;
        states.push(response.kvs.iter().map(kv).collect::<Vec<_>>());
    }
    if let Some(index) = (1..states.len()).find(|index| states[*index] != states[0]) {
        return Err(Error::new(format!(
            "the final states of {} and {} differ",
            clients[index].url, clients[0].url
        )));
    }

    let newest = states[0].iter().map(|kv| kv.mod_revision).max().unwrap_or(0);
    // Read the changes from the newest member, because it has recovered or copied most of its history.
    let events = clients[clients.len() - 1].events(PREFIX, first, newest).await?;
    let checked = check(ops, &events, &states[0]);
    let summary = checked.map_err(|violation| Error::new(violation.what).with(violation.around))?;

    let mut figures = Figures::default();
    figures.add("acknowledged writes, all present", summary.wrote);
    figures.add("successful reads, all correct", summary.saw);
    let unknown = format!("{} ({} took effect)", summary.unknown, summary.unknown_effective);
    figures.add("unknown outcomes", unknown);
    figures.add("refused", summary.refused);
    Ok(figures)
}
