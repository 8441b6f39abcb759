//! The options of optional services: discovery, the HTTP proxy, the DNS server and backups.

use std::path::PathBuf;
use std::time::Duration;

use cairn_bucket::{Store, StoreOptions};
use cairn_client::dial::with_scheme;
use cairn_client::pool::FailFastOptions;
use cairn_client::tls::TlsOptions;

use super::ConfigError;
use super::schedule::Schedule;
use super::values::Values;
use crate::dns::DnsOptions;

/// The discovery flags, which only a member without data uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Discovery {
    /// `--discovery`: a directory of the v2 API; empty for none.
    pub url: String,
    /// `--discovery-proxy`: the HTTP proxy for v2 discovery; empty for none.
    pub proxy: String,
    /// `--discovery-srv`: a domain; empty for none.
    pub srv: String,
    /// `--discovery-srv-name`: a suffix of the records' names.
    pub srv_name: String,
    /// Whether the process becomes a proxy if the cluster is already full.
    pub falls_back_to_proxy: bool,
    /// The v3 discovery service, if there is one.
    pub registry: Option<RegistryOptions>,
}

/// The flags of the v3 discovery service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryOptions {
    /// `--discovery-token`
    pub token: String,
    /// `--discovery-endpoints`, as URLs.
    pub endpoints: Vec<String>,
    /// `--discovery-request-timeout`
    pub request_timeout: Duration,
    /// `--discovery-dial-timeout` and the keepalive flags.
    pub connection: FailFastOptions,
    /// `--discovery-user` and `--discovery-password`
    pub login: Option<(String, String)>,
    /// `--discovery-cert` and the related TLS flags.
    pub tls: TlsOptions,
}

/// The value of `--proxy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyMode {
    /// Run a member.
    Off,
    /// Run a proxy that forwards only reads.
    Readonly,
    /// Run a proxy.
    On,
}

/// The flags of the HTTP proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "each field is the flag of the same name; config/table.rs describes it")]
pub struct ProxyOptions {
    pub mode: ProxyMode,
    pub failure_wait: Duration,
    pub refresh_interval: Duration,
    pub dial_timeout: Duration,
    /// Zero disables the timeout.
    pub read_timeout: Duration,
    /// The user name and password for reading DNS records.
    pub dns_user: Option<(String, String)>,
}

/// The flags of the continuous archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveOptions {
    /// `--archive-url`, as it was given.
    pub url: String,
    /// The archive's location, keys and credentials.
    pub store: StoreOptions,
    /// How far back the archive can restore.
    pub retention: Duration,
    /// The time between two bases.
    pub base_interval: Duration,
}

/// The flags of scheduled backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupOptions {
    /// Where backups are written.
    pub directory: PathBuf,
    /// When backups are due.
    pub schedule: Schedule,
    /// How many backups to keep.
    pub keep: usize,
    /// The shell command to run after each backup; empty for none.
    pub command: String,
}

pub(super) fn discovery(values: &Values) -> Result<Discovery, ConfigError> {
    let text = |name: &str| values.str(name).to_owned();
    Ok(Discovery {
        registry: registry(values)?,
        url: text("discovery"),
        proxy: text("discovery-proxy"),
        srv: text("discovery-srv"),
        srv_name: text("discovery-srv-name"),
        falls_back_to_proxy: falls_back_to_proxy(values),
    })
}

/// Reads `--discovery-fallback`. Its default is `proxy`, as in the etcd releases that had the v2 proxy.
pub(super) fn falls_back_to_proxy(values: &Values) -> bool {
    values.str("discovery-fallback") == "proxy"
}

fn registry(values: &Values) -> Result<Option<RegistryOptions>, ConfigError> {
    let text = |name: &str| values.str(name).to_owned();
    let path = |name: &str| Some(values.str(name)).filter(|path| !path.is_empty()).map(Into::into);
    let given = values.str("discovery-endpoints").split(',').map(str::trim).filter(|text| !text.is_empty());
    let tls = TlsOptions {
        cert_file: path("discovery-cert"),
        key_file: path("discovery-key"),
        trusted_ca_file: path("discovery-cacert"),
        skip_verification: values.bool("discovery-insecure-skip-tls-verify"),
        ..TlsOptions::default()
    };
    let plain = tls == TlsOptions::default() && values.bool("discovery-insecure-transport");
    let endpoints: Vec<String> = given.map(|endpoint| with_scheme(endpoint, !plain)).collect();
    let token = text("discovery-token");
    match (token.is_empty(), endpoints.is_empty()) {
        (true, true) => return Ok(None),
        (false, false) => {}
        _ => {
            let wrong = if token.is_empty() { "discovery-endpoints" } else { "discovery-token" };
            return Err(values.error(wrong, "both --discovery-token and --discovery-endpoints must be set"));
        }
    }
    let user = text("discovery-user");
    let password = text("discovery-password");
    let login = match user.split_once(':') {
        _ if user.is_empty() => None,
        // Beside a separate password, a colon is a part of the name.
        Some((name, rest)) if password.is_empty() => Some((name.to_owned(), rest.to_owned())),
        _ => Some((user, password)),
    };
    let request_timeout = values.duration("discovery-request-timeout");
    let connection = FailFastOptions {
        dial_timeout: values.duration("discovery-dial-timeout"),
        keepalive_time: values.duration("discovery-keepalive-time"),
        keepalive_timeout: values.duration("discovery-keepalive-timeout"),
        ..FailFastOptions::default()
    };
    Ok(Some(RegistryOptions { token, endpoints, request_timeout, connection, login, tls }))
}

