//! Announces the refusals that have no line in the log, so that the member's report can count them.
//!
//! Invariant: no reason quotes the client, because any user may read the reasons.

use std::net::SocketAddr;

use cairn_client::observed;
use cairn_core::api::WatchResponse;
use cairn_core::error::Error;
use tonic::{Code, Status};

use crate::fair::Source;

/// The paths of the HTTP APIs that a member may lack, because of its flags or because etcd has dropped them.
const HTTP_APIS: [&str; 4] = ["/v2/", "/v3/", "/v3alpha/", "/v3beta/"];

/// Announces the error of a call, unless the call was cancelled, has timed out, or has found the member unavailable.
pub(crate) fn call(status: &Status, remote: Option<SocketAddr>) {
    let code = status.code();
    if matches!(code, Code::Ok | Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable) {
        return;
    }
    let error = match Error::from_message(status.message()) {
        Error::Other(text) if text.starts_with("grpc: received message") => {
            Error::RequestTooLarge.to_string()
        }
        Error::Other(_) => format!("an error with the code {code:?}"),
        known => known.to_string(),
    };
    request(&error, remote);
}

/// Announces a watcher that the member cancels with an error. Returns whether `response` is such a cancellation.
pub(crate) fn watcher(response: &WatchResponse) -> bool {
    if !response.canceled {
        return false;
    }
    let error = match Error::from_message(response.cancel_reason.rsplit("desc = ").next().unwrap_or_default())
    {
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

/// Returns the prefix of the HTTP API to which `path` belongs.
pub(crate) fn http_api(path: &str) -> Option<&'static str> {
    HTTP_APIS.into_iter().find(|prefix| path.starts_with(prefix))
}
