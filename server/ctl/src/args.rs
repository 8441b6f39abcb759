//! The arguments that all commands share: the global flags and the positional arguments.
//!
//! Each command counts its own positional arguments, because etcdctl has a specific message for every wrong count.

use std::ffi::OsString;
use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::tls::{Connector, TlsOptions};
use cairn_core::go::format_duration;
use clap::{ArgAction, Args};

use crate::compat::{Compat, SINCE_3_6};
use crate::environment::Notes;
use crate::error::{CtlError, Outcome};
use crate::login::Login;
use crate::parse::integer;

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
    #[arg(long, global = true, default_value = "2s", value_parser = crate::parse::duration)]
    pub(crate) dial_timeout: Duration,
    /// timeout for short running command (excluding dial timeout)
    #[arg(long, global = true, default_value = "5s", value_parser = crate::parse::duration)]
    pub(crate) command_timeout: Duration,
    /// keepalive time for client connections
    #[arg(long, global = true, default_value = "2s", value_parser = crate::parse::duration)]
    pub(crate) keepalive_time: Duration,
    /// keepalive timeout for client connections
    #[arg(long, global = true, default_value = "6s", value_parser = crate::parse::duration)]
    pub(crate) keepalive_timeout: Duration,
    /// largest request to send, in bytes (0: 2 MiB in a compatibility mode, otherwise no limit)
    #[arg(long, global = true, default_value = "0", value_parser = integer, display_order = SINCE_3_6)]
    pub(crate) max_request_bytes: i64,
    /// largest response to accept, in bytes (0: no limit)
    #[arg(long, global = true, default_value = "0", value_parser = integer, display_order = SINCE_3_6)]
    pub(crate) max_recv_bytes: i64,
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

    /// Prints the flags as environment variables, for `--debug`. Passwords and tokens are hidden.
    pub(crate) fn print_debug(&self) {
        let hidden = |text: &str| if text.is_empty() { "" } else { "<hidden>" }.to_owned();
        let (tls, discovery) = (&self.tls, &self.discovery);
        let user = self.login.user.split(':').next().unwrap_or_default();
        for (flag, value) in [
            ("auth-jwt-token", hidden(&self.login.auth_jwt_token)),
            ("cacert", tls.cacert.clone()),
            ("cert", tls.cert.clone()),
            ("command-timeout", format_duration(self.command_timeout)),
            ("debug", self.debug.to_string()),
            ("dial-timeout", format_duration(self.dial_timeout)),
            ("discovery-srv", discovery.discovery_srv.clone()),
            ("discovery-srv-name", discovery.discovery_srv_name.clone()),
            ("endpoints", format!("[{}]", self.endpoints.join(","))),
            ("hex", self.hex.to_string()),
            ("insecure-discovery", discovery.insecure_discovery.to_string()),
            ("insecure-skip-tls-verify", tls.insecure_skip_tls_verify.to_string()),
            ("insecure-transport", tls.insecure_transport.to_string()),
            ("keepalive-time", format_duration(self.keepalive_time)),
            ("keepalive-timeout", format_duration(self.keepalive_timeout)),
            ("key", tls.key.clone()),
            ("max-recv-bytes", self.max_recv_bytes.to_string()),
            ("max-request-bytes", self.max_request_bytes.to_string()),
            ("password", hidden(&self.login.password)),
            ("user", user.to_owned()),
            ("write-out", self.write_out.clone()),
        ] {
            let is_later = match flag {
                "auth-jwt-token" => !Compat::V3_7.applies(),
                _ => flag.starts_with("max-") && !Compat::V3_6.applies(),
            };
            if !is_later {
                eprintln!("{}={value}", crate::environment::variable(flag));
            }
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
        let has_files = [&self.cacert, &self.cert, &self.key].iter().any(|path| !path.is_empty());
        has_files || !self.insecure_transport || (self.insecure_skip_tls_verify && Compat::V3_6.applies())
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

    /// Returns an argument that must arrive unchanged, such as a user's name; empty if it is missing.
    pub(crate) fn name(&self, index: usize) -> Outcome<String> {
        // The message omits the argument, which may contain a password.
        String::from_utf8(self.bytes(index))
            .map_err(|_| CtlError::args(format!("argument {} must be valid UTF-8", index + 1)))
    }

    /// Returns the only argument, or fails with `message`.
    pub(crate) fn only(&self, message: &str) -> Outcome<String> {
        if self.args.len() == 1 { self.name(0) } else { Err(CtlError::args(message)) }
    }
}
