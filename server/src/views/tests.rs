use std::sync::Mutex;

use cairn_core::api::{AlarmKind, DeleteRangeRequest, Member, PutRequest, RequestOp, TxnRequest};
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::{Backend, Batch, Row, Size, Table, View};
use cairn_core::bolt::read::{ReadAt, Reader};
use cairn_core::bolt::rows::{self, BUCKETS, LeaseRow};
use cairn_core::cluster::{Cluster, VERSION_KEY, encode_member};
use cairn_core::lease::Lease;
use cairn_core::mvcc::{Readers, Store};
use cairn_core::node::bootstrap_batch;
use cairn_core::types::{Index, MemberId};

use super::*;

const LEASE: i64 = 0x1234_5678_9abc_def0;
const APPLIED: u64 = 1;
const SNAPSHOTS: &str = "etcd_disk_backend_snapshot_duration_seconds_count";

fn views() -> (StoreViews, Arc<Mutex<Vec<Fatal>>>) {
    let fatals = Arc::new(Mutex::new(Vec::new()));
    let recorded = fatals.clone();
    let on_fatal = Arc::new(move |fatal| recorded.lock().unwrap().push(fatal));
    (StoreViews::new(on_fatal, Arc::new(Metrics::for_tests())), fatals)
}

fn put(store: &mut Store, key: &str, value: impl Into<Bytes>, lease: i64) {
    let request =
        PutRequest { key: key.to_owned().into(), value: value.into(), lease, ..PutRequest::default() };
    store.put(&request, &|_| true).unwrap().result.unwrap();
}

fn delete(store: &mut Store, key: &str) {
    let request = DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
    store.delete_range(&request).unwrap().result.unwrap();
}

fn flush(store: &mut Store, backend: &MemBackend) {
    if let Some(flush) = store.take_flush() {
        backend.commit(&flush.into_batch()).unwrap();
        store.finish_flush().unwrap();
    }
}

fn compact(store: &mut Store, backend: &MemBackend, revision: i64) {
    store.compact(revision).unwrap().unwrap();
    flush(store, backend);
}

fn compact_physically(store: &mut Store, backend: &MemBackend) {
    let due = store.compaction_due().unwrap();
    store.compaction_started();
    due.run(backend, 1000).unwrap();
    store.finish_compaction(due.to).unwrap();
}

fn member() -> Member {
    Member {
        id: MemberId(0xabc),
        name: "m".to_owned(),
        peer_urls: vec!["http://127.0.0.1:1".to_owned()],
        client_urls: vec!["http://127.0.0.1:2".to_owned()],
        is_learner: false,
    }
}

/// Builds a store with every kind of row: puts from revision 2, an update, a deletion, a transaction, a
/// lease, large values, an alarm and members. Some of the rows are not flushed.
fn sample() -> (Store, Arc<MemBackend>) {
    let backend = Arc::new(MemBackend::new());
    let cluster = Cluster::load(
        0xc1,
        [(Table::Members, Bytes::from(0xabc_u64.to_be_bytes().to_vec()), encode_member(&member()))],
    )
    .unwrap();
    let (batch, start) = bootstrap_batch(&cluster);
    assert_eq!(start.index, Index(APPLIED));
    backend.commit(&batch).unwrap();
    let mut store = Store::open(backend.clone()).unwrap();
    let set = |store: &mut Store, table, key: &[u8], value: &[u8]| {
        store.set(table, Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)));
    };
    let lease = Lease { id: LEASE, ttl: 100_000, remaining_ttl: 4 };
    set(&mut store, Table::Leases, &Lease::key(LEASE), &lease.encode());
    set(&mut store, Table::Removed, &0xdef_u64.to_be_bytes(), b"");
    set(&mut store, Table::Meta, VERSION_KEY, b"3.4.0");
    let mut alarm = 0xabc_u64.to_be_bytes().to_vec();
    alarm.push(1);
    set(&mut store, Table::Alarms, &alarm, b"");
    for i in 0..300 {
        put(&mut store, &format!("k{i:03}"), vec![b'v'; if i % 100 == 99 { 50_000 } else { i }], 0);
    }
    flush(&mut store, &backend);
    put(&mut store, "k007", "updated", LEASE);
    delete(&mut store, "k008");
    let put_op = |key: &'static str| {
        let request = PutRequest { key: key.into(), value: "t".into(), ..PutRequest::default() };
        RequestOp::Put(request)
    };
    let delete = DeleteRangeRequest { key: "k009".into(), ..DeleteRangeRequest::default() };
    let ops = vec![put_op("t1"), RequestOp::DeleteRange(delete), put_op("t2")];
    let txn = TxnRequest { success: ops, ..TxnRequest::default() };
    store.txn(&txn, &|_| true).unwrap().result.unwrap();
    (store, backend)
}

