//! `--proxy on|readonly`: forwards every HTTP request to a member, mainly for the v2 API.
//!
//! The proxy fetches the member list from the peer ports, persists the peer URLs across restarts, and avoids
//! members that have recently failed or referred a request. As in etcd, gRPC is not forwarded; `gateway start` does that.
//! Request bodies are buffered so that they can be retried on another member, and responses are streamed.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{MethodRouter, any, get};
use cairn_client::Pool;
use cairn_client::advertised::cluster_at;
use cairn_client::dial::Dialer;
use cairn_client::follow;
use cairn_client::http1::{self, SendError, send_once};
use cairn_client::peers::fetch_members;
use cairn_client::referral::{self, Attempts};
use cairn_client::tls::{Connector, TlsOptions};
use cairn_core::types::ClusterId;
use cairn_datadir::data_dir::DataDir;
use cairn_net::admit::Policy;
use cairn_net::http::browsers::is_same_origin;
use cairn_net::routes::{Port, RouteTable};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use http_body_util::BodyExt as _;
use serde_json::json;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};
use tonic::transport::server::TcpConnectInfo;

use super::peers_file::PeersFile;
use crate::config::{Config, ProxyMode, parse_cluster};
use crate::discovery::Discovery;
use crate::dns::Dns;
use crate::guards::{Guards, Role};
use crate::metrics::ProxyMetrics;
use crate::ports;
use crate::sd_notify;
use crate::security::Security;
use crate::signals::Signals;

/// The request size limit, which is above what any member accepts.
const BODY_BYTES_MAX: usize = 64 << 20;
/// The timeout for fetching the member list.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time between two refreshes of the member list.
const REFRESH_PAUSE: Duration = Duration::from_millis(500);

/// The paths of health checks.
const PROBES: [&str; 3] = ["/health", "/livez", "/readyz"];

/// Headers that apply to a single connection and are not forwarded.
const HOP_BY_HOP: [&str; 9] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailers",
    "transfer-encoding",
    "upgrade",
];

/// A member's client URL.
#[derive(Clone, Debug)]
struct Endpoint {
    url: String,
    failed_until: Option<Instant>,
}

#[derive(Debug)]
struct Proxy {
    endpoints: Mutex<Vec<Endpoint>>,
    turn: AtomicUsize,
    /// One permit for each connection to a member. An HTTP/2 client can have many requests in progress.
    upstream: Arc<Semaphore>,
    readonly: bool,
    dial_timeout: Duration,
    read_timeout: Duration,
    failure_wait: Duration,
    dialer: Dialer,
    /// Notified when an endpoint fails, because the member list may be out of date.
    outdated: Notify,
    /// A gRPC client for the same members, which the DNS server uses.
    pool: Pool,
    metrics: ProxyMetrics,
}

/// Runs the proxy until it receives a signal, and returns the signal. `members` is the result of discovery,
/// if that has already run.
///
/// # Errors
/// The proxy cannot start.
pub(crate) async fn run(config: &Config, members: Option<String>) -> Result<i32, String> {
    tracing::info!("v2 API proxy starting");
    let dir = DataDir::new(&config.data_dir, None);
    let file = PeersFile::open(dir.root())?;
    let security = Security::open(config, &dir)?;
    let peer_urls = first_peers(config, &file, members).await?;
    tracing::info!("peer-urls" = peer_urls.join(","), "proxy using peer URLS");
    let dialer = client_dialer(config, &security)?;
    let pool = Pool::new(dialer.clone(), Vec::new());
    let dns = Dns::bind(&config.dns).map_err(|error| error.message)?;
    let guards = Guards::new(Role::Proxy, dns.is_some());
    let proxy = Arc::new(Proxy {
        endpoints: Mutex::default(),
        turn: AtomicUsize::new(0),
        upstream: Arc::new(Semaphore::new(guards.clients.count())),
        readonly: config.proxy.mode == ProxyMode::Readonly,
        dial_timeout: config.proxy.dial_timeout,
        read_timeout: config.proxy.read_timeout,
        failure_wait: config.proxy.failure_wait,
        dialer,
        outdated: Notify::new(),
        pool: pool.clone(),
        metrics: ProxyMetrics::default(),
    });
    let mut signals = Signals::new()?;
    let serving = ports::serve_pages(config, &security, &guards, &routes(&proxy))?;
    let pool = match &config.proxy.dns_user {
        Some((name, password)) => pool.logged_in(name.clone(), password.clone()),
        None => pool,
    };
    let _dns = dns
        .map(|dns| dns.serve(&guards, |prefix, out| follow::cluster(pool, prefix.into(), out)))
        .transpose()?;
    tokio::spawn(refresh(proxy, file, peer_urls, security.dialer.clone(), config.proxy.refresh_interval));
    sd_notify::ready();
    let signal = signals.next().await;
    futures::future::join_all(serving.into_iter().map(|serving| serving.shutdown(Duration::from_secs(2))))
        .await;
    Ok(signal)
}

