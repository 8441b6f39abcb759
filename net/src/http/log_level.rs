//! `PUT /config/local/log` changes the log level without a restart, as in etcd 3.4.

use std::sync::Arc;

use axum::body::to_bytes;
use axum::extract::{Extension, Request, State};
use axum::response::Response;
use http::{HeaderValue, Method, StatusCode, header};
use serde::Deserialize;

use super::client_port::ClientHttp;
use super::{JSON, error, respond};
use crate::admission::ClientHandle;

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
    State(state): State<Arc<ClientHttp>>,
    Extension(client): Extension<ClientHandle>,
    request: Request,
) -> Response {
    if request.method() != Method::PUT {
        let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("PUT"));
        return response;
    }
    let body = to_bytes(request.into_body(), BODY_BYTES_MAX).await.unwrap_or_default();
    let Ok(Change { level }) = serde_json::from_slice(&body) else { return bad_request("Invalid json body") };
    if !(state.set_log_level)(&level) {
        return bad_request(&format!("Invalid log level {level}"));
    }
    client.record("PUT /config/local/log", Some(format!("level {level}")), None);
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}
