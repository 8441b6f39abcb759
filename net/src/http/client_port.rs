//! The client port's HTTP routes.
//!
//! `/health` and the read checks of `/livez` and `/readyz` perform a real read, so "healthy" means that a
//! client's request would succeed.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::{MethodRouter, any};
use cairn_core::api::AlarmKind;
use http::{HeaderValue, Method, StatusCode, header};
use serde::Serialize;
use tower::ServiceExt as _;

use super::origin::{WebPage, host_name, request_host};
use super::v2::{self, V2Http};
use super::{log_level, version};
use crate::admission::{Admission, Policy};
use crate::handle::MemberStatus;
use crate::http_response::{TEXT, error, not_found, reject_method, respond};
use crate::routes::{Port, RouteTable};

const METRICS_TYPE: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
const JSON_UTF8: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");
const SERIALIZABLE_READ: &str = "serializable_read";
const LINEARIZABLE_READ: &str = "linearizable_read";
const DATA_CORRUPTION: &str = "data_corruption";
const NON_LEARNER: &str = "non_learner";

/// A probe's name and its checks.
type Probe = (&'static str, &'static [&'static str]);
const LIVEZ: Probe = ("livez", &[SERIALIZABLE_READ]);
const READYZ: Probe = ("readyz", &[DATA_CORRUPTION, SERIALIZABLE_READ, LINEARIZABLE_READ, NON_LEARNER]);

/// The result of a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthCheck {
    /// `/health` as a whole.
    Health {
        /// Whether the member is healthy.
        healthy: bool,
    },
    /// One check of `/livez` or `/readyz`.
    Named {
        /// `livez` or `readyz`.
        kind: &'static str,
        /// The name of the check.
        name: &'static str,
        /// Whether the check passed.
        healthy: bool,
    },
}

/// The configuration and dependencies of the client port's HTTP routes.
#[derive(Clone)]
pub struct ClientHttp {
    /// Access to the member.
    pub admission: Admission,
    /// Renders `/metrics`.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// Renders `/debug/vars`.
    pub vars: Arc<dyn Fn() -> String + Send + Sync>,
    /// Changes the log level. Returns false if the level is unknown.
    pub set_log_level: fn(&str) -> bool,
    /// Called with the result of every health check.
    pub on_health_check: Arc<dyn Fn(HealthCheck) + Send + Sync>,
    /// The timeout of a health probe. etcd uses 5 s plus two election timeouts.
    pub probe_timeout: Duration,
    /// `--cors`: the allowed origins. An empty list or `*` allows all.
    pub cors: Vec<String>,
    /// `--host-whitelist`: the accepted `Host` names. An empty list or `*` accepts all.
    pub host_whitelist: Vec<String>,
    /// etcd's v2 API.
    pub v2: V2Http,
    /// The JSON gateway, if it is enabled.
    pub gateway: Option<Router>,
    /// The member's own web page, if it has one. The caller registers the page's routes.
    pub page: Option<WebPage>,
}

impl std::fmt::Debug for ClientHttp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientHttp").finish_non_exhaustive()
    }
}

/// Builds the HTTP routes of the client and metrics ports.
pub fn routes(state: ClientHttp) -> RouteTable {
    let state = Arc::new(state);
    let mut table = RouteTable::new(state.admission.clone());
    let mut add = |path: &str, policy, ports, handler: MethodRouter<Arc<ClientHttp>>| {
        table.http(path, policy, ports, handler.with_state(state.clone()));
    };
    add("/metrics", Policy::Public, Port::MONITORING, any(metrics));
    add("/health", Policy::Public, Port::MONITORING, any(health));
    add("/livez", Policy::Public, Port::MONITORING, any(livez));
    add("/readyz", Policy::Public, Port::MONITORING, any(readyz));
    add("/livez/{check}", Policy::Public, Port::MONITORING, any(live_check));
    add("/readyz/{check}", Policy::Public, Port::MONITORING, any(ready_check));
    add("/version", Policy::Public, Port::HTTP, any(versions));
    add("/debug/vars", Policy::Public, Port::HTTP, any(debug_vars));
    add(
        "/config/local/log",
        Policy::Root,
        Port::HTTP,
        any(log_level::change).with_state(state.set_log_level),
    );
    for path in super::gateway::paths() {
        add(&path, Policy::Forwarded, Port::HTTP, any(gateway));
    }
    v2::register(&mut table, state.v2.clone());
    table.wrap(Port::HTTP, move |router| router.layer(from_fn_with_state(state.clone(), guard)));
    table
}

