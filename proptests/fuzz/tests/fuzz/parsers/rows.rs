//! Fuzzes the decoding of database rows at startup and during reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::api::{PutRequest, RangeRequest};
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::{Backend as _, Batch, Table};
use cairn_core::cluster::Cluster;
use cairn_core::error::Fatal;
use cairn_core::feature::Feature;
use cairn_core::mvcc::Store;
use cairn_core::node::{Config, Node, Recovered, bootstrap_batch};
use cairn_core::time::Time;
use cairn_core::types::MemberId;
use cairn_core::v2::import::read_store;

use super::input::{join, split};
use super::{Format, bbolt, etcd_wal};

/// The input's parts alternate between a table number followed by a key, and a value.
pub(super) const ROWS: Format = Format { seeds, run: |input| start(input).is_ok() };

fn parts(backend: Arc<MemBackend>) -> Vec<Vec<u8>> {
    let view = Store::open(backend).unwrap().view();
    let rows = view.rows(None).map(Result::unwrap);
    rows.flat_map(|(table, key, value)| [[&[table as u8], &key[..]].concat(), value.to_vec()]).collect()
}

fn seeds() -> Vec<Vec<u8>> {
    let cluster =
        Cluster::from_initial("fuzz", &[("a".to_owned(), vec!["http://a:2380".to_owned()])]).unwrap();
    let v2 = read_store(etcd_wal::v2_store("Z").as_bytes()).unwrap().rows.0;
    let changes = v2.into_iter().map(|(key, value)| (Table::V2, key, Some(value))).collect();
    let backends = [bbolt::import(&bbolt::valid_rows()).unwrap(), Arc::new(MemBackend::new())];
    backends[1].commit(&Batch { changes }).unwrap();
    backends[1].commit(&bootstrap_batch(&cluster).0).unwrap();
    backends.into_iter().chain([compact_rows(&cluster)]).map(|backend| join(&parts(backend))).collect()
}

/// Returns a database with compressed values and a trail.
fn compact_rows(cluster: &Cluster) -> Arc<MemBackend> {
    let backend = Arc::new(MemBackend::new());
    backend.commit(&bootstrap_batch(cluster).0).unwrap();
    let feature = (Table::Features, Feature::Compression.name().into(), Some(Bytes::new()));
    backend.commit(&Batch { changes: vec![feature] }).unwrap();
    let mut store = Store::open(backend.clone()).unwrap();
    let put = PutRequest { key: "k".into(), value: "value".repeat(30).into(), ..PutRequest::default() };
    let rewrite = PutRequest { key: "k".into(), ignore_value: true, ..PutRequest::default() };
    for request in [&put, &rewrite, &rewrite] {
        store.put(request, &|_| true).unwrap().result.unwrap();
    }
    backend.commit(&store.take_flush().unwrap().into_batch()).unwrap();
    backend
}

/// Reads all keys at a revision. Revision 0 means the current revision.
pub(super) fn read_keys(store: &Store, revision: i64) -> Result<(), Fatal> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..RangeRequest::default() };
    store.view().range(&all, None).map(drop).and(store.view().hash_kv(revision).map(drop))
}

fn start(input: &[u8]) -> Result<(), Fatal> {
    let mut rows = BTreeMap::new();
    for pair in split(input).as_chunks::<2>().0 {
        if let Some((table, key)) = pair[0].split_first() {
            let table = Table::ALL[usize::from(*table) % Table::ALL.len()];
            rows.insert((table, Bytes::copy_from_slice(key)), Bytes::copy_from_slice(pair[1]));
        }
    }
    let changes = rows.into_iter().map(|((table, key), value)| (table, key, Some(value))).collect();
    let backend = Arc::new(MemBackend::new());
    backend.commit(&Batch { changes })?;
    let store = Store::open(backend.clone())?;
    let read = read_keys(&store, 0).and(read_keys(&store, 2));
    Node::start(Config::new(MemberId(1), 1, 1, 1), Recovered::default(), backend, Time(0)).and(read)
}

#[test]
fn contradictory_rows_are_refused() {
    let row = |table: Table, key: &[u8], value: &[u8]| [[&[table as u8], key].concat(), value.to_vec()];
    let error = |rows: &[[Vec<u8>; 2]]| start(&join(rows.as_flattened())).unwrap_err().message;
    let last_index = [&[253][..], &[0xff; 8], &[1]].concat();
    assert!(error(&[row(Table::Meta, b"applied", &last_index)]).contains("position is damaged"));
    for voters in [&[2, 1, 0, 0][..], &[2, 1, 2, 1, 2]] {
        assert!(error(&[row(Table::Meta, b"voters", voters)]).contains("position is damaged"));
    }
    // The change at revision 3 names itself as its predecessor.
    let revision = cairn_core::types::Revision::new(3, 0).to_bytes();
    let cycle = [
        row(Table::Index, b"k", &[2, 2, 2, 2, 3, 0, 3, 0, 0]),
        row(Table::History, &revision, &[1, 2, 2, 2, 3, 0, 1, b'k']),
    ];
    assert!(error(&cycle).contains("does not point to an older revision"));
}
