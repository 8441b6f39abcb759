//! Announces the refusals that have no line in the log, so that the member's report can count them.
//!
//! Invariant: no reason quotes the client, because any user may read the reasons.

use std::net::SocketAddr;

use cairn_client::method::Method;
use cairn_client::observed;
use cairn_core::api::WatchResponse;
use cairn_core::error::Error;
use tonic::{Code, Status};

use crate::fair::Source;

/// The paths of the HTTP APIs that a member may lack, because of its flags or because etcd has dropped them.
const HTTP_APIS: [&str; 4] = ["/v2/", "/v3/", "/v3alpha/", "/v3beta/"];

/// Announces the error of a call, unless the call was cancelled, has timed out, or has found the member unavailable.
pub(crate) fn call(status: &Status, remote: Option<SocketAddr>) {
    if !matches!(status.code(), Code::Ok | Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable) {
        request(&reason(status), remote);
    }
}

fn reason(status: &Status) -> String {
    match std::error::Error::source(status).and_then(|cause| cause.downcast_ref::<Error>()) {
        Some(error) if error.has_fixed_text() => error.to_string(),
        _ => format!("an error with the code {:?}", status.code()),
    }
}

/// Announces a watcher that the member cancels with an error. Returns whether `response` is such a cancellation.
pub(crate) fn watcher(response: &WatchResponse) -> bool {
    if !response.canceled {
        return false;
    }
    // A peer may have served the stream, and sends the reason as a client gets it.
    let error = match cairn_client::error::parse(&response.cancel_reason) {
        _ if response.compact_revision > 0 => Error::Compacted,
        Error::Other(_) => return false,
        known => known,
    };
    request(&error.to_string(), current_client());
    true
}

/// Returns the address of the client whose connection's task is running.
pub(crate) fn current_client() -> Option<SocketAddr> {
    let source = Source::current()?;
    Some((source.address()?, source.port()).into())
}

/// Announces a refused request.
pub(crate) fn request(error: &str, remote: Option<SocketAddr>) {
    let remote = remote.map(tracing::field::display);
    tracing::debug!(target: observed::REQUEST, { "remote-addr" = remote, error }, "refused a request");
}

/// Announces a connection that cannot work on a port of the kind `endpoint`.
pub(crate) fn connection(endpoint: &str, error: &str, remote: Option<SocketAddr>) {
    let remote = remote.map(tracing::field::display);
    if endpoint == "peer" {
        tracing::debug!(target: observed::PEER_PORT, { "remote-addr" = remote, error }, "refused a connection");
    } else {
        tracing::debug!(target: observed::CLIENT_PORT, { "remote-addr" = remote, error }, "refused a connection");
    }
}

/// Returns the reason for a request to an HTTP API that has found no route.
pub(crate) fn missing_route(path: &str) -> Option<String> {
    Some(match http_api(path)? {
        "/v3/" | "/v3beta/" if Method::of_json_path(path).is_none() => {
            "the JSON API has no such path".to_owned()
        }
        api => format!("the member does not serve the API at {api}"),
    })
}

/// Returns the prefix of the HTTP API to which `path` belongs.
pub(crate) fn http_api(path: &str) -> Option<&'static str> {
    HTTP_APIS.into_iter().find(|prefix| path.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert;

    #[test]
    fn a_reason_never_quotes_the_client() {
        assert_eq!(reason(&convert::status(Error::PermissionDenied)), "etcdserver: permission denied");
        for status in [convert::status(Error::Other("secret".to_owned())), Status::unknown("secret")] {
            assert_eq!(reason(&status), "an error with the code Unknown");
        }
    }

    #[test]
    fn a_mistyped_path_is_no_missing_api() {
        assert_eq!(missing_route("/v3/secret").unwrap(), "the JSON API has no such path");
        assert_eq!(missing_route("/v3/kv/put").unwrap(), "the member does not serve the API at /v3/");
        assert_eq!(missing_route("/favicon.ico"), None);
    }
}
