//! `grpc-proxy start`: the gRPC proxy's flags, ports and HTTP endpoints. [`GrpcProxy`] handles the calls.
//!
//! The endpoints match etcd's. `/health` checks the cluster, and `/metrics` merges a member's metrics with
//! the proxy's, so that monitoring a proxy covers its cluster.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use cairn_client::Pool;
use cairn_client::dial::{Dialer, Target, with_scheme};
use cairn_client::follow;
use cairn_client::http1::{Request, send};
use cairn_client::tls::{Acceptor, Connector, TlsOptions, create_self_signed};
use cairn_core::go::format_duration;
use cairn_net::admission::Policy;
use cairn_net::listener::{Encryption, Listener, ListenerOptions, Serving, SocketOptions};
use cairn_net::routes::{Port, RouteTable};
use cairn_net::services::METHODS;
use cairn_proxy::{GrpcProxy, ProxyOptions};
use clap::builder::BoolishValueParser;
use clap::{ArgAction, Args};
use http::{StatusCode, header};
use tokio::time::timeout;

use super::gateway::discovered;
use crate::config::parse_go_duration;
use crate::dns::{Dns, DnsOptions};
use crate::log::{self, LogConfig, LogFormat, LogLevel, LogOutput};
use crate::sd_notify;
use crate::signals::Signals;

/// The timeout for fetching a member's metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);
/// The size limit for a member's metrics.
const METRICS_BYTES_MAX: usize = 16 << 20;
/// The request size limit, which is above the largest valid `--max-request-bytes`.
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// How long calls in flight may take to complete at shutdown.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The default interval for refreshing the member list.
const SYNC_PERIOD: Duration = Duration::from_secs(5);

