//! Servers and clients shared by the access control tests.

use cairn_e2e::ctl::ctl;
use cairn_e2e::servers::Side;
use cairn_harness::{Cluster, Ports, grpc, loopback_url};
use serde_json::Value;
use tonic::transport::Channel;

use crate::json::json_request;

/// Starts a single member.
pub(super) fn start(flags: &[&str]) -> (Cluster, Ports) {
    let flags = [&["--bcrypt-cost=4"], flags].concat();
    let ports = Ports::free();
    (Side::Cairn.start_on(&[ports], &flags), ports)
}

/// Enables authentication with the users `root` and `nobody`. The user `nobody` has no role.
pub(super) fn enable_auth(cluster: &Cluster) {
    for line in ["user add root:pw", "user add nobody:pw", "auth enable"] {
        ctl(&cluster.client_url(0), line);
    }
}

pub(super) async fn connect(port: u16) -> Channel {
    grpc::connect(&loopback_url(port)).await.unwrap()
}

/// Returns the status and the first part of the body. `credentials` is a token, `name:password`, or empty.
pub(super) async fn http(
    port: u16,
    method: &str,
    path: &str,
    credentials: &str,
    body: &Value,
) -> (u16, String) {
    let request = json_request(&loopback_url(port), method, path, credentials, &body.to_string());
    let response = cairn_harness::http::send_streaming(&request).await;
    let response = response.unwrap_or_else(|error| panic!("{method} {path}: {error}"));
    (response.status, response.text())
}
