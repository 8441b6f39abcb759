//! The command tree of `cairnctl`.
//!
//! `override_usage` holds only the text that follows the command's name. The `usage` module adapts clap to
//! Go's flag syntax and to etcdctl's help layout.

use std::ffi::OsString;
use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::tls::{Connector, TlsOptions};
use clap::{ArgAction, Args, Parser, Subcommand};

use crate::environment::Notes;
use crate::error::{CtlError, Outcome};
use crate::login::Login;
use crate::usage::BEYOND_ETCDCTL;
use crate::{
    alarm, backup, check, completion, concurrency, downgrade, endpoint, kv, lease, maintenance, member,
    migrate, mirror, role, txn, user, utl, watch,
};

/// A simple command line client for etcd3.
#[derive(Debug, Parser)]
#[command(
    name = "cairnctl",
    about = "A simple command line client for etcd3.",
    override_usage = "",
    disable_version_flag = true
)]
pub(crate) struct Cli {
    /// The global flags.
    #[command(flatten)]
    pub(crate) global: Global,
    /// The command to run.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The flags that every command accepts.
#[derive(Debug, Clone, Args)]
pub(crate) struct Global {
    /// gRPC endpoints
    #[arg(long, global = true, value_delimiter = ',', action = ArgAction::Append, default_value = "127.0.0.1:2379")]
    pub(crate) endpoints: Vec<String>,
    /// enable client-side debug logging
    #[arg(long, global = true)]
    pub(crate) debug: bool,
    /// set the output format (fields, json, protobuf, simple, table)
    #[arg(short = 'w', long, global = true, default_value = "simple")]
    pub(crate) write_out: String,
    /// print byte strings as hex encoded strings
    #[arg(long, global = true)]
    pub(crate) hex: bool,
    /// dial timeout for client connections
    #[arg(long, global = true, default_value = "2s", value_parser = crate::duration::parse)]
    pub(crate) dial_timeout: Duration,
    /// timeout for short running command (excluding dial timeout)
    #[arg(long, global = true, default_value = "5s", value_parser = crate::duration::parse)]
    pub(crate) command_timeout: Duration,
    /// keepalive time for client connections
    #[arg(long, global = true, default_value = "2s", value_parser = crate::duration::parse)]
    pub(crate) keepalive_time: Duration,
    /// keepalive timeout for client connections
    #[arg(long, global = true, default_value = "6s", value_parser = crate::duration::parse)]
    pub(crate) keepalive_timeout: Duration,
    /// The TLS flags.
    #[command(flatten)]
    pub(crate) tls: Tls,
    /// The user and password.
    #[command(flatten)]
    pub(crate) login: Login,
    /// The DNS discovery flags.
    #[command(flatten)]
    pub(crate) discovery: Discovery,
    /// Warnings and conflicts from the `ETCDCTL_*` variables.
    #[arg(skip)]
    pub(crate) environment: Notes,
}

impl Global {
    /// Returns whether endpoints without a scheme use TLS: a TLS flag is set, or discovery accepts only
    /// secure records.
    pub(crate) fn is_secure(&self) -> bool {
        let discovery = &self.discovery;
        self.tls.is_wanted() || !(discovery.discovery_srv.is_empty() || discovery.insecure_discovery)
    }

    /// Returns a copy without the discovery, environment and debug settings, as the basis for a second
    /// cluster's flags.
    pub(crate) fn without_cluster(&self) -> Self {
        let discovery = Discovery {
            discovery_srv: String::new(),
            discovery_srv_name: String::new(),
            insecure_discovery: true,
        };
        Self { discovery, environment: Notes::default(), debug: false, ..self.clone() }
    }

