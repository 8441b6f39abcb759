//! A gRPC proxy or a gateway in front of a cluster.

use cairn_checkers::page::Kind;
use cairn_harness::{Binary, Cluster, Process, Result, free_port, loopback_url};

use crate::report;

/// A running proxy. Dropping it kills the process.
#[derive(Debug)]
pub struct Proxy {
    /// The URL that clients connect to.
    pub url: String,
    /// The proxy's binary.
    pub binary: Binary,
    _process: Process,
}

impl Proxy {
    /// Starts a `grpc-proxy` or a `gateway` with additional `flags`. Does not wait until it serves clients.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(binary: &Binary, kind: &str, cluster: &Cluster, flags: &[&str]) -> Result<Self> {
        let port = free_port();
        let address = format!("127.0.0.1:{port}");
        let endpoints = cluster.client_urls().join(",").replace("http://", "");
        let args = [&[kind, "start", "--endpoints", &endpoints, "--listen-addr", &address], flags].concat();
        let process = Process::start(&binary.path, cluster.directory(), &format!("{kind}-{port}"), &args)?;
        let proxy = Self { url: loopback_url(port), binary: binary.clone(), _process: process };
        proxy.mark(Kind::Up, "starts");
        Ok(proxy)
    }

    /// Kills the proxy and records the fault.
    pub fn kill(self) {
        self.mark(Kind::Fault, "SIGKILL");
        self.mark(Kind::Down, "SIGKILL");
    }

    fn mark(&self, kind: Kind, text: &str) {
        report::mark(&self.url, &format!("{} proxy", self.binary.label()), kind, text);
    }
}
