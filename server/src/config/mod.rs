//! The server's configuration, built from arguments, environment variables or a YAML file.
//!
//! [`load`] is the entry point. The environment and the file reader are passed in, and the default host is
//! looked up only when a listener is on 0.0.0.0. `load` never prints or exits: it returns the output and the
//! exit code. `retired` tolerates the leftovers of old templates, and `misread` the mistakes of earlier releases.
//!
//! To add a flag, add a row to [`table::FLAGS`] and a field to [`Config`], and fill the field in
//! `validate::build`. A test then explains how to regenerate `docs/configuration.md`.
//!
//! Invariants:
//! - A configuration file overrides all flags and variables, except those in `overridden`.
//! - A flag and its variable cannot both be set.
//! - The first line of an error is etcd's message. Cairn adds the value's source and hints on further lines.

mod args;
mod auth_token;
mod document;
mod env;
mod gates;
mod help;
mod initial_cluster;
mod login;
mod misread;
mod overridden;
mod retired;
mod schedule;
mod services;
mod syntax;
pub mod table;
mod urls;
mod validate;
mod values;
mod yaml;
mod yaml_keys;

#[cfg(test)]
mod etcd_tests;
#[cfg(test)]
mod reference_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod text_tests;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use cairn_client::tls::TlsOptions;
use cairn_core::backend::tree::TreeOptions;
use cairn_core::node::AutoCompaction;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::{backend_file, miniature};
use cairn_net::admit::Rates;
use cairn_net::admit::auth::JwtOptions;
use cairn_net::respond::trace::TraceOptions;

pub use self::gates::{FeatureGates, Stage};
pub(crate) use self::login::read_login;
pub use self::schedule::Schedule;
pub use self::services::{
    ArchiveOptions, BackupOptions, Discovery, ProxyMode, ProxyOptions, RegistryOptions,
};
pub(crate) use self::syntax::parse_go_integer;
pub(crate) use self::urls::parse_map as parse_cluster;
pub use self::urls::{Url, join as join_urls};

use self::retired::Built;
use self::values::{Source, Values};
use crate::dns::DnsOptions;
use crate::log::{LogConfig, LogLevel, Notice, open_error};
use crate::version;

/// The outcome of loading the configuration.
#[derive(Debug)]
pub enum Loaded {
    /// Start the server.
    Run {
        /// The validated configuration.
        config: Box<Config>,
        /// Messages to log once the logger exists.
        notices: Vec<Notice>,
    },
    /// Print and exit.
    Exit {
        /// The exit status.
        code: i32,
        /// Text for standard output.
        stdout: String,
        /// Text for standard error.
        stderr: String,
    },
}

/// Why a configuration cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ConfigError {
    /// etcd's error message.
    pub text: String,
    /// Cairn's additional notes, one line each.
    pub notes: Vec<String>,
    /// Whether to omit the wrapper "error verifying flags, ... See 'etcd --help'.", as etcd does for some
    /// errors.
    bare: bool,
}

impl ConfigError {
    fn new(text: impl Into<String>) -> ConfigError {
        ConfigError { text: text.into(), notes: Vec::new(), bare: false }
    }

    fn bare(text: impl Into<String>) -> ConfigError {
        ConfigError { bare: true, ..ConfigError::new(text) }
    }

    fn note(mut self, note: impl Into<String>) -> ConfigError {
        self.notes.push(note.into());
        self
    }

    fn into_exit(self) -> Loaded {
        let mut stderr = match self.bare {
            true => self.text,
            false => format!("error verifying flags, {}. See 'etcd --help'.", self.text),
        };
        stderr.push('\n');
        for note in &self.notes {
            stderr.push_str("  ");
            stderr.push_str(note);
            stderr.push('\n');
        }
        Loaded::Exit { code: 1, stdout: String::new(), stderr }
    }
}

/// Whether the cluster is to be created or joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterState {
    /// `new`
    New,
    /// `existing`
    Existing,
}

/// The TLS flags for either client or peer connections.
#[derive(Debug, Clone)]
pub struct Tls {
    /// The certificate files and verification rules.
    pub options: TlsOptions,
    /// Whether the member generates a self-signed certificate.
    pub auto: bool,
    /// Whether a certificate must be valid for the address that its owner connects from.
    pub check_address: bool,
    /// The validity of a self-signed certificate.
    pub self_signed_years: u64,
}

