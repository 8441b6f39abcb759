//! Single requests to the API server, through `kubectl proxy` on its default port.

use cairn_harness::http::{self, Request};
use serde_json::Value;

pub(crate) fn get(path: &str) -> Result<Value, String> {
    send("GET", path, &Value::Null)
}

pub(super) fn send(method: &str, path: &str, body: &Value) -> Result<Value, String> {
    let mut request = Request::new(method, &format!("http://127.0.0.1:8001{path}"));
    if !body.is_null() {
        let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        request = request.body(kind, body.to_string());
    }
    let response = http::send(&request).map_err(|error| error.to_string())?;
    if response.status >= 300 {
        return Err(format!("{method} {path}: status {}: {}", response.status, response.text()));
    }
    serde_json::from_slice(&response.body).map_err(|error| error.to_string())
}

/// Returns the elements of a list that may be absent.
pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns a string that may be absent.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
