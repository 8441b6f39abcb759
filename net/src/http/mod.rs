//! The HTTP APIs that are served next to gRPC.
//!
//! - [`client_port`]: version and metrics, and the registration of the probes, the JSON gateway and the v2 API.
//! - [`probes`]: `/health`, `/livez` and `/readyz`.
//! - [`importing`]: those probes while a takeover imports etcd's files.
//! - [`v2`]: the v2 API.
//! - [`peer_port`]: the member list for joining members.
//! - [`browsers`]: the web pages that may use any of these.
//!
//! Responses match etcd's byte for byte, because existing tools parse them.

pub mod browsers;
pub mod client_port;
pub mod importing;
mod log_level;
pub mod peer_port;
pub mod probes;
#[cfg(test)]
mod tests;
pub mod v2;

use axum::response::Response;
use http::StatusCode;
use serde::Serialize;

use crate::http_response::{JSON, respond};

/// The etcd release whose API is served.
pub const ETCD_VERSION: &str = "3.7.1";
/// The cluster version that is reported until the members have agreed on a version.
const NOT_DECIDED: &str = "not_decided";
/// The response of a member that has just joined, or whose database is being repaired, in place of an empty member list.
const NO_STATE: &str = "this member has no state yet: ask another";

#[derive(Serialize)]
struct Versions<'a> {
    etcdserver: &'a str,
    etcdcluster: &'a str,
    storage: &'a str,
    /// Identifies the server as Cairn. etcd's clients ignore unknown fields.
    cairn: &'a str,
}

/// Builds the response to `/version`. An empty cluster version is not decided yet.
pub fn version(cluster_version: &str) -> Response {
    let cluster = if cluster_version.is_empty() { NOT_DECIDED } else { cluster_version };
    let versions = Versions {
        etcdserver: ETCD_VERSION,
        etcdcluster: cluster,
        storage: cluster_version,
        cairn: env!("CARGO_PKG_VERSION"),
    };
    respond(StatusCode::OK, JSON, serde_json::to_string(&versions).expect("strings always serialize to JSON"))
}
