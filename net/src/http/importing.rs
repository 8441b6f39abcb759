//! The responses of a member that is importing etcd's files. The member is alive, but not ready.

use axum::extract::Query;
use axum::response::Response;
use axum::routing::{MethodRouter, any};
use http::StatusCode;
use serde_json::json;

use crate::admit::Policy;
use crate::http_response::{JSON, TEXT, plain_text, respond};
use crate::routes::{Port, RouteTable};

const REASON: &str = "the member is importing etcd's data";

/// Builds the routes of the client and metrics ports.
pub fn routes() -> RouteTable {
    let mut table = RouteTable::default();
    let mut add =
        |path: &str, handler: MethodRouter| table.http(path, Policy::Public, Port::MONITORING, handler);
    for path in ["/livez", "/livez/serializable_read"] {
        add(path, any(async || plain_text(StatusCode::OK, "ok")));
    }
    add("/health", any(health));
    add("/{*other}", any(unavailable));
    table
}

async fn health(Query(pairs): Query<Vec<(String, String)>>) -> Response {
    // Liveness probes use the serializable check.
    if pairs.iter().any(|(name, value)| name == "serializable" && value == "true") {
        return respond(StatusCode::OK, TEXT, r#"{"health":"true","reason":""}"#);
    }
    plain_text(StatusCode::SERVICE_UNAVAILABLE, &json!({ "health": "false", "reason": REASON }).to_string())
}

/// Responds as the JSON gateway does, whose clients then try another member.
async fn unavailable() -> Response {
    let body = json!({ "error": REASON, "code": tonic::Code::Unavailable as i32, "message": REASON });
    respond(StatusCode::SERVICE_UNAVAILABLE, JSON, body.to_string())
}
