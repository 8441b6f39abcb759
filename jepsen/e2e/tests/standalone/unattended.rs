//! Faults that a cluster handles without an operator: a full quota, and a member that lost its data.

use std::fs;

use cairn_e2e::ctl::{ctl, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::{TIMEOUT, block_on, http, random_text};

const QUOTA: f64 = 4e6;

#[test]
fn auto_defrag_shrinks_every_member_and_clears_nospace_after_a_compaction() {
    let cluster = Side::Cairn.start(3, &["--auto-defrag", &format!("--quota-backend-bytes={QUOTA}")]);
    let (url, value) = (cluster.client_url(0), random_text(100_000));
    let mut revision = 1;
    while let Some(put) = block_on(async { cluster.client(0).put("key", &value).await }).ok() {
        revision = cairn_harness::client::revision(&put.header);
    }
    wait_until("the alarm is active", || ctl(&url, "alarm list").contains("NOSPACE"));

    ctl(&url, &format!("compact {revision}"));
    wait_until("the cluster accepts writes", || try_ctl(&url, "put a 1").is_ok());
    for member in &cluster.members {
        wait_until("the member has defragmented", || member.log().contains("automatic defragmentation"));
        let size = || http::metric(&member.client_url(), "etcd_mvcc_db_total_size_in_bytes");
        wait_until("the database is small", || size().is_ok_and(|bytes| bytes < QUOTA / 4.0));
    }
}

#[test]
fn a_wiped_member_waits_instead_of_electing_a_lagging_member() {
    let mut cluster = Side::Cairn.start(3, &[]);
    let (complete, wiped, lagging) = (0, 1, 2);
    block_on(cluster.wait_caught_up(lagging, wiped, TIMEOUT)).unwrap();
    cluster.members[lagging].kill();
    wait_until("the write is acknowledged", || try_ctl(&cluster.client_url(complete), "put a 1").is_ok());
    cluster.kill_all();
    fs::remove_dir_all(&cluster.members[wiped].data_dir).unwrap();

    // No peer is running, so the check at start-up cannot find out that the member has run before.
    let process = cluster.members[wiped].spawn().unwrap();
    process.wait_for("the start", |process| process.log().contains("starting member").then_some(())).unwrap();
    cluster.members[lagging].spawn().unwrap();
    cluster.members[wiped].process().wait_for_log("waits for a quorum of the other voters").unwrap();
    assert!(!cluster.members[lagging].log().contains("became leader"));

    cluster.members[complete].start().unwrap();
    for member in [wiped, lagging] {
        cluster.members[member].wait_healthy().unwrap();
        assert_eq!(ctl(&cluster.client_url(member), "get a"), "a\n1\n");
    }
}
