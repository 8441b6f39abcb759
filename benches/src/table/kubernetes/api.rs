//! A kube-apiserver on the loopback address, and its clients.

use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::dial::Dialer;
use cairn_client::http1::{Connection, Reply};
use cairn_harness::{Deadline, Process, TIMEOUT, free_port, programs};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request};
use http_body_util::Full;
use serde_json::Value;

use crate::error::BenchError;
use crate::testbed::Testbed;

const FLAGS: [&str; 8] = [
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    "--external-hostname=127.0.0.1",
    // The reconciler refuses to publish a loopback address.
    "--endpoint-reconciler-type=none",
    "--service-cluster-ip-range=127.96.0.0/24",
    "--authorization-mode=RBAC",
    // No controller creates the accounts.
    "--disable-admission-plugins=ServiceAccount",
    "--profiling=false",
];

/// A running API server. Dropping it kills the process.
pub(super) struct ApiServer {
    process: Process,
    url: String,
    dialer: Dialer,
    token: String,
}

impl ApiServer {
    /// Starts the server and waits until it is ready. It uses the testbed's client certificate for all purposes.
    pub(super) async fn start(
        program: &Path,
        testbed: &Testbed,
        compaction_interval: Duration,
    ) -> Result<Self, BenchError> {
        let (directory, port) = (testbed.cluster.directory(), free_port());
        let url = format!("https://127.0.0.1:{port}");
        let token = RandomState::new().hash_one(port).to_string();
        let tokens = directory.join("tokens.csv");
        std::fs::write(&tokens, format!("{token},load,load,system:masters\n"))
            .map_err(BenchError::io("writing the token"))?;
        let [ca, cert, key] = testbed.access.tls_files().expect("the members use TLS");
        let files = [
            ("--etcd-cafile", ca),
            ("--etcd-certfile", cert),
            ("--etcd-keyfile", key),
            ("--tls-cert-file", cert),
            ("--tls-private-key-file", key),
            ("--service-account-key-file", cert),
            ("--service-account-signing-key-file", key),
            ("--token-auth-file", &tokens),
        ];
        let mut command = programs::command(program);
        command.args(FLAGS).args(files.map(|(flag, path)| format!("{flag}={}", path.display())));
        command.args(["--secure-port", &port.to_string(), "--service-account-issuer", &url]);
        command.args(["--etcd-servers", &testbed.cluster.client_urls().join(",")]);
        command.arg(format!("--etcd-compaction-interval={}ms", compaction_interval.as_millis()));
        let process = Process::spawn(&mut command, &directory.join("kube-apiserver.log"))?;
        let dialer = testbed.access.open(&url).await?.dialer;
        let mut server = Self { process, url, dialer, token };
        server.wait_for("/readyz").await?;
        server.wait_for("/api/v1/namespaces/kube-node-lease").await?;
        Ok(server)
    }

    pub(super) async fn connect(&self) -> Result<Client, BenchError> {
        let connection = Connection::open(&self.dialer, &self.url).await.map_err(failed)?;
        Ok(Client { connection, authorization: format!("Bearer {}", self.token) })
    }

    pub(super) async fn metrics(&self) -> Result<String, BenchError> {
        let page = self.get("/metrics").await?;
        String::from_utf8(page).map_err(failed)
    }

    pub(super) async fn get(&self, path: &str) -> Result<Vec<u8>, BenchError> {
        let mut client = self.connect().await?;
        let mut reply = client.send(Method::GET, path, None).await?;
        reply.read(usize::MAX).await.map_err(failed)
    }

    async fn wait_for(&mut self, path: &str) -> Result<(), BenchError> {
        let deadline = Deadline::after(TIMEOUT);
        while let Err(reason) = self.get(path).await {
            self.process.check_running()?;
            // Frequent handshakes would slow the start down.
            tokio::time::sleep(Duration::from_millis(200)).await;
            let paused = deadline.pause_async("the API server").await;
            paused.map_err(|error| error.with(reason).with(self.process.log_tail()))?;
        }
        Ok(())
    }
}

/// One HTTP/1.1 connection. A response without a status of success is an error.
pub(super) struct Client {
    connection: Connection<Full<Bytes>>,
    authorization: String,
}

impl Client {
    /// Sends a request, and reads and discards the response.
    pub(super) async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<(), BenchError> {
        let mut reply = self.send(method, path, body).await?;
        while reply.part().await.map_err(failed)?.is_some() {}
        Ok(())
    }

    async fn send(&mut self, method: Method, path: &str, body: Option<Value>) -> Result<Reply, BenchError> {
        let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let request = Request::builder().method(method).uri(path);
        let request = request.header(AUTHORIZATION, &self.authorization).header(CONTENT_TYPE, kind);
        let request = request.body(Full::from(body)).expect("the paths and the token are plain text");
        let mut reply = self.connection.send(request).await.map_err(failed)?;
        if reply.status() < 300 {
            return Ok(reply);
        }
        let text = reply.read(usize::MAX).await.map_err(failed)?;
        Err(failed(format!("{path}: status {}: {}", reply.status(), String::from_utf8_lossy(&text))))
    }
}

fn failed(error: impl std::fmt::Display) -> BenchError {
    BenchError::Failed(format!("kube-apiserver: {error}"))
}
