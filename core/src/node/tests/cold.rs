//! The event loop does not wait for blocks that are not in memory.

mod watches;

use std::cell::Cell;
use std::io;
use std::ops::Bound::Unbounded;
use std::rc::Rc;
use std::sync::Mutex;

use super::*;
use crate::api::{Compare, CompareResult, CompareTarget, DeleteRangeRequest, SortOrder};
use crate::backend::tree::{Remains, TreeBackend, TreeOptions};
use crate::backend::{Table, no_wait};
use crate::disk::{Disk, DiskFile, MemDisk, MemFile};
use crate::mvcc::Store;
use crate::node::condition::Refer;
use crate::node::{ReadStep, ReadTask};
use crate::scheduler::Lane;

const KEYS: usize = 100;
const LEASE: i64 = 7;

/// The offsets and lengths of the reads that have waited for the disk, whose blocks have been cached since.
#[derive(Clone, Debug, Default)]
struct PageCache(Arc<Mutex<BTreeMap<u64, usize>>>);

impl PageCache {
    fn clear(&self) {
        self.0.lock().unwrap().clear();
    }

    fn waits(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    fn largest_read(&self) -> usize {
        self.0.lock().unwrap().values().copied().max().unwrap_or(0)
    }
}

#[derive(Debug)]
struct CachedFile(MemFile, PageCache);

impl DiskFile for CachedFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.1.0.lock().unwrap().insert(offset, buf.len());
        self.0.read_at(offset, buf)
    }

    fn read_cached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<Option<usize>> {
        self.1.0.lock().unwrap().contains_key(&offset).then(|| self.0.read_at(offset, buf)).transpose()
    }

    fn write_all_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.0.write_all_at(offset, buf)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

/// Returns a key that is long enough for the index to have many leaves.
fn key(number: usize) -> String {
    format!("k/{number:03}/{}", "-".repeat(500))
}

fn write(number: usize) -> PutRequest {
    PutRequest { key: key(number).into(), value: vec![b'v'; 3000].into(), ..PutRequest::default() }
}

fn read(number: usize) -> RangeRequest {
    RangeRequest { key: key(number).into(), serializable: true, ..RangeRequest::default() }
}

/// Flushes twice, because the overlay keeps the last flush, and empties the cache.
fn evict(cluster: &mut TestCluster, cache: &PageCache) {
    cluster.run(Duration::from_secs(1));
    cluster.put(cluster.leader().unwrap(), "z", "v").unwrap();
    cluster.run(Duration::from_secs(1));
    cache.clear();
}

/// Returns a cluster whose keys are only on the disks, its leader, and the one cache of all disks.
fn cold_cluster(size: usize) -> (TestCluster, MemberId, PageCache) {
    cold_cluster_with(size, |config| config.watch.catch_up_rows_max = 20)
}

fn cold_cluster_with(size: usize, configure: fn(&mut Config)) -> (TestCluster, MemberId, PageCache) {
    let (mut cluster, cache) = (TestCluster::stopped(size, configure), PageCache::default());
    for member in cluster.membership.clone().members() {
        let file = CachedFile(MemDisk::new().create("db").unwrap(), cache.clone());
        let backend =
            TreeBackend::open(file, TreeOptions { cache_bytes: 0, ..TreeOptions::default() }).unwrap();
        let log = MemLog::from(bootstrap(&cluster.membership, &backend));
        cluster.start(member.id, log, Arc::new(backend));
    }
    cluster.introduce();
    cluster.run(Duration::from_secs(6));
    let leader = cluster.leader().unwrap();
    cluster.call(leader, Request::LeaseGrant { id: LEASE, ttl: 1000 }).unwrap();
    for number in 0..KEYS {
        let lease = if number >= 80 { LEASE } else { 0 };
        cluster.call(leader, Request::Put(PutRequest { lease, ..write(number) })).unwrap();
    }
    evict(&mut cluster, &cache);
    (cluster, leader, cache)
}

#[test]
fn a_cold_get_runs_on_another_thread_and_is_counted_once() {
    let (mut cluster, id, cache) = cold_cluster(1);
    let txn = TxnRequest { success: vec![RequestOp::Range(read(50))], ..TxnRequest::default() };
    for request in [Request::Range(read(5)), Request::Txn(txn)] {
        cache.clear();
        let ranges = cluster.member(id).node.status().store_counts.ranges;
        let cold = cluster.enqueue(id, Caller::Anonymous, request.clone(), None);
        let node = &mut cluster.member(id).node;
        assert_eq!(node.poll(), Some(Output::StartRead { id: cold }));
        assert_eq!(cache.waits(), 0);
        let step = node.take_read(cold).unwrap().run_within(0).unwrap();
        let ReadStep::Done(result) = step else { panic!("{step:?}") };
        assert_eq!(node.status().store_counts.ranges, ranges + 1);

        let warm = cluster.enqueue(id, Caller::Anonymous, request, None);
        assert_eq!(cluster.member(id).node.poll(), Some(Output::Reply { id: warm, result }));
    }
}

