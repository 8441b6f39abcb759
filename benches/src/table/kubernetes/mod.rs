//! The row of a real kube-apiserver over members with client and peer TLS, at a rate that etcd sustains.
//!
//! `api` starts and calls the API server, `objects` has the requests' bodies, and `load` sends them.
//!
//! Invariant: any failed operation fails the run.

mod api;
mod load;
mod objects;

use std::time::Instant;

use cairn_harness::Member;

use self::api::ApiServer;
use self::load::Load;
use super::MEMBERS;
use super::options::TableOptions;
use crate::disk::synced_disk_bytes;
use crate::error::BenchError;
use crate::log_syncs::LogSyncs;
use crate::report::mebibytes;
use crate::runner::{Bound, Figure, Server};
use crate::security::{KeyType, Security};
use crate::testbed::Testbed;

const KUBEADM_FLAGS: [&str; 2] = ["--snapshot-count=10000", "--watch-progress-notify-interval=5s"];

pub(super) async fn measure(options: &TableOptions, server: &Server) -> Result<Vec<Figure>, BenchError> {
    let configure = |member: &mut Member| member.flags.extend(KUBEADM_FLAGS.map(str::to_owned));
    let security = Security::ClientAndPeerCertificates(KeyType::Ecdsa);
    let testbed =
        Testbed::start_with(&server.binary.path, &options.dir, MEMBERS, security, configure).await?;
    let api = ApiServer::start(&options.kube_apiserver, &testbed, options.kubernetes_duration).await?;
    let started = Instant::now();
    let mut load = Load::create(&api, options.nodes).await?;
    // The writes of the set-up must settle, and the API server's first interval ends without a compaction.
    let first_interval = options.kubernetes_duration.saturating_sub(started.elapsed());
    load.run(first_interval.max(options.kubernetes_duration / 6)).await?;

    let metrics_before = api.metrics().await?;
    let disk_before = synced_disk_bytes(&options.dir);
    let syncs_before = LogSyncs::read(&testbed).await?;
    let before = testbed.usage()?;
    let measured = load.run(options.kubernetes_duration).await?;
    let after = testbed.usage()?;
    let syncs_after = LogSyncs::read(&testbed).await?;
    let disk_after = synced_disk_bytes(&options.dir);
    let metrics_after = api.metrics().await?;

    let grown = |suffix: &str, label: &str| {
        let series = format!("etcd_request_duration_seconds_{suffix}");
        let [before, after] =
            [&metrics_before, &metrics_after].map(|page| sum_of_updates(page, &series, label));
        let missing = || BenchError::Failed(format!("the API server has no updates in {series}{{{label}}}"));
        after.map(|after| after - before.unwrap_or(0.0)).ok_or_else(missing)
    };
    let updates = grown("count", "")?;
    if updates == 0.0 {
        return Err(BenchError::Failed("the API server's metrics show no update".to_owned()));
    }
    let mut figures = vec![
        Figure::new("CPU s", (after.cpu - before.cpu).as_secs_f64()).bounded(Bound::AtMost, 0.4, 0.25),
        Figure::new("mean update, ms", grown("sum", "")? * 1e3 / updates),
        Figure::new("updates over 25 ms", updates - grown("bucket", r#"le="0.025""#)?),
        Figure::new("mean log sync, ms", syncs_after.mean_ms_since(&syncs_before)),
        Figure::rate("operations per second", measured.done() as f64 / measured.elapsed.as_secs_f64()),
        Figure::new("resident MiB", mebibytes(after.rss_bytes)),
        Figure::new(
            "MB written to the page cache",
            (after.dirtied_bytes - before.dirtied_bytes) as f64 / 1e6,
        ),
    ];
    if let Some((before, after)) = disk_before.zip(disk_after) {
        figures.push(Figure::new("MB written to the device", (after - before) as f64 / 1e6));
    }
    Ok(figures)
}

/// Sums a series of the API server's updates over all resources. Only lines that contain `label` count.
fn sum_of_updates(metrics: &str, series: &str, label: &str) -> Option<f64> {
    let lines = metrics.lines().filter_map(|line| line.strip_prefix(series)?.strip_prefix('{'));
    let updates = lines.filter(|line| line.contains(r#"operation="update""#) && line.contains(label));
    updates.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).reduce(|sum, value| sum + value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_updates_of_a_series_are_summed() {
        let metrics = r#"a_sum{operation="update",resource="pods"} 1.5
a_sum{group="",operation="update",resource="nodes"} 2e+01
a_sum{operation="get",resource="pods"} 4
a_count{operation="update",resource="pods"} 8
a_bucket{operation="update",resource="pods",le="0.005"} 3
a_bucket{operation="update",resource="pods",le="0.025"} 7"#;
        assert_eq!(sum_of_updates(metrics, "a_sum", ""), Some(21.5));
        assert_eq!(sum_of_updates(metrics, "a_bucket", r#"le="0.025""#), Some(7.0));
        assert_eq!(sum_of_updates(metrics, "a_bucket", r#"le="0.05""#), None);
    }
}