/// Returns the peer URLs for the first fetch of the member list.
async fn first_peers(
    config: &Config,
    file: &PeersFile,
    members: Option<String>,
) -> Result<Vec<String>, String> {
    if let Some(urls) = file.read()? {
        if !config.discovery.url.is_empty() || !config.discovery.srv.is_empty() {
            tracing::warn!(
                "cluster-file" = %file.path().display(),
                "discovery ignored since the proxy has already been initialized; valid cluster file found"
            );
        }
        return Ok(urls);
    }
    let members = match members {
        Some(members) => members,
        None if !config.discovery.url.is_empty() => {
            let discovery =
                Discovery::new(&config.discovery.url, &config.discovery.proxy, Dialer::default())?;
            discovery.members().await.map_err(|error| error.to_string())?
        }
        None => config.initial_cluster.clone(),
    };
    let members =
        parse_cluster(&members).map_err(|error| format!("error setting up initial cluster: {error}"))?;
    Ok(members.iter().flat_map(|(_, urls)| urls.iter().map(ToString::to_string)).collect())
}

/// Builds the dialer for members' client ports. It uses the client TLS flags, or the peer TLS flags if there
/// are none.
fn client_dialer(config: &Config, security: &Security) -> Result<Dialer, String> {
    let options = &config.client_tls.options;
    if *options == TlsOptions::default() && !config.client_tls.auto {
        return Ok(security.dialer.clone());
    }
    let options = TlsOptions { skip_verification: config.client_tls.auto, ..options.clone() };
    Connector::open(&options).map(Dialer::from).map_err(|error| error.to_string())
}

/// Keeps the endpoints up to date.
async fn refresh(
    proxy: Arc<Proxy>,
    file: PeersFile,
    mut peers: Vec<String>,
    dialer: Dialer,
    period: Duration,
) {
    let (given, mut cluster) = (peers.clone(), None);
    loop {
        let mut fetched = fetch_members(&dialer, &peers, FETCH_TIMEOUT).await;
        // An advertised peer URL may lead to another cluster. Only the initial URLs may change the cluster
        // ID. They are also the way back from an outdated list.
        let is_usable = fetched.as_ref().is_ok_and(|(found, _)| cluster.is_none_or(|known| known == *found));
        if !is_usable && (fetched.is_ok() || peers != given) {
            fetched = fetch_members(&dialer, &given, FETCH_TIMEOUT).await;
        }
        match fetched {
            Ok((id, members)) => {
                let is_first = cluster.replace(id).is_none();
                let clients = members.iter().flat_map(|member| member.client_urls.iter().cloned()).collect();
                proxy.replace(id, without_other_clusters(&proxy.dialer, id, clients).await);
                let mut found: Vec<String> =
                    members.into_iter().flat_map(|member| member.peer_urls).collect();
                found.sort();
                if found != peers {
                    tracing::info!(from = peers.join(","), to = found.join(","), "proxy updated peer URLs");
                }
                if (is_first || found != peers)
                    && let Err(error) = file.write(&found)
                {
                    tracing::warn!(error, "proxy failed to write cluster file");
                }
                peers = found;
            }
            Err(error) => {
                let reasons = error.reasons.join("; ");
                tracing::warn!(reasons, "failed to get cluster from remote peers");
            }
        }
        let pause = REFRESH_PAUSE.min(period);
        sleep(pause).await;
        if !proxy.lock().is_empty() {
            let _ = timeout(period - pause, proxy.outdated.notified()).await;
        }
    }
}