/// The validated configuration.
#[derive(Debug, Clone)]
#[allow(missing_docs, reason = "each field is the flag of the same name; config/table.rs describes it")]
pub struct Config {
    pub name: String,
    pub data_dir: String,
    /// `None` places the WAL inside the data directory.
    pub wal_dir: Option<String>,
    pub listen_peer_urls: Vec<Url>,
    pub listen_client_urls: Vec<Url>,
    pub listen_client_http_urls: Vec<Url>,
    pub listen_metrics_urls: Vec<Url>,
    pub initial_advertise_peer_urls: Vec<Url>,
    pub advertise_client_urls: Vec<Url>,
    /// Unparsed, because it is validated only when the member has no data yet. See
    /// [`Config::bootstrap_cluster`].
    pub initial_cluster: String,
    pub initial_cluster_allow_missing: bool,
    pub initial_cluster_token: String,
    pub initial_cluster_state: ClusterState,
    pub discovery: Discovery,
    pub proxy: ProxyOptions,
    pub dns: DnsOptions,
    /// `None`: no continuous archive.
    pub archive: Option<ArchiveOptions>,
    /// `None`: no scheduled backups.
    pub backup: Option<BackupOptions>,
    pub auto_promote: bool,
    pub shadow_check_interval: Duration,
    pub shadow_login_file: Option<PathBuf>,
    /// Whether to only check that a start would succeed.
    pub dry_run: bool,
    /// Whether the operator has stopped etcd on all members, so that a takeover needs no transition.
    pub takeover_whole_cluster: bool,
    pub strict_reconfig_check: bool,
    pub force_new_cluster: bool,
    pub max_learners: i64,
    pub snapshot_count: u64,
    pub snapshot_catchup_entries: u64,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    pub initial_election_tick_advance: bool,
    pub pre_vote: bool,
    /// `None` is no quota.
    pub quota_backend_bytes: Option<u64>,
    /// The free space in the database that causes a defragmentation at the start. Zero disables it.
    pub bootstrap_defrag_bytes: u64,
    pub unsafe_no_fsync: bool,
    pub max_txn_ops: u64,
    pub max_request_bytes: u64,
    /// The limits on client requests per second.
    pub client_rates: Rates,
    /// The memory budget for large responses that clients have not read yet.
    pub response_bytes_max: usize,
    /// The size of the database's cache.
    pub backend_cache_bytes: usize,
    pub enable_grpc_gateway: bool,
    pub enable_ui: bool,
    pub ui_writable: bool,
    pub max_concurrent_streams: u32,
    pub grpc_keepalive_min_time: Duration,
    /// Zero disables pings.
    pub grpc_keepalive_interval: Duration,
    pub grpc_keepalive_timeout: Duration,
    pub socket_reuse_port: bool,
    /// `None` disables automatic compaction.
    pub auto_compaction: Option<AutoCompaction>,
    pub auto_defrag: bool,
    pub compaction_batch_limit: u64,
    pub compaction_sleep_interval: Duration,
    pub watch_progress_notify_interval: Duration,
    pub warning_apply_duration: Duration,
    pub warning_request_duration: Duration,
    pub enable_pprof: bool,
    /// `None`: no calls are traced.
    pub tracing: Option<TraceOptions>,
    /// Zero disables the check.
    pub corrupt_check_time: Duration,
    pub compact_hash_check_time: Duration,
    /// Zero disables the scrub.
    pub scrub_interval: Duration,
    /// Empty allows all.
    pub cors: Vec<String>,
    /// Empty allows all.
    pub host_whitelist: Vec<String>,
    pub enable_v2: bool,
    pub bcrypt_cost: u32,
    /// `None`: simple tokens.
    pub jwt: Option<JwtOptions>,
    pub auth_token_ttl: Duration,
    /// Whether a client certificate's common name identifies a user.
    pub certificate_names: bool,
    pub audit_log: Option<PathBuf>,
    pub metrics_extensive: bool,
    pub gates: FeatureGates,
    pub client_tls: Tls,
    pub peer_tls: Tls,
    pub log: LogConfig,
}

impl Config {
    /// Returns the data directory's layout.
    pub(crate) fn dir(&self) -> DataDir {
        DataDir::new(&self.data_dir, self.wal_dir.as_deref())
    }

    /// Returns the settings of the member's database.
    pub(crate) fn tree_options(&self) -> TreeOptions {
        let cache_bytes = miniature::in_memory(self.backend_cache_bytes);
        TreeOptions { cache_bytes, ..backend_file::options(!self.unsafe_no_fsync) }
    }

    /// Returns whether the process runs as the HTTP proxy. The data directory's contents override `--proxy`.
    pub(crate) fn runs_as_proxy(&self, dir: &DataDir) -> bool {
        dir.has_only_proxy() || (self.proxy.mode != ProxyMode::Off && !dir.has_member())
    }

    /// Returns the source address of peer connections that the gate `SetMemberLocalAddr` selects: the first
    /// advertised IP address that is neither loopback nor unspecified.
    pub(crate) fn peer_source(&self) -> Option<IpAddr> {
        let mut addresses = self.initial_advertise_peer_urls.iter().filter_map(Url::ip);
        let found = addresses.find(|ip| !ip.is_loopback() && !ip.is_unspecified());
        found.filter(|_| self.gates.enabled("SetMemberLocalAddr"))
    }

    /// Returns the time that etcd allows for connecting to a peer: one second plus the election timeout.
    pub(crate) fn peer_dial_timeout(&self) -> Duration {
        Duration::from_secs(1) + Duration::from_millis(self.election_ms)
    }

    /// Returns the time that etcd allows a request: five seconds plus two election timeouts.
    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * Duration::from_millis(self.election_ms)
    }
}

