//! The HTTP APIs that are served next to gRPC.
//!
//! - [`client_port`]: health, version and metrics, and the registration of the two APIs below.
//! - [`gateway`]: the JSON gateway to the v3 API.
//! - [`v2`]: the v2 API.
//! - [`peer_port`]: the member list for joining members.
//!
//! Responses match etcd's byte for byte, because existing tools parse them.

pub(crate) mod admit;
mod body;
pub mod client_port;
pub mod gateway;
mod log_level;
mod origin;
pub mod peer_port;
#[cfg(test)]
mod tests;
pub mod ui;
pub mod v2;

use axum::body::Body;
use axum::response::Response;
use http::{HeaderName, HeaderValue, Method, StatusCode, header};
use serde::Serialize;

/// The etcd release whose API is served.
pub const ETCD_VERSION: &str = "3.7.1";
/// The cluster version that is reported until the members have agreed on a version.
const NOT_DECIDED: &str = "not_decided";
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const JSON: HeaderValue = HeaderValue::from_static("application/json");

#[derive(Serialize)]
struct Versions<'a> {
    etcdserver: &'a str,
    etcdcluster: &'a str,
    storage: &'a str,
    /// Identifies the server as Cairn. etcd's clients ignore unknown fields.
    cairn: &'a str,
}

fn respond(status: StatusCode, content_type: HeaderValue, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// Builds an error response in the format of Go's `http.Error`.
fn error(status: StatusCode, text: &str) -> Response {
    let mut response = respond(status, TEXT, format!("{text}\n"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

pub(crate) async fn not_found() -> Response {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

/// Returns a 405 response unless the method is GET, or HEAD with `head`.
fn refuse_method(method: &Method, head: bool) -> Option<Response> {
    if method == Method::GET || (head && method == Method::HEAD) {
        return None;
    }
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(HeaderName::from_static("allow"), HeaderValue::from_static("GET"));
    Some(response)
}

fn version(cluster_version: &str) -> Response {
    let cluster = if cluster_version.is_empty() { NOT_DECIDED } else { cluster_version };
    let versions = Versions {
        etcdserver: ETCD_VERSION,
        etcdcluster: cluster,
        storage: cluster_version,
        cairn: env!("CARGO_PKG_VERSION"),
    };
    respond(StatusCode::OK, JSON, serde_json::to_string(&versions).expect("strings become JSON"))
}
