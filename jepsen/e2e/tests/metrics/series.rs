//! The series that alert rules and dashboards read: those of etcd, and those of `docs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use cairn_e2e::process::{Cluster, Ports, Side, etcdctl, http_get};
use regex::Regex;
use serde_json::Value;

use super::{Family, families, scrape};

const GRPC: &[&str] = &["grpc_method", "grpc_service", "grpc_type"];

/// What the rules and dashboards of etcd's `contrib/mixin` read, and those of etcd 3.4: name, type, labels.
const OF_ETCD: [(&str, &str, &[&str]); 31] = [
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

/// Labels that Prometheus itself gives to what it reads.
const ITS_OWN: [&str; 3] = ["endpoint", "instance", "job"];

/// What stands in braces, or in brackets after a word that groups.
static LABELS: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\{([^}]*)\}|\b(?:by|without) ?\(([^)]*)\)").expect("valid"));
static MATCHER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"(\w+)(?:(?:=~|!~|!=|=)"[^"]*")?"#).expect("valid"));
static NAME: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\b(?:cairn|etcd|go|grpc|os|process|promhttp)_\w+").expect("valid"));

/// All families of members that were used in every way: of a cluster, and of a member with a certificate.
static SHOWN: LazyLock<BTreeMap<String, Family>> = LazyLock::new(|| {
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let flags = ["--enable-v2", "--metrics=extensive"].map(str::to_owned);
    let cluster = Cluster::start(Side::Ours, &ports, &flags);
    let mut put = Command::new(etcdctl());
    put.env("ETCDCTL_API", "3").args(["--endpoints", &cluster.client_url(0), "put", "a", "b"]);
    assert!(put.output().is_ok_and(|output| output.status.success()));
    for path in ["/v2/keys/", "/v2/keys/none"] {
        http_get(ports[0].client, path).expect("the member answers");
    }
    let mut shown = families(&scrape(ports[0].client));

    let ports = Ports::free();
    let plain = ports.client_url();
    let urls = format!("--listen-client-urls={plain},{}", plain.replace("http", "https"));
    let _member = Cluster::start(Side::Ours, &[ports], &[urls, "--auto-tls".to_owned()]);
    for (name, family) in families(&scrape(ports.client)) {
        shown.entry(name).or_insert(family);
    }
    shown
});

fn docs(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(file)
}

fn promtool(arguments: &[&str], input: Stdio) -> (bool, String) {
    let output = Command::new("promtool").args(arguments).stdin(input).output();
    let output = output.expect("promtool of Debian's package `prometheus` is on the path");
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}

/// What is missing for an expression.
fn missing(expression: &str) -> Vec<String> {
    let bare = LABELS.replace_all(expression, " ");
    let mut labels = BTreeSet::new();
    for found in LABELS.captures_iter(expression) {
        let list = found.get(1).or(found.get(2)).map_or("", |list| list.as_str());
        labels.extend(MATCHER.captures_iter(list).map(|matcher| matcher[1].to_owned()));
    }
    let (mut missing, mut known) = (Vec::new(), BTreeSet::from(ITS_OWN.map(str::to_owned)));
    for name in NAME.find_iter(&bare).map(|name| name.as_str()) {
        let whole = ["_bucket", "_count", "_sum"].iter().find_map(|end| name.strip_suffix(end));
        let histogram = whole.and_then(|name| SHOWN.get(name)).filter(|family| family.kind == "histogram");
        match histogram.or(SHOWN.get(name)) {
            Some(family) => known.extend(family.labels.iter().cloned()),
            None => missing.push(format!("{name} of {expression}")),
        }
    }
    missing.extend(labels.difference(&known).map(|label| format!("the label {label} of {expression}")));
    missing
}

/// The expressions of a dashboard.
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
fn what_etcds_rules_and_dashboards_read_is_there() {
    let mut wrong = Vec::new();
    for (name, kind, labels) in OF_ETCD {
        let mut labels: BTreeSet<String> = labels.iter().map(ToString::to_string).collect();
        if kind == "histogram" {
            labels.insert("le".to_owned());
        }
        match SHOWN.get(name) {
            Some(family) if family.kind == kind && family.labels == labels => {}
            found => wrong.push(format!("{name} is to be a {kind} with {labels:?}, and is {found:?}")),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn what_our_rules_and_dashboard_read_is_there() {
    let (sound, text) =
        promtool(&["check", "rules", &docs("alerts.yaml").display().to_string()], Stdio::null());
    assert!(sound, "{text}");
    let rules = std::fs::read_to_string(docs("alerts.yaml")).expect("the file is there");
    let rules: Vec<String> =
        rules.lines().filter_map(|line| Some(line.trim().strip_prefix("expr: ")?.to_owned())).collect();
    assert!(
        text.contains(&format!("{} rules found", rules.len())),
        "an expression has several lines: {text}"
    );
    let dashboard = File::open(docs("dashboard.json")).expect("the file is there");
    let mut panels = Vec::new();
    expressions(&serde_json::from_reader(dashboard).expect("it is JSON"), &mut panels);
    assert!(panels.len() > 10, "{panels:?}");
    let missing: Vec<String> = rules.iter().chain(&panels).flat_map(|one| missing(one)).collect();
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

#[test]
fn promtool_finds_nothing_that_it_does_not_find_with_etcd() {
    let complaints = Side::BOTH.map(|side| {
        let ports = Ports::free();
        let cluster = Cluster::start(side, &[ports], &[]);
        let page = cluster.folder().join("metrics");
        std::fs::write(&page, scrape(ports.client)).expect("the folder is writable");
        let (_, text) =
            promtool(&["check", "metrics"], File::open(&page).expect("it was just written").into());
        text.lines().map(str::to_owned).collect::<BTreeSet<String>>()
    });
    let [theirs, ours] = &complaints;
    assert!(!theirs.is_empty(), "etcd has names that promtool does not like");
    let new: Vec<&String> = ours.difference(theirs).collect();
    assert!(new.is_empty(), "{new:#?}");
}