/// The flags of `grpc-proxy start`.
#[derive(Clone, Debug, Args)]
pub(crate) struct GrpcProxyOptions {
    /// listen address
    #[arg(long, default_value = "127.0.0.1:23790")]
    listen_addr: String,
    /// domain name to query for SRV records describing cluster endpoints
    #[arg(long, default_value = "")]
    discovery_srv: String,
    /// service name to query when using DNS discovery
    #[arg(long, default_value = "")]
    discovery_srv_name: String,
    /// accept insecure SRV records
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true",
        action = ArgAction::Set, value_parser = BoolishValueParser::new())]
    insecure_discovery: bool,
    /// comma separated etcd cluster endpoints
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// interval for refreshing the member list; 0 means 5 seconds
    #[arg(long, default_value = "0s", value_parser = parse_go_duration)]
    endpoints_auto_sync_interval: Duration,
    /// also use the client URLs that members advertise; false uses only the given endpoints
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true",
        action = ArgAction::Set, value_parser = BoolishValueParser::new())]
    follow_members: bool,
    /// listen for endpoint /metrics requests on an additional interface
    #[arg(long, default_value = "")]
    metrics_addr: String,
    /// advertise address to register (must be reachable by client)
    #[arg(long, default_value = "127.0.0.1:23790")]
    advertise_client_url: String,
    /// prefix to use for registering proxy (must be shared with other grpc-proxy members)
    #[arg(long, default_value = "")]
    resolver_prefix: String,
    /// specify TTL, in seconds, when registering proxy endpoints
    #[arg(long, default_value_t = 0)]
    resolver_ttl: i64,
    /// string to prefix to all keys for namespacing requests
    #[arg(long, default_value = "")]
    namespace: String,
    /// accepted without effect: the proxy serves no profiles
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true",
        action = ArgAction::Set, value_parser = BoolishValueParser::new())]
    enable_pprof: bool,
    /// Data directory for persistent data
    #[arg(long, default_value = "default.proxy")]
    data_dir: String,
    /// accepted without effect: members enforce their own request size limit
    #[arg(long, default_value_t = 1_572_864)]
    max_send_bytes: i64,
    /// message receive limits in bytes; at most 64 MiB are accepted
    #[arg(long, default_value_t = 2_147_483_647)]
    max_recv_bytes: usize,
    /// identify secure connections with etcd servers using this TLS certificate file
    #[arg(long, default_value = "")]
    cert: String,
    /// identify secure connections with etcd servers using this TLS key file
    #[arg(long, default_value = "")]
    key: String,
    /// verify certificates of TLS-enabled secure etcd servers using this CA bundle
    #[arg(long, default_value = "")]
    cacert: String,
    /// skip authentication of etcd server TLS certificates (CAUTION: this option should be enabled only for testing
    /// purposes)
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true",
        action = ArgAction::Set, value_parser = BoolishValueParser::new())]
    insecure_skip_tls_verify: bool,
    /// name:password for the proxy's own requests: the member list, its registration, DNS records and health checks
    #[arg(long, default_value = "")]
    user: String,
    /// identify secure connections to the proxy using this TLS certificate file
    #[arg(long, default_value = "")]
    cert_file: String,
    /// identify secure connections to the proxy using this TLS key file
    #[arg(long, default_value = "")]
    key_file: String,
    /// verify certificates of TLS-enabled secure proxy using this CA bundle
    #[arg(long, default_value = "")]
    trusted_ca_file: String,
    /// proxy TLS using generated certificates
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true",
        action = ArgAction::Set, value_parser = BoolishValueParser::new())]
    auto_tls: bool,
    /// validity of a generated certificate, in years
    #[arg(long, default_value_t = 1)]
    self_signed_cert_validity: u64,
    /// proxy client certificate revocation list file.
    #[arg(long, default_value = "")]
    client_crl_file: String,
    /// comma-separated list of supported TLS cipher suites between client and proxy
    #[arg(long, value_delimiter = ',')]
    listen_cipher_suites: Vec<String>,
    /// maximum concurrent streams that each client can open at a time
    #[arg(long, default_value_t = u32::MAX)]
    max_concurrent_streams: u32,
    /// ensure serializable reads have monotonically increasing store revisions across endpoints
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true",
        action = ArgAction::Set, value_parser = BoolishValueParser::new())]
    experimental_serializable_ordering: bool,
    /// prefix of the leasing keys, which let the proxy own keys and serve linearizable reads of them from
    /// memory
    #[arg(long, default_value = "")]
    experimental_leasing_prefix: String,
    /// URLs to listen on for DNS queries, such as udp://0.0.0.0:53,tcp://0.0.0.0:53
    #[arg(long, value_delimiter = ',')]
    listen_dns_urls: Vec<String>,
    /// domains whose DNS records are stored in keys
    #[arg(long, value_delimiter = ',')]
    dns_domain: Vec<String>,
    /// prefix of the keys with DNS records
    #[arg(long, default_value = "/skydns")]
    dns_prefix: String,
    /// upstream name servers for all other domains
    #[arg(long, value_delimiter = ',')]
    dns_forward: Vec<String>,
    /// enable debug-level logging for grpc-proxy
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true",
        action = ArgAction::Set, value_parser = BoolishValueParser::new())]
    debug: bool,
}

