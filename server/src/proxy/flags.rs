//! The command lines of `grpc-proxy start` and `gateway start`, by the rules of etcd's parser, cobra.
//!
//! Flags may precede `start`, and a value may begin with a dash. A list flag accumulates, and of other repeated flags
//! the last counts. A boolean takes its value only after `=`. Numbers and durations have Go's syntax.

use std::time::Duration;

use cairn_core::go::parse_duration;
use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Args, CommandFactory as _, Parser, Subcommand};

use crate::config::parse_go_integer;

/// The binary's subcommands. The server's own flags follow Go's syntax and are parsed by `config`.
#[derive(Debug, Parser)]
#[command(name = "etcd", disable_help_subcommand = true)]
pub(crate) struct Command {
    #[command(subcommand)]
    pub(super) command: Proxy,
}

#[derive(Debug, Subcommand)]
pub(super) enum Proxy {
    /// gateway related command
    Gateway {
        /// The gateway's subcommand.
        #[command(subcommand)]
        command: Gateway,
    },
    /// grpc-proxy related command
    GrpcProxy {
        /// The gRPC proxy's subcommand.
        #[command(subcommand)]
        command: GrpcProxy,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum GrpcProxy {
    /// start the grpc proxy
    Start(Box<GrpcProxyOptions>),
}

#[derive(Debug, Subcommand)]
pub(super) enum Gateway {
    /// start the gateway
    Start(GatewayOptions),
}

/// The flags of `grpc-proxy start`.
#[derive(Clone, Debug, Args)]
#[command(args_override_self = true, mut_args = go_syntax)]
pub(crate) struct GrpcProxyOptions {
    /// listen address
    #[arg(long, default_value = "127.0.0.1:23790")]
    pub(super) listen_addr: String,
    /// domain name to query for SRV records describing cluster endpoints
    #[arg(long, default_value = "")]
    pub(super) discovery_srv: String,
    /// service name to query when using DNS discovery
    #[arg(long, default_value = "")]
    pub(super) discovery_srv_name: String,
    /// accept insecure SRV records
    #[arg(long)]
    pub(super) insecure_discovery: bool,
    /// comma separated etcd cluster endpoints
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub(super) endpoints: Vec<String>,
    /// interval for refreshing the member list; 0 means 5 seconds
    #[arg(long, default_value = "0s", value_parser = duration)]
    pub(super) endpoints_auto_sync_interval: Duration,
    /// also use the client URLs that members advertise; false uses only the given endpoints
    #[arg(long, default_value = "true")]
    pub(super) follow_members: bool,
    /// listen for endpoint /metrics requests on an additional interface
    #[arg(long, default_value = "")]
    pub(super) metrics_addr: String,
    /// address to register and to show in member lists; if it is empty, member lists show the cluster's members
    #[arg(long, default_value = "127.0.0.1:23790")]
    pub(super) advertise_client_url: String,
    /// prefix to use for registering proxy (must be shared with other grpc-proxy members)
    #[arg(long, default_value = "")]
    pub(super) resolver_prefix: String,
    /// specify TTL, in seconds, when registering proxy endpoints
    #[arg(long, default_value = "0", value_parser = number::<i64>)]
    pub(super) resolver_ttl: i64,
    /// string to prefix to all keys for namespacing requests
    #[arg(long, default_value = "")]
    pub(super) namespace: String,
    /// serve CPU and heap profiles under /debug/pprof/
    #[arg(long)]
    pub(super) enable_pprof: bool,
    /// Data directory for persistent data
    #[arg(long, default_value = "default.proxy")]
    pub(super) data_dir: String,
    /// size limit of a request to a member; 0 leaves the limit to the members
    #[arg(long, default_value = "0", value_parser = size)]
    pub(super) max_send_bytes: usize,
    /// size limit of a client's request; 0 and values above 64 MiB mean 64 MiB
    #[arg(long, default_value = "2147483647", value_parser = size)]
    pub(super) max_recv_bytes: usize,
    /// memory for large responses that clients have not read yet; further large reads wait
    #[arg(long, default_value = "67108864", value_parser = size)]
    pub(super) response_buffer_bytes: usize,
    /// minimum time that a client must wait between pings; 0 allows any rate
    #[arg(long, default_value = "0s", value_parser = duration)]
    pub(super) grpc_keepalive_min_time: Duration,
    /// interval between the proxy's pings to a client; 0 disables them
    #[arg(long, default_value = "2h", value_parser = duration)]
    pub(super) grpc_keepalive_interval: Duration,
    /// time to wait for a client's response to a ping; 0 means 20 seconds
    #[arg(long, default_value = "20s", value_parser = duration)]
    pub(super) grpc_keepalive_timeout: Duration,
    /// interval between the proxy's pings to a member; at least 10 seconds are used
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub(super) dial_keepalive_time: Duration,
    /// time to wait for a member's response to a ping; 0 means 5 seconds
    #[arg(long, default_value = "5s", value_parser = duration)]
    pub(super) dial_keepalive_timeout: Duration,
    /// also ping a member while no request is in progress
    #[arg(long)]
    pub(super) permit_without_stream: bool,
    /// identify secure connections with etcd servers using this TLS certificate file
    #[arg(long, default_value = "")]
    pub(super) cert: String,
    /// identify secure connections with etcd servers using this TLS key file
    #[arg(long, default_value = "")]
    pub(super) key: String,
    /// verify certificates of TLS-enabled secure etcd servers using this CA bundle
    #[arg(long, default_value = "")]
    pub(super) cacert: String,
    /// skip authentication of etcd server TLS certificates (CAUTION: this option should be enabled only for testing
    /// purposes)
    #[arg(long)]
    pub(super) insecure_skip_tls_verify: bool,
    /// name:password for the proxy's own requests: the member list, its registration, DNS records and health checks
    #[arg(long, default_value = "")]
    pub(super) user: String,
    /// identify secure connections to the proxy using this TLS certificate file
    #[arg(long, default_value = "")]
    pub(super) cert_file: String,
    /// identify secure connections to the proxy using this TLS key file
    #[arg(long, default_value = "")]
    pub(super) key_file: String,
    /// verify certificates of TLS-enabled secure proxy using this CA bundle
    #[arg(long, default_value = "")]
    pub(super) trusted_ca_file: String,
    /// proxy TLS using generated certificates
    #[arg(long)]
    pub(super) auto_tls: bool,
    /// validity of a generated certificate, in years
    #[arg(long, default_value = "1", value_parser = number::<u64>)]
    pub(super) self_signed_cert_validity: u64,
    /// proxy client certificate revocation list file.
    #[arg(long, default_value = "")]
    pub(super) client_crl_file: String,
    /// comma-separated list of supported TLS cipher suites between client and proxy
    #[arg(long, value_delimiter = ',')]
    pub(super) listen_cipher_suites: Vec<String>,
    /// lowest TLS version between client and proxy: TLS1.2 or TLS1.3
    #[arg(long, default_value = "TLS1.2")]
    pub(super) tls_min_version: String,
    /// highest TLS version between client and proxy
    #[arg(long, default_value = "")]
    pub(super) tls_max_version: String,
    /// maximum concurrent streams that each client can open at a time; 0 means no limit
    #[arg(long, default_value = "4294967295", value_parser = number::<u32>)]
    pub(super) max_concurrent_streams: u32,
    /// ensure serializable reads have monotonically increasing store revisions across endpoints
    #[arg(long)]
    pub(super) experimental_serializable_ordering: bool,
    /// prefix of the leasing keys, which let the proxy own keys and serve linearizable reads of them from
    /// memory
    #[arg(long, default_value = "")]
    pub(super) experimental_leasing_prefix: String,
    /// log the messages of all calls, without the contents of snapshots and of the Auth service's messages
    #[arg(long)]
    pub(super) experimental_enable_grpc_logging: bool,
    /// URLs to listen on for DNS queries, such as udp://0.0.0.0:53,tcp://0.0.0.0:53
    #[arg(long, value_delimiter = ',')]
    pub(super) listen_dns_urls: Vec<String>,
    /// domains whose DNS records are stored in keys
    #[arg(long, value_delimiter = ',')]
    pub(super) dns_domain: Vec<String>,
    /// prefix of the keys with DNS records
    #[arg(long, default_value = "/skydns")]
    pub(super) dns_prefix: String,
    /// upstream name servers for all other domains
    #[arg(long, value_delimiter = ',')]
    pub(super) dns_forward: Vec<String>,
    /// enable debug-level logging for grpc-proxy
    #[arg(long)]
    pub(super) debug: bool,
    /// Arguments that are not flags. As in etcd, they are ignored.
    #[arg(hide = true)]
    pub(super) stray: Vec<String>,
}

/// The flags of `gateway start`.
#[derive(Clone, Debug, Args)]
#[command(args_override_self = true, mut_args = go_syntax)]
pub(crate) struct GatewayOptions {
    /// listen address
    #[arg(long, default_value = "127.0.0.1:23790")]
    pub(super) listen_addr: String,
    /// DNS domain used to bootstrap initial cluster
    #[arg(long, default_value = "")]
    pub(super) discovery_srv: String,
    /// service name to query when using DNS discovery
    #[arg(long, default_value = "")]
    pub(super) discovery_srv_name: String,
    /// accept insecure SRV records
    #[arg(long)]
    pub(super) insecure_discovery: bool,
    /// path to the client server TLS CA file.
    #[arg(long, default_value = "")]
    pub(super) trusted_ca_file: String,
    /// comma separated etcd cluster endpoints
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub(super) endpoints: Vec<String>,
    /// also use the client URLs that members advertise; false uses only the given endpoints
    #[arg(long, default_value = "true")]
    pub(super) follow_members: bool,
    /// duration of delay before retrying failed endpoints
    #[arg(long, default_value = "1m0s", value_parser = duration)]
    pub(super) retry_delay: Duration,
    /// Arguments that are not flags. As in etcd, they are ignored.
    #[arg(hide = true)]
    pub(super) stray: Vec<String>,
}

impl Command {
    /// Parses the arguments that follow the binary's name.
    pub(crate) fn from_args(mut args: Vec<String>) -> Result<Self, clap::Error> {
        if args.len() == 1 {
            args.push("--help".to_owned());
        }
        if let Some(at) = position_of_start(&args) {
            args[1..=at].rotate_right(1);
        }
        Self::try_parse_from(std::iter::once("etcd".to_owned()).chain(args))
    }
}

/// Finds the word `start` that is not a flag's value.
fn position_of_start(args: &[String]) -> Option<usize> {
    let command = Command::command();
    let start = command.find_subcommand(args.first()?)?.find_subcommand("start")?;
    let mut at = 1;
    while args.get(at)? != "start" {
        let name = args[at].strip_prefix("--")?;
        let takes_next = |flag: &Arg| flag.get_long() == Some(name) && !flag.is_require_equals_set();
        at += if start.get_arguments().any(takes_next) { 2 } else { 1 };
    }
    Some(at)
}

/// Gives a flag the syntax that it has in cobra.
fn go_syntax(flag: Arg) -> Arg {
    if flag.is_positional() {
        return flag;
    }
    if !matches!(flag.get_action(), ArgAction::SetTrue) {
        return flag.allow_hyphen_values(true);
    }
    let flag = if flag.get_default_values().is_empty() { flag.default_value("false") } else { flag };
    flag.action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .default_missing_value("true")
        .value_parser(BoolishValueParser::new())
}

fn number<T: TryFrom<i64>>(text: &str) -> Result<T, &'static str> {
    T::try_from(parse_go_integer(text)?).map_err(|_| "value out of range")
}

/// Parses a size. As in etcd, a negative size counts as zero.
fn size(text: &str) -> Result<usize, &'static str> {
    Ok(usize::try_from(parse_go_integer(text)?).unwrap_or(0))
}