/// Removes the URLs that report another cluster ID. A URL that reports no ID is kept, because it may serve
/// HTTP only.
async fn without_other_clusters(dialer: &Dialer, cluster: ClusterId, urls: Vec<String>) -> Vec<String> {
    let checks = urls.into_iter().map(|url| async move {
        let is_other = cluster_at(dialer, &url).await.is_ok_and(|found| found != cluster);
        if is_other {
            tracing::warn!(url, "ignored an advertised URL that belongs to another cluster");
        }
        (!is_other).then_some(url)
    });
    futures::future::join_all(checks).await.into_iter().flatten().collect()
}

impl Proxy {
    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Endpoint>> {
        self.endpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn replace(&self, cluster: ClusterId, urls: Vec<String>) {
        self.pool.learn(cluster, &urls);
        let mut endpoints = self.lock();
        let known = |url: &String| endpoints.iter().find(|endpoint| endpoint.url == *url).cloned();
        let new = urls
            .iter()
            .map(|url| known(url).unwrap_or_else(|| Endpoint { url: url.clone(), failed_until: None }));
        *endpoints = new.collect();
    }

    /// Returns the endpoints in the order to try them: round-robin, with recently failed endpoints last.
    fn choices(&self, now: Instant) -> Vec<String> {
        let mut endpoints = self.lock().clone();
        if !endpoints.is_empty() {
            let turn = self.turn.fetch_add(1, Relaxed) % endpoints.len();
            endpoints.rotate_left(turn);
        }
        endpoints.sort_by_key(|endpoint| endpoint.failed_until.is_some_and(|until| until > now));
        endpoints.into_iter().map(|endpoint| endpoint.url).collect()
    }

    fn failed(&self, url: &str) {
        let until = Instant::now() + self.failure_wait;
        for endpoint in self.lock().iter_mut().filter(|endpoint| endpoint.url == url) {
            endpoint.failed_until = Some(until);
        }
        self.outdated.notify_one();
    }

    async fn send_request(&self, request: http1::Request) -> Result<http1::Reply, SendError> {
        let request = request.connect_timeout(self.dial_timeout);
        let future = send_once(&self.dialer, &request);
        if self.read_timeout.is_zero() {
            return future.await;
        }
        timeout(self.read_timeout, future).await.unwrap_or_else(|_| Err(SendError::timed_out()))
    }
}

fn error_response(status: StatusCode, text: &str) -> Response {
    let mut response =
        Response::new(Body::from(json!({ "message": format!("httpproxy: {text}") }).to_string()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn page(kind: &'static str, text: String) -> Response {
    let mut response = Response::new(Body::from(text));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    HOP_BY_HOP.iter().for_each(|name| {
        headers.remove(*name);
    });
}

/// Builds the routes. Members trust the proxy's certificate, so the metrics port forwards only health checks.
fn routes(proxy: &Arc<Proxy>) -> RouteTable {
    let mut table = RouteTable::default();
    let mut add = |path, policy, ports, handler: MethodRouter<Arc<Proxy>>| {
        table.http(path, policy, ports, handler.with_state(proxy.clone()));
    };
    add("/metrics", Policy::Public, Port::MONITORING, any(metrics));
    add("/v2/config/local/proxy", Policy::Public, Port::HTTP, any(list_endpoints));
    for path in PROBES {
        add(path, Policy::Forwarded, &[Port::Metrics], get(forward));
    }
    for path in ["/", "/{*path}"] {
        add(path, Policy::Forwarded, Port::HTTP, any(forward_within_limit));
    }
    table
}

async fn metrics(State(proxy): State<Arc<Proxy>>) -> Response {
    page("text/plain; version=0.0.4; charset=utf-8", proxy.metrics.encode())
}

async fn list_endpoints(State(proxy): State<Arc<Proxy>>) -> Response {
    let endpoints: Vec<String> = proxy.lock().iter().map(|endpoint| endpoint.url.clone()).collect();
    page("application/json", json!({ "endpoints": endpoints }).to_string())
}

/// Forwards a client's request, if the limit on open files has room for its connection to a member.
async fn forward_within_limit(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let Ok(permit) = proxy.upstream.clone().try_acquire_owned() else {
        return error_response(StatusCode::SERVICE_UNAVAILABLE, "too many requests");
    };
    // Unlike `map_frame`, `map_err` keeps the body's length.
    let hold = move |error| {
        let _permit = &permit;
        error
    };
    forward(State(proxy), request).await.map(|body| Body::new(body.map_err(hold)))
}

/// Forwards one request.
async fn forward(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let is_own_page = is_same_origin(&request);
    let (head, body) = request.into_parts();
    if proxy.readonly && head.method != Method::GET {
        return error_response(StatusCode::NOT_IMPLEMENTED, "this proxy is read-only");
    }
    proxy.metrics.request(&head.method);
    let Ok(body) = to_bytes(body, BODY_BYTES_MAX).await else {
        return error_response(StatusCode::PAYLOAD_TOO_LARGE, "the request body is too large or truncated");
    };
    let mut headers = head.headers;
    remove_hop_by_hop(&mut headers);
    headers.remove(header::CONTENT_LENGTH);
    // The listener has checked this origin, which would be a foreign one at a member.
    if is_own_page {
        headers.remove(header::ORIGIN);
    }
    if let Some(client) = head.extensions.get::<TcpConnectInfo>().and_then(|info| info.remote_addr) {
        let before = headers.get("x-forwarded-for").and_then(|value| value.to_str().ok());
        let chain =
            before.map_or_else(|| client.ip().to_string(), |before| format!("{before}, {}", client.ip()));
        if let Ok(chain) = HeaderValue::from_str(&chain) {
            headers.insert("x-forwarded-for", chain);
        }
    }
    // This header stops a member from treating the proxy's certificate as the client's identity.
    headers.entry("x-forwarded-for").or_insert(HeaderValue::from_static("unknown"));
    let endpoints = proxy.choices(Instant::now());
    if endpoints.is_empty() {
        proxy.metrics.dropped(&head.method, "zero_endpoints");
        return error_response(StatusCode::SERVICE_UNAVAILABLE, "zero endpoints currently available");
    }
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let started = Instant::now();
    let is_probe = PROBES.contains(&head.uri.path());
    let mut attempts = Attempts::new(&endpoints, referral::TIMEOUT);
    let mut last_reply = None;
    while let Some((endpoint, has_alternative)) = attempts.next().await {
        referral::declare_alternative(&mut headers, has_alternative);
        let url = format!("{}{path}", endpoint.trim_end_matches('/'));
        let request =
            http1::Request::new(head.method.as_str(), &url).headers(headers.clone()).content(body.clone());
        match proxy.send_request(request).await {
            Ok(reply) => {
                let reply = last_reply.insert(reply);
                // The proxy is healthy if any member is.
                if is_probe && reply.status() == StatusCode::SERVICE_UNAVAILABLE {
                    continue;
                }
                let Some(mode) = referral::http_mode(reply.status(), reply.headers()) else { break };
                tracing::debug!(endpoint, mode, "a member referred a request");
                proxy.failed(endpoint);
                attempts.record_referral(endpoint);
            }
            Err(error) => {
                tracing::warn!(endpoint, %error, "failed to direct a request");
                proxy.metrics.dropped(&head.method, "failed_sending_request");
                proxy.failed(endpoint);
                // Do not retry a write that the member may have executed. Only the client knows whether that
                // is safe.
                if error.sent && !matches!(head.method, Method::GET | Method::HEAD) {
                    // An earlier referral would tell the client that the write was not executed.
                    last_reply = None;
                    break;
                }
            }
        }
    }
    if let Some(reply) = last_reply {
        proxy.metrics.handled(&head.method, reply.status(), started.elapsed());
        let (mut head, body) = reply.into_response().into_parts();
        remove_hop_by_hop(&mut head.headers);
        return Response::from_parts(head, Body::new(body));
    }
    proxy.metrics.dropped(&head.method, "failed_getting_response");
    error_response(
        StatusCode::BAD_GATEWAY,
        &format!("unable to get response from {} endpoint(s)", endpoints.len()),
    )
}
