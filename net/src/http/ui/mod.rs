//! The status page: its files, and the two things that it asks of no other route: how the cluster is, and what keys
//! there are.
//!
//! Its requests are admitted like those of any other client, and all changes go through the gateway. Nothing
//! here runs while nobody asks.

mod assets;
mod keys;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use axum::routing::{get, post};
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderValue, Request, StatusCode, header};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tower::ServiceExt as _;

use super::client_port::ClientHttp;
use crate::admission::Policy;
use crate::http_response::{JSON, error, respond};
use crate::routes::{Port, RouteTable};
use crate::services::Views;

/// What the page needs of the member.
#[derive(Clone)]
pub struct Ui {
    /// Whether the page offers to change keys.
    pub writable: bool,
    /// The names by which a page that may change keys is opened, beside addresses and `localhost`.
    pub hosts: Vec<String>,
    /// Describes the cluster as this member sees it, in JSON.
    pub cluster: Arc<dyn Fn() -> BoxFuture<'static, Arc<str>> + Send + Sync>,
    /// Reads the keys.
    pub views: Arc<dyn Views>,
    /// One permit: keys are counted for one page at a time.
    pub counting: Arc<Semaphore>,
}

/// Registers the routes below `/ui`.
pub(super) fn register(table: &mut RouteTable, state: &Arc<ClientHttp>) {
    for (path, policy, handler) in [
        ("/ui", Policy::Public, get(assets::index)),
        ("/ui/", Policy::Public, get(assets::index)),
        ("/ui/{file}", Policy::Public, get(assets::file)),
        ("/ui/api/status", Policy::Forwarded, get(status)),
        ("/ui/api/groups", Policy::Keys, post(keys::groups)),
        ("/ui/api/changes", Policy::Keys, post(keys::changes)),
    ] {
        table.http(path, policy, Port::HTTP, handler.with_state(state.clone()));
    }
}

async fn status(State(state): State<Arc<ClientHttp>>, head: Parts) -> Response {
    if let Err(refusal) = state.judge(&head, "/v3/maintenance/status", &json!({})).await {
        return *refusal;
    }
    let Some(ui) = &state.ui else { return super::not_found().await };
    let cluster = (ui.cluster)().await;
    let body = format!("{{\"writable\":{},\"cluster\":{cluster}}}", ui.writable);
    let mut response = respond(StatusCode::OK, JSON, body);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

impl ClientHttp {
    /// Asks the gateway on behalf of whoever sent `head`; its refusal, if it refuses.
    async fn judge(&self, head: &Parts, path: &str, document: &Value) -> Result<(), Box<Response>> {
        let Some(gateway) = &self.gateway else {
            return Err(Box::new(error(StatusCode::NOT_FOUND, "the gateway is turned off")));
        };
        let mut request =
            Request::post(path).body(Body::from(document.to_string())).expect("the path is a URL");
        *request.extensions_mut() = head.extensions.clone();
        if let Some(token) = head.headers.get(header::AUTHORIZATION) {
            request.headers_mut().insert(header::AUTHORIZATION, token.clone());
        }
        let response = match gateway.clone().oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        };
        if response.status().is_success() { Ok(()) } else { Err(Box::new(response)) }
    }
}
