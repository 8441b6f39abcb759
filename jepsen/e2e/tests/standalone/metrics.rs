//! The series that alert rules and dashboards read exist, both for etcd's rules and for those in `docs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use cairn_e2e::ctl::ctl;
use cairn_e2e::metrics::{Family, families, scrape};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::{Member, Ports, http};
use regex::Regex;
use serde_json::Value;

use crate::json::send_json;

const GRPC: &[&str] = &["grpc_method", "grpc_service", "grpc_type"];

/// The name, type and labels of each metric used by etcd's `contrib/mixin` and by the rules and dashboards of
/// etcd 3.4.
const USED_BY_ETCD_RULES: [(&str, &str, &[&str]); 31] = [
    ("etcd_debugging_mvcc_db_total_size_in_bytes", "gauge", &[]),
    ("etcd_disk_backend_commit_duration_seconds", "histogram", &[]),
    ("etcd_disk_wal_fsync_duration_seconds", "histogram", &[]),
    ("etcd_http_failed_total", "counter", &["code", "method"]),
    ("etcd_http_received_total", "counter", &["method"]),
    ("etcd_http_successful_duration_seconds", "histogram", &["method"]),
    ("etcd_mvcc_db_total_size_in_bytes", "gauge", &[]),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge", &[]),
    ("etcd_network_client_grpc_received_bytes_total", "counter", &[]),
    ("etcd_network_client_grpc_sent_bytes_total", "counter", &[]),
    ("etcd_network_peer_received_bytes_total", "counter", &["From"]),
    ("etcd_network_peer_round_trip_time_seconds", "histogram", &["To"]),
    ("etcd_network_peer_sent_bytes_total", "counter", &["To"]),
    ("etcd_network_peer_sent_failures_total", "counter", &["To"]),
    ("etcd_server_has_leader", "gauge", &[]),
    ("etcd_server_is_leader", "gauge", &[]),
    ("etcd_server_leader_changes_seen_total", "counter", &[]),
    ("etcd_server_proposals_applied_total", "gauge", &[]),
    ("etcd_server_proposals_committed_total", "gauge", &[]),
    ("etcd_server_proposals_failed_total", "counter", &[]),
    ("etcd_server_proposals_pending", "gauge", &[]),
    ("etcd_server_quota_backend_bytes", "gauge", &[]),
    ("etcd_server_version", "gauge", &["server_version"]),
    ("grpc_server_handled_total", "counter", &["grpc_code", GRPC[0], GRPC[1], GRPC[2]]),
    ("grpc_server_handling_seconds", "histogram", GRPC),
    ("grpc_server_msg_received_total", "counter", GRPC),
    ("grpc_server_msg_sent_total", "counter", GRPC),
    ("grpc_server_started_total", "counter", GRPC),
    ("process_max_fds", "gauge", &[]),
    ("process_open_fds", "gauge", &[]),
    ("process_resident_memory_bytes", "gauge", &[]),
];

/// Labels that Prometheus adds when it scrapes a target.
const TARGET_LABELS: [&str; 3] = ["endpoint", "instance", "job"];

/// Matches label matchers in braces, and label lists after `by`, `without` or `ignoring`.
static LABELS: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\{([^}]*)\}|\b(?:by|without|ignoring) ?\(([^)]*)\)").expect("valid"));
static MATCHER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"(\w+)(?:(?:=~|!~|!=|=)"[^"]*")?"#).expect("valid"));
static NAME: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\b(?:cairn|etcd|go|grpc|os|process|promhttp)_\w+").expect("valid"));

/// All metric families of a three-member cluster that has served v2 and v3 requests, and has then got an alarm and lost its
/// quorum, and of a member with a certificate and backups.
static EXPORTED: LazyLock<BTreeMap<String, Family>> = LazyLock::new(|| {
    let archive = tempfile::tempdir().unwrap();
    let archive_url = format!("--archive-url=file://{}", archive.path().display());
    let mut cluster =
        Side::Cairn.start(3, &["--enable-v2", "--metrics=extensive", &archive_url, "--archive-unencrypted"]);
    let url = cluster.client_url(0);
    ctl(&url, "put a b");
    ctl(&url, "prefix limit a --keys 9");
    http::get(&format!("{url}/v2/keys/")).unwrap();
    http::get(&format!("{url}/v2/keys/none")).unwrap_err();
    send_json(
        &url,
        "POST",
        "/v3/maintenance/alarm",
        "",
        r#"{"action":"ACTIVATE","alarm":"NOSPACE","memberID":1}"#,
    );
    cluster.members[1..].iter_mut().for_each(Member::kill);
    let mut exported = eventually("the member has a mode", || {
        Some(families(&scrape(&url))).filter(|exported| exported.contains_key("cairn_server_mode"))
    });

    let ports = Ports::free();
    let plain = ports.client_url();
    let urls = format!("--listen-client-urls={plain},{}", plain.replace("http", "https"));
    let backups = format!("--backup-dir={}/backups", cluster.directory().display());
    let _member = Side::Cairn.start_on(&[ports], &[&urls, "--auto-tls", &backups]);
    for (name, family) in families(&scrape(&plain)) {
        exported.entry(name).or_insert(family);
    }
    exported
});

