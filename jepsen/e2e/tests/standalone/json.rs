//! HTTP requests with a JSON body.

use cairn_harness::http::{self, Request, Response};

/// Builds a request. `credentials` is a token, `name:password`, or empty.
pub(crate) fn json_request(url: &str, method: &str, path: &str, credentials: &str, body: &str) -> Request {
    let request = Request::new(method, &format!("{url}{path}")).body("application/json", body.to_owned());
    match credentials {
        "" => request,
        _ if credentials.contains(':') => request.basic_auth(credentials),
        token => request.header(::http::header::AUTHORIZATION, token),
    }
}

/// Sends a [`json_request`] and reads the whole response.
pub(crate) fn send_json(url: &str, method: &str, path: &str, credentials: &str, body: &str) -> Response {
    http::send(&json_request(url, method, path, credentials, body)).unwrap()
}
