//! After the same workload, Cairn has each of etcd's metric families with the same type and labels. Counters
//! that the workload determines are equal, and implementation-specific counters are nonzero.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cairn_e2e::ctl::{Tool, run, run_with_input};
use cairn_e2e::metrics::{Family, families, scrape};
use cairn_e2e::servers::Side;
use cairn_harness::{http, programs};

/// Metrics of the Go runtime, which have no counterpart in Cairn.
const GO_ONLY: [&str; 3] = ["go_gc_", "go_info", "go_memstats_"];

/// The workload: etcdctl command lines with their input.
const WORKLOAD: [(&str, &str); 20] = [
    ("put a 1", ""),
    ("put b 22", ""),
    ("put a 333", ""),
    ("get a", ""),
    ("get '' --prefix", ""),
    ("get a --consistency=s", ""),
    ("del b", ""),
    ("del none", ""),
    ("txn", "val(\"a\") = \"333\"\n\nput c 1\nput d 2\nget a\n\nput never 1\n\n"),
    ("txn", "\nget a\nget c\n\n\n"),
    ("lease grant 100", ""),
    ("lease grant 2000", ""),
    ("compaction 5 --physical", ""),
    ("defrag", ""),
    ("endpoint hashkv", ""),
    ("endpoint status", ""),
    ("member list", ""),
    ("alarm list", ""),
    ("move-leader 1", ""),
    ("snapshot save snapshot.db", ""),
];

/// Metrics whose values must be equal on both servers.
const EQUAL: [&str; 18] = [
    "etcd_mvcc_put_total",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_txn_total",
    "etcd_debugging_mvcc_put_total",
    "etcd_debugging_mvcc_delete_total",
    "etcd_debugging_mvcc_txn_total",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_total_put_size_in_bytes",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_revoked_total",
    "etcd_debugging_lease_ttl_total",
    "etcd_debugging_auth_revision",
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_is_learner",
    "etcd_server_quota_backend_bytes",
];

/// Metrics whose values depend on the implementation, but must be nonzero.
const NONZERO: [&str; 27] = [
    "etcd_mvcc_range_total",
    "etcd_debugging_mvcc_range_total",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_disk_wal_write_bytes_total",
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_disk_backend_defrag_duration_seconds",
    "etcd_disk_backend_snapshot_duration_seconds",
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
    "etcd_debugging_disk_backend_commit_spill_duration_seconds",
    "etcd_debugging_disk_backend_commit_write_duration_seconds",
    // etcd 3.4.23 also removes the tombstone at the compact revision (etcd #19179).
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
    "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
    "etcd_mvcc_hash_rev_duration_seconds",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_server_client_requests_total",
    "etcd_server_health_success",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "grpc_server_handled_total",
    "process_resident_memory_bytes",
    "promhttp_metric_handler_requests_total",
    "go_threads",
];

/// Metrics that must be nonzero on Cairn only: names from later etcd releases, and the compaction pause,
/// which etcd records only between two batches.
const NONZERO_IN_CAIRN: [&str; 8] = [
    "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
    "etcd_debugging_mvcc_db_compaction_last",
    "etcd_disk_wal_write_duration_seconds",
    "etcd_server_apply_duration_seconds",
    "etcd_server_feature_enabled",
    "etcd_server_range_duration_seconds",
    "etcd_server_request_duration_seconds",
    "etcd_server_healthchecks_total",
];

/// Metrics of later etcd releases, which etcd 3.4 lacks.
const NOT_IN_3_4: [&str; 16] = [
    "etcd_debugging_mvcc_db_compaction_last",
    "etcd_debugging_server_alarms",
    "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
    "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
    "etcd_disk_wal_write_duration_seconds",
    "etcd_network_known_peers",
    "etcd_server_apply_duration_seconds",
    "etcd_server_feature_enabled",
    "etcd_server_healthcheck",
    "etcd_server_healthchecks_total",
    "etcd_server_range_duration_seconds",
    "etcd_server_request_duration_seconds",
    "process_network_receive_bytes_total",
    "process_network_transmit_bytes_total",
];

/// Runs the workload against a new server and returns its metrics.
fn metrics_after_workload(side: Side) -> BTreeMap<String, Family> {
    let cluster = side.start(1, &[]);
    let url = cluster.client_url(0);
    for (line, input) in WORKLOAD {
        run_with_input(Tool::Etcdctl.command_at(&url, line).current_dir(cluster.directory()), input);
    }
    if side == Side::Cairn {
        http::get(&format!("{url}/readyz")).unwrap();
    }
    // The first scrape is counted by the second.
    scrape(&url);
    families(&scrape(&url))
}