    /// Prints the flags as environment variables, for `--debug`. Passwords are hidden.
    pub(crate) fn tell(&self) {
        let hidden = |text: &str| if text.is_empty() { "" } else { "<hidden>" }.to_owned();
        let duration = crate::duration::show;
        let (tls, discovery) = (&self.tls, &self.discovery);
        let user = self.login.user.split(':').next().unwrap_or_default();
        for (flag, value) in [
            ("cacert", tls.cacert.clone()),
            ("cert", tls.cert.clone()),
            ("command-timeout", duration(self.command_timeout)),
            ("debug", self.debug.to_string()),
            ("dial-timeout", duration(self.dial_timeout)),
            ("discovery-srv", discovery.discovery_srv.clone()),
            ("discovery-srv-name", discovery.discovery_srv_name.clone()),
            ("endpoints", format!("[{}]", self.endpoints.join(","))),
            ("hex", self.hex.to_string()),
            ("insecure-discovery", discovery.insecure_discovery.to_string()),
            ("insecure-skip-tls-verify", tls.insecure_skip_tls_verify.to_string()),
            ("insecure-transport", tls.insecure_transport.to_string()),
            ("keepalive-time", duration(self.keepalive_time)),
            ("keepalive-timeout", duration(self.keepalive_timeout)),
            ("key", tls.key.clone()),
            ("password", hidden(&self.login.password)),
            ("user", user.to_owned()),
            ("write-out", self.write_out.clone()),
        ] {
            eprintln!("{}={value}", crate::environment::variable(flag));
        }
    }
}

/// The TLS flags.
#[derive(Debug, Clone, Args)]
pub(crate) struct Tls {
    /// verify certificates of TLS-enabled secure servers using this CA bundle
    #[arg(long, global = true, default_value = "")]
    pub(crate) cacert: String,
    /// identify secure client using this TLS certificate file
    #[arg(long, global = true, default_value = "")]
    pub(crate) cert: String,
    /// identify secure client using this TLS key file
    #[arg(long, global = true, default_value = "")]
    pub(crate) key: String,
    /// skip server certificate verification (CAUTION: this option should be enabled only for testing purposes)
    #[arg(long, global = true)]
    pub(crate) insecure_skip_tls_verify: bool,
    /// disable transport security for client connections
    #[arg(long, global = true, default_value = "true")]
    pub(crate) insecure_transport: bool,
}

/// The flags for DNS discovery.
#[derive(Debug, Clone, Args)]
pub(crate) struct Discovery {
    /// domain name to query for SRV records describing cluster endpoints
    #[arg(short = 'd', long, global = true, default_value = "")]
    pub(crate) discovery_srv: String,
    /// service name to query when using DNS discovery
    #[arg(long, global = true, default_value = "")]
    pub(crate) discovery_srv_name: String,
    /// accept insecure SRV records describing cluster endpoints
    #[arg(long, global = true, default_value = "true")]
    pub(crate) insecure_discovery: bool,
}

impl Tls {
    /// Returns whether any flag requests TLS.
    fn is_wanted(&self) -> bool {
        !(self.cacert.is_empty() && self.cert.is_empty() && self.key.is_empty() && self.insecure_transport)
    }

    /// Builds a dialer with these TLS settings.
    pub(crate) fn dialer(&self) -> Outcome<Dialer> {
        let file = |path: &String| Some(path).filter(|path| !path.is_empty()).map(Into::into);
        let options = TlsOptions {
            cert_file: file(&self.cert),
            key_file: file(&self.key),
            trusted_ca_file: file(&self.cacert),
            skip_verification: self.insecure_skip_tls_verify,
            ..TlsOptions::default()
        };
        if options == TlsOptions::default() {
            return Ok(Dialer::default());
        }
        Connector::open(&options).map(Dialer::from).map_err(|error| CtlError::args(error.to_string()))
    }
}

impl Discovery {
    /// Returns the discovered URLs, or none if no domain is set.
    ///
    /// # Errors
    /// The domain has no records.
    pub(crate) async fn find(&self) -> Result<Vec<String>, String> {
        if self.discovery_srv.is_empty() {
            return Ok(Vec::new());
        }
        let found = cairn_client::srv::clients(&self.discovery_srv, &self.discovery_srv_name).await?;
        let urls = found.into_iter().map(|(url, _)| url);
        Ok(urls
            .filter(|url| {
                let wanted = self.insecure_discovery || !url.starts_with("http://");
                if !wanted {
                    eprintln!("ignoring discovered insecure endpoint \"{url}\"");
                }
                wanted
            })
            .collect())
    }
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Gets the key or a range of keys
    #[command(override_usage = "[options] <key> [range_end]")]
    Get(kv::GetArgs),
    /// Puts the given key into the store
    #[command(
        override_usage = "[options] <key> <value> (<value> can also be given from stdin)",
        long_about = long::PUT
    )]
    Put(kv::PutArgs),
    /// Removes the specified key or range of keys [key, range_end)
    #[command(override_usage = "[options] <key> [range_end]")]
    Del(kv::DelArgs),
    /// Txn processes all the requests in one transaction
    #[command(override_usage = "[options]")]
    Txn(txn::TxnArgs),
    /// Compacts the event history in etcd
    #[command(override_usage = "[options] <revision>")]
    Compaction(kv::CompactionArgs),
    /// Alarm related commands
    #[command(subcommand, override_usage = "<subcommand>")]
    Alarm(alarm::AlarmCommand),
    /// Defragments the storage of the etcd members with given endpoints
    Defrag(maintenance::DefragArgs),
    /// Endpoint related commands
    #[command(override_usage = "<subcommand>")]
    Endpoint(endpoint::EndpointArgs),
    #[command(
        about = "Transfers leadership to another etcd cluster member.",
        override_usage = "<transferee-member-id>"
    )]
    MoveLeader(Words),
    /// Watches events stream on keys or prefixes
    #[command(override_usage = "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]")]
    Watch(watch::WatchArgs),
    /// Prints the version of etcdctl
    Version(Words),
    /// Lease related commands
    #[command(subcommand, override_usage = "<subcommand>")]
    Lease(lease::LeaseCommand),
    /// Membership related commands
    #[command(subcommand, override_usage = "<subcommand>")]
    Member(member::MemberCommand),
    /// Manages etcd node snapshots
    #[command(subcommand, override_usage = "<subcommand>")]
    Snapshot(maintenance::SnapshotCommand),
    /// Makes a mirror at the destination etcd cluster
    #[command(override_usage = "[options] <destination>")]
    MakeMirror(mirror::MirrorArgs),
    /// Acquires a named lock
    #[command(override_usage = "<lockname> [exec-command arg1 arg2 ...]")]
    Lock(concurrency::LockArgs),
    /// Observes and participates in leader election
    #[command(override_usage = "<election-name> [proposal]")]
    Elect(concurrency::ElectArgs),
    /// Enable or disable authentication
    #[command(subcommand, override_usage = "<enable or disable>")]
    Auth(user::AuthCommand),
    /// User related commands
    #[command(subcommand, override_usage = "<subcommand>")]
    User(user::UserCommand),
    /// Role related commands
    #[command(subcommand, override_usage = "<subcommand>")]
    Role(role::RoleCommand),
    /// commands for checking properties of the etcd cluster
    #[command(subcommand, override_usage = "<subcommand>")]
    Check(check::CheckCommand),
    /// Generate the autocompletion script for the specified shell
    #[command(subcommand, long_about = long::COMPLETION)]
    Completion(completion::CompletionCommand),
    /// Help about any command
    #[command(override_usage = "[command]", long_about = long::HELP)]
    Help(Words),
    /// Downgrade related commands
    #[command(subcommand, override_usage = "<subcommand>", display_order = BEYOND_ETCDCTL)]
    Downgrade(downgrade::DowngradeCommand),
    /// Works on data directories and snapshot files, without a server
    #[command(subcommand, override_usage = "<subcommand>", display_order = BEYOND_ETCDCTL)]
    Utl(utl::UtlCommand),
    /// Lists, verifies and restores scheduled backups
    #[command(subcommand, override_usage = "<subcommand>", display_order = BEYOND_ETCDCTL)]
    Backup(backup::BackupCommand),
    /// Prints the KV history hash of a snapshot file or a data directory
    #[command(override_usage = "<filename or data directory>", display_order = BEYOND_ETCDCTL)]
    Hashkv(utl::HashArgs),
    /// Copies a running cluster into a new cluster, and cuts over to it
    #[command(override_usage = "--to=URL [options]", display_order = BEYOND_ETCDCTL)]
    Migrate(migrate::MigrateArgs),
    /// Commands for a data directory that was taken over from etcd
    #[command(subcommand, override_usage = "<subcommand>", display_order = BEYOND_ETCDCTL)]
    Takeover(crate::takeover::TakeoverCommand),
    /// Checks the log of a data directory against its database
    #[command(display_order = BEYOND_ETCDCTL)]
    Verify(utl::VerifyArgs),
    /// Prints the flags of all commands
    #[command(display_order = BEYOND_ETCDCTL)]
    Options(Words),
}

