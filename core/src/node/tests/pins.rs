//! What the views of waiting readers may pin, and which readers the member ends.

use super::*;
use crate::backend::tree::{TreeBackend, TreeOptions};
use crate::disk::{Disk, MemDisk};
use crate::mvcc::{Parked, StoreView};

const SECOND: Duration = Duration::from_secs(1);
/// Half of this is the budget, which is a little more than one copy of the data.
const QUOTA_BYTES: u64 = 1_200_000;
const KEYS: usize = 20;

struct Member {
    cluster: TestCluster,
    id: MemberId,
    backend: Arc<TreeBackend>,
}

impl Member {
    fn start() -> Self {
        Self::start_with(|config| config.quota_bytes = Some(QUOTA_BYTES))
    }

    fn start_with(configure: fn(&mut Config)) -> Self {
        let mut cluster = TestCluster::stopped(1, configure);
        let id = cluster.membership.members().next().unwrap().id;
        let backend = Arc::new(TreeBackend::in_memory(TreeOptions::default()).unwrap());
        let log = MemLog::from(bootstrap(&cluster.membership, &*backend));
        cluster.start(id, log, backend.clone());
        cluster.run(SECOND);
        let mut member = Self { cluster, id, backend };
        member.rewrite();
        member
    }

    /// Replaces all 400 KB of the data within a tenth of a second.
    fn rewrite(&mut self) {
        for number in 0..KEYS {
            self.cluster.put(self.id, &number.to_string(), &"v".repeat(20_000)).unwrap();
        }
        self.cluster.put(self.id, "last", "").unwrap();
        let revision = self.cluster.member(self.id).node.status().revision;
        self.cluster.call(self.id, Request::Compact { revision, physical: true }).unwrap();
        self.cluster.run(SECOND / 10);
    }

    fn reader(&mut self) -> Parked<StoreView> {
        self.cluster.member(self.id).node.replica.state.store().view().park()
    }

    /// Starts readers, each of which pins another copy of the data.
    fn outdated_readers<const N: usize>(&mut self) -> [Parked<StoreView>; N] {
        std::array::from_fn(|_| {
            let reader = self.reader();
            self.rewrite();
            reader
        })
    }
}

fn survivors<const N: usize>(readers: [Parked<StoreView>; N]) -> [bool; N] {
    readers.map(|reader| reader.resume().is_some())
}

#[test]
fn the_oldest_stalled_readers_are_ended_until_the_others_fit_into_the_budget() {
    let mut member = Member::start();
    let readers = member.outdated_readers();
    member.cluster.run(2 * SECOND);
    member.backend.reclaim();
    assert!(member.backend.pinned_bytes() <= QUOTA_BYTES / 2);
    member.cluster.run(60 * SECOND);
    assert_eq!(survivors(readers), [false, false, false, true]);
    assert!(member.cluster.events.iter().any(|(_, event)| matches!(event, NodeEvent::ReadersEnded { .. })));
}

#[test]
fn a_reader_that_advances_outlives_the_stalled_ones() {
    let mut member = Member::start();
    let [mut backup, first, second] = member.outdated_readers();
    for _ in 0..10 {
        backup.with(|_| ()).unwrap();
        member.cluster.run(SECOND / 2);
    }
    assert_eq!(survivors([backup, first, second]), [true, false, true]);
}

#[test]
fn snapshots_may_advance_in_bursts() {
    let mut member = Member::start();
    let mut snapshots = [(); 3].map(|()| {
        let view = member.reader().resume().unwrap();
        let snapshot = view.readers().clone().park_snapshot(view.revision(), view);
        member.rewrite();
        snapshot
    });
    for _ in 0..3 {
        member.cluster.run(20 * SECOND);
        snapshots.iter_mut().for_each(|snapshot| snapshot.with(|_| ()).unwrap());
    }
    member.cluster.run(35 * SECOND);
    assert_eq!(survivors(snapshots), [false, false, true]);
}

#[test]
fn readers_that_advance_slowly_cannot_grow_the_file_without_a_limit() {
    let mut member = Member::start();
    let mut readers = Vec::new();
    for _ in 0..20 {
        readers.extend(member.outdated_readers::<1>());
        readers.retain_mut(|reader| reader.with(|_| ()).is_some());
    }
    assert!((4..=6).contains(&readers.len()), "{} readers", readers.len());
    assert!(member.backend.size().total < 4 * QUOTA_BYTES, "{:?}", member.backend.size());
}

#[test]
fn the_only_stalled_reader_keeps_a_large_replaced_file_for_half_a_minute() {
    for (seconds, is_kept) in [(25, true), (35, false)] {
        let mut member = Member::start();
        let reader = member.reader();
        member.rewrite();
        let copy = member.backend.copy_to(MemDisk::new().create("copy").unwrap(), TreeOptions::default());
        member.backend.replace(copy.unwrap());
        member.cluster.call(member.id, Request::Defragment).unwrap();

        member.cluster.run(seconds * SECOND);
        assert_eq!(member.backend.pinned_bytes() > QUOTA_BYTES / 2, is_kept);
        assert_eq!(survivors([reader]), [is_kept]);
    }
}

#[test]
fn a_full_disk_leaves_no_budget() {
    for is_full in [false, true] {
        let mut member = Member::start_with(|_| {});
        let readers = member.outdated_readers();
        member.cluster.input(member.id, Input::DatabaseSpace { has_reserve: !is_full });
        member.cluster.run(35 * SECOND);
        assert_eq!(survivors(readers), [!is_full; 2]);
    }
}

#[test]
fn flushed_rows_in_memory_have_a_budget_too() {
    let (mut cluster, id) = TestCluster::single(|config| config.unflushed_bytes_max = 250_000);
    let readers = [0, 1, 2, 3, 4].map(|number| {
        cluster.put(id, &number.to_string(), &"v".repeat(100_000)).unwrap();
        let reader = cluster.member(id).node.replica.state.store().view().park();
        cluster.run(SECOND);
        reader
    });
    cluster.run(2 * SECOND);
    assert!(cluster.member(id).node.replica.state.store().pinned_memory() <= 250_000);
    assert_eq!(survivors(readers), [false, false, false, true, true]);
}
