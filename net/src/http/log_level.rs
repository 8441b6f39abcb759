//! `PUT /config/local/log` changes the log level without a restart, as in etcd 3.4.

use axum::body::to_bytes;
use axum::extract::{Extension, Request, State};
use axum::response::Response;
use http::StatusCode;
use serde::Deserialize;

use crate::admit::ClientHandle;
use crate::http_response::{JSON, reject_method, respond};

const BODY_BYTES_MAX: usize = 1 << 16;

#[derive(Deserialize)]
struct Change {
    #[serde(default, alias = "level", rename = "Level")]
    level: String,
}

fn bad_request(text: &str) -> Response {
    respond(StatusCode::BAD_REQUEST, JSON, serde_json::json!({ "message": text }).to_string())
}

/// Sets the level that the body names.
pub(super) async fn change(
    State(set_level): State<fn(&str) -> bool>,
    Extension(client): Extension<ClientHandle>,
    request: Request,
) -> Response {
    if let Some(refusal) = reject_method(request.method(), "PUT") {
        return refusal;
    }
    let body = to_bytes(request.into_body(), BODY_BYTES_MAX).await.unwrap_or_default();
    let Ok(Change { level }) = serde_json::from_slice(&body) else { return bad_request("Invalid json body") };
    if !set_level(&level) {
        return bad_request(&format!("Invalid log level {level}"));
    }
    client.record("PUT /config/local/log", Some(format!("level {level}")), None);
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}
