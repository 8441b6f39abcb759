//! The status page at `/ui`.
//!
//! The page consists of plain JavaScript modules in `server/ui`, which `assets` compiles in. It reads and
//! writes keys through the JSON gateway, and has its own endpoints only for the cluster's status (`cluster`)
//! and for browsing keys (`keys`).
//!
//! Invariant: the page's requests are admitted like those of any other client, and nothing runs here while no
//! page is open.

mod assets;
mod cluster;
mod keys;
mod latency;
mod report;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::response::Response;
use axum::routing::{get, post};
use cairn_core::node::Status;
use cairn_core::node::condition::Limit;
use cairn_net::admit::{ClientHandle, Login, Policy};
use cairn_net::http_response::{JSON, json_error, private_json, respond};
use cairn_net::routes::{Port, RouteTable};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{StatusCode, Uri};
use tokio::sync::{Semaphore, watch};

pub(crate) use self::cluster::ClusterView;
pub(crate) use self::report::report;
use crate::config::Config;
use crate::metrics::Metrics;
use crate::views::StoreViews;

pub(crate) const PATH: &str = "/ui";

/// Returns whether a `GET` of `uri` only describes the member, so that a member without a quorum may serve it.
pub(crate) fn is_status(uri: &Uri) -> bool {
    let is_page = uri.path().strip_prefix(PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    is_page || uri.path_and_query().is_some_and(|path| cairn_diagnosis::is_path(path.as_str()))
}

/// The state of the status page's routes.
#[derive(Clone)]
pub(crate) struct Ui {
    /// `--ui-writable`.
    writable: bool,
    /// Describes the cluster as this member sees it, in JSON.
    cluster: Arc<dyn Fn() -> BoxFuture<'static, Arc<str>> + Send + Sync>,
    /// Describes only this member, for a caller whose login it cannot check. The argument adds links to the others.
    outline: Arc<dyn Fn(bool) -> serde_json::Value + Send + Sync>,
    /// Returns the status of a shadow, or `None` for any other member.
    shadow: Arc<dyn Fn() -> Option<serde_json::Value> + Send + Sync>,
    views: StoreViews,
    /// Has one permit, so that only one request scans keys at a time.
    scan: Arc<Semaphore>,
}

impl Ui {
    /// Creates the status page; `None` if it is disabled.
    pub(crate) fn new(
        config: &Config,
        cluster: Arc<ClusterView>,
        status: &watch::Receiver<Status>,
        metrics: &Arc<Metrics>,
        views: StoreViews,
    ) -> Option<Self> {
        config.enable_ui.then(|| Self {
            writable: config.ui_writable,
            outline: {
                let cluster = cluster.clone();
                Arc::new(move |has_links| cluster.outline(has_links))
            },
            cluster: Arc::new(move || {
                let cluster = cluster.clone();
                async move { cluster.describe().await }.boxed()
            }),
            shadow: {
                let (status, metrics) = (status.clone(), metrics.clone());
                Arc::new(move || status.borrow().is_limited(Limit::Shadow).then(|| metrics.shadow_report()))
            },
            views,
            scan: Arc::new(Semaphore::new(1)),
        })
    }

    /// Registers the page's routes. The page needs the JSON gateway.
    pub(crate) fn register(self, table: &mut RouteTable) {
        for (path, handler) in
            [("", get(assets::index)), ("/", get(assets::index)), ("/{file}", get(assets::file))]
        {
            table.http(&format!("{PATH}{path}"), Policy::Public, Port::HTTP, handler);
        }
        let ui = Arc::new(self);
        for (path, policy, handler) in [
            ("/api/status", Policy::Anybody, get(status)),
            ("/api/groups", Policy::Keys, post(keys::groups)),
            ("/api/changes", Policy::Keys, post(keys::changes)),
        ] {
            table.http(&format!("{PATH}{path}"), policy, Port::HTTP, handler.with_state(ui.clone()));
        }
    }
}

/// Handles `/ui/api/status`, for any user and in every mode of the member.
async fn status(State(ui): State<Arc<Ui>>, Extension(client): Extension<ClientHandle>) -> Response {
    // A shadow serves no logins, and its page names no key and no user.
    if let Some(shadow) = (ui.shadow)() {
        return respond(StatusCode::OK, JSON, serde_json::json!({ "shadow": shadow }).to_string());
    }
    let (name, description) = match client.check_login("GET /ui/api/status").await {
        Ok(Login::Accepted) => ("cluster", (ui.cluster)().await),
        // The names of the members are withheld if the cluster is known to have users.
        Ok(login) => ("outline", (ui.outline)(login == Login::UsersUnknown).to_string().into()),
        Err(error) => return json_error(error),
    };
    private_json(format!("{{\"writable\":{},\"{name}\":{description}}}", ui.writable))
}
