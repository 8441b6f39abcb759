//! Starts clusters, proxies and other server processes, and reads their logs.

use std::path::{Path, PathBuf};

use cairn_harness::{Cluster, Ports, Process, free_port, loopback_url, programs};
use serde_json::Value;

use crate::script::split;

/// One of the two server implementations that the tests compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The reference: the etcd on the `PATH`.
    Etcd,
    /// The server under test.
    Cairn,
}

impl Side {
    /// Both sides, in the order in which comparisons run them.
    pub const BOTH: [Self; 2] = [Self::Etcd, Self::Cairn];

    /// Returns the server binary.
    pub fn binary(self) -> PathBuf {
        let binary = match self {
            Self::Etcd => programs::etcd(),
            Self::Cairn => programs::cairn(),
        };
        binary.expect("the server binary is available")
    }

    /// Starts a cluster of `size` members and waits until all are healthy.
    pub fn start(self, size: usize, flags: &[&str]) -> Cluster {
        self.start_on(&Ports::for_members(size), flags)
    }

    /// Like [`Self::start`], on the given ports.
    pub fn start_on(self, ports: &[Ports], flags: &[&str]) -> Cluster {
        Cluster::start_on(&self.binary(), ports, flags).expect("the cluster starts")
    }

    /// Starts the server binary in `directory` with the arguments in `line`. Its log is `NAME.log`.
    pub fn spawn(self, directory: &Path, name: &str, line: &str) -> Process {
        let mut command = programs::command(self.binary());
        command.args(split(line)).current_dir(directory);
        Process::spawn(&mut command, &directory.join(format!("{name}.log"))).expect("the process starts")
    }

    /// Starts a gRPC proxy in front of a cluster's first member, and waits until it is healthy.
    pub fn grpc_proxy(self, cluster: &Cluster, name: &str, flags: &[&str]) -> Proxy {
        let (port, member) = (free_port(), cluster.members[0].ports.client);
        let (address, url) = (format!("127.0.0.1:{port}"), loopback_url(port));
        let line = format!(
            "grpc-proxy start --endpoints=127.0.0.1:{member} --listen-addr={address} \
             --advertise-client-url={address} {}",
            flags.join(" ")
        );
        let mut process = self.spawn(cluster.directory(), name, &line);
        process.wait_healthy(&url).expect("the proxy starts");
        Proxy { process, port, address, url }
    }
}

/// A running gRPC proxy. Dropping it kills the process.
#[derive(Debug)]
pub struct Proxy {
    /// The proxy's process.
    pub process: Process,
    /// The client port.
    pub port: u16,
    /// The client address, as `127.0.0.1:PORT`.
    pub address: String,
    /// The client URL.
    pub url: String,
}

/// Starts Cairn in `directory`, configured only by `ETCD_*` variables, as service files do. The names in `variables`
/// omit that prefix.
pub fn spawn_with_variables(directory: &Path, variables: &[(&str, &str)]) -> Process {
    let name = variables.iter().find(|(name, _)| *name == "NAME").map_or("default", |(_, value)| value);
    let mut command = programs::command(Side::Cairn.binary());
    command
        .current_dir(directory)
        .envs(variables.iter().map(|(name, value)| (format!("ETCD_{name}"), value)));
    Process::spawn(&mut command, &directory.join(format!("{name}.log"))).expect("the server starts")
}

/// Waits until a member logs that it is ready. Unlike a health check, this needs no client certificate.
pub fn await_ready(process: &mut Process) {
    process.wait_for_log("ready to serve client requests").expect("the member becomes ready");
}

/// Returns the JSON log lines that contain `message`.
pub fn logged(process: &Process, message: &str) -> Vec<Value> {
    let log = process.log();
    log.lines()
        .filter(|line| line.contains(message))
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

/// Waits for the log line with this `index` among those that contain `message`.
pub fn await_logged(process: &mut Process, message: &str, index: usize) -> Value {
    let line = process.wait_for(message, |process| logged(process, message).into_iter().nth(index));
    line.expect("the message is logged")
}