fn start_read(cluster: &mut TestCluster, id: MemberId, request: Request) -> ReadTask {
    let read = cluster.enqueue(id, Caller::Anonymous, request, None);
    let node = &mut cluster.member(id).node;
    assert_eq!(node.poll(), Some(Output::StartRead { id: read }));
    node.take_read(read).unwrap()
}

#[test]
fn a_read_moves_to_another_lane_only_when_it_exceeds_its_bound() {
    let (mut cluster, id, cache) = cold_cluster_with(1, |config| config.inline_rows_max = 5);
    let list = |end| RangeRequest { range_end: key(end).into(), ..read(0) };
    let sorted = RangeRequest { sort_order: SortOrder::Descend, ..list(50) };
    let txn = |end| TxnRequest { success: vec![RequestOp::Range(list(end))], ..TxnRequest::default() };
    for (request, last_lane) in [
        (Request::Range(list(10)), Lane::Small),
        (Request::Txn(txn(5)), Lane::Small),
        (Request::Range(list(50)), Lane::List),
        (Request::Range(sorted), Lane::Whole),
        (Request::Txn(txn(50)), Lane::Whole),
    ] {
        cache.clear();
        let mut task = start_read(&mut cluster, id, request);
        while task.run_within(usize::MAX).unwrap() == ReadStep::NeedsRows {
            assert_eq!(task.lane(), Lane::Small);
            task = task.enlarge();
        }
        assert_eq!(task.lane(), last_lane);
        assert_eq!(task.run_within(usize::MAX).unwrap(), ReadStep::Done(task.run().unwrap()));
        assert!(matches!(task.run_within(3000).unwrap(), ReadStep::NeedsBytes(15_000..)));
    }
}

/// A requester that leaves after some waits for the disk.
#[derive(Default)]
struct Impatient {
    waits_max: usize,
    begun: Cell<usize>,
    ended: Cell<usize>,
}

impl no_wait::Supervisor for Impatient {
    fn is_abandoned(&self) -> bool {
        self.ended.get() >= self.waits_max
    }

    fn begin_wait(&self) {
        assert_eq!(self.begun.replace(self.begun.get() + 1), self.ended.get());
    }

    fn end_wait(&self) {
        self.ended.set(self.begun.get());
    }
}

#[test]
fn a_supervised_read_reports_its_waits_and_ends_when_it_is_abandoned() {
    let (mut cluster, id, cache) = cold_cluster(1);
    let task = start_read(&mut cluster, id, Request::Hash);
    let run = |waits_max| {
        let supervisor = Rc::new(Impatient { waits_max, ..Impatient::default() });
        let result = no_wait::supervise(supervisor.clone(), || task.run()).unwrap();
        (result, supervisor.ended.get())
    };
    assert_eq!(run(3), (None, 3));
    assert_eq!(cache.waits(), 3);

    let expected = task.run().unwrap();
    assert_eq!(run(1), (Some(expected), 0));
}

#[test]
fn commands_prefetch_all_their_blocks_in_parallel_and_apply_in_order() {
    let delete = |from, range_end: String, prev_kv| DeleteRangeRequest {
        key: key(from).into(),
        range_end: range_end.into(),
        prev_kv,
    };
    let txn = |number, target| {
        let compare = Compare {
            result: CompareResult::Equal,
            target,
            key: key(number).into(),
            range_end: Bytes::new(),
        };
        let nested = TxnRequest {
            success: vec![RequestOp::DeleteRange(delete(75, String::new(), false))],
            ..TxnRequest::default()
        };
        Request::Txn(TxnRequest {
            compare: vec![compare],
            success: vec![RequestOp::Put(write(number))],
            failure: vec![RequestOp::Range(read(number + 1)), RequestOp::Txn(nested)],
        })
    };
    let requests = [
        Request::Put(write(0)),
        Request::Put(PutRequest { prev_kv: true, ..write(10) }),
        Request::Put(PutRequest { ignore_value: true, value: Bytes::new(), ..write(20) }),
        Request::DeleteRange(delete(30, String::new(), true)),
        Request::DeleteRange(delete(35, key(45), false)),
        txn(55, CompareTarget::Version(1)),
        txn(65, CompareTarget::Value("other".into())),
        Request::LeaseRevoke { id: LEASE },
    ];
    let (mut cluster, id, cache) = cold_cluster(1);
    let revision = cluster.member(id).node.status().revision;
    cluster.stall(id, Task::Background);
    let sent = requests.map(|request| cluster.send(id, request));
    assert_eq!(cluster.member(id).delayed.len(), sent.len());

    let waits = cache.waits();
    while let Some(last) = cluster.member(id).delayed.pop() {
        assert_eq!(cluster.member(id).node.status().revision, revision);
        cluster.input(id, last);
    }
    for (request, revision) in sent.iter().zip(revision + 1..) {
        assert_eq!(cluster.replies[request].as_ref().unwrap().header.revision, revision);
    }
    assert_eq!(cache.waits(), waits);
}

