//! Builds a `Config` from raw values, with every check that needs no data directory.
//!
//! The checks run in etcd's order, because only the first mistake is reported. Errors use etcd's messages,
//! and `Values::error` adds the value's source. Validation opens no file or socket. Larger groups of flags
//! have their own submodules.

mod auth;
mod compaction;
mod hosts;
mod limits;
mod log;
mod tls;
mod traces;

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use cairn_core::go::{format_duration, quote};
use cairn_net::admit::Rates;

use super::services;
use super::urls::join;
use super::values::Values;
use super::{ClusterState, Config, ConfigError, FeatureGates, Notice};
use crate::log::LogLevel;

const RAFT_TIMEOUT_MIN: Duration = Duration::from_secs(5);
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Checks all values and builds the configuration.
pub(super) fn build(
    values: &Values,
    default_host: &dyn Fn() -> io::Result<IpAddr>,
    notices: &mut Vec<Notice>,
) -> Result<Config, ConfigError> {
    let log = log::log_config(values, notices)?;
    for name in ["listen-peer-urls", "listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"] {
        check_bind(values, name)?;
    }
    for name in ["initial-advertise-peer-urls", "advertise-client-urls"] {
        check_advertised(values, name)?;
    }
    check_bootstrap_flags(values)?;
    let (heartbeat_ms, election_ms) = limits::intervals(values)?;
    check_client_advertise(values)?;
    let auto_compaction = compaction::auto_compaction(values, notices)?;
    let gates = feature_gates(values)?;
    let positive = values.duration("compact-hash-check-time");
    if positive.is_zero() {
        let text = format!("--compact-hash-check-time must be >0 (set to {})", format_duration(positive));
        return Err(values.error("compact-hash-check-time", text));
    }
    let tls = tls::options(values, notices)?;
    let jwt = auth::jwt(values)?;
    let hosts = hosts::default_hosts(values, default_host, notices);
    let name = values.str("name").to_owned();
    let data_dir = match values.str("data-dir") {
        "" => {
            let dir = format!("{name}.etcd");
            notices.push(Notice::new(
                LogLevel::Warn,
                "no data-dir provided, using default data-dir",
                &[("data-dir", &dir)],
            ));
            dir
        }
        dir => dir.to_owned(),
    };
    // These values are unused, but an out-of-range value still deserves a warning.
    for name in ["raft-read-timeout", "raft-write-timeout"] {
        values.warn_below(name, RAFT_TIMEOUT_MIN, notices);
    }
    let config = Config {
        data_dir,
        wal_dir: Some(values.str("wal-dir")).filter(|dir| !dir.is_empty()).map(str::to_owned),
        listen_peer_urls: values.urls("listen-peer-urls"),
        listen_client_urls: values.urls("listen-client-urls"),
        listen_client_http_urls: values.urls("listen-client-http-urls"),
        listen_metrics_urls: values.urls("listen-metrics-urls"),
        initial_advertise_peer_urls: hosts.peer,
        advertise_client_urls: hosts.client,
        initial_cluster: hosts.initial_cluster,
        initial_cluster_allow_missing: values.bool("initial-cluster-allow-missing"),
        initial_cluster_token: values.str("initial-cluster-token").to_owned(),
        initial_cluster_state: match values.str("initial-cluster-state") {
            "existing" => ClusterState::Existing,
            _ => ClusterState::New,
        },
        discovery: services::discovery(values)?,
        proxy: services::proxy(values)?,
        dns: services::dns(values)?,
        archive: services::archive(values)?,
        backup: services::backup(values)?,
        dry_run: values.bool("dry-run"),
        takeover_whole_cluster: values.bool("takeover-whole-cluster"),
        auto_promote: values.bool("auto-promote"),
        shadow_check_interval: Some(values.duration("shadow-check-interval"))
            .filter(|interval| !interval.is_zero())
            .ok_or_else(|| {
                values.error("shadow-check-interval", "--shadow-check-interval must be positive".to_owned())
            })?,
        shadow_login_file: Some(values.str("shadow-login-file"))
            .filter(|path| !path.is_empty())
            .map(PathBuf::from),
        strict_reconfig_check: values.bool("strict-reconfig-check"),
        force_new_cluster: values.bool("force-new-cluster"),
        max_learners: values.int("max-learners"),
        snapshot_count: values.uint_or_default("snapshot-count"),
        snapshot_catchup_entries: values.uint_or_default("snapshot-catchup-entries"),
        heartbeat_ms,
        election_ms,
        initial_election_tick_advance: values.bool("initial-election-tick-advance"),
        pre_vote: values.bool("pre-vote"),
        quota_backend_bytes: limits::quota(values, notices),
        bootstrap_defrag_bytes: values.uint("bootstrap-defrag-threshold-megabytes").saturating_mul(1 << 20),
        unsafe_no_fsync: values.bool("unsafe-no-fsync"),
        max_txn_ops: values.uint("max-txn-ops"),
        max_request_bytes: limits::max_request_bytes(values, notices),
        client_rates: Rates {
            per_user: values.uint("client-requests-per-second-per-user"),
            per_address: values.uint("client-requests-per-second-per-address"),
        },
        response_bytes_max: usize::try_from(limits::at_least_one(values, "response-buffer-bytes")?)
            .unwrap_or(usize::MAX),
        backend_cache_bytes: limits::backend_cache_bytes(values)?,
        enable_grpc_gateway: values.bool("enable-grpc-gateway"),
        enable_ui: values.bool("enable-ui"),
        ui_writable: ui_writable(values)?,
        max_concurrent_streams: values.uint_or_default("max-concurrent-streams") as u32,
        grpc_keepalive_min_time: values.duration("grpc-keepalive-min-time"),
        grpc_keepalive_interval: match values.duration("grpc-keepalive-timeout") {
            Duration::ZERO => Duration::ZERO,
            _ => values.duration("grpc-keepalive-interval"),
        },
        grpc_keepalive_timeout: values.duration("grpc-keepalive-timeout"),
        socket_reuse_port: values.bool("socket-reuse-port"),
        auto_compaction,
        auto_defrag: values.bool("auto-defrag"),
        compaction_batch_limit: match values.int("compaction-batch-limit") {
            0 => Values::default().uint("compaction-batch-limit"),
            _ => limits::at_least_one(values, "compaction-batch-limit")?,
        },
        compaction_sleep_interval: values.duration_or_default("compaction-sleep-interval"),
        watch_progress_notify_interval: match values.duration("watch-progress-notify-interval") {
            Duration::ZERO => values.duration_or_default("watch-progress-notify-interval"),
            _ => limits::at_least(values, "watch-progress-notify-interval", PROGRESS_INTERVAL_MIN, notices),
        },
        warning_apply_duration: values.duration("warning-apply-duration"),
        warning_request_duration: values.duration_or_default("warning-unary-request-duration"),
        enable_pprof: values.bool("enable-pprof"),
        tracing: traces::options(values)?,
        corrupt_check_time: values.duration("corrupt-check-time"),
        compact_hash_check_time: values.duration("compact-hash-check-time"),
        scrub_interval: values.duration("scrub-interval"),
        cors: word_set(values.str("cors")),
        host_whitelist: word_set(values.str("host-whitelist")),
        enable_v2: values.bool("enable-v2"),
        bcrypt_cost: auth::bcrypt_cost(values, notices),
        jwt,
        auth_token_ttl: Duration::from_secs(values.uint_or_default("auth-token-ttl")),
        certificate_names: values.bool("client-cert-auth"),
        audit_log: Some(values.str("audit-log")).filter(|path| !path.is_empty()).map(PathBuf::from),
        metrics_extensive: values.str("metrics") == "extensive",
        gates,
        client_tls: tls.client,
        peer_tls: tls.peer,
        log,
        name,
    };
    limits::warn_about_limits(&config, values, notices);
    Ok(config)
}

