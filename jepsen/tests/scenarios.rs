//! Runs the scenarios with small sizes. Needs no other programs or privileges.
//!
//! These tests do not bound recovery times, because the machine may be busy. The README has commands that do.

mod histories;
mod support;

use std::path::Path;

use cairn_harness::{Cluster, TIMEOUT};
use cairn_jepsen::scenario::{Check, Environment, Leasing, Single, Upgrade, Watchers};
use cairn_jepsen::workload::{Plan, WRITER_PREFIX, Workloads};
use clap::Parser as _;

use self::support::{TIMEOUT_MS, binary, check_running_cluster, passes};

/// Defines a test for each command line of `single`.
macro_rules! single {
    ($($name:ident: $arguments:literal,)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            let line = format!("single {} --limit-ms {TIMEOUT_MS}", $arguments);
            passes(Single::parse_from(line.split(' ')).run(&binary()).await);
        }
    )*};
}

single! {
    killing_the_leader_loses_no_writes: "kill-leader --rounds 3 --writers 16 --between 300",
    killing_the_leader_behind_a_proxy_loses_no_writes: "kill-leader --rounds 3 --writers 8 --between 200 --seed 7 --proxy grpc-proxy",
    killing_the_leader_behind_a_gateway_loses_no_writes: "kill-leader --rounds 3 --writers 8 --between 200 --seed 8 --proxy gateway",
    killing_a_single_member_loses_no_writes: "kill-single --rounds 15",
    a_member_with_a_wiped_disk_rejoins: "wiped-disk --rounds 2 --between 1000",
    a_forced_new_cluster_keeps_all_writes_and_grows: "force-new --between 500",
    a_cluster_grows_and_shrinks_under_load: "grow-shrink --between 100",
    a_corrupt_log_is_repaired_from_other_members: "corrupt-log --rounds 3 --between 400",
    a_corrupt_database_is_repaired_from_other_members: "bit-flips --rounds 4 --between 10",
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leasing_proxy_leaves_keys_linearizable() {
    let scenario = Leasing { clients: 6, keys: 4, operations: 2_000, seed: 9, alone: true };
    passes(scenario.run(&binary()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_watchers_catch_up() {
    let scenario = Watchers {
        streams: 20,
        keys: 50,
        events: 5_000,
        value_bytes: 1_024,
        growth_mib: 256,
        compact: false,
    };
    passes(scenario.run(&binary(), Path::new(env!("CARGO_BIN_EXE_cairn-jepsen"))).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_watchers_catch_up_or_are_cancelled_after_a_compaction() {
    let scenario =
        Watchers { streams: 4, keys: 50, events: 10_000, value_bytes: 2_048, growth_mib: 256, compact: true };
    passes(scenario.run(&binary(), Path::new(env!("CARGO_BIN_EXE_cairn-jepsen"))).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_files_and_a_directory_in_use_are_reported() {
    let checks = vec![Check::DirectoryInUse, Check::CorruptLog, Check::CorruptDatabase];
    let scenario = Environment { disk_mib: 160, written_mib: 80, checks };
    passes(scenario.run(&binary()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_is_checked_and_reported() {
    check_running_cluster(&binary()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_no_writer_made_is_a_violation() {
    for (deletes, expected) in [(false, "no request wrote"), (true, "no request deleted")] {
        let cluster = Cluster::start(&binary().path, 1, &[]).unwrap();
        let plan = Plan { writers: 2, keys: 4, value_bytes: 0, pause_ms: 2, seed: 1 };
        let mut load = Workloads::start_writers(cluster.clients(), plan);
        load.wait_for_write().await.unwrap();
        let client = cluster.client(0).with_timeout(TIMEOUT);
        if deletes {
            client.delete_prefix(WRITER_PREFIX).await.or_fail("delete").unwrap();
        } else {
            client.put(WRITER_PREFIX, "foreign").await.or_fail("put").unwrap();
        }
        load.wait_for_write().await.unwrap();
        load.stop().await.unwrap();
        let error = load.check(&cluster.clients(), None).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_from_an_identical_binary_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let old = directory.path().join("old");
    std::os::unix::fs::symlink(binary().path, &old).unwrap();
    let scenario = Upgrade { old, writers: 1, watchers: 1, leases: 1, fail_ms: 6_000, between: 1, seed: 6 };
    let error = scenario.run(&binary()).await.unwrap_err();
    assert!(error.to_string().contains("identical"), "{error}");
}