/// Runs the proxy until it receives a signal.
pub(super) async fn run(options: GrpcProxyOptions) -> ExitCode {
    let level = if options.debug { LogLevel::Debug } else { LogLevel::Info };
    let log = LogConfig { level, format: LogFormat::Json, outputs: vec![LogOutput::Stderr], rotation: None };
    let started = match log::init(&log) {
        Ok(()) => start(options).await,
        Err(error) => Err(error),
    };
    match started {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn start(options: GrpcProxyOptions) -> Result<(), String> {
    if !options.resolver_prefix.is_empty() && options.resolver_ttl < 1 {
        return Err(format!("invalid resolver-ttl {}", options.resolver_ttl));
    }
    if options.advertise_client_url.is_empty() {
        return Err("--advertise-client-url must not be empty".to_owned());
    }
    let encryption = encryption(&options)?;
    let bind = |url: &str| Listener::bind(url, &SocketOptions::default()).map_err(|error| error.to_string());
    let scheme = if matches!(encryption, Encryption::Off) { "http" } else { "https" };
    let listener = bind(&format!("{scheme}://{}", options.listen_addr))?;
    let metrics = match options.metrics_addr.as_str() {
        "" => None,
        url => Some((bind(url)?, url.starts_with("https://"))),
    };
    let dns = Dns::bind(&dns_options(&options)?).map_err(|error| error.message)?;
    let mut signals = Signals::new()?;
    let pool = Pool::new(dialer(&options)?, endpoints(&options).await?);
    tracing::info!(
        address = options.listen_addr,
        endpoints = pool.urls().join(","),
        "listening for gRPC proxy client requests"
    );
    let own = match options.user.split_once(':') {
        Some((name, password)) => pool.logged_in(name.to_owned(), password.to_owned()),
        None if options.user.is_empty() => pool.clone(),
        None => return Err("--user must be name:password".to_owned()),
    };
    if options.follow_members {
        let period = options.endpoints_auto_sync_interval;
        tokio::spawn(own.clone().follow(if period.is_zero() { SYNC_PERIOD } else { period }));
    }
    let proxy = GrpcProxy::new(
        pool.clone(),
        own.clone(),
        ProxyOptions {
            namespace: options.namespace.clone().into(),
            advertise_client_url: options.advertise_client_url.clone(),
            name: host_name(),
            leasing_prefix: options.experimental_leasing_prefix.clone().into(),
            resolver_prefix: options.resolver_prefix.clone(),
            serializable_ordering: options.experimental_serializable_ordering,
            receive_bytes_max: options.max_recv_bytes.min(REQUEST_BYTES_MAX),
        },
    );
    // The DNS server ignores the namespace, so it sees the same keys as a DNS server on a member.
    let _dns =
        dns.map(|dns| dns.serve(|prefix, out| follow::cluster(own, prefix.into(), out))).transpose()?;
    let table = routes(Arc::new(Pages { proxy: proxy.clone(), pool }));
    let listener_options = ListenerOptions {
        encryption: encryption.clone(),
        max_concurrent_streams: options.max_concurrent_streams,
        ..ListenerOptions::default()
    };
    let mut serving = Vec::new();
    let mut serve = |listener: Listener, port: Port, options| -> Result<(), String> {
        let (pages, grpc) = table.for_port(port);
        let served: Result<Serving, _> = listener.serve(pages, grpc, options);
        serving.push(served.map_err(|error| error.to_string())?);
        Ok(())
    };
    serve(listener, Port::Client, listener_options.clone())?;
    if let Some((listener, secure)) = metrics {
        tracing::info!(address = options.metrics_addr, "gRPC proxy listening for metrics");
        let encryption = if secure { encryption } else { Encryption::Off };
        serve(listener, Port::Metrics, ListenerOptions { encryption, ..listener_options })?;
    }
    if !options.resolver_prefix.is_empty() {
        tokio::spawn(proxy.clone().register(options.resolver_ttl));
    }
    let owning = tokio::spawn(proxy.clone().own_keys());
    tracing::info!(address = options.listen_addr, "started gRPC proxy");
    sd_notify::ready();
    signals.next().await;
    futures::future::join_all(serving.into_iter().map(|serving| serving.shutdown(GRACE_PERIOD))).await;
    owning.abort();
    let _ = owning.await;
    proxy.disown_keys().await;
    Ok(())
}

fn dns_options(options: &GrpcProxyOptions) -> Result<DnsOptions, String> {
    let (listen, domains) = (&options.listen_dns_urls, &options.dns_domain);
    let text = String::as_str;
    DnsOptions::parse(
        listen.iter().map(text),
        domains.iter().map(text),
        &options.dns_prefix,
        options.dns_forward.iter().map(text),
    )
}

fn path(text: &str) -> Option<std::path::PathBuf> {
    (!text.is_empty()).then(|| text.into())
}

/// Builds the TLS settings of the proxy's own port.
fn encryption(options: &GrpcProxyOptions) -> Result<Encryption, String> {
    let mut tls = TlsOptions {
        cert_file: path(&options.cert_file),
        key_file: path(&options.key_file),
        trusted_ca_file: path(&options.trusted_ca_file),
        crl_file: path(&options.client_crl_file),
        cipher_suites: options.listen_cipher_suites.clone(),
        ..TlsOptions::default()
    };
    if tls.cert_file.is_none() && options.auto_tls {
        let host = options.listen_addr.rsplit_once(':').map_or("", |(host, _)| host).to_owned();
        let directory = std::path::Path::new(&options.data_dir).join("fixtures").join("proxy");
        let made = create_self_signed(&directory, &[host], options.self_signed_cert_validity);
        let (cert, key) = made.map_err(|error| error.to_string())?;
        (tls.cert_file, tls.key_file) = (Some(cert), Some(key));
    }
    if tls.cert_file.is_none() {
        return match path(&options.trusted_ca_file) {
            Some(_) => Err("--trusted-ca-file needs --cert-file and --key-file, or --auto-tls".to_owned()),
            None => Ok(Encryption::Off),
        };
    }
    Acceptor::open(&tls, false).map(Encryption::Required).map_err(|error| error.to_string())
}

fn wants_tls(options: &GrpcProxyOptions) -> bool {
    !options.cert.is_empty() || !options.cacert.is_empty() || options.insecure_skip_tls_verify
}

/// Builds the dialer for members. A certificate with a common name is rejected, because every client of the
/// proxy would act as that user.
fn dialer(options: &GrpcProxyOptions) -> Result<Dialer, String> {
    if !wants_tls(options) {
        return Ok(Dialer::default());
    }
    let tls = TlsOptions {
        cert_file: path(&options.cert),
        key_file: path(&options.key),
        trusted_ca_file: path(&options.cacert),
        skip_verification: options.insecure_skip_tls_verify,
        ..TlsOptions::default()
    };
    let connector = Connector::open(&tls).map_err(|error| error.to_string())?;
    match connector.certificate().map(|certificate| certificate.common_name) {
        Some(name) if !name.is_empty() => Err(format!("cert has non empty Common Name ({name})")),
        _ => Ok(connector.into()),
    }
}

async fn endpoints(options: &GrpcProxyOptions) -> Result<Vec<String>, String> {
    if !options.discovery_srv.is_empty() {
        let (domain, name) = (&options.discovery_srv, &options.discovery_srv_name);
        let found = discovered(domain, name, options.insecure_discovery).await?;
        return Ok(found.into_iter().map(|(url, _)| url).collect());
    }
    let given = options.endpoints.iter().map(|endpoint| endpoint.trim()).filter(|text| !text.is_empty());
    let urls: Vec<String> = given.map(|endpoint| with_scheme(endpoint, wants_tls(options))).collect();
    urls.iter().try_for_each(|url| Target::parse(url).map(drop))?;
    if urls.is_empty() { Err("no endpoints found".to_owned()) } else { Ok(urls) }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

struct Pages {
    proxy: Arc<GrpcProxy>,
    pool: Pool,
}

fn routes(pages: Arc<Pages>) -> RouteTable {
    let mut table = RouteTable::default();
    for (path, handler) in [
        ("/health", get(health)),
        ("/proxy/health", get(health)),
        ("/metrics", get(metrics)),
        ("/proxy/metrics", get(own_metrics)),
    ] {
        table.http(path, Policy::Public, Port::MONITORING, handler.with_state(pages.clone()));
    }
    // As in etcd, the proxy serves the member list itself, with the addresses of proxies.
    let policy = |path: &str| if path.ends_with("/MemberList") { Policy::Public } else { Policy::Forwarded };
    table.grpc(METHODS.iter().map(|(path, _)| (*path, policy(path))), Port::GRPC, pages.proxy.routes());
    table
}

async fn health(State(pages): State<Arc<Pages>>) -> Response {
    match pages.proxy.check_health().await {
        Ok(()) => "{\"health\":\"true\"}".into_response(),
        Err(reason) => {
            tracing::warn!(reason, "the proxy's health check failed");
            (StatusCode::SERVICE_UNAVAILABLE, "{\"health\":\"false\"}").into_response()
        }
    }
}

fn text(body: String) -> Response {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], body).into_response()
}

async fn own_metrics(State(pages): State<Arc<Pages>>) -> Response {
    text(pages.proxy.metrics())
}

async fn metrics(State(pages): State<Arc<Pages>>) -> Response {
    let dialer = pages.pool.dialer();
    for url in pages.pool.trusted_urls() {
        let request = Request::new("GET", &format!("{}/metrics", url.trim_end_matches('/')));
        let future = async {
            let mut reply = send(dialer, request).await?;
            reply.read(METRICS_BYTES_MAX).await
        };
        if let Ok(Ok(body)) = timeout(METRICS_TIMEOUT, future).await {
            let member = String::from_utf8_lossy(&body);
            let others = member.split_inclusive('\n').filter(|line| !line.contains("etcd_grpc_proxy_"));
            return text(others.chain([pages.proxy.metrics().as_str()]).collect());
        }
    }
    tracing::warn!(after = format_duration(METRICS_TIMEOUT), "cannot fetch metrics from any member");
    text(pages.proxy.metrics())
}