fn export(view: StoreView) -> Vec<u8> {
    let (views, fatals) = views();
    let (size, mut reader) = views.export(view).unwrap();
    let mut file = Vec::new();
    reader.read_to_end(&mut file).unwrap();
    assert_eq!(file.len() as u64, size);
    assert_eq!(size % 512, 0);
    assert!(fatals.lock().unwrap().is_empty());
    assert!(views.metrics.encode().contains(&format!("{SNAPSHOTS} 1\n")));
    file
}

struct InMemory(Vec<u8>);

impl ReadAt for InMemory {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> Result<(), Fatal> {
        self.0.as_slice().read_at(offset, out)
    }

    fn size(&self) -> u64 {
        self.0.len() as u64
    }
}

fn bucket(file: &InMemory, name: &str) -> Vec<(Bytes, Bytes)> {
    Reader::open(file).unwrap().bucket(name).unwrap().unwrap().collect::<Result<_, _>>().unwrap()
}

#[test]
fn every_row_of_the_store_is_in_the_file() {
    let (mut store, backend) = sample();
    let file = InMemory(export(store.view()));
    assert_eq!(Reader::open(&file).unwrap().buckets().unwrap(), BUCKETS);
    let keys = bucket(&file, "key");
    assert_eq!(keys.len(), 300 + 2 + 3);
    let (last, tombstone) = rows::parse_revision_key(&keys.last().unwrap().0).unwrap();
    assert_eq!((last, tombstone), (Revision::new(store.revision(), 2), false));
    let deleted = &keys[301];
    assert_eq!(rows::parse_revision_key(&deleted.0).unwrap(), (Revision::new(303, 0), true));
    assert_eq!(
        rows::decode_key_value(&deleted.1).unwrap(),
        KeyValue { key: "k008".into(), ..KeyValue::default() }
    );
    let updated = rows::decode_key_value(&keys[300].1).unwrap();
    assert_eq!(
        (updated.create_revision, updated.mod_revision, updated.version, updated.lease),
        (9, 302, 2, LEASE)
    );

    let leases = bucket(&file, "lease");
    let lease = LeaseRow { id: LEASE, ttl: 100_000, remaining: 0 };
    assert_eq!((leases.len(), rows::decode_lease(&leases[0].1).unwrap()), (1, lease));
    assert_eq!(rows::decode_member(&bucket(&file, "members")[0].1).unwrap(), member());
    assert_eq!(bucket(&file, "members_removed"), [("def".into(), "removed".into())]);
    let version = (rows::CLUSTER_VERSION.into(), "3.4.0".into());
    assert_eq!(bucket(&file, "cluster"), [version], "the oldest etcd that reads such a file");
    let alarm = rows::parse_alarm_key(&bucket(&file, "alarm")[0].0).unwrap();
    assert_eq!(alarm, (MemberId(0xabc), AlarmKind::NoSpace));
    let number = |n: u64| Bytes::copy_from_slice(&n.to_be_bytes());
    let meta = bucket(&file, "meta");
    assert_eq!(meta, [(rows::CONSISTENT_INDEX.into(), number(APPLIED))], "no compaction has happened");

    // The file records a scheduled compaction immediately, and a finished compaction only after it has run.
    compact(&mut store, &backend, 303);
    let names = |file: &InMemory| bucket(file, "meta").into_iter().map(|(key, _)| key).collect::<Vec<_>>();
    let file = InMemory(export(store.view()));
    assert_eq!(names(&file), [rows::CONSISTENT_INDEX, rows::SCHEDULED_COMPACT]);
    assert_eq!(bucket(&file, "key").len(), 305, "nothing is removed yet");
    compact_physically(&mut store, &backend);
    let file = InMemory(export(store.view()));
    let finished = rows::revision_key(Revision::new(303, 0), false);
    assert!(bucket(&file, "meta").contains(&(rows::FINISHED_COMPACT.into(), finished.into())));
    assert!(bucket(&file, "key").len() < 305);
}

