//! The scenarios that bound real times. They need root, `etcd`, Go and an idle host.
//!
//! Some faults are measured on etcd, whose known behaviour shows that each fault has its intended effect.

use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use cairn_harness::Binary;
use cairn_jepsen::scenario::{Case, HalfFailures, Sample, SickMember};
use tokio::sync::Mutex;

/// Serializes the tests.
static MACHINE: Mutex<()> = Mutex::const_new(());

#[tokio::test(flavor = "multi_thread")]
async fn the_go_client_does_not_notice_a_sample_of_sick_members() {
    let _machine = MACHINE.lock().await;
    let only = [
        "cut.follower.5",
        "disk-full.follower.3",
        "sync.leader.3",
        "reads-hang.follower.3",
        "repair.follower.3",
        "snapshot.follower.3",
    ];
    let scenario =
        SickMember { only: only.map(str::to_owned).into(), etcd: None, jobs: NonZeroU16::new(2).unwrap() };
    let logs = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("sick-member");
    println!("{}", scenario.run(&Binary::under_test().unwrap(), &logs).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_faults_have_their_effect_on_etcd() {
    let _machine = MACHINE.lock().await;
    let faults = [Case::CannotReceive, Case::LinkDown, Case::SlowDisk];
    let [deaf, cut, slow] = measure(&Binary::etcd().expect("etcd runs"), faults).await;
    // The followers still hear the leader, so their election timeout starts only when it has stepped down.
    assert!(deaf.new_leader.is_none_or(|time| time > Duration::from_millis(1_700)), "{deaf:?}");
    assert!(cut.gap > Duration::from_secs(7) && cut.lease_lost, "{cut:?}");
    assert!(slow.latency.is_some_and(|latency| latency > Duration::from_millis(100)), "{slow:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cairn_replaces_a_failed_leader() {
    let _machine = MACHINE.lock().await;
    for sample in
        measure(&Binary::under_test().unwrap(), [Case::Frozen, Case::Isolated, Case::HungDisk]).await
    {
        assert!(sample.new_leader.is_some() && sample.latency.is_some(), "{sample:?}");
    }
}

/// Runs each fault once for eight seconds, which is longer than the lease's TTL.
async fn measure<const N: usize>(server: &Binary, faults: [Case; N]) -> [Sample; N] {
    let [jobs, seconds] = [9, 8].map(|number| NonZeroU16::new(number).expect("the number is not zero"));
    let runs = NonZeroU32::MIN;
    let scenario = HalfFailures { runs, jobs, seconds, faults: faults.to_vec(), etcd: None, alone: true };
    let directory = tempfile::tempdir().expect("a directory can be created");
    let (table, failures) = scenario.measure(server, directory.path()).await.expect("the scenario can run");
    assert!(failures.is_empty(), "{failures:?}");
    println!("{table}");
    faults.map(|case| table.samples(case, server.label())[0])
}