/// Reads `--ui-writable`, which requires the status page to be served.
fn ui_writable(values: &Values) -> Result<bool, ConfigError> {
    let writable = values.bool("ui-writable");
    match ["enable-ui", "enable-grpc-gateway"].into_iter().find(|name| !values.bool(name)) {
        Some(name) if writable => Err(values.error("ui-writable", format!("--ui-writable needs --{name}"))),
        _ => Ok(writable),
    }
}

fn check_bind(values: &Values, name: &str) -> Result<(), ConfigError> {
    let urls = values.urls(name);
    for url in urls.iter().filter(|url| !url.is_unix() && url.host != "localhost") {
        if url.ip().is_none() {
            return Err(values.error(name, format!("expected IP in URL for binding ({url})")).note(
                "a listener needs an address: use that of an interface, or 0.0.0.0, and advertise the name instead",
            ));
        }
    }
    if let Some(url) = urls.iter().find(|url| !url.is_unix() && url.port_number().is_none()) {
        return Err(values.error(name, format!("listen tcp: address {}: invalid port", url.port)));
    }
    Ok(())
}

fn check_advertised(values: &Values, name: &str) -> Result<(), ConfigError> {
    let urls = values.urls(name);
    if let Some(url) = urls.iter().find(|url| url.host.is_empty() && !url.is_unix()) {
        let list = quote(&join(&urls));
        let text = format!("--{name} {list} must be \"host:port\" (unexpected empty host ({url}))");
        return Err(values.error(name, text));
    }
    Ok(())
}

