//! The same `etcdctl` scripts run against etcd and Cairn, and must give equal output, errors and exit codes.
//!
//! Each test is one script, which [`cairn_e2e::transcript`] runs and compares. Set `CAIRN_TRANSCRIPT_SHOW=1`
//! and pass `--nocapture` to print etcd's transcript.

mod auth;
mod cairnctl;
mod cluster;
mod concurrency;
mod kv;
mod lease;
mod maintenance;
mod txn;
mod watch;

use cairn_e2e::ctl::output;
use cairn_e2e::script::{ctl, script};
use cairn_e2e::servers::Side;
use cairn_e2e::transcript::{expect_equal, ports, run_script};

/// The modules whose scripts also run through proxies.
const PROXIED: [&str; 7] =
    ["kv::", "txn::", "lease::", "watch::", "concurrency::", "auth::", "maintenance::"];
/// The exceptions. etcd's proxy has its own limit for large values, `etcdctl` panics behind it on an empty
/// range, and the remaining tests do not use proxies.
const NOT_PROXIED: [&str; 3] = ["put_too_large", "watch_errors", "cairnctl"];

/// Runs the scripts again through each server's gRPC proxy.
#[test]
fn through_proxies() {
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    command.env("CAIRN_TRANSCRIPT_PROXIED", "1").args(PROXIED.map(|module| format!("transcripts::{module}")));
    command.env(cairn_harness::NESTED_VARIABLE, "1").arg("--test-threads=2");
    let report = output(command.args(NOT_PROXIED.iter().flat_map(|name| ["--skip", name])));
    assert!(!report.contains("running 0 tests"), "{report}");
}

/// Tests the comparison itself: it must find a write that only one side receives.
#[test]
#[should_panic(expected = "1 of 3 steps differ")]
fn a_write_on_one_side_is_detected() {
    let side = Side::Etcd;
    let original = script("original", vec![ctl("put a 1").silent(), ctl("get a"), ctl("get b")]);
    let mut modified = original.clone();
    modified.steps.insert(0, ctl("put b 1").silent());
    let ports = ports(&original);
    expect_equal(
        &original,
        &run_script(side, &original, &ports, true),
        &run_script(side, &modified, &ports, true),
    );
}
