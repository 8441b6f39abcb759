//! Fetches what `doctor` needs from `top`: the holders of the resources, the names of prefixes, and the size of the history.

use std::time::Duration;

use cairn_diagnosis::{Cluster, Kind, diagnose};
use serde::Deserialize;

use super::query::{Endpoints, LIMITS, ORDERS, Query, RESOURCES, SPACE};
use super::{ROWS_MAX, WINDOW_MAX};
use crate::access::Access;
use crate::client::{Client, urls};
use crate::error::Outcome;

/// How long a diagnosis waits for a scan of the database, unless `--command-timeout` is longer.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

/// Adds the measurements that the findings about `cluster` can use. A refused or failed measurement stays unknown.
pub(crate) async fn add_measurements(client: &Client, cluster: &mut Cluster) -> Outcome {
    let findings = diagnose(cluster).findings;
    // A member's description may be a second old, and lacks the names if authentication is on.
    let has_prefixes =
        findings.iter().any(|finding| matches!(finding.kind, Kind::PrefixHeld | Kind::PrefixFull));
    if !cluster.has_top() || !has_prefixes && findings.iter().all(|finding| finding.resource.is_none()) {
        return Ok(());
    }
    let mut urls = urls(client.endpoints().await?, client.global.is_secure());
    urls.retain(|url| {
        let foreign = cluster.foreign_endpoints.iter().map(|(_, endpoint)| endpoint);
        cluster.silent_endpoints.iter().chain(foreign).all(|it| it.url != *url)
    });
    let dialer = client.global.tls.dialer()?;
    let timeout = client.global.command_timeout;
    let access = Access { dialer: &dialer, credentials: client.credentials().await?, timeout };
    let mut endpoints = Endpoints::new(access, &urls);
    let query =
        Query { view: RESOURCES, order: ORDERS[0], window: WINDOW_MAX, rows_max: ROWS_MAX, prefix: "" };
    if let Ok(report) = endpoints.fetch(query).await {
        cluster.holders = Deserialize::deserialize(&report["rows"]).unwrap_or_default();
    }
    if has_prefixes
        && let Ok(report) = endpoints.fetch(Query { view: LIMITS, ..query }).await
        && let Ok(named) = Deserialize::deserialize(&report["rows"])
    {
        cluster.prefixes = named;
    }
    // Only the alarm is worth a scan, because only its finding prints an irreversible command. A member does not
    // wait for a long scan.
    if cluster.space.is_none() && findings.iter().any(|finding| finding.kind == Kind::NoSpace) {
        let scan = endpoints.fetch(Query { view: SPACE, rows_max: 1, ..query });
        if let Ok(Ok(report)) = tokio::time::timeout(timeout.max(SCAN_TIMEOUT), scan).await {
            cluster.space = Deserialize::deserialize(&report["total"]).ok();
        }
    }
    Ok(())
}