/// Multi-line descriptions.
mod long {
    pub(super) const PUT: &str = "\
Puts the given key into the store.

When <value> begins with '-', <value> is interpreted as a flag.
Insert '--' for workaround:

$ put <key> -- <value>
$ put -- <key> <value>

If <value> isn't given as a command line argument and '--ignore-value' is not specified,
this command tries to read the value from standard input.

If <lease> isn't given as a command line argument and '--ignore-lease' is not specified,
this command tries to read the value from standard input.

For example,
$ cat file | put <key>
will store the content of the file to <key>.";
    pub(super) const COMPLETION: &str = "\
Generate the autocompletion script for etcdctl for the specified shell.
See each sub-command's help for details on how to use the generated script.";
    pub(super) const HELP: &str = "\
Help provides help for any command in the application.
Simply type etcdctl help [path to command] for full details.";
}

/// Positional arguments.
#[derive(Debug, Args)]
pub(crate) struct Words {
    /// The arguments
    pub(crate) args: Vec<OsString>,
}

impl Words {
    /// Returns an argument as bytes; empty if it is missing.
    pub(crate) fn bytes(&self, index: usize) -> Vec<u8> {
        use std::os::unix::ffi::OsStrExt as _;
        self.args.get(index).map(|word| word.as_bytes().to_vec()).unwrap_or_default()
    }

    /// Returns an argument as a string; empty if it is missing.
    pub(crate) fn text(&self, index: usize) -> String {
        self.args.get(index).map(|word| word.to_string_lossy().into_owned()).unwrap_or_default()
    }
}

/// Parses a decimal integer. The error is Go's message.
pub(crate) fn int64(input: &str) -> Result<i64, String> {
    parse_i64(input, 10)
}

/// Parses an integer in `radix`. The error is Go's message.
pub(crate) fn parse_i64(input: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(input, radix).map_err(|error| {
        use std::num::IntErrorKind::{NegOverflow, PosOverflow};
        crate::error::number_error("ParseInt", input, matches!(error.kind(), PosOverflow | NegOverflow))
    })
}

/// Parses a Boolean like Go's `strconv.ParseBool`.
pub(crate) fn boolean(input: &str) -> Result<bool, String> {
    match input {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(crate::error::number_error("ParseBool", input, false)),
    }
}
