//! The same `etcdctl` scripts against etcd and against our server: equal output, errors and exit codes.
//!
//! Each test is one script, which is data; `cairn_e2e::transcript` plays and compares it. Set
//! `CAIRN_TRANSCRIPT_SHOW=1` (with `--nocapture`) to read what etcd says.

mod auth;
mod cairnctl;
mod cluster;
mod concurrency;
mod kv;
mod lease;
mod maintenance;
mod txn;
mod watch;

use std::process::Command;

use cairn_e2e::script::{ctl, script};
use cairn_e2e::transcript::{expect_equal, play, ports};

/// What is played through proxies.
const PROXIED: [&str; 7] =
    ["kv::", "txn::", "lease::", "watch::", "concurrency::", "auth::", "maintenance::"];
/// What is not: etcd's proxy has a limit of its own for large values, `etcdctl` panics behind it on a range that is empty,
/// and the others compare no proxies.
const NOT_PROXIED: [&str; 4] = ["put_too_large", "watch_errors", "check_perf", "cairnctl"];

/// The scripts hold through the gRPC proxy of each side too.
#[test]
fn through_proxies() {
    let mut command = Command::new(std::env::current_exe().expect("it runs"));
    command.env("CAIRN_TRANSCRIPT_PROXIED", "1").args(PROXIED);
    command.args(NOT_PROXIED.iter().flat_map(|name| ["--skip", name]));
    let output = command.output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

/// The test of the test: one write that only one side gets is found.
#[test]
#[should_panic(expected = "1 of 3 steps differ")]
fn a_planted_write_is_found() {
    let side = cairn_e2e::process::Side::Etcd;
    let honest = script("honest", vec![ctl("put a 1").silent(), ctl("get a"), ctl("get b")]);
    let mut planted = honest.clone();
    planted.steps.insert(0, ctl("put b 1").silent());
    let ports = ports(&honest);
    expect_equal(&honest, &play(side, &honest, &ports, true), &play(side, &planted, &ports, true));
}
