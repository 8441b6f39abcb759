//! A member survives the loss of the 4 KiB sector that holds the storage engine's newest head, even after it has
//! released log segments. It recovers from the older head and the remaining log.

use std::sync::Arc;
use std::time::Duration;

use crate::api::{PutRequest, Request};
use crate::backend::tree::{TreeBackend, TreeOptions};
use crate::disk::{Disk, MemDisk};
use crate::testing::{TestCluster, bootstrap};
use crate::wal::{Append, Metadata, Wal, WalOptions};

const BLOCK: usize = 4096;

#[test]
fn a_member_survives_the_loss_of_the_newest_head() {
    let mut cluster = TestCluster::stopped(1, |_| {});
    let id = cluster.membership.members().next().unwrap().id;
    let (snap, logs) = (MemDisk::new(), MemDisk::new());
    let backend = Arc::new(TreeBackend::open(snap.create("db").unwrap(), TreeOptions::default()).unwrap());
    let initial = bootstrap(&cluster.membership, &*backend);
    let first = Append {
        log_start: Some(initial.log_start),
        hard_state: Some(initial.hard_state),
        ..Append::default()
    };
    let metadata = Metadata { cluster_id: cluster.membership.id(), member_id: id };
    // Segments are small, so that many of them are released.
    let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() };
    let wal = Wal::create(logs.clone(), metadata, &first, options).unwrap();
    cluster.try_start(id, initial, wal, backend).unwrap();

    for number in 1..=600 {
        let put = PutRequest {
            key: format!("k{number}").into(),
            value: vec![7; 1000].into(),
            ..PutRequest::default()
        };
        cluster.call(id, Request::Put(put)).unwrap();
        // The member flushes everything during each of these two idle periods.
        if number % 300 == 0 {
            cluster.run(Duration::from_secs(2));
        }
    }
    cluster.members.clear();

    // Both copies of the newer head are in the same 4 KiB sector.
    snap.damage("db", |bytes| {
        let number = |at: usize| u64::from_le_bytes(bytes[at + 12..at + 20].try_into().unwrap());
        let newest = if number(0) > number(BLOCK) { 0 } else { BLOCK };
        bytes[newest..newest + BLOCK].fill(0);
    });

    let (wal, found) = Wal::open(logs, options).unwrap();
    let backend = Arc::new(TreeBackend::open(snap.open("db").unwrap(), TreeOptions::default()).unwrap());
    assert!(backend.damaged_head().is_some());
    cluster.try_start(id, found.into(), wal, backend).unwrap();
}
