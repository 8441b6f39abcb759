//! The event loop does not wait for blocks that are not in memory.

use std::io;
use std::sync::Mutex;

use super::*;
use crate::api::{Compare, CompareResult, CompareTarget, DeleteRangeRequest};
use crate::backend::Table;
use crate::backend::tree::{TreeBackend, TreeOptions};
use crate::disk::{Disk, DiskFile, MemDisk, MemFile};
use crate::node::condition::Refer;

const KEYS: usize = 100;
const LEASE: i64 = 7;

/// The offsets of the reads that have waited for the disk, whose blocks have been cached since.
#[derive(Clone, Debug, Default)]
struct PageCache(Arc<Mutex<BTreeSet<u64>>>);

impl PageCache {
    fn clear(&self) {
        self.0.lock().unwrap().clear();
    }

    fn waits(&self) -> usize {
        self.0.lock().unwrap().len()
    }
}

#[derive(Debug)]
struct CachedFile(MemFile, PageCache);

impl DiskFile for CachedFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.1.0.lock().unwrap().insert(offset);
        self.0.read_at(offset, buf)
    }

    fn read_cached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<Option<usize>> {
        self.1.0.lock().unwrap().contains(&offset).then(|| self.0.read_at(offset, buf)).transpose()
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
    let (mut cluster, cache) =
        (TestCluster::stopped(size, |config| config.watch.catch_up_rows_max = 20), PageCache::default());
    for member in cluster.membership.clone().members() {
        let file = CachedFile(MemDisk::new().create("db").unwrap(), cache.clone());
        let backend =
            TreeBackend::open(file, TreeOptions { cache_bytes: 0, ..TreeOptions::default() }).unwrap();
        let log = MemLog::from(bootstrap(&cluster.membership, &backend));
        cluster.start(member.id, log, Arc::new(backend));
    }
    cluster.announce_capabilities();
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

fn watcher(stream: u64, start_revision: i64) -> Input {
    let (key, range_end) = ("k/".into(), "k0".into());
    let request = WatchCreateRequest { key, range_end, prev_kv: true, start_revision, ..Default::default() };
    Input::WatchCreate { stream, caller: Caller::Anonymous, request }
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
        let result = node.take_read(cold).unwrap().run_cold().unwrap().unwrap();
        assert_eq!(node.status().store_counts.ranges, ranges + 1);

        let warm = cluster.enqueue(id, Caller::Anonymous, request, None);
        assert_eq!(cluster.member(id).node.poll(), Some(Output::Reply { id: warm, result }));
    }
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
    for is_watched in [false, true] {
        let (mut cluster, id, cache) = cold_cluster(1);
        if is_watched {
            cluster.input(id, Input::WatchOpen { stream: 1 });
            cluster.input(id, watcher(1, 0));
        }
        let revision = cluster.member(id).node.status().revision;
        cluster.stall(id, Task::Background);
        let sent = requests.clone().map(|request| cluster.send(id, request));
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

#[test]
fn a_watcher_reads_cold_history_and_previous_values_on_another_thread() {
    for is_history_cold in [false, true] {
        let (mut cluster, id, cache) = cold_cluster(1);
        let start = cluster.member(id).node.status().revision + 1;
        for number in 0..10 {
            cluster.call(id, Request::Put(write(number))).unwrap();
        }
        if is_history_cold {
            evict(&mut cluster, &cache);
        } else {
            // A read of the history opens its last leaf.
            let view = cluster.member(id).backend.view().unwrap();
            view.get(Table::History, &[0xff]).unwrap();
        }
        cluster.input(id, Input::WatchOpen { stream: 1 });
        cluster.stall(id, Task::Background);
        cluster.input(id, watcher(1, start));
        assert!(cluster.watch_responses.iter().all(|response| response.events.is_empty()));

        let (done, waits) = (cluster.member(id).delayed.pop().unwrap(), cache.waits());
        cluster.input(id, done);
        let events = cluster.watch_responses.iter().flat_map(|response| response.events.iter());
        assert_eq!(events.filter(|event| event.prev_kv.is_some()).count(), 10);
        assert_eq!(cache.waits(), waits);
    }
}

#[test]
fn cold_watchers_take_turns() {
    let (mut cluster, id, cache) = cold_cluster(1);
    cluster.stall(id, Task::Background);
    for (stream, start) in [(1, 2), (2, 90)] {
        cluster.input(id, Input::WatchOpen { stream });
        cluster.input(id, watcher(stream, start));
    }
    for _ in 0..2 {
        let done = cluster.member(id).delayed.pop().unwrap();
        cache.clear();
        cluster.input(id, done);
        cluster.run(Duration::from_millis(10));
    }
    let first_events = cluster.watch_responses.iter().filter_map(|response| response.events.first());
    assert_eq!(first_events.map(|event| event.kv.mod_revision).collect::<Vec<_>>(), [2, 90]);
}

/// Reports that a fetch does not finish.
fn hang(cluster: &mut TestCluster, id: MemberId) {
    (0..2).for_each(|_| cluster.member(id).node.set_read_generations(1, 1));
}

#[test]
fn while_a_fetch_hangs_a_cold_get_waits_without_a_task_until_its_timeout() {
    let (mut cluster, id, cache) = cold_cluster(1);
    hang(&mut cluster, id);
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.call(id, Request::Range(read(5))), Err(Error::Timeout));
    let request = cluster.send(id, Request::Range(read(5)));
    assert_eq!(cache.waits(), 0);

    cluster.member(id).node.set_read_generations(2, 2);
    cluster.run(Duration::from_millis(100));
    assert!(matches!(cluster.take_reply(request), Some(Ok(ResponseBody::Range(range))) if range.count == 1));
}

#[test]
fn an_expected_miss_is_attempted_only_while_a_fetch_hangs() {
    let (mut cluster, member, _) = cold_cluster(1);
    let start = |cluster: &mut TestCluster, id| {
        let (now, caller, request) = (cluster.now, Caller::Anonymous, get("z"));
        let node = &mut cluster.member(member).node;
        node.handle(now, Input::Request { id, caller, request, timeout: None, expects_miss: true });
        assert!(node.reads.expected_misses.is_empty());
        node.poll()
    };
    let ranges = cluster.member(member).node.status().store_counts.ranges;
    assert_eq!(start(&mut cluster, 1000), Some(Output::StartRead { id: 1000 }));
    let node = &mut cluster.member(member).node;
    let result = node.take_read(1000).unwrap().run_cold().unwrap().unwrap();
    assert_eq!(node.status().store_counts.ranges, ranges + 1);

    hang(&mut cluster, member);
    cluster.run(Duration::from_secs(2));
    assert_eq!(start(&mut cluster, 1001), Some(Output::Reply { id: 1001, result }));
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