/// Rejects unknown hosts and foreign origins, and adds the CORS headers, in etcd's order.
async fn guard(State(state): State<Arc<ClientHttp>>, request: Request, next: Next) -> Response {
    let page = state.page.as_ref();
    let origin = match state.check_host(&request) {
        // The member's own page is never shared with other origins.
        Ok(origin) => origin.filter(|_| !page.is_some_and(|page| page.contains(request.uri().path()))),
        Err(refusal) => return *refusal,
    };
    if page.is_some_and(|page| page.rejects(&request, &state.cors, &state.host_whitelist)) {
        return error(StatusCode::FORBIDDEN, "This origin is not allowed: add it to --cors.");
    }
    let mut response = match *request.method() {
        Method::OPTIONS => Response::default(),
        _ => next.run(request).await,
    };
    if let Some(origin) = origin {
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
    respond(StatusCode::OK, METRICS_TYPE, (state.metrics)())
}

async fn debug_vars(State(state): State<Arc<ClientHttp>>) -> Response {
    respond(StatusCode::OK, JSON_UTF8, (state.vars)())
}

async fn versions(State(state): State<Arc<ClientHttp>>, method: Method) -> Response {
    if let Some(refusal) = reject_method(&method, "GET") {
        return refusal;
    }
    let cluster_version = state.admission.status().borrow().cluster_version.clone();
    version(&cluster_version)
}

type Pairs = Query<Vec<(String, String)>>;

fn query_values<'a>(pairs: &'a Pairs, name: &'a str) -> impl Iterator<Item = &'a str> {
    pairs.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
}

#[derive(Serialize)]
struct Health<'a> {
    health: &'a str,
    reason: &'a str,
}

async fn health(State(state): State<Arc<ClientHttp>>, method: Method, pairs: Pairs) -> Response {
    if let Some(refusal) = reject_method(&method, "GET") {
        return refusal;
    }
    let serializable = query_values(&pairs, "serializable").next() == Some("true");
    let excluded: Vec<&str> = query_values(&pairs, "exclude").collect();
    let reason = state.unhealthy_reason(serializable, &excluded).await;
    (state.on_health_check)(HealthCheck::Health { healthy: reason.is_none() });
    let body = match &reason {
        None => Health { health: "true", reason: "" },
        Some(reason) => Health { health: "false", reason },
    };
    let status = if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    respond(status, TEXT, serde_json::to_string(&body).expect("strings always serialize to JSON"))
}

fn alarm_name(kind: AlarmKind) -> &'static str {
    match kind {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    }
}

impl ClientHttp {
    fn status(&self) -> MemberStatus {
        self.admission.status().borrow().clone()
    }

    /// Rejects a host that is not in the whitelist. Otherwise returns the origin to allow, if any.
    fn check_host(&self, request: &Request) -> Result<Option<HeaderValue>, Box<Response>> {
        let host = host_name(request_host(request));
        let listed = |list: &[String], name: &str| list.iter().any(|entry| entry == "*" || entry == name);
        if !self.host_whitelist.is_empty() && !listed(&self.host_whitelist, host) {
            tracing::warn!(host, "rejected a request whose Host is not in the whitelist");
            let text = format!("The host name {host:?} is not accepted here: add it to --host-whitelist.");
            return Err(Box::new(error(StatusCode::MISDIRECTED_REQUEST, &text)));
        }
        if self.cors.is_empty() || listed(&self.cors, "*") {
            return Ok(Some(HeaderValue::from_static("*")));
        }
        let origin = request.headers().get(header::ORIGIN);
        Ok(origin.filter(|origin| origin.to_str().is_ok_and(|origin| listed(&self.cors, origin))).cloned())
    }