#[test]
fn a_command_whose_blocks_are_evicted_again_is_still_applied() {
    let (mut cluster, id, cache) = cold_cluster(1);
    cluster.stall(id, Task::Background);
    let request = cluster.send(id, Request::Put(write(0)));
    let done = cluster.member(id).delayed.pop().unwrap();
    cache.clear();
    cluster.input(id, done);
    assert!(matches!(cluster.take_reply(request), Some(Ok(_))));
}

/// Ends a stall of the jobs.
fn finish_jobs(cluster: &mut TestCluster, id: MemberId) {
    cluster.member(id).stalled.clear();
    for done in std::mem::take(&mut cluster.member(id).delayed) {
        cluster.input(id, done);
    }
    cluster.run(Duration::from_millis(10));
}

/// Reads the index, so that only values are cold.
fn warm_index(cluster: &mut TestCluster, id: MemberId) {
    let view = cluster.member(id).backend.view().unwrap();
    for table in [Table::Index, Table::LeaseKeys] {
        for row in view.range(table, Unbounded, Unbounded).unwrap() {
            view.get(table, &row.unwrap().0).unwrap();
        }
    }
    // A read of the history opens its last leaf.
    view.get(Table::History, &[0xff]).unwrap();
}

#[test]
fn a_list_of_small_values_reads_few_of_the_large_values_between_them() {
    // A lookup reads a leaf of three blocks, and the history has at least 4.5 blocks for each listed key.
    for keys in [100, 4100] {
        let cache = PageCache::default();
        let file = CachedFile(MemDisk::new().create("db").unwrap(), cache.clone());
        let options = TreeOptions { cache_bytes: 0, ..TreeOptions::default() };
        let backend = Arc::new(TreeBackend::open(file, options).unwrap());
        let mut store = Store::open(backend.clone()).unwrap();
        for number in 0..7 * keys {
            let (prefix, len) = if number % 7 == 0 { ("small", 10) } else { ("large", 3000) };
            let (key, value) = (format!("{prefix}/{number}").into(), vec![1; len].into());
            store
                .put(&PutRequest { key, value, ..PutRequest::default() }, &|_| true)
                .unwrap()
                .result
                .unwrap();
        }
        backend.commit(&store.take_flush().unwrap().into_batch()).unwrap();
        let view = Store::open(backend).unwrap().view();
        let list = RangeRequest { key: "small".into(), range_end: "t".into(), ..RangeRequest::default() };
        let selected = view.select(&list, None).unwrap().unwrap().unwrap();
        cache.clear();

        assert_eq!(selected.response().unwrap().kvs.len(), keys);
        let blocks = cache.0.lock().unwrap().values().sum::<usize>() / 4096;
        assert!(blocks <= keys * 7 / 2, "{blocks} blocks for {keys} keys");
    }
}

#[test]
fn a_list_does_not_step_through_a_large_transaction() {
    let cache = PageCache::default();
    let file = CachedFile(MemDisk::new().create("db").unwrap(), cache.clone());
    let options = TreeOptions { cache_bytes: 0, ..TreeOptions::default() };
    let backend = Arc::new(TreeBackend::open(file, options).unwrap());
    let mut store = Store::open(backend.clone()).unwrap();
    // Each leaf of three blocks has four rows, and the list needs every twelfth row.
    let puts = (0..1200).map(|number| {
        let key = format!("{:02}/{number:04}", number % 12).into();
        RequestOp::Put(PutRequest { key, value: vec![1; 3000].into(), ..PutRequest::default() })
    });
    let txn = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
    store.txn(&txn, &|_| true).unwrap().result.unwrap();
    backend.commit(&store.take_flush().unwrap().into_batch()).unwrap();
    let view = Store::open(backend).unwrap().view();
    let list = RangeRequest { key: "00".into(), range_end: "01".into(), ..RangeRequest::default() };
    let selected = view.select(&list, None).unwrap().unwrap().unwrap();
    cache.clear();

    assert_eq!(selected.response().unwrap().kvs.len(), 100);
    let blocks = cache.0.lock().unwrap().values().sum::<usize>() / 4096;
    assert!(blocks <= 350, "{blocks} blocks");
}