#[test]
fn dropping_the_reader_stops_the_writer_without_a_fatal_error() {
    let (store, _) = sample();
    let (views, fatals) = views();
    // Use more chunks than the queue holds, so that the writer is still running.
    let mut store = store;
    for i in 0..8 {
        put(&mut store, "large", vec![i; 2 * CHUNK_BYTES], 0);
    }
    let (_, mut reader) = views.export(store.view()).unwrap();
    reader.read_exact(&mut [0; 4096]).unwrap();
    drop(reader);
    // The writer thread holds a reference to the callback until it exits.
    let StoreViews { on_fatal, metrics } = views;
    while Arc::strong_count(&on_fatal) > 1 {
        std::thread::yield_now();
    }
    let counted = |count| metrics.encode().contains(&format!("{SNAPSHOTS} {count}\n"));
    assert!(counted(0), "an abandoned export must not be counted");
    assert!(fatals.lock().unwrap().is_empty());
}

#[test]
fn a_lost_writer_is_an_error_and_not_the_end_of_the_file() {
    let (sender, chunks) = mpsc::channel(1);
    sender.try_send(Ok(Bytes::from_static(b"abc"))).unwrap();
    drop(sender);
    let mut reader = Chunks { chunks: Readers::default().park(1, chunks), chunk: Bytes::new(), left: 4 };
    let error = reader.read_to_end(&mut Vec::new()).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
}

/// A backend whose history cannot be read.
#[derive(Debug)]
struct Broken;

impl View for Broken {
    fn get(&self, _: Table, _: &[u8]) -> Result<Option<Bytes>, Fatal> {
        Ok(None)
    }

    fn range<'a>(
        &'a self,
        table: Table,
        _: std::ops::Bound<&[u8]>,
        _: std::ops::Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Row> + 'a>, Fatal> {
        match table {
            Table::History | Table::Index => Err(Fatal::other("the disk is gone".to_owned())),
            _ => Ok(Box::new(std::iter::empty())),
        }
    }
}

impl Backend for Broken {
    fn view(&self) -> Result<Arc<dyn View>, Fatal> {
        Ok(Arc::new(Broken))
    }

    fn commit(&self, _: &Batch) -> Result<(), Fatal> {
        Ok(())
    }

    fn size(&self) -> Size {
        Size::default()
    }
}

#[test]
fn an_unreadable_view_is_fatal() {
    let store = Store::open(Arc::new(Broken)).unwrap();
    let (views, fatals) = views();
    let request = RangeRequest { key: "a".into(), range_end: "b".into(), ..RangeRequest::default() };
    assert_eq!(views.range(&store.view(), &request), Err(Error::Stopped));
    assert!(views.export(store.view()).is_err());
    let fatals = fatals.lock().unwrap();
    assert_eq!(fatals.len(), 2);
    assert!(fatals.iter().all(|fatal| fatal.message.contains("the disk is gone")), "{fatals:?}");
}

#[test]
fn ranges_return_the_results_and_errors_of_the_store() {
    let (mut store, backend) = sample();
    compact(&mut store, &backend, 303);
    let (views, fatals) = views();
    let range = |revision| RangeRequest { key: "k007".into(), revision, ..RangeRequest::default() };
    let response = views.range(&store.view(), &range(0)).unwrap();
    assert_eq!(response.kvs[0].value, "updated");
    assert_eq!(views.range(&store.view(), &range(2)), Err(Error::Compacted));
    assert!(fatals.lock().unwrap().is_empty());
}

#[test]
fn an_export_that_the_member_ends_fails_without_stopping_the_member() {
    let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
    (0..100).for_each(|key| put(&mut store, &key.to_string(), vec![0; 100_000], 0));
    let (views, fatals) = views();
    let (_, mut reader) = views.export(store.view()).unwrap();
    reader.read_exact(&mut [0; 512]).unwrap();

    assert_eq!(store.view().readers().end_oldest(), 1);
    let error = reader.read_to_end(&mut Vec::new()).unwrap_err();
    assert_eq!(error.downcast::<Error>().unwrap(), Error::ReadTooSlow);
    assert!(fatals.lock().unwrap().is_empty());
}