/// Checks that at most one discovery method is configured.
fn check_bootstrap_flags(values: &Values) -> Result<(), ConfigError> {
    let ways = ["discovery", "discovery-srv", "discovery-token"]
        .iter()
        .filter(|name| !values.str(name).is_empty())
        .count();
    let cluster = values.str("initial-cluster");
    // In a file, etcd cannot tell the default from an absent key.
    let is_given = values.is_set("initial-cluster") || cluster != Values::default().str("initial-cluster");
    if ways + usize::from(is_given && !cluster.is_empty()) > 1 {
        return Err(ConfigError::new(CONFLICTING_BOOTSTRAP));
    }
    Ok(())
}

/// etcd's error message for conflicting discovery methods.
pub(super) const CONFLICTING_BOOTSTRAP: &str = "multiple discovery or bootstrap flags are set. Choose one of \
     \"initial-cluster\", \"discovery\" or \"discovery-srv\"";

fn check_client_advertise(values: &Values) -> Result<(), ConfigError> {
    // A proxy advertises no URLs, and a member becomes a proxy if discovery finds the cluster full.
    let may_be_proxy = values.str("proxy") != "off"
        || (!values.str("discovery").is_empty() && services::falls_back_to_proxy(values));
    if may_be_proxy {
        return Ok(());
    }
    if values.is_set("listen-client-urls") && !values.is_set("advertise-client-urls") {
        return Err(ConfigError::new(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        )
        .note("When listening on specific address(es), this process must advertise URLs that clients can reach."));
    }
    Ok(())
}

fn feature_gates(values: &Values) -> Result<FeatureGates, ConfigError> {
    let mut gates = FeatureGates::default();
    gates.apply(values.gates());
    if gates.enabled("LeaseCheckpointPersist") && !gates.enabled("LeaseCheckpoint") {
        return Err(ConfigError::new(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ));
    }
    Ok(gates)
}

/// Parses an allow list.
fn word_set(text: &str) -> Vec<String> {
    let words: std::collections::BTreeSet<&str> =
        text.split(',').map(str::trim).filter(|w| !w.is_empty()).collect();
    words.into_iter().map(str::to_owned).collect()
}