/// Parses a duration. As in etcd, a negative duration counts as zero.
fn duration(text: &str) -> Result<Duration, String> {
    Ok(Duration::from_nanos(u64::try_from(parse_duration(text)?).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Proxy, clap::Error> {
        Command::from_args(line.split(' ').map(str::to_owned).collect()).map(|parsed| parsed.command)
    }

    #[test]
    fn command_lines_follow_cobra() {
        let line = "grpc-proxy --data-dir start --debug --endpoints=a:1,b:1 start --endpoints c:1 --namespace=x \
                    --namespace -y --auto-tls false --resolver-ttl 010 --max-recv-bytes -1 --dial-keepalive-time=-1s \
                    --permit-without-stream --permit-without-stream=F";
        let Ok(Proxy::GrpcProxy { command: GrpcProxy::Start(options) }) = parse(line) else {
            panic!("{:?}", parse(line))
        };
        assert_eq!(options.endpoints, ["a:1", "b:1", "c:1"]);
        assert_eq!((options.data_dir.as_str(), options.namespace.as_str()), ("start", "-y"));
        assert!(options.debug && options.auto_tls && options.follow_members);
        assert!(!options.permit_without_stream && !options.enable_pprof);
        assert_eq!(options.stray, ["false"]);
        assert_eq!((options.resolver_ttl, options.max_recv_bytes), (8, 0));
        assert_eq!(options.dial_keepalive_time, Duration::ZERO);

        let Ok(Proxy::Gateway { command: Gateway::Start(options) }) = parse("gateway --endpoints a:1 start")
        else {
            panic!()
        };
        assert_eq!(options.endpoints, ["a:1"]);
        for line in [
            "gateway start --unknown",
            "gateway --listen-addr start",
            "grpc-proxy start --max-concurrent-streams=-1",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
