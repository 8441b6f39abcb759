//! `grpc-proxy start`: the gRPC proxy's ports and HTTP endpoints. [`GrpcProxy`] handles the calls.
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
use cairn_client::method::Method;
use cairn_client::pool::{FailFastOptions, MessageLimits};
use cairn_client::tls::{Acceptor, Connector, TlsOptions, Version, create_self_signed};
use cairn_core::go::format_duration;
use cairn_net::admit::Policy;
use cairn_net::listener::{Encryption, Listener, ListenerOptions, Serving, SocketOptions};
use cairn_net::respond::budget::Budget;
use cairn_net::routes::{Port, RouteTable};
use cairn_proxy::{GrpcProxy, ProxyOptions, log_messages};
use http::{StatusCode, header};
use tokio::time::timeout;

use super::flags::GrpcProxyOptions;
use super::gateway::discovered;
use crate::dns::{Dns, DnsOptions};
use crate::guards::{Guards, Role};
use crate::log::{self, LogConfig, LogFormat, LogLevel, LogOutput};
use crate::metrics::GrpcProxyMetrics;
use crate::signals::Signals;
use crate::{profile, sd_notify};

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

/// Runs the proxy until it receives a signal.
pub(super) async fn run(options: GrpcProxyOptions) -> ExitCode {
    let profiled = if options.enable_pprof { profile::restart_with_profiles() } else { Ok(()) };
    let level = if options.debug { LogLevel::Debug } else { LogLevel::Info };
    let log = LogConfig { level, format: LogFormat::Json, outputs: vec![LogOutput::Stderr], rotation: None };
    let started = match log::init(&log) {
        Ok(()) => {
            if let Err(error) = profiled {
                tracing::warn!(%error, "heap profiles are unavailable");
            }
            start(options).await
        }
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
    if !options.resolver_prefix.is_empty() && options.advertise_client_url.is_empty() {
        return Err("invalid advertise-client-url \"\"".to_owned());
    }
    for argument in &options.stray {
        tracing::warn!(argument, "ignoring an argument that is not a flag");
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
    let (guards, budget) =
        (Guards::new(Role::Proxy, dns.is_some()), Budget::new(options.response_buffer_bytes));
    let mut signals = Signals::new()?;
    let connection = FailFastOptions {
        keepalive_time: options.dial_keepalive_time,
        keepalive_timeout: options.dial_keepalive_timeout,
        keepalive_while_idle: options.permit_without_stream,
        ..FailFastOptions::default()
    };
    let request_bytes_max = Some(options.max_send_bytes).filter(|bytes| *bytes > 0);
    let limits = MessageLimits { request_bytes_max, response_bytes_max: None };
    let pool = Pool::fail_fast(dialer(&options)?, endpoints(&options).await?, connection).with_limits(limits);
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
            budget: budget.clone(),
            leasing_prefix: options.experimental_leasing_prefix.clone().into(),
            resolver_prefix: options.resolver_prefix.clone(),
            serializable_ordering: options.experimental_serializable_ordering,
            receive_bytes_max: match options.max_recv_bytes {
                0 => REQUEST_BYTES_MAX,
                bytes => bytes.min(REQUEST_BYTES_MAX),
            },
        },
    );
    // The DNS server ignores the namespace, so it sees the same keys as a DNS server on a member.
    let _dns = dns
        .map(|dns| dns.serve(&guards, |prefix, out| follow::cluster(own, prefix.into(), out)))
        .transpose()?;
    let pages = Pages { proxy: proxy.clone(), pool, metrics: GrpcProxyMetrics::new() };
    let table = routes(Arc::new(pages), &options);
    let mut serving = Vec::new();
    let mut serve = |listener: Listener, port: Port, encryption| -> Result<(), String> {
        let options = listener_options(&options, encryption, guards.options(port, &budget));
        let (pages, grpc) = table.for_port(port);
        let served: Result<Serving, _> = listener.serve(pages, grpc, options);
        serving.push(served.map_err(|error| error.to_string())?);
        Ok(())
    };
    serve(listener, Port::Client, encryption.clone())?;
    if let Some((listener, secure)) = metrics {
        tracing::info!(address = options.metrics_addr, "gRPC proxy listening for metrics");
        let encryption = if secure { encryption } else { Encryption::Off };
        serve(listener, Port::Metrics, encryption)?;
        tracing::info!("gRPC proxy server metrics URL serving");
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

fn listener_options(
    options: &GrpcProxyOptions,
    encryption: Encryption,
    default: ListenerOptions,
) -> ListenerOptions {
    let given = |duration: Duration| (!duration.is_zero()).then_some(duration);
    ListenerOptions {
        encryption,
        max_concurrent_streams: match options.max_concurrent_streams {
            0 => u32::MAX,
            streams => streams,
        },
        keepalive_min_time: given(options.grpc_keepalive_min_time),
        keepalive_interval: given(options.grpc_keepalive_interval),
        keepalive_timeout: given(options.grpc_keepalive_timeout).unwrap_or(default.keepalive_timeout),
        ..default
    }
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
    let version =
        |name: &str, text: &str| Version::parse(text).map_err(|error| format!("{name} is invalid: {error}"));
    let mut tls = TlsOptions {
        version_min: version("tls-min-version", &options.tls_min_version)?.unwrap_or_default(),
        version_max: version("tls-max-version", &options.tls_max_version)?,
        cert_file: path(&options.cert_file),
        key_file: path(&options.key_file),
        trusted_ca_file: path(&options.trusted_ca_file),
        crl_file: path(&options.client_crl_file),
        cipher_suites: options.listen_cipher_suites.iter().filter(|name| !name.is_empty()).cloned().collect(),
        ..TlsOptions::default()
    };
    // Without a certificate the cipher suites are unused, so only the versions must be valid.
    if tls.cert_file.is_none() && !options.auto_tls {
        tls.cipher_suites.clear();
    }
    for warning in tls.check().map_err(|error| error.to_string())? {
        tracing::warn!("{warning}");
    }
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
    if options.insecure_skip_tls_verify {
        tracing::warn!("--insecure-skip-tls-verify was given, so the members' certificates are not verified");
    }
    let tls = TlsOptions {
        cert_file: path(&options.cert),
        key_file: path(&options.key),
        trusted_ca_file: path(&options.cacert),
        refuse_common_name: true,
        skip_verification: options.insecure_skip_tls_verify,
        ..TlsOptions::default()
    };
    Connector::open(&tls).map(Dialer::from).map_err(|error| error.to_string())
}

async fn endpoints(options: &GrpcProxyOptions) -> Result<Vec<String>, String> {
    let found =
        discovered(&options.discovery_srv, &options.discovery_srv_name, options.insecure_discovery).await?;
    if !found.is_empty() {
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
    metrics: GrpcProxyMetrics,
}

fn routes(pages: Arc<Pages>, options: &GrpcProxyOptions) -> RouteTable {
    let mut table = RouteTable::default();
    for (path, handler) in [
        ("/health", get(health)),
        ("/proxy/health", get(health)),
        ("/metrics", get(metrics)),
        ("/proxy/metrics", get(own_metrics)),
    ] {
        table.http(path, Policy::Public, Port::MONITORING, handler.with_state(pages.clone()));
    }
    if options.enable_pprof {
        profile::register(&mut table, Policy::Public);
    }
    let services = pages.metrics.layer().around(pages.proxy.routes());
    let services = if options.experimental_enable_grpc_logging { log_messages(services) } else { services };
    // As in etcd, the proxy serves the member list itself, with the addresses of proxies.
    let policy = |method| if method == Method::MemberList { Policy::Public } else { Policy::Forwarded };
    table.grpc(Method::ALL.iter().map(|method| (method.row().path, policy(*method))), Port::GRPC, services);
    table
}

async fn health(State(pages): State<Arc<Pages>>) -> Response {
    let checked = pages.proxy.check_health().await;
    pages.metrics.checked(checked.is_ok());
    match checked {
        Ok(()) => r#"{"health":"true","reason":""}"#.into_response(),
        Err(reason) => {
            tracing::warn!(reason, "the proxy's health check failed");
            let reason = serde_json::Value::from(format!("GET ERROR:{reason}"));
            (StatusCode::SERVICE_UNAVAILABLE, format!(r#"{{"health":"false","reason":{reason}}}"#))
                .into_response()
        }
    }
}

fn text(body: String) -> Response {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], body).into_response()
}

async fn own_metrics(State(pages): State<Arc<Pages>>) -> Response {
    text(pages.proxy.metrics() + &pages.metrics.encode())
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