/// Reads the DNS server's flags.
pub(super) fn dns(values: &Values) -> Result<DnsOptions, ConfigError> {
    let list = |name: &str| values.str(name).split(',').collect::<Vec<_>>();
    let prefix = values.str("dns-prefix");
    let options = DnsOptions::parse(list("listen-dns-urls"), list("dns-domain"), prefix, list("dns-forward"));
    options.map_err(ConfigError::new)
}

/// Reads the flags of the continuous archive. Their files are checked here, before a start changes any data.
pub(super) fn archive(values: &Values) -> Result<Option<ArchiveOptions>, ConfigError> {
    let text = |name| Some(values.str(name)).filter(|text| !text.is_empty());
    let invalid = |name| move |error: String| values.error(name, format!("--{name}: {error}"));
    let is_unencrypted = values.bool("archive-unencrypted");
    let Some(url) = text("archive-url") else {
        let unused = ["archive-key-file", "archive-credentials", "archive-ca-file"]
            .into_iter()
            .find(|name| text(name).is_some());
        return match unused.or(is_unencrypted.then_some("archive-unencrypted")) {
            Some(name) => Err(values.error(name, format!("--{name} needs --archive-url"))),
            None => Ok(None),
        };
    };
    let store = StoreOptions {
        // A mistaken URL may contain a secret, so the error does not quote it.
        location: url.parse().map_err(|error| ConfigError::new(format!("--archive-url: {error}")))?,
        key_file: text("archive-key-file").map(Into::into),
        credentials: text("archive-credentials")
            .map(str::parse)
            .transpose()
            .map_err(invalid("archive-credentials"))?,
        ca_file: text("archive-ca-file").map(Into::into),
    };
    if store.key_file.is_some() == is_unencrypted {
        let text = "--archive-url needs either --archive-key-file or --archive-unencrypted";
        return Err(values.error("archive-url", text));
    }
    Store::open(&store).map_err(|error| values.error("archive-url", error))?;
    let duration = |name, seconds| match values.duration(name) {
        duration if duration.as_secs() >= seconds => Ok(duration),
        _ => Err(values.error(name, format!("--{name} must be at least {seconds}s"))),
    };
    let (retention, base_interval) =
        (duration("archive-retention", 10)?, duration("archive-base-interval", 1)?);
    Ok(Some(ArchiveOptions { url: url.to_owned(), store, retention, base_interval }))
}

/// Reads the flags of scheduled backups.
pub(super) fn backup(values: &Values) -> Result<Option<BackupOptions>, ConfigError> {
    if values.str("backup-dir").is_empty() {
        let unused = ["backup-schedule", "backup-keep", "backup-command"];
        return match unused.iter().find(|name| values.source(name).is_some()) {
            Some(name) => Err(values.error(name, format!("--{name} needs --backup-dir"))),
            None => Ok(None),
        };
    }
    if values.str("backup-dir").contains("://") {
        return Err(
            values.error("backup-dir", "--backup-dir takes a directory; for a bucket, use --archive-url")
        );
    }
    let schedule = Schedule::parse(values.str("backup-schedule"))
        .map_err(|error| values.error("backup-schedule", format!("--backup-schedule {error}")))?;
    let keep = usize::try_from(values.uint("backup-keep")).unwrap_or(usize::MAX);
    if keep == 0 {
        return Err(values.error("backup-keep", "--backup-keep must be at least 1"));
    }
    let command = values.str("backup-command").to_owned();
    Ok(Some(BackupOptions { directory: values.str("backup-dir").into(), schedule, keep, command }))
}

pub(super) fn proxy(values: &Values) -> Result<ProxyOptions, ConfigError> {
    let milliseconds = |name: &str| Duration::from_millis(values.uint(name));
    let user = values.str("dns-user");
    let dns_user = user.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()));
    if dns_user.is_none() && !user.is_empty() {
        return Err(values.error("dns-user", "--dns-user must be name:password"));
    }
    Ok(ProxyOptions {
        mode: match values.str("proxy") {
            "on" => ProxyMode::On,
            "readonly" => ProxyMode::Readonly,
            _ => ProxyMode::Off,
        },
        failure_wait: milliseconds("proxy-failure-wait"),
        refresh_interval: milliseconds("proxy-refresh-interval").max(Duration::from_millis(100)),
        dial_timeout: milliseconds("proxy-dial-timeout"),
        read_timeout: milliseconds("proxy-read-timeout"),
        dns_user,
    })
}
