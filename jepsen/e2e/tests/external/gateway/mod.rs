//! Cairn's JSON gateway compared with etcd's, over HTTP and WebSocket.

mod clients;

mod paths;

mod websocket;

use std::sync::LazyLock;

use cairn_e2e::ctl::run;
use cairn_harness::programs;
use regex::Regex;

/// Matches the fields that differ between clusters (IDs, terms and sizes), and fields that etcd 3.4 lacks.
static CLUSTER_SPECIFIC: LazyLock<Regex> = LazyLock::new(|| {
    let ids = "cluster_id|member_id|raft_term|memberID|leader|raftTerm|raftIndex|raftAppliedIndex|dbSize|dbSizeInUse";
    let newer = "version|storageVersion|dbSizeQuota|downgradeInfo|authRevision";
    Regex::new(&format!(r#""({ids}|{newer})":("[^"]*"|\{{[^}}]*\}}),?"#)).unwrap()
});

/// Returns a response without the fields that differ between clusters.
fn comparable(response: &str) -> String {
    CLUSTER_SPECIFIC
        .replace_all(response, "")
        .replace(",}", "}")
        .replace("\"header\":{},", "")
        .replace("\"header\":{}", "")
}

fn curl(args: &[&str]) -> String {
    run(programs::command("curl").args(["-sN", "--max-time", "10"]).args(args)).stdout
}
