//! The client port's HTTP routes.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::{MethodRouter, any};
use futures::future::BoxFuture;
use http::{HeaderValue, Method, StatusCode, header};
use tower::ServiceExt as _;

use super::browsers::{host_name, is_listed, request_host};
use super::probes::{self, HealthCheck, Probes};
use super::v2::{self, V2Http};
use super::{log_level, version};
use crate::admit::{Admission, Policy};
use crate::http_response::{RESOURCE_POLICY, error, not_found, reject_method, respond};
use crate::routes::{Encrypted, Port, RouteTable};

const METRICS_TYPE: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
const JSON_UTF8: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");

/// A function that renders the metrics.
pub type Scraper = Arc<dyn Fn() -> BoxFuture<'static, String> + Send + Sync>;

/// The configuration and dependencies of the client port's HTTP routes.
#[derive(Clone)]
pub struct ClientHttp {
    /// Access to the member.
    pub admission: Admission,
    /// Renders `/metrics`.
    pub metrics: Scraper,
    /// Renders `/debug/vars`.
    pub vars: Arc<dyn Fn() -> String + Send + Sync>,
    /// Changes the log level. Returns false if the level is unknown.
    pub set_log_level: fn(&str) -> bool,
    /// Called with the result of every health check.
    pub on_health_check: Arc<dyn Fn(HealthCheck) + Send + Sync>,
    /// The timeout of a health probe. etcd uses 5 s plus two election timeouts.
    pub probe_timeout: Duration,
    /// `--cors`: the other origins whose pages may read the responses. `*` allows all.
    pub cors: Vec<String>,
    /// `--host-whitelist`: the accepted `Host` names without TLS. An empty list or `*` accepts all.
    pub host_whitelist: Vec<String>,
    /// etcd's v2 API.
    pub v2: V2Http,
    /// The JSON gateway, if it is enabled.
    pub gateway: Option<Router>,
    /// The path of the member's own web page, if it has one. The caller registers the page's routes.
    pub page: Option<&'static str>,
}

impl std::fmt::Debug for ClientHttp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientHttp").finish_non_exhaustive()
    }
}

/// Builds the HTTP routes of the client and metrics ports.
pub fn routes(state: ClientHttp) -> RouteTable {
    let mut table = monitoring_routes(state.clone());
    let change_level = any(log_level::change).with_state(state.set_log_level);
    table.http("/config/local/log", Policy::Root, Port::HTTP, change_level);
    v2::register(&mut table, state.v2.clone());
    let gateway = any(gateway).with_state(Arc::new(state));
    for path in crate::wire::gateway::paths() {
        table.http(&path, Policy::Forwarded, Port::HTTP, gateway.clone());
    }
    table
}

/// Builds the routes that give no access to the data: metrics, versions and probes.
fn monitoring_routes(state: ClientHttp) -> RouteTable {
    let state = Arc::new(state);
    let mut table = RouteTable::new(state.admission.clone());
    let mut add = |path: &str, ports, handler: MethodRouter<Arc<ClientHttp>>| {
        table.http(path, Policy::Public, ports, handler.with_state(state.clone()));
    };
    add("/metrics", Port::MONITORING, any(metrics));
    add("/version", Port::HTTP, any(versions));
    add("/debug/vars", Port::HTTP, any(debug_vars));
    let (admission, on_result) = (state.admission.clone(), state.on_health_check.clone());
    probes::register(&mut table, Probes { admission, on_result, timeout: state.probe_timeout });
    table.wrap(Port::CLIENT, move |router| router.layer(from_fn_with_state(state.clone(), guard)));
    table
}

/// Rejects unknown hosts, and adds the CORS headers, in etcd's order.
async fn guard(State(state): State<Arc<ClientHttp>>, request: Request, next: Next) -> Response {
    let below_page = state.page.and_then(|page| request.uri().path().strip_prefix(page));
    let origin = match state.check_host(&request) {
        // The member's own page is never shared with other origins.
        Ok(origin) => {
            origin.filter(|_| !below_page.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
        }
        Err(refusal) => return *refusal,
    };
    let mut response = match *request.method() {
        Method::OPTIONS => Response::default(),
        _ => next.run(request).await,
    };
    if let Some(origin) = origin.filter(|_| !response.headers().contains_key(RESOURCE_POLICY)) {
        let headers = response.headers_mut();
        headers.insert(
            header::ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
        );
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            HeaderValue::from_static("accept, content-type, authorization"),
        );
    }
    response
}

async fn gateway(State(state): State<Arc<ClientHttp>>, request: Request) -> Response {
    match &state.gateway {
        Some(gateway) => match gateway.clone().oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        },
        None => not_found().await,
    }
}

async fn metrics(State(state): State<Arc<ClientHttp>>) -> Response {
    respond(StatusCode::OK, METRICS_TYPE, (state.metrics)().await)
}

async fn debug_vars(State(state): State<Arc<ClientHttp>>) -> Response {
    respond(StatusCode::OK, JSON_UTF8, (state.vars)())
}

async fn versions(State(state): State<Arc<ClientHttp>>, method: Method) -> Response {
    if let Some(refusal) = reject_method(&method, "GET") {
        return refusal;
    }
    let cluster_version = state.admission.status().borrow().serving_view().cluster_version.clone();
    version(&cluster_version)
}

impl ClientHttp {
    /// Rejects a host that is not in the whitelist. Otherwise returns the origin to allow, if any.
    fn check_host(&self, request: &Request) -> Result<Option<HeaderValue>, Box<Response>> {
        let host = host_name(request_host(request));
        let listed = |list: &[String], name: &str| list.iter().any(|entry| entry == "*" || entry == name);
        // The whitelist prevents DNS rebinding. With TLS, the browser's check of the certificate does that.
        let is_plain = request.extensions().get::<Encrypted>().is_none();
        if is_plain && !self.host_whitelist.is_empty() && !listed(&self.host_whitelist, host) {
            tracing::warn!(host, "rejected a request whose Host is not in the whitelist");
            let text = format!("The host name {host:?} is not accepted here: add it to --host-whitelist.");
            return Err(Box::new(error(StatusCode::MISDIRECTED_REQUEST, &text)));
        }
        if listed(&self.cors, "*") {
            return Ok(Some(HeaderValue::from_static("*")));
        }
        let origin = request.headers().get(header::ORIGIN);
        Ok(origin.filter(|origin| origin.to_str().is_ok_and(|origin| is_listed(&self.cors, origin))).cloned())
    }
}
