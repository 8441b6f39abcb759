//! Tests that need `etcd` 3.5 or older on the `PATH`, `weed`, or root with writable cgroups, FUSE and loop devices.

use std::time::{Duration, Instant};

use cairn_benches::cold::Cold;
use cairn_benches::scenario::{LatencyBound, Lists};
use cairn_benches::steady::ArchivePoints;
use cairn_benches::table::Disk;
use cairn_harness::Binary;
use cairn_harness::programs::etcd;

use crate::checks::{MACHINE, check_http_loads, check_loads_with_credentials, compare_cairn, parse};

#[tokio::test(flavor = "multi_thread")]
async fn loads_run_over_http1_on_etcd() {
    let _machine = MACHINE.lock().await;
    check_http_loads(&etcd().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loads_run_with_certificates_and_with_users_on_etcd() {
    let _machine = MACHINE.lock().await;
    check_loads_with_credentials(&etcd().unwrap()).await;
}

/// The responses add up to twice the server's memory limit. Latency is not checked, because the machine is shared.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_lists_complete_within_a_memory_limit() {
    let _machine = MACHINE.lock().await;
    let scenario = Lists {
        clients: 20,
        keys: 10_000,
        value_bytes: 1024,
        memory_mib: 96,
        seconds_max: 300,
        p99_ratio_max: LatencyBound(None),
        alone: true,
    };
    println!("{}", scenario.run(&Binary::under_test().unwrap()).await.unwrap());
}

/// A load fails if an operation fails or an event is missing.
#[tokio::test(flavor = "multi_thread")]
async fn every_load_of_the_features_completes() {
    let _machine = MACHINE.lock().await;
    let table = compare_cairn("--rows features --percent 2").await;
    assert!(table.contains("gateway/list") && table.contains("store-3k/ctl-snapshot-restore"), "{table}");
}

/// The row fails if the updates escape the delay.
#[tokio::test(flavor = "multi_thread")]
async fn slow_syncs_delay_the_updates() {
    let _machine = MACHINE.lock().await;
    let table = compare_cairn("--rows sync-20ms --keys 5000 --compaction-interval 0.05").await;
    assert!(table.contains("linearizable get p99"), "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_counts_its_bytes_stalls_and_leaves_no_files() {
    const STALL: Duration = Duration::from_secs(1);
    const BYTES: u64 = 256 << 10;
    let _machine = MACHINE.lock().await;
    let directory = tempfile::tempdir().unwrap();
    let mut backing = Disk::create(directory.path(), directory.path()).await.unwrap();
    let disk = Disk::create(directory.path(), &backing.path).await.unwrap();
    let (mut written, mut synced, mut longest) =
        (disk.written_bytes().unwrap(), Instant::now(), Duration::ZERO);
    let freezing = tokio::spawn(async move { backing.freeze(STALL).await.map(|()| backing) });
    while !freezing.is_finished() {
        std::fs::write(disk.path.join("file"), vec![1; BYTES as usize]).unwrap();
        let before = std::mem::replace(&mut written, disk.written_bytes().unwrap());
        assert!(written >= before + BYTES, "from {before} to {written}");
        longest = longest.max(std::mem::replace(&mut synced, Instant::now()).elapsed());
    }
    assert!(longest.max(synced.elapsed()) >= STALL / 2, "{longest:?}");
    drop((disk, freezing.await.unwrap().unwrap()));
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

/// The loss is not checked, because the machine is shared.
#[tokio::test(flavor = "multi_thread")]
async fn archived_points_restore_after_leader_kills_and_an_outage() {
    let _machine = MACHINE.lock().await;
    let scenario: ArchivePoints =
        parse("--points 6 --keys 100 --rate 50 --compaction-interval 3 --loss-max 600");
    println!("{}", scenario.run(&Binary::under_test().unwrap()).await.unwrap());
}

/// Times are not checked, because the machine is shared.
#[tokio::test(flavor = "multi_thread")]
async fn cold_requests_reach_the_device_and_leave_no_files() {
    let _machine = MACHINE.lock().await;
    let directory = tempfile::tempdir().unwrap();
    let scenario = Cold {
        dir: Some(directory.path().to_owned()),
        ..parse("--members 1 --rounds 1 --clients 4 --keys 5000 --duration 0.5")
    };
    let figures = scenario.run(&Binary::under_test().unwrap()).await.unwrap();
    let reads = figures.all().iter().filter(|(name, _)| name.ends_with("reads per request"));
    let reads = reads.map(|(_, value)| value.split_whitespace().next().unwrap().parse::<f64>().unwrap());
    assert_eq!(reads.filter(|reads| *reads > 0.5).count(), 5, "{figures}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
