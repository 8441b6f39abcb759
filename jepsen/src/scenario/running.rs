//! Tests a Cairn or etcd cluster that is already running, given its client URLs.
//!
//! Writers run for a while, and their history is checked as in the other scenarios. This scenario injects no
//! faults, but the operator may kill members meanwhile. All keys share one prefix, which is deleted before
//! and after the run.

use std::time::{Duration, Instant};

use cairn_checkers::page::Kind;
use cairn_harness::client::{Client, Outcome, revision};
use cairn_harness::figures::Figures;
use cairn_harness::{Error, Result, TIMEOUT};

use crate::check::{Known, operations};
use crate::load::{Load, PREFIX, Plan, REQUEST_TIMEOUT};
use crate::report;
use crate::verify::{HASH_INTERVAL, check_history};

/// The flags of `running`.
#[derive(Clone, Debug, clap::Args)]
pub struct Running {
    /// Client URLs of all members, separated by commas.
    #[arg(long, value_delimiter = ',', required = true)]
    pub endpoints: Vec<String>,
    /// Duration of the load in seconds.
    #[arg(long, default_value_t = 10)]
    pub seconds: u64,
    /// Number of concurrent writers.
    #[arg(long, default_value_t = 8)]
    pub writers: u32,
    /// Seed of the writers' random choices.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

impl Running {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A member does not respond, no write is acknowledged, a write is lost, or the members' data differs.
    pub async fn run(&self) -> Result<Figures> {
        let urls = self.endpoints.iter().map(|endpoint| url(endpoint)).collect::<Result<Vec<_>>>()?;

        let clients: Vec<Client> = urls.iter().map(|url| Client::new(url, REQUEST_TIMEOUT)).collect();
        let mut figures = Figures::default();
        for client in &clients {
            let status = client.status().await.or_fail(&client.url)?;
            report::mark(&client.url, client.url.trim_start_matches("http://"), Kind::Up, &status.version);
            figures.add(&client.url, format!("version {}", status.version));
        }
        let first = delete_keys(&clients[0]).await? + 1;

        let pause = Duration::from_millis(2);
        let plan = Plan { writers: self.writers, keys: 64, value_bytes: 64, pause, seed: self.seed };
        let mut load = Load::start(&urls, &plan);
        tokio::time::sleep(Duration::from_secs(self.seconds)).await;
        let ops = load.stop().await;
        report::operations(&operations(&ops), load.begin());
        if !ops.iter().any(|op| matches!(op.known, Known::Wrote(_))) {
            let last = ops.last().map(ToString::to_string).unwrap_or_default();
            return Err(Error::new("no write was acknowledged").with(last));
        }
        let (at, hash) = equal_hashes(&clients).await?;
        report::holds("equal data (HashKV)", clients.len() as u64, "members");
        figures.extend(check_history(&urls, &ops, first).await?);
        figures.add("hash of all members", format!("{hash:08x} at revision {at}"));
        delete_keys(&clients[0]).await?;
        Ok(figures)
    }
}

/// Converts an endpoint in `etcdctl`'s syntax to a URL.
fn url(endpoint: &str) -> Result<String> {
    match endpoint.split_once("://") {
        None => Ok(format!("http://{endpoint}")),
        Some(("http", _)) => Ok(endpoint.to_owned()),
        Some(_) => Err(Error::new(format!("{endpoint}: only http is supported"))),
    }
}

/// Deletes all keys of the load and returns the resulting revision.
async fn delete_keys(client: &Client) -> Result<i64> {
    Ok(revision(&client.delete_prefix(PREFIX).await.or_fail("delete the load's keys")?.header))
}

/// Waits until all members report the same hash at one revision, and returns that revision and the hash.
/// Other clients may keep writing.
async fn equal_hashes(clients: &[Client]) -> Result<(i64, u32)> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let newest = clients[0].read(PREFIX).await.or_fail("read the last revision")?;
        let at = revision(&newest.header);
        let mut outcomes = Vec::new();
        for client in clients {
            outcomes.push(client.hash_kv(at).await);
        }
        let hashes = outcomes.iter().map(|outcome| match outcome {
            Outcome::Ok(response) => Some((response.compact_revision, response.hash)),
            _ => None,
        });
        let hashes: Vec<_> = hashes.collect();
        if let Some((_, hash)) = hashes[0]
            && hashes.iter().all(|other| *other == hashes[0])
        {
            return Ok((at, hash));
        }
        if Instant::now() > deadline {
            return Err(Error::new(format!("members differ at revision {at}: {outcomes:?}")));
        }
        tokio::time::sleep(HASH_INTERVAL).await;
    }
}