    /// Returns why the member is unhealthy, with etcd's message.
    async fn unhealthy_reason(&self, serializable: bool, excluded: &[&str]) -> Option<Cow<'static, str>> {
        let status = self.status();
        let alarm = status.alarms.iter().map(|alarm| alarm_name(alarm.alarm));
        if let Some(name) = alarm.into_iter().find(|name| !excluded.contains(name)) {
            return Some(format!("ALARM {name}").into());
        }
        if status.leader == 0 && !serializable {
            return Some("RAFT NO LEADER".into());
        }
        self.read(serializable).await.err().map(|error| format!("RANGE ERROR:{error}").into())
    }

    /// Reads one key, which need not exist. The read bypasses permission checks, so it works with
    /// authentication on.
    async fn read(&self, serializable: bool) -> Result<(), String> {
        // Before the switch, a migration target is live but not ready. Liveness probes use the serializable
        // read.
        if !serializable && self.status().is_migrating {
            return Err(cairn_core::error::Error::Migrating.to_string());
        }
        let probe = self.admission.probe(serializable, self.probe_timeout);
        match tokio::time::timeout(self.probe_timeout, probe).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("context deadline exceeded".to_owned()),
        }
    }

    async fn check(&self, name: &str) -> Result<(), String> {
        match name {
            SERIALIZABLE_READ => self.read(true).await,
            LINEARIZABLE_READ => self.read(false).await,
            DATA_CORRUPTION => {
                let corrupt = self.status().alarms.iter().any(|alarm| alarm.alarm == AlarmKind::Corrupt);
                if corrupt { Err("alarm activated: CORRUPT".to_owned()) } else { Ok(()) }
            }
            NON_LEARNER if self.status().is_learner => Err("not supported for learner".to_owned()),
            _ => Ok(()),
        }
    }

    /// Runs `checks` and reports the results in the format of etcd and Kubernetes.
    async fn checks(
        &self,
        probe: Probe,
        checks: &[&'static str],
        method: &Method,
        pairs: &Pairs,
    ) -> Response {
        if let Some(refusal) = reject_method(method, "GET") {
            return refusal;
        }
        let excluded: Vec<&str> = query_values(pairs, "exclude").collect();
        let mut lines = String::new();
        let mut failed = false;
        for name in checks {
            if excluded.contains(name) {
                lines.push_str(&format!("[+]{name} excluded: ok\n"));
                continue;
            }
            let result = self.check(name).await;
            (self.on_health_check)(HealthCheck::Named { kind: probe.0, name, healthy: result.is_ok() });
            match result {
                Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
                Err(reason) => {
                    failed = true;
                    lines.push_str(&format!("[-]{name} failed: {reason}\n"));
                }
            }
        }
        for name in excluded.iter().filter(|name| !checks.contains(name)) {
            lines
                .push_str(&format!("warn: some health checks cannot be excluded: no matches for {name:?}\n"));
        }
        if failed {
            return error(StatusCode::SERVICE_UNAVAILABLE, lines.trim_end());
        }
        let verbose = query_values(pairs, "verbose").next().is_some();
        respond(StatusCode::OK, TEXT, if verbose { lines + "ok\n" } else { "ok\n".to_owned() })
    }

    async fn one_check(&self, probe: Probe, name: &str, method: &Method, pairs: &Pairs) -> Response {
        match probe.1.iter().find(|known| **known == name) {
            Some(name) => self.checks(probe, &[*name], method, pairs).await,
            None => not_found().await,
        }
    }
}

async fn livez(State(state): State<Arc<ClientHttp>>, method: Method, pairs: Pairs) -> Response {
    state.checks(LIVEZ, LIVEZ.1, &method, &pairs).await
}

async fn readyz(State(state): State<Arc<ClientHttp>>, method: Method, pairs: Pairs) -> Response {
    state.checks(READYZ, READYZ.1, &method, &pairs).await
}

async fn live_check(
    State(state): State<Arc<ClientHttp>>,
    Path(name): Path<String>,
    method: Method,
    pairs: Pairs,
) -> Response {
    state.one_check(LIVEZ, &name, &method, &pairs).await
}

async fn ready_check(
    State(state): State<Arc<ClientHttp>>,
    Path(name): Path<String>,
    method: Method,
    pairs: Pairs,
) -> Response {
    state.one_check(READYZ, &name, &method, &pairs).await
}