/// Loads the configuration. `args` excludes the binary's name.
pub fn load(
    args: impl Iterator<Item = String>,
    env: &BTreeMap<String, String>,
    read_file: &dyn Fn(&str) -> io::Result<String>,
) -> Loaded {
    load_with(args, env, read_file, &default_host)
}

/// Like [`load`], with a replaceable lookup of the default host for tests.
fn load_with(
    args: impl Iterator<Item = String>,
    env: &BTreeMap<String, String>,
    read_file: &dyn Fn(&str) -> io::Result<String>,
    default_host: &dyn Fn() -> io::Result<IpAddr>,
) -> Loaded {
    let arch = version::arch();
    if !matches!(arch, "amd64" | "arm64" | "ppc64le" | "s390x")
        && env.get("ETCD_UNSUPPORTED_ARCH").map(String::as_str) != Some(arch)
    {
        let stdout = format!("etcd on unsupported platform without ETCD_UNSUPPORTED_ARCH={arch} set\n");
        return Loaded::Exit { code: 1, stdout, stderr: String::new() };
    }
    let parsed = match args::parse(args) {
        Ok(parsed) => parsed,
        Err(args::SyntaxError::Help) => {
            return Loaded::Exit { code: 0, stdout: help::flags_text(), stderr: help::USAGE.to_owned() };
        }
        Err(args::SyntaxError::Usage(text)) => {
            let stderr = format!("{text}\n{}", help::USAGE);
            return Loaded::Exit { code: 2, stdout: String::new(), stderr };
        }
        Err(args::SyntaxError::Removed { name, instead }) => {
            let stderr = format!(
                "flag provided but not defined: -{name}\n{}--{name} was removed from etcd: use {instead}\n",
                help::USAGE
            );
            return Loaded::Exit { code: 2, stdout: String::new(), stderr };
        }
    };
    if let Some(stray) = parsed.stray {
        return ConfigError::new(format!("'{stray}' is not a valid flag")).into_exit();
    }
    let mut notices = Vec::new();
    let values = Values::from_flags(parsed.set, &mut notices);
    if values.bool("version") {
        return Loaded::Exit { code: 0, stdout: version::banner(), stderr: String::new() };
    }
    let path = match values.str("config-file") {
        "" => env.get("ETCD_CONFIG_FILE").map_or("", String::as_str),
        path => path,
    };
    let built = match path {
        "" => from_flags_and_variables(&values, env, default_host),
        path => from_file(path, read_file, default_host).and_then(|(file, (mut config, notices))| {
            overridden::apply(&values, env, (path, &file), &mut config)?;
            Ok((config, notices))
        }),
    };
    match built {
        Ok((config, more)) => {
            notices.extend(more);
            Loaded::Run { config: Box::new(config), notices }
        }
        Err(error) => error.into_exit(),
    }
}

fn from_flags_and_variables(
    flags: &Values,
    env: &BTreeMap<String, String>,
    default_host: &dyn Fn() -> io::Result<IpAddr>,
) -> Result<Built, ConfigError> {
    // A variable beside its own flag remains an error.
    let source = |flag: &table::Flag| {
        (env.contains_key(&flag.env()) && !flags.is_set(flag.name)).then(|| Source::Env(flag.env()))
    };
    retired::tolerate(source, |skipped| {
        let mut env = env.clone();
        for flag in skipped.iter().filter_map(|name| table::find(name)) {
            env.remove(&flag.env());
        }
        let mut values = flags.clone();
        let mut notices = Vec::new();
        env::apply(&mut values, &env, &mut notices)?;
        values.apply_statuses(&mut notices)?;
        let config = validate::build(&values, default_host, &mut notices)?;
        misread::check_variables(&values, &config, &mut notices)?;
        Ok((config, notices))
    })
}

fn from_file<'a>(
    path: &'a str,
    read_file: &dyn Fn(&str) -> io::Result<String>,
    default_host: &dyn Fn() -> io::Result<IpAddr>,
) -> Result<(yaml::File<'a>, Built), ConfigError> {
    let text = read_file(path).map_err(|error| ConfigError::new(open_error(path, &error)))?;
    let file = yaml::File::parse(path, &text)?;
    let build = |skipped: &[&str]| {
        let mut notices = vec![Notice::new(
            LogLevel::Info,
            "loaded server configuration, other configuration command line flags and environment variables \
             will be ignored if provided",
            &[("path", path)],
        )];
        let mut values = file.values(skipped, &mut notices)?;
        values.apply_statuses(&mut notices)?;
        let mut config = validate::build(&values, default_host, &mut notices)?;
        misread::keep_directories(&file, &mut config, &mut notices, &misread::has_files);
        Ok((config, notices))
    };
    let built = retired::tolerate(|flag| file.source(flag), build)?;
    Ok((file, built))
}

/// Returns the source address of the default route. Connecting a UDP socket sends nothing, but makes the
/// kernel choose that address.
fn default_host() -> io::Result<IpAddr> {
    let socket = UdpSocket::bind(("0.0.0.0", 0))?;
    socket.connect(("192.0.2.1", 9))?;
    Ok(socket.local_addr()?.ip())
}
