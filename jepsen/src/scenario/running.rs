//! Tests a Cairn or etcd cluster that is already running, given its client URLs.
//!
//! Writers run for a while, and their history is checked as in the other scenarios. This scenario injects no
//! faults, but the operator may kill members meanwhile. All keys share one prefix, which is deleted before
//! and after the run.

use std::time::Duration;

use cairn_checkers::page::Kind;
use cairn_harness::client::{Client, REQUEST_TIMEOUT, revision};
use cairn_harness::figures::Figures;
use cairn_harness::{Error, Result};

use crate::report;
use crate::workload::{Plan, WRITER_PREFIX, Workloads};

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

        let plan = Plan { writers: self.writers, keys: 64, value_bytes: 64, pause_ms: 2, seed: self.seed };
        let mut load = Workloads::start_writers(clients.clone(), plan);
        tokio::time::sleep(Duration::from_secs(self.seconds)).await;
        load.stop().await?;
        if !load.has_written() {
            return Err(Error::new("no write was acknowledged").with(load.tail(1)));
        }
        figures.extend(load.check(&clients, Some(first)).await?);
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
    Ok(revision(&client.delete_prefix(WRITER_PREFIX).await.or_fail("delete the load's keys")?.header))
}
