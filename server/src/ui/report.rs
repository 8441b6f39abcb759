//! The JSON report in which a member describes itself to the status page and to the diagnosis.
//!
//! A reader may be older or newer than the reporting member, so it must tolerate missing fields.
//! `cairn_diagnosis::Report` describes the fields that the diagnosis reads. A report never waits for the node or a disk.

use std::sync::LazyLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use cairn_core::feature::Feature;
use serde_json::{Value, json};

use crate::log::{self, hex};
use crate::metrics::Metrics;
use crate::version;

/// The origin of the report's timestamp, from which the page computes rates.
static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the host's time in seconds.
pub(super) fn unix_time() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// Returns this member's report; null until the member has published a status.
pub(crate) fn report(metrics: &Metrics) -> Value {
    let at = u64::try_from(STARTED.elapsed().as_millis()).unwrap_or(u64::MAX);
    let Some(status) = metrics.status() else { return Value::Null };
    let counts = &status.store_counts;
    let certificates: Vec<Value> = metrics
        .expiring()
        .iter()
        .map(|expiring| {
            let certificate = &expiring.certificate;
            let validity = (certificate.not_after - certificate.not_before) as f64;
            let percent_left = (100.0 * (certificate.not_after as f64 - unix_time()) / validity) as u8;
            json!({
                "usage": expiring.usage, "subject": certificate.subject, "days": expiring.days, "percentLeft": percent_left,
            })
        })
        .collect();
    let (recent, surroundings) = metrics.recent();
    let mut report = json!({
        "at": at,
        "version": version::CAIRN_VERSION,
        "commit": version::COMMIT,
        "role": format!("{:?}", status.role).to_lowercase(),
        "modes": status.condition.names().collect::<Vec<_>>(),
        "leader": hex(status.leader),
        "term": status.term,
        "committed": status.committed,
        "applied": status.applied,
        "revision": status.revision,
        "compacted": status.compact_revision,
        "authRevision": status.auth_revision,
        "members": status.members.iter().map(|member| (hex(member.id), member.is_learner)).collect::<Vec<_>>(),
        "relays": status.relays.iter().map(|(peer, via)| (hex(peer), hex(via))).collect::<Vec<_>>(),
        "lenders": metrics.lenders().into_iter().map(hex).collect::<Vec<_>>(),
        "keys": counts.keys,
        "dbSize": status.db_size,
        "dbSizeInUse": status.db_size_in_use,
        "quota": status.quota_bytes,
        "leases": status.leases,
        "watchers": status.watchers,
        "resources": metrics.resources().report(),
        "reads": counts.ranges,
        "writes": counts.puts + counts.deletes,
        "archive": metrics.archive().report(),
        "backup": metrics.backups().report(),
        "certificates": certificates,
        "leaseTtl": status.lease_counts.ttl_seconds.checked_div(status.lease_counts.granted).unwrap_or(0),
        "watchLag": metrics.watch_lag().value(),
        "foreignPeers": status.foreign_peers.len(),
        "repairs": metrics.damage().repairs(),
        "unverified": metrics.shadow().is_unverified(),
        "autoCompaction": surroundings.auto_compaction,
        "heartbeatMs": surroundings.heartbeat_ms,
        "uptime": surroundings.uptime.as_secs(),
        "volume": surroundings.volume,
        "recent": recent,
    });
    report["dbSizePlain"] = json!(status.db_size_plain);
    if !status.is_in_transition {
        report["compression"] = json!(status.features.contains(&Feature::Compression));
    }
    add_evidence(&mut report, metrics);
    report
}

/// Adds what explains failed connections and requests.
fn add_evidence(report: &mut Value, metrics: &Metrics) {
    let mut observations = log::observations();
    let mut withheld = false;
    // Any user, and any caller of a peer port without TLS, can get this report.
    if !metrics.is_auth_off() {
        for observation in &mut observations {
            withheld |= observation.withhold_details();
        }
        if let Some(failure) = report.pointer_mut("/archive/failure").filter(|failure| failure.is_string()) {
            (*failure, withheld) = (json!("the member's log has the reason"), true);
        }
    }
    let [advertised, listened] = metrics.peer_urls();
    report["observations"] = json!(observations);
    report["withheld"] = json!(withheld);
    report["advertisedPeerURLs"] = json!(advertised);
    report["listenPeerURLs"] = json!(listened);
    report["time"] = json!(unix_time());
}
