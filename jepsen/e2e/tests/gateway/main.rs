//! The JSON gateway next to that of a real etcd: the same requests over HTTP and over a WebSocket, all kinds of
//! clients at once on one port, requests that cannot be served, and what the status page asks.

#![allow(clippy::unwrap_used, reason = "the whole program is a test")]

mod clients;
mod limits;
mod paths;
mod ui;
mod websocket;

use std::process::{Command, Stdio};
use std::sync::LazyLock;

use cairn_e2e::process::{Cluster, Ports, Side};
use regex::Regex;

/// What belongs to one cluster: ids, terms, sizes, and fields that etcd 3.4 does not have.
static OWN: LazyLock<Regex> = LazyLock::new(|| {
    let ids = "cluster_id|member_id|raft_term|memberID|leader|raftTerm|raftIndex|raftAppliedIndex|dbSize|dbSizeInUse";
    let newer = "version|storageVersion|dbSizeQuota|downgradeInfo|authRevision";
    Regex::new(&format!(r#""({ids}|{newer})":("[^"]*"|\{{[^}}]*\}}),?"#)).unwrap()
});

fn start(side: Side) -> Cluster {
    Cluster::start(side, &[Ports::free()], &[])
}

/// An answer without what only its own cluster has.
fn comparable(answer: &str) -> String {
    OWN.replace_all(answer, "").replace(",}", "}").replace("\"header\":{},", "").replace("\"header\":{}", "")
}

fn curl(args: &[&str]) -> String {
    let mut command = Command::new("curl");
    let output = command.args(["-sN", "--max-time", "10"]).args(args).stdin(Stdio::null()).output().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}
