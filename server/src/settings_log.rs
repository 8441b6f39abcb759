//! Logs a member's settings at start-up, with etcd's message and field names.
//!
//! Invariant: the line has no secret. Each field is listed here, so a new flag is not logged by accident.
//! Tokens, passwords, commands and the user info of URLs are left out.

use std::time::Duration;

use cairn_core::go::format_duration;
use cairn_core::node::AutoCompaction;
use serde_json::{Value, json};

use crate::config::{ClusterState, Config, Url, parse_cluster};
use crate::version;

/// Writes the line. `is_initialized` is whether the data directory already has a member.
pub(crate) fn write(config: &Config, is_initialized: bool) {
    let zap_fields = json!(fields(config, is_initialized)).to_string();
    tracing::info!(zap_fields, "starting an etcd server");
}

fn fields(config: &Config, is_initialized: bool) -> Vec<(&'static str, Value)> {
    let duration = |duration: Duration| json!(format_duration(duration));
    let urls = |urls: &[Url]| urls.iter().map(without_user).collect::<Value>();
    let (compaction_mode, retention) = match config.auto_compaction {
        None => ("periodic", duration(Duration::ZERO)),
        Some(AutoCompaction::Periodic(time)) => ("periodic", duration(time)),
        Some(AutoCompaction::Revision(revisions)) => ("revision", json!(revisions.to_string())),
    };
    let is_new_cluster = config.initial_cluster_state == ClusterState::New;
    let gates: Vec<String> = config.gates.iter().map(|(name, _, on)| format!("{name}={on}")).collect();
    vec![
        ("etcd-version", json!(version::API_VERSION)),
        ("cairn-version", json!(version::CAIRN_VERSION)),
        ("git-sha", json!(version::COMMIT)),
        ("go-os", json!(std::env::consts::OS)),
        ("go-arch", json!(version::arch())),
        ("max-cpu-available", json!(std::thread::available_parallelism().ok())),
        ("member-initialized", json!(is_initialized)),
        ("name", json!(config.name)),
        ("data-dir", json!(config.data_dir)),
        ("wal-dir", json!(config.wal_dir.as_deref().unwrap_or_default())),
        ("force-new-cluster", json!(config.force_new_cluster)),
        ("heartbeat-interval", duration(Duration::from_millis(config.heartbeat_ms))),
        ("election-timeout", duration(Duration::from_millis(config.election_ms))),
        ("initial-election-tick-advance", json!(config.initial_election_tick_advance)),
        ("snapshot-count", json!(config.snapshot_count)),
        ("snapshot-catchup-entries", json!(config.snapshot_catchup_entries)),
        ("initial-advertise-peer-urls", urls(&config.initial_advertise_peer_urls)),
        ("listen-peer-urls", urls(&config.listen_peer_urls)),
        ("advertise-client-urls", urls(&config.advertise_client_urls)),
        ("listen-client-urls", urls(&config.listen_client_urls)),
        ("listen-client-http-urls", urls(&config.listen_client_http_urls)),
        ("listen-metrics-urls", urls(&config.listen_metrics_urls)),
        ("cors", json!(config.cors)),
        ("host-whitelist", json!(config.host_whitelist)),
        ("initial-cluster", json!(initial_cluster(config))),
        ("initial-cluster-state", json!(if is_new_cluster { "new" } else { "existing" })),
        ("quota-backend-bytes", config.quota_backend_bytes.map_or(json!(-1), Value::from)),
        ("max-request-bytes", json!(config.max_request_bytes)),
        ("max-txn-ops", json!(config.max_txn_ops)),
        ("max-concurrent-streams", json!(config.max_concurrent_streams)),
        ("pre-vote", json!(config.pre_vote)),
        ("feature-gates", json!(gates.join(","))),
        ("initial-corrupt-check", json!(config.gates.enabled("InitialCorruptCheck"))),
        ("corrupt-check-time-interval", duration(config.corrupt_check_time)),
        ("compact-check-time-interval", duration(config.compact_hash_check_time)),
        ("auto-compaction-mode", json!(compaction_mode)),
        ("auto-compaction-retention", retention),
        ("max-learners", json!(config.max_learners)),
        ("strict-reconfig-check", json!(config.strict_reconfig_check)),
        ("unsafe-no-fsync", json!(config.unsafe_no_fsync)),
        ("v2-deprecation", json!(if config.enable_v2 { "not-yet" } else { "write-only" })),
    ]
}

/// Formats `--initial-cluster`. The result is empty if the value is invalid, which only a new member reports.
fn initial_cluster(config: &Config) -> String {
    let mut entries = Vec::new();
    for (name, urls) in parse_cluster(&config.initial_cluster).unwrap_or_default() {
        entries.extend(urls.iter().map(|url| format!("{name}={}", without_user(url))));
    }
    entries.join(",")
}

fn without_user(url: &Url) -> String {
    Url { user: None, ..url.clone() }.to_string()
}
