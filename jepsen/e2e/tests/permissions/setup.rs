//! Members and clients for the tests of admission.

use std::time::{Duration, Instant};

use cairn_client::dial::Dialer;
use cairn_client::http1::{Request, send_once};
use cairn_e2e::process::{Cluster, POLL_INTERVAL, Ports, Side};
use serde_json::Value;
use tonic::transport::Channel;

use super::ctl;

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a single member.
pub(super) fn start(flags: &[&str]) -> (Cluster, Ports) {
    let flags: Vec<String> = ["--bcrypt-cost=4"].iter().chain(flags).map(ToString::to_string).collect();
    let ports = Ports::free();
    (Cluster::start(Side::Ours, &[ports], &flags), ports)
}

/// Enables authentication with the users `root` and `nobody`, who has no role.
pub(super) fn enable_auth(cluster: &Cluster) {
    for line in ["user add root:pw", "user add nobody:pw", "auth enable"] {
        ctl(cluster, line);
    }
}

pub(super) async fn connect(port: u16) -> Channel {
    Channel::from_shared(format!("http://127.0.0.1:{port}")).unwrap().connect().await.unwrap()
}

/// Returns the status and the first part of the body. `credentials` is a token, `name:password`, or empty.
pub(super) async fn http(
    port: u16,
    method: &str,
    path: &str,
    credentials: &str,
    body: &Value,
) -> (u16, String) {
    let request = Request::new(method, &format!("http://127.0.0.1:{port}{path}"));
    let request = match credentials {
        "" => request,
        _ if credentials.contains(':') => request.basic_auth(credentials),
        token => request.header(http::header::AUTHORIZATION, token),
    };
    let request = request.body("application/json", body.to_string());
    let exchange = async {
        let mut reply = send_once(&Dialer::default(), &request).await.unwrap();
        let part = reply.part().await.unwrap().unwrap_or_default();
        (reply.status(), String::from_utf8_lossy(&part).into_owned())
    };
    tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|_| panic!("{method} {path} timed out"))
}

/// Polls until `find` returns something.
pub(super) fn eventually<T>(what: &str, find: impl Fn() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}