#[test]
fn cairn_counts_what_etcd_counts() {
    let [etcd, ours] = Side::BOTH.map(metrics_after_workload);
    let mut wrong = Vec::new();
    for (name, theirs) in &etcd {
        if GO_ONLY.iter().any(|prefix| name.starts_with(prefix)) {
            continue;
        }
        match ours.get(name) {
            None => wrong.push(format!("{name} is missing")),
            Some(family) if (&family.kind, &family.labels) != (&theirs.kind, &theirs.labels) => {
                wrong.push(format!("{name}: etcd {theirs:?}, Cairn {family:?}"));
            }
            Some(_) => {}
        }
    }
    let total = |families: &BTreeMap<String, Family>, name: &str| families.get(name).map(|found| found.total);
    for name in EQUAL {
        let (theirs, ours) = (total(&etcd, name), total(&ours, name));
        if theirs != ours || theirs.is_none() {
            wrong.push(format!("{name}: etcd {theirs:?}, Cairn {ours:?}"));
        }
    }
    for name in NONZERO {
        for (side, families) in [("etcd", &etcd), ("Cairn", &ours)] {
            if total(families, name).is_none_or(|total| total <= 0.0) {
                wrong.push(format!("{name} of {side} is zero: {:?}", total(families, name)));
            }
        }
    }
    let zero = NONZERO_IN_CAIRN.iter().filter(|name| total(&ours, name).is_none_or(|total| total <= 0.0));
    wrong.extend(zero.map(|name| format!("{name} is zero")));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Every family that Cairn exports under one of etcd's names has the same type, labels and buckets in etcd.
#[test]
fn etcd_has_the_same_families() {
    let [etcd, cairn] = Side::BOTH.map(|side| {
        let cluster = side.start(1, &["--metrics=extensive"]);
        Tool::Etcdctl.run(&cluster.client_url(0), "put a b");
        families(&scrape(&cluster.client_url(0)))
    });
    let mut compared = 0;
    for (name, family) in cairn.iter().filter(|(name, _)| !name.starts_with("cairn_")) {
        let Some(reference) = etcd.get(name) else {
            // etcd omits the peer metrics while it has no peers.
            assert!(
                NOT_IN_3_4.contains(&name.as_str()) || name.starts_with("etcd_network_"),
                "etcd has no {name}"
            );
            continue;
        };
        assert!(!NOT_IN_3_4.contains(&name.as_str()), "{name}");
        assert_eq!(family.kind, reference.kind, "{name}");
        // A family without samples has no labels to compare.
        if !family.series.is_empty() && !reference.series.is_empty() {
            assert_eq!((&family.labels, family.bounds()), (&reference.labels, reference.bounds()), "{name}");
            compared += 1;
        }
    }
    assert!(compared > 85, "only {compared} families were compared");
    for name in etcd.keys().filter(|name| !GO_ONLY.iter().any(|prefix| name.starts_with(prefix))) {
        assert!(cairn.contains_key(name), "{name} is missing");
    }
    let [etcd, cairn] = [&etcd, &cairn].map(|families| &families["grpc_server_handled_total"].series);
    let uncounted: Vec<_> = etcd.difference(cairn).collect();
    assert!(uncounted.is_empty(), "{uncounted:?}");
}

#[test]
fn promtool_accepts_the_alert_rules() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/alerts.yaml");
    let checked = run(programs::command("promtool").args(["check", "rules"]).arg(&path));
    assert!(checked.success(), "{}", checked.text());
    // The standalone test of these rules reads one expression per line.
    let rules = std::fs::read_to_string(path).unwrap();
    let count = rules.lines().filter(|line| line.trim().starts_with("expr: ")).count();
    assert!(checked.text().contains(&format!("{count} rules found")), "{}", checked.text());
}

#[test]
fn promtool_fires_each_alert() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let tested =
        run(programs::command("promtool").args(["test", "rules"]).arg(docs.join("tests/alerts.yaml")));
    assert!(tested.success(), "{}", tested.text());
    let [rules, cases] =
        ["alerts.yaml", "tests/alerts.yaml"].map(|it| std::fs::read_to_string(docs.join(it)).unwrap());
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(cases.contains(&format!("alertname=\"{alert}\"")), "no case fires {alert}");
    }
}

#[test]
fn promtool_reports_nothing_that_it_does_not_report_for_etcd() {
    let [etcd, cairn] = Side::BOTH.map(|side| {
        let cluster = side.start(1, &[]);
        let page = scrape(&cluster.client_url(0));
        let report = run_with_input(programs::command("promtool").args(["check", "metrics"]), &page).text();
        report.lines().map(str::to_owned).collect::<BTreeSet<String>>()
    });
    assert!(!etcd.is_empty(), "some of etcd's names violate promtool's conventions");
    let new: Vec<&String> = cairn.difference(&etcd).collect();
    assert!(new.is_empty(), "{new:#?}");
}