fn docs(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(file)
}

/// Returns the metrics and labels that an expression uses and Cairn does not export.
fn missing(expression: &str) -> Vec<String> {
    let bare = LABELS.replace_all(expression, " ");
    let mut labels = BTreeSet::new();
    for found in LABELS.captures_iter(expression) {
        let list = found.get(1).or(found.get(2)).map_or("", |list| list.as_str());
        labels.extend(MATCHER.captures_iter(list).map(|matcher| matcher[1].to_owned()));
    }
    let (mut missing, mut known) = (Vec::new(), BTreeSet::from(TARGET_LABELS.map(str::to_owned)));
    for name in NAME.find_iter(&bare).map(|name| name.as_str()) {
        let whole = ["_bucket", "_count", "_sum"].iter().find_map(|end| name.strip_suffix(end));
        let histogram = whole.and_then(|name| EXPORTED.get(name)).filter(|family| family.kind == "histogram");
        match histogram.or(EXPORTED.get(name)) {
            Some(family) => known.extend(family.labels.iter().cloned()),
            None => missing.push(format!("{name} of {expression}")),
        }
    }
    missing.extend(labels.difference(&known).map(|label| format!("the label {label} of {expression}")));
    missing
}

/// Collects the expressions of a dashboard.
fn expressions(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Array(values) => values.iter().for_each(|value| expressions(value, found)),
        Value::Object(members) => {
            for (name, value) in members {
                match value.as_str() {
                    Some(text) if name == "expr" || name == "query" => found.push(text.to_owned()),
                    _ => expressions(value, found),
                }
            }
        }
        _ => {}
    }
}

#[test]
fn the_metrics_of_etcds_rules_and_dashboards_exist() {
    let mut wrong = Vec::new();
    for (name, kind, labels) in USED_BY_ETCD_RULES {
        let mut labels: BTreeSet<String> = labels.iter().map(ToString::to_string).collect();
        if kind == "histogram" {
            labels.insert("le".to_owned());
        }
        match EXPORTED.get(name) {
            Some(family) if family.kind == kind && family.labels == labels => {}
            found => wrong.push(format!("{name} should be a {kind} with {labels:?}, but is {found:?}")),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_metrics_of_cairns_rules_and_dashboard_exist() {
    let rules = std::fs::read_to_string(docs("alerts.yaml")).unwrap();
    let rules: Vec<String> =
        rules.lines().filter_map(|line| Some(line.trim().strip_prefix("expr: ")?.to_owned())).collect();
    assert!(rules.len() > 5, "{rules:?}");
    let dashboard = File::open(docs("dashboard.json")).unwrap();
    let mut panels = Vec::new();
    expressions(&serde_json::from_reader(dashboard).unwrap(), &mut panels);
    assert!(panels.len() > 10, "{panels:?}");
    // Every combination of a method and a code has a series, and nearly all stay zero.
    assert!(panels.iter().all(|it| !it.contains("by (grpc_method") || it.ends_with(" > 0")), "{panels:?}");
    let missing: Vec<String> =
        rules.iter().chain(&panels).flat_map(|expression| missing(expression)).collect();
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

#[test]
fn a_missing_name_or_label_is_found() {
    assert_eq!(
        missing(r#"sum by (To) (rate(etcd_network_peer_sent_bytes_total{job="$job",To!="x"}[5m]))"#),
        [""; 0]
    );
    for (expression, what) in [
        ("rate(etcd_nope_total[5m])", "etcd_nope_total"),
        ("etcd_server_has_leader{nope=\"x\"}", "the label nope"),
        ("sum by (le, instance) (etcd_server_has_leader)", "the label le"),
        ("etcd_server_has_leader_bucket", "etcd_server_has_leader_bucket"),
    ] {
        assert_eq!(missing(expression), [format!("{what} of {expression}")]);
    }
}