#[test]
fn a_start_verifies_the_last_commit_with_few_reads() {
    let (disk, cache) = (MemDisk::new(), PageCache::default());
    let backend = Arc::new(TreeBackend::open(disk.create("db").unwrap(), TreeOptions::default()).unwrap());
    let mut store = Store::open(backend.clone()).unwrap();
    for keys in [0..10, 10..1000] {
        for number in keys {
            store.put(&write(number), &|_| true).unwrap().result.unwrap();
        }
        backend.commit(&store.take_flush().unwrap().into_batch()).unwrap();
        store.finish_flush().unwrap();
    }
    let needs_previous =
        || Remains::open(CachedFile(disk.open("db").unwrap(), cache.clone())).needs_previous();

    assert!(!needs_previous());
    let file = disk.open("db").unwrap();
    let blocks = cache.0.lock().unwrap().values().sum::<usize>() / 4096;
    assert!(blocks > 1000 && cache.waits() < blocks / 16, "{} reads of {blocks} blocks", cache.waits());
    file.write_all_at(500 * 4096, &[0xff; 4096]).unwrap();
    assert!(needs_previous());
}

#[test]
fn an_old_get_keeps_its_shortcut_when_the_scan_has_skipped_large_versions() {
    let (mut cluster, id, cache) = cold_cluster(1);
    let revision = cluster.member(id).node.status().revision;
    for (len, count) in [(70_000, 20), (10_000, 200)] {
        for _ in 0..count {
            cluster.call(id, Request::Put(PutRequest { value: vec![0; len].into(), ..write(0) })).unwrap();
        }
    }
    evict(&mut cluster, &cache);
    let task = start_read(&mut cluster, id, Request::Range(RangeRequest { revision, ..read(0) }));
    task.run().unwrap().unwrap();
    assert!(cache.waits() < 70, "{} reads", cache.waits());
}

#[test]
fn an_old_get_reads_no_large_value_of_another_key() {
    let (mut cluster, id, cache) = cold_cluster(1);
    let put =
        |key: &str, len| PutRequest { key: key.to_owned().into(), value: vec![0; len].into(), ..write(0) };
    cluster.call(id, Request::Put(put("hot", 1))).unwrap();
    let revision = cluster.member(id).node.status().revision;
    for (key, len, count) in [("large", 200_000, 3), ("hot", 10, 200)] {
        for _ in 0..count {
            cluster.call(id, Request::Put(put(key, len))).unwrap();
        }
    }
    evict(&mut cluster, &cache);
    let get = RangeRequest { key: "hot".into(), revision, ..read(0) };
    let task = start_read(&mut cluster, id, Request::Range(get));
    let ResponseBody::Range(found) = task.run().unwrap().unwrap().body else { panic!("not a range") };
    assert_eq!(found.kvs[0].mod_revision, revision);
    assert!(cache.largest_read() < 100_000);
}

/// Reports that a fetch does not finish.
fn hang(cluster: &mut TestCluster, id: MemberId) {
    (0..2).for_each(|_| cluster.member(id).node.set_read_generations(1, 1));
}

#[test]
fn a_leader_whose_fetch_hangs_resigns_and_refers_everything() {
    let (mut cluster, leader, _) = cold_cluster(3);
    hang(&mut cluster, leader);
    cluster.run(Duration::from_millis(1500));
    assert_ne!(cluster.leader().unwrap(), leader);
    let referral = cluster.member(leader).node.referral().unwrap();
    assert_eq!((referral.refer, referral.mode), (Refer::Everything, "fetch_hangs"));

    cluster.member(leader).node.set_read_generations(2, 2);
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.member(leader).node.referral(), None);
}

#[test]
fn members_whose_fetches_all_hang_refer_nothing() {
    let (mut cluster, ..) = cold_cluster(3);
    cluster.ids().into_iter().for_each(|id| hang(&mut cluster, id));
    for _ in 0..50 {
        cluster.run(Duration::from_millis(100));
        assert!(cluster.members.values().all(|member| member.node.referral().is_none()));
    }
}
