//! The scenarios that need `etcd` on the `PATH`, root, or released Cairn binaries.

mod support;
mod testbed;

use std::num::NonZeroU16;
use std::path::PathBuf;

use cairn_harness::client::{prefix_range, retry};
use cairn_harness::{Binary, Cluster, programs};
use cairn_jepsen::scenario::{Accidents, BlockDamage, Check, Environment, Leasing, OddRequests, Upgrade};
use tokio::sync::RwLock;

use self::support::{TIMEOUT_MS, binary, check_running_cluster, passes};

/// A scenario that bounds a recovery time takes this lock exclusively. The other scenarios share the machine.
static MACHINE: RwLock<()> = RwLock::const_new(());

/// Returns the servers of all releases, newest first.
fn releases() -> Vec<PathBuf> {
    let paths = std::env::var_os("CAIRN_RELEASED_BINS").filter(|paths| !paths.is_empty());
    let paths = paths.expect("CAIRN_RELEASED_BINS must list released `cairn` binaries, separated by colons");
    std::env::split_paths(&paths).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_release_upgrades_and_downgrades_under_load() {
    let _exclusive = MACHINE.write().await;
    let old = releases().remove(0);
    let scenario =
        Upgrade { old, writers: 8, watchers: 3, leases: 3, fail_ms: TIMEOUT_MS, between: 200, seed: 6 };
    passes(scenario.run(&binary()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_cluster_compresses_only_after_the_command() {
    let _shared = MACHINE.read().await;
    let (old, value) = (releases().remove(0), "value".repeat(100_000));
    let mut cluster = Cluster::start(&old, 3, &[]).unwrap();
    let url = cluster.client_url(0);
    let ctl = |line: &str| {
        let mut command = programs::command(programs::cairnctl().unwrap());
        programs::run(command.args(["--endpoints", &url]).args(line.split(' '))).unwrap().into_result()
    };
    for index in 0..3 {
        assert!(ctl("compression enable").is_err());
        cluster.members[index].terminate().unwrap();
        cluster.members[index].binary = binary().path;
        cluster.members[index].start().unwrap();
        let client = cluster.client(index);
        retry("write a plain value", || client.put("key", &value)).await.unwrap();
    }
    assert!(ctl("compression status").unwrap().contains("off, 1.5 MB stored"));
    assert!(ctl("doctor").unwrap_or_else(|text| text).contains("cairnctl compression enable"));
    ctl("compression enable").unwrap();
    ctl("defrag").unwrap();
    let status = ctl("compression status").unwrap();
    assert!(status.contains(" kB stored, 1.5 MB plain"), "{status}");
    let hashes = ctl("endpoint hashkv --cluster").unwrap();
    let hashes = Vec::from_iter(hashes.lines().map(|line| line.split(", ").nth(1)));
    assert_eq!(hashes, [hashes[0]; 3]);

    cluster.kill_all();
    cluster.members[0].binary = old;
    cluster.members[0].spawn().unwrap().wait_for_log("a later release has written it").unwrap();
    cluster.kill_all();
    cluster.members[0].binary = binary().path;
    cluster.start_all().unwrap();
    assert_eq!(ctl("get key --print-value-only").unwrap().trim(), value);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_release_is_refused_as_a_peer_and_upgrades_as_a_whole() {
    let _shared = MACHINE.read().await;
    for old in &releases()[1..] {
        let mut cluster = Cluster::start(old, 3, &[]).unwrap();
        cluster.members[0].terminate().unwrap();
        cluster.members[0].binary = binary().path;
        cluster.members[0].spawn().unwrap().wait_for_log("upgrade all members to 0.5.0 first").unwrap();
        let client = cluster.client(1);
        retry("write without the upgraded member", || client.put("key", "old")).await.unwrap();

        cluster.kill_all();
        cluster.members.iter_mut().for_each(|member| member.binary = binary().path);
        cluster.start_all().unwrap();
        for client in cluster.clients() {
            let found = retry("read the key", || client.range(prefix_range("key"))).await.unwrap();
            assert_eq!(found.kvs[0].value, "old", "{}", old.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leasing_proxies_of_cairn_and_etcd_keep_keys_linearizable() {
    let _shared = MACHINE.read().await;
    let scenario = Leasing { clients: 6, keys: 4, operations: 2_000, seed: 9, alone: false };
    passes(scenario.run(&binary()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn odd_requests_leave_etcd_and_cairn_with_the_same_state() {
    let _shared = MACHINE.read().await;
    let releases = match std::env::var_os("CAIRN_ETCD_RELEASES") {
        Some(directories) => std::env::split_paths(&directories).map(|it| it.join("etcd")).collect(),
        None => vec![Binary::etcd().unwrap().path],
    };
    for etcd in releases {
        let scenario = OddRequests {
            etcd,
            requests: 2_000,
            seed: 1,
            concurrency: NonZeroU16::new(16).unwrap(),
            check_every: 1_000.try_into().unwrap(),
            check_from: None,
            no_auth: false,
            no_replay: false,
        };
        passes(scenario.run(&binary()).await);
    }
}

/// Mounts a tmpfs, which requires root.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_is_reported_and_loses_no_writes() {
    let _shared = MACHINE.read().await;
    let scenario = Environment { disk_mib: 160, written_mib: 80, checks: vec![Check::FullDisk] };
    passes(scenario.run(&binary()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_of_damaged_blocks_loses_no_writes() {
    let _shared = MACHINE.read().await;
    let scenario = BlockDamage { seed: 1, sample: Some(10), only: None, jobs: NonZeroU16::new(4).unwrap() };
    passes(scenario.run(&binary()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_accident_of_the_manual_has_its_way_back() {
    let _shared = MACHINE.read().await;
    let scenario = Accidents { etcd: None, only: None, jobs: NonZeroU16::new(6).unwrap(), seed: 1 };
    passes(scenario.run(&binary()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_etcd_cluster_passes_the_checks() {
    let _shared = MACHINE.read().await;
    check_running_cluster(&Binary::etcd().unwrap()).await;
}
