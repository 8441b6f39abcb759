//! The store's rules, one per test, and `HashKV` against values from etcd 3.4.23. The store's model tests are
//! in `proptests`.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::api::*;
use crate::backend::mem::MemBackend;
use crate::backend::{Backend, Batch, Table};
use crate::error::Error;
use crate::types::{EventKind, KeyValue, Revision};

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }
}

fn delete(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(key), range_end: bytes(range_end), prev_kv: false }
}

fn range(key: &str, range_end: &str) -> RangeRequest {
    RangeRequest { key: bytes(key), range_end: bytes(range_end), ..RangeRequest::default() }
}

fn all() -> RangeRequest {
    range("\0", "\0")
}

/// A store and its backend. Tests trigger flushes and compactions explicitly.
struct Fixture {
    backend: MemBackend,
    store: Store,
}

impl Fixture {
    fn new() -> Self {
        let backend = MemBackend::new();
        let store = Store::open(Arc::new(backend.clone())).unwrap();
        Self { backend, store }
    }

    fn put(&mut self, key: &str, value: &str) -> Outcome {
        self.store.put(&put(key, value), &|_| true).unwrap()
    }

    fn delete(&mut self, key: &str, range_end: &str) -> i64 {
        match self.store.delete_range(&delete(key, range_end)).unwrap().result {
            Ok(ResponseBody::DeleteRange(response)) => response.deleted,
            other => panic!("{other:?}"),
        }
    }

    fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        check_txn(request, 128)?;
        match self.store.txn(request, &|lease| lease == 7).unwrap().result {
            Ok(ResponseBody::Txn(response)) => Ok(response),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error),
        }
    }

    fn range(&self, request: &RangeRequest) -> RangeResponse {
        match self.store.view().range(request, None).unwrap().unwrap() {
            RangeOutcome::Done(response) => response,
            RangeOutcome::TooLarge => panic!("no bound was given"),
        }
    }

    fn keys(&self, request: &RangeRequest) -> Vec<String> {
        let keys = self.range(request).kvs.into_iter();
        keys.map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect()
    }

    fn flush(&mut self) {
        if let Some(flush) = self.store.take_flush() {
            self.backend.commit(&flush.into_batch()).unwrap();
            self.store.finish_flush().unwrap();
        }
    }

    fn compact(&mut self, revision: i64) {
        self.store.compact(revision).unwrap().unwrap();
        self.flush();
        let due = self.store.compaction_due().unwrap();
        self.store.compaction_started();
        due.run(&self.backend, 2).unwrap();
        self.store.finish_compaction(due.to).unwrap();
    }

    fn hash(&self, revision: i64) -> Result<(u32, i64), Error> {
        self.store.view().hash_kv(revision).unwrap().map(|hash| (hash.hash, hash.compact_revision))
    }
}

fn up_to(rows: usize) -> HistoryLimits {
    HistoryLimits { rows, bytes: usize::MAX, revision_rows: usize::MAX }
}

#[test]
fn revisions_and_versions_count_as_in_etcd() {
    let mut fixture = Fixture::new();
    assert_eq!((fixture.store.revision(), fixture.store.compact_revision()), (1, -1));
    assert_eq!(fixture.put("a", "1").changes[0].revision, Revision::new(2, 0));
    fixture.put("a", "2");
    assert_eq!(fixture.delete("a", ""), 1);
    assert_eq!(fixture.delete("a", ""), 0);
    assert_eq!(fixture.store.revision(), 4);
    let change = fixture.put("a", "3").changes.remove(0);
    assert_eq!((change.kv.create_revision, change.kv.version, change.prev), (5, 1, None));
    let old = fixture.range(&RangeRequest { revision: 3, ..range("a", "") });
    let expected = KeyValue {
        key: bytes("a"),
        create_revision: 2,
        mod_revision: 3,
        version: 2,
        value: bytes("2"),
        lease: 0,
    };
    assert_eq!(old.kvs, [expected]);
    assert_eq!(fixture.range(&RangeRequest { revision: 4, ..range("a", "") }).count, 0);
}

#[test]
fn a_page_of_changes_ends_at_its_limit_in_bytes() {
    let mut fixture = Fixture::new();
    for _ in 0..10 {
        fixture.put("a", &"v".repeat(1000));
    }
    let limits = HistoryLimits { bytes: 2500, ..up_to(100) };
    let (changes, next) = fixture.store.view().changes(Revision::new(2, 0), limits).unwrap().unwrap();
    assert_eq!((changes.len(), next), (3, Some(Revision::new(5, 0))));
}

#[test]
fn ranges_name_keys_by_etcd_conventions() {
    let mut fixture = Fixture::new();
    for key in ["a", "aa", "ab", "b", "c"] {
        fixture.put(key, "v");
    }
    assert_eq!(fixture.keys(&range("a", "")), ["a"]);
    assert_eq!(fixture.keys(&range("a", "b")), ["a", "aa", "ab"]);
    assert_eq!(fixture.keys(&range("b", "\0")), ["b", "c"]);
    assert_eq!(fixture.keys(&all()), ["a", "aa", "ab", "b", "c"]);
    assert_eq!(fixture.keys(&range("c", "a")), Vec::<String>::new());
    assert_eq!(fixture.keys(&range("a", "a")), Vec::<String>::new());
    let limited = fixture.range(&RangeRequest { limit: 2, ..all() });
    assert_eq!((limited.kvs.len(), limited.more, limited.count), (2, true, 5));
    let exact = fixture.range(&RangeRequest { limit: 5, ..all() });
    assert_eq!((exact.kvs.len(), exact.more), (5, false));
    let counted = fixture.range(&RangeRequest { count_only: true, limit: 1, ..all() });
    assert_eq!(counted, RangeResponse { kvs: Vec::new(), more: false, count: 5 });
    let filtered =
        fixture.range(&RangeRequest { min_mod_revision: 4, max_mod_revision: 5, limit: 1, ..all() });
    assert_eq!((filtered.kvs[0].key.clone(), filtered.more, filtered.count), (bytes("ab"), true, 5));
}

#[test]
fn a_sort_target_without_an_order_sorts_before_the_limit_is_applied() {
    let mut fixture = Fixture::new();
    for (key, value) in [("s1", "b"), ("s2", "a"), ("s3", "0"), ("s2", "1")] {
        fixture.put(key, value);
    }
    let by_value = RangeRequest { sort_target: SortTarget::Value, limit: 1, ..range("s", "t") };
    assert_eq!(fixture.keys(&by_value), ["s3"]);
    assert_eq!(fixture.keys(&RangeRequest { limit: 2, ..by_value.clone() }), ["s3", "s2"]);
    assert_eq!(fixture.keys(&RangeRequest { sort_order: SortOrder::Ascend, ..by_value.clone() }), ["s3"]);
    assert_eq!(fixture.keys(&RangeRequest { sort_order: SortOrder::Descend, ..by_value }), ["s1"]);
}

#[test]
fn revisions_of_reads_are_checked() {
    let mut fixture = Fixture::new();
    for value in ["1", "2", "3"] {
        fixture.put("a", value);
    }
    fixture.compact(3);
    let at = |revision| {
        fixture.store.view().range(&RangeRequest { revision, ..range("a", "") }, None).unwrap().map(|_| ())
    };
    assert_eq!(at(5), Err(Error::FutureRevision));
    assert_eq!(at(2), Err(Error::Compacted));
    assert_eq!([at(3), at(4), at(0), at(-1)], [Ok(()), Ok(()), Ok(()), Ok(())]);
    assert_eq!(fixture.store.compact(3).unwrap(), Err(Error::Compacted));
    assert_eq!(fixture.store.compact(5).unwrap(), Err(Error::FutureRevision));
}

#[test]
fn a_range_over_the_row_limit_is_reported_as_too_large() {
    let mut fixture = Fixture::new();
    for key in ["a", "b", "c"] {
        fixture.put(key, "v");
    }
    let view = fixture.store.view();
    assert_eq!(view.range(&all(), Some(2)).unwrap(), Ok(RangeOutcome::TooLarge));
    assert!(matches!(view.range(&all(), Some(3)).unwrap(), Ok(RangeOutcome::Done(_))));
    assert!(matches!(view.range(&range("a", ""), Some(0)).unwrap(), Ok(RangeOutcome::Done(_))));
}

#[test]
fn puts_keep_or_move_leases() {
    let mut fixture = Fixture::new();
    let exists = |lease| lease == 1 || lease == 2;
    let leased = |lease| PutRequest { lease, ..put("k", "v") };
    let store = &mut fixture.store;
    assert_eq!(store.put(&leased(9), &exists).unwrap().result, Err(Error::LeaseNotFound));
    let ignoring = PutRequest { ignore_lease: true, ..put("k", "w") };
    assert_eq!(store.put(&ignoring, &exists).unwrap().result, Err(Error::KeyNotFound));
    assert_eq!(store.revision(), 1);
    store.put(&leased(1), &exists).unwrap();
    store.put(&ignoring, &exists).unwrap();
    assert_eq!(store.view().lease_keys(1, None).unwrap().unwrap(), ["k"]);
    let keep_value = PutRequest { ignore_value: true, prev_kv: true, ..put("k", "") };
    let outcome = store.put(&PutRequest { lease: 2, ..keep_value }, &exists).unwrap();
    assert_eq!(outcome.changes[0].kv.value, "w");
    let Ok(ResponseBody::Put(response)) = outcome.result else { panic!() };
    assert_eq!(response.prev_kv.unwrap().lease, 1);
    assert_eq!(store.view().lease_keys(1, None).unwrap().unwrap(), Vec::<Bytes>::new());
    assert_eq!(store.view().lease_keys(2, None).unwrap().unwrap(), ["k"]);
    store.put(&PutRequest { lease: 2, ..put("a", "v") }, &exists).unwrap();
    store.put(&put("k", "detached"), &exists).unwrap();
    store.put(&PutRequest { lease: 2, ..put("b", "v") }, &exists).unwrap();
    let outcome = store.revoke_lease(2).unwrap();
    assert_eq!(outcome.result, Ok(ResponseBody::LeaseRevoke));
    let gone: Vec<_> = outcome.changes.iter().map(|change| (change.kv.key.clone(), change.kind)).collect();
    assert_eq!(gone, [(bytes("a"), EventKind::Delete), (bytes("b"), EventKind::Delete)]);
    assert_eq!(store.revoke_lease(2).unwrap().changes, []);
    assert_eq!(fixture.keys(&all()), ["k"]);
}

fn compare(key: &str, result: CompareResult, target: CompareTarget) -> Compare {
    Compare { result, target, key: bytes(key), range_end: Bytes::new() }
}

#[test]
fn compares_follow_etcd_for_missing_keys_and_ranges() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    fixture.put("b", "2");
    let mut holds = |compare: Compare| {
        fixture.txn(&TxnRequest { compare: vec![compare], ..TxnRequest::default() }).unwrap().succeeded
    };
    let value = |text: &str| CompareTarget::Value(bytes(text));
    assert!(holds(compare("a", CompareResult::Equal, value("1"))));
    assert!(!holds(compare("none", CompareResult::NotEqual, value("1"))));
    assert!(holds(compare("none", CompareResult::Equal, CompareTarget::Create(0))));
    assert!(holds(compare("none", CompareResult::Less, CompareTarget::Version(1))));
    let over = |range_end: &str, compare: Compare| Compare { range_end: bytes(range_end), ..compare };
    assert!(holds(over("c", compare("a", CompareResult::Greater, CompareTarget::Mod(1)))));
    assert!(!holds(over("c", compare("a", CompareResult::Greater, CompareTarget::Mod(2)))));
    assert!(!holds(over("y", compare("x", CompareResult::NotEqual, value("1")))));
    assert!(holds(over("y", compare("x", CompareResult::Equal, CompareTarget::Lease(0)))));
}

#[test]
fn transactions_see_their_own_writes_and_share_a_revision() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    // The nested comparison sees the state before the transaction.
    let nested = TxnRequest {
        compare: vec![compare("b", CompareResult::Equal, CompareTarget::Version(0))],
        success: vec![RequestOp::Put(put("c", "3")), RequestOp::Range(all())],
        failure: vec![],
    };
    let request = TxnRequest {
        compare: vec![],
        success: vec![
            RequestOp::Put(put("b", "2")),
            RequestOp::Range(RangeRequest { revision: 2, ..all() }),
            RequestOp::DeleteRange(delete("a", "")),
            RequestOp::Txn(nested),
        ],
        failure: vec![],
    };
    assert!(!is_read_only(&request));
    let response = fixture.txn(&request).unwrap();
    assert_eq!((response.revision, fixture.store.revision()), (3, 3));
    let ResponseOp::Range(old) = &response.responses[1] else { panic!() };
    assert_eq!(old.kvs.len(), 1);
    let ResponseOp::Txn(nested) = &response.responses[3] else { panic!() };
    assert!(nested.succeeded && nested.revision == 3);
    let ResponseOp::Range(now) = &nested.responses[1] else { panic!() };
    let mods: Vec<_> = now.kvs.iter().map(|kv| (kv.key.clone(), kv.mod_revision)).collect();
    assert_eq!(mods, [(bytes("b"), 3), (bytes("c"), 3)]);
    let reads = TxnRequest { success: vec![RequestOp::Range(all())], ..TxnRequest::default() };
    assert!(is_read_only(&reads));
    let read = fixture.store.view().txn(&reads).unwrap().unwrap();
    assert_eq!(Ok(read), fixture.txn(&reads));
    assert_eq!(fixture.store.revision(), 3);
}

#[test]
fn a_transaction_sorts_before_the_limit_and_writes_the_same_as_without_the_range() {
    for sort_target in [SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value] {
        let first = RequestOp::Range(RangeRequest { sort_target, limit: 1, ..all() });
        let write = RequestOp::Put(put("a", "9"));
        let [(response, with), (_, without)] = [vec![first, write.clone()], vec![write]].map(|success| {
            let mut fixture = Fixture::new();
            for (key, value) in [("c", "1"), ("b", "2"), ("b", "3"), ("a", "4"), ("a", "5")] {
                fixture.put(key, value);
            }
            let response = fixture.txn(&TxnRequest { success, ..TxnRequest::default() }).unwrap();
            (response, fixture.range(&all()))
        });
        let ResponseOp::Range(found) = &response.responses[0] else { panic!() };
        assert_eq!((found.kvs[0].key.clone(), found.more, found.count), (bytes("c"), true, 3));
        assert_eq!(with, without);
    }
}

#[test]
fn a_transaction_is_serializable_only_if_its_ranges_ask_for_that() {
    let accepts_stale = |ranges: &[bool]| {
        let read = |&serializable: &bool| RequestOp::Range(RangeRequest { serializable, ..all() });
        is_serializable(&TxnRequest { failure: ranges.iter().map(read).collect(), ..TxnRequest::default() })
    };
    assert!(accepts_stale(&[true]));
    assert!(!accepts_stale(&[true, false]));
    assert!(!accepts_stale(&[]));
}

#[test]
fn a_transaction_that_fails_changes_nothing() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    fixture.put("a", "2");
    fixture.compact(3);
    let ignoring = PutRequest { ignore_value: true, ..put("none", "") };
    let range_at = |revision| RequestOp::Range(RangeRequest { revision, ..all() });
    let failures = [
        (RequestOp::Put(PutRequest { lease: 9, ..put("z", "1") }), Error::LeaseNotFound),
        (RequestOp::Put(PutRequest { lease: 9, ..ignoring }), Error::KeyNotFound),
        // The transaction's own revision counts as a future revision.
        (range_at(4), Error::FutureRevision),
        (range_at(2), Error::Compacted),
    ];
    for (op, error) in failures {
        let nested = TxnRequest { success: vec![op], ..TxnRequest::default() };
        let success = vec![RequestOp::Put(put("b", "1")), RequestOp::Txn(nested)];
        let request = TxnRequest { success, ..TxnRequest::default() };
        assert_eq!(fixture.txn(&request), Err(error));
        assert_eq!((fixture.store.revision(), fixture.keys(&all())), (3, vec!["a".to_owned()]));
    }
    // The key exists before the transaction, but is deleted before the put.
    let ignoring = PutRequest { ignore_value: true, ..put("a", "") };
    let after = success(vec![RequestOp::DeleteRange(delete("a", "\0")), RequestOp::Put(ignoring)]);
    assert_eq!(fixture.txn(&after), Err(Error::KeyNotFound));
    assert_eq!(fixture.store.revision(), 3);
    // A put's error takes precedence over the error of an earlier range.
    let both = vec![range_at(9), RequestOp::Put(PutRequest { lease: 9, ..put("z", "1") })];
    let request = TxnRequest { success: both, ..TxnRequest::default() };
    assert_eq!(fixture.txn(&request), Err(Error::LeaseNotFound));
}

fn success(ops: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success: ops, ..TxnRequest::default() }
}

#[test]
fn requests_are_checked_before_they_are_proposed() {
    assert_eq!(check_range(&range("", "")), Err(Error::EmptyKey));
    assert_eq!(check_delete_range(&delete("", "\0")), Err(Error::EmptyKey));
    let put_with = |ignore_value, ignore_lease, lease| {
        check_put(&PutRequest { ignore_value, ignore_lease, lease, ..put("k", "v") })
    };
    assert_eq!(put_with(true, false, 0), Err(Error::ValueProvided));
    assert_eq!(put_with(false, true, 1), Err(Error::LeaseProvided));
    assert_eq!(put_with(false, true, 0), Ok(()));
    let many = |count| success((0..count).map(|_| RequestOp::Range(all())).collect());
    assert_eq!(check_txn(&many(128), 128), Ok(()));
    assert_eq!(check_txn(&many(129), 128), Err(Error::TooManyOps));
    let nested = |count| success(vec![RequestOp::Txn(many(count)), RequestOp::Range(all())]);
    assert_eq!(check_txn(&nested(126), 128), Ok(()));
    assert_eq!(check_txn(&nested(127), 128), Err(Error::TooManyOps));
    let empty = compare("", CompareResult::Equal, CompareTarget::Mod(0));
    assert_eq!(check_txn(&TxnRequest { compare: vec![empty], ..many(0) }, 128), Err(Error::EmptyKey));
    assert_eq!(check_txn(&success(vec![RequestOp::Put(put("", ""))]), 128), Err(Error::EmptyKey));
}

#[test]
fn a_branch_writes_a_key_once() {
    let put = |key| RequestOp::Put(put(key, "v"));
    let delete = |key, end| RequestOp::DeleteRange(delete(key, end));
    let fork = |success, failure| RequestOp::Txn(TxnRequest { compare: vec![], success, failure });
    let cases = [
        (vec![put("a"), put("a")], false),
        (vec![put("a"), put("b")], true),
        (vec![put("a"), delete("a", "")], false),
        (vec![delete("a", "c"), put("b")], false),
        (vec![delete("a", "b"), put("b")], true),
        (vec![delete("a", "c"), delete("b", "d")], true),
        (vec![delete("a", "\0"), put("b")], true),
        (vec![fork(vec![put("a")], vec![put("a")])], true),
        (vec![fork(vec![put("a")], vec![]), put("a")], false),
        (vec![put("a"), fork(vec![], vec![put("a")])], false),
        (vec![fork(vec![put("a")], vec![]), fork(vec![], vec![put("a")])], false),
        (vec![delete("a", ""), fork(vec![put("a")], vec![])], false),
        (vec![fork(vec![delete("a", "")], vec![]), put("a")], false),
        (vec![fork(vec![delete("a", "")], vec![]), fork(vec![put("a")], vec![])], false),
        (vec![fork(vec![put("a")], vec![]), fork(vec![delete("a", "")], vec![])], true),
    ];
    for (ops, allowed) in cases {
        let expected = if allowed { Ok(()) } else { Err(Error::DuplicateKey) };
        assert_eq!(check_txn(&success(ops.clone()), 128), expected, "{ops:?}");
        let failing = TxnRequest { failure: ops, ..TxnRequest::default() };
        assert_eq!(check_txn(&failing, 128), expected);
    }
}

#[test]
fn a_transaction_costs_as_much_as_its_more_expensive_branch() {
    let cheap = RequestOp::Put(put("k", "v"));
    let nested = RequestOp::Txn(success(vec![RequestOp::Put(put("key", "value"))]));
    let request = TxnRequest {
        compare: vec![],
        success: vec![cheap.clone(), RequestOp::DeleteRange(delete("a", "z"))],
        failure: vec![cheap, nested],
    };
    assert_eq!(txn_cost(&request), 258 + 264);
    assert_eq!(put_cost(&put("k", "v")), 258);
}

#[test]
fn a_tombstone_at_the_compact_revision_stays_for_watchers() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    fixture.delete("a", "");
    fixture.put("b", "1");
    fixture.compact(3);
    let (changes, next) = fixture.store.view().changes(Revision::new(3, 0), up_to(10)).unwrap().unwrap();
    let seen: Vec<_> = changes.iter().map(|change| (change.revision.main, change.kind)).collect();
    assert_eq!((seen, next), (vec![(3, EventKind::Delete), (4, EventKind::Put)], None));
    assert_eq!(fixture.store.view().prev_kv(&changes[0]).unwrap(), None);
    assert_eq!(fixture.store.scan(Table::Index).unwrap().len(), 2);
    fixture.compact(4);
    assert_eq!(fixture.store.scan(Table::Index).unwrap().len(), 1);
    assert_eq!(fixture.store.scan(Table::History).unwrap().len(), 1);
}

#[test]
fn a_compaction_leaves_newer_versions_in_the_overlay_alone() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    fixture.delete("a", "");
    fixture.put("b", "1");
    fixture.store.compact(4).unwrap().unwrap();
    fixture.flush();
    fixture.put("a", "again");
    let due = fixture.store.compaction_due().unwrap();
    due.run(&fixture.backend, 100).unwrap();
    fixture.store.compaction_started();
    fixture.store.finish_compaction(due.to).unwrap();
    assert_eq!(fixture.keys(&all()), ["a", "b"]);
    assert_eq!(fixture.keys(&RangeRequest { revision: 4, ..all() }), ["b"]);
    fixture.flush();
    assert_eq!(fixture.keys(&RangeRequest { revision: 4, ..all() }), ["b"]);
}

#[test]
fn changes_come_in_whole_revisions() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    fixture.txn(&success(["b", "c", "d"].map(|key| RequestOp::Put(put(key, "v"))).to_vec())).unwrap();
    fixture.put("e", "1");
    let view = fixture.store.view();
    let (changes, next) = view.changes(Revision::new(2, 0), up_to(2)).unwrap().unwrap();
    assert_eq!((changes.len(), next), (4, Some(Revision::new(4, 0))));
    let (changes, next) = view.changes(next.unwrap(), up_to(2)).unwrap().unwrap();
    assert_eq!((changes.len(), next), (1, None));
}

/// A compaction keeps the latest change of a key that still exists, so that row must be present.
#[test]
fn a_lost_row_below_the_compact_revision_is_reported() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    fixture.put("a", "2");
    fixture.put("b", "1");
    fixture.compact(4);
    fixture.put("a", "3");
    let request = RangeRequest { revision: 4, ..range("a", "") };
    assert_eq!(fixture.range(&request).kvs[0].value, "2");
    let lost = Bytes::copy_from_slice(&Revision::new(3, 0).to_bytes());
    fixture.store.set(Table::History, lost, None);
    assert!(fixture.store.view().range(&request, None).is_err());
}

#[test]
fn a_lost_row_is_reported_not_skipped() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    fixture.put("a", "2");
    let lost = Bytes::copy_from_slice(&Revision::new(2, 0).to_bytes());
    fixture.store.set(Table::History, lost, None);
    let request = RangeRequest { revision: 2, ..range("a", "") };
    let error = fixture.store.view().range(&request, None).unwrap_err();
    assert!(error.message.contains("table History"), "{error}");
    let newest = Bytes::copy_from_slice(&Revision::new(3, 0).to_bytes());
    fixture.store.set(Table::History, newest, None);
    assert!(fixture.store.view().range(&range("a", ""), None).is_err());
    fixture.store.set(Table::Index, bytes("a"), Some(bytes("junk")));
    assert!(fixture.store.put(&put("a", "3"), &|_| true).unwrap_err().message.contains("table Index, key a"));
}

#[test]
fn all_rows_can_be_read_in_pieces_and_make_the_same_store() {
    let mut fixture = Fixture::new();
    for key in ["a", "b", "c"] {
        fixture.put(key, "v");
        fixture.put(key, "w");
        if key != "c" {
            fixture.flush();
        }
    }
    fixture.store.compact(4).unwrap().unwrap();
    fixture.store.set(Table::Members, bytes("m"), Some(bytes("member")));
    fixture.store.set(Table::Meta, bytes("applied"), Some(bytes("1")));
    let view = fixture.store.view();
    let whole: Vec<_> = view.rows(None).map(Result::unwrap).collect();
    let mut pieces = Vec::new();
    loop {
        let after = pieces.last().map(|(table, key, _): &(Table, Bytes, Bytes)| (*table, key.clone()));
        let piece: Vec<_> = view.rows(after).take(4).map(Result::unwrap).collect();
        if piece.is_empty() {
            break;
        }
        pieces.extend(piece);
    }
    assert_eq!(pieces, whole);
    let backend = MemBackend::new();
    let changes = whole.into_iter().map(|(table, key, value)| (table, key, Some(value))).collect();
    backend.commit(&crate::backend::Batch { changes }).unwrap();
    let copy = Store::open(Arc::new(backend)).unwrap();
    assert_eq!((copy.revision(), copy.compact_revision()), (7, 4));
    assert_eq!(copy.view().hash_kv(0), view.hash_kv(0));
    assert_eq!(copy.get(Table::Members, b"m").unwrap(), Some(bytes("member")));
}

#[test]
fn a_compaction_alone_causes_a_flush() {
    let mut fixture = Fixture::new();
    assert!(fixture.store.take_flush().is_none());
    fixture.put("a", "1");
    fixture.flush();
    assert!(fixture.store.take_flush().is_none());
    fixture.store.compact(2).unwrap().unwrap();
    assert_eq!(fixture.store.compaction_due(), None);
    fixture.flush();
    assert_eq!(fixture.store.compaction_due(), Some(Compaction { from: 0, to: 2 }));
    assert!(!fixture.store.pending().flushing);
}

/// The expected hashes come from etcd 3.4.23, after the same commands through etcdctl.
#[test]
fn hashes_match_etcd() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.hash(0), Ok((1_084_519_789, -1)));
    fixture.put("a", "1");
    assert_eq!(fixture.hash(0), Ok((2_587_454_935, -1)));
    fixture.put("a", "2");
    fixture.put("b", "x");
    fixture.delete("a", "");
    assert_eq!(fixture.hash(0), Ok((3_909_293_975, -1)));
    fixture.put("c", "");
    let lease = 0x12c8_a1fb_57cf_810a;
    fixture.store.put(&PutRequest { lease, ..put("d", "v") }, &|_| true).unwrap();
    assert_eq!(fixture.hash(0), Ok((582_380_518, -1)));
    fixture.put("a", "3");
    fixture.put("b", "y");
    fixture.delete("b", "");
    fixture.put("e", "z");
    assert_eq!(fixture.hash(0), Ok((3_994_749_909, -1)));
    fixture.compact(5);
    assert_eq!(fixture.hash(0), Ok((1_672_944_027, 5)));
    assert_eq!(fixture.hash(6), Ok((3_076_514_793, 5)));
    assert_eq!(fixture.hash(4), Err(Error::Compacted));
    assert_eq!(fixture.hash(12), Err(Error::FutureRevision));
    fixture.compact(10);
    assert_eq!(fixture.hash(0), Ok((3_528_368_576, 10)));
    fixture.store.revoke_lease(lease).unwrap();
    let ops = vec![
        RequestOp::Put(put("t1", "1")),
        RequestOp::Put(put("t2", "2")),
        RequestOp::DeleteRange(delete("a", "")),
    ];
    fixture.txn(&success(ops)).unwrap();
    assert_eq!((fixture.store.revision(), fixture.hash(0)), (13, Ok((591_149_733, 10))));
    let ops = vec![RequestOp::Put(put("t1", "1")), RequestOp::DeleteRange(delete("t0", "\0"))];
    fixture.txn(&success(ops)).unwrap();
    for (key, value) in [("s1", "b"), ("s2", "a"), ("s3", "0"), ("s2", "1")] {
        fixture.put(key, value);
    }
    assert_eq!((fixture.store.revision(), fixture.hash(0)), (18, Ok((3_427_401_126, 10))));
    assert_eq!(fixture.delete("\0", "\0"), 5);
    assert_eq!(fixture.hash(0), Ok((1_603_130_118, 10)));
    fixture.put("q", "1");
    fixture.put("q", "2");
    fixture.delete("q", "");
    assert_eq!(fixture.hash(0), Ok((1_881_221_603, 10)));
    fixture.compact(19);
    assert_eq!(fixture.hash(0), Ok((65_189_333, 19)));
    fixture.compact(21);
    assert_eq!(fixture.hash(0), Ok((2_012_309_563, 21)));
}

#[test]
fn a_large_range_reports_a_missing_value() {
    let mut fixture = Fixture::new();
    for key in 0..20 {
        fixture.put(&format!("{key:02}"), "v");
    }
    fixture.flush();
    for lost in 2..22 {
        let row = Bytes::copy_from_slice(&Revision::new(lost, 0).to_bytes());
        let view = fixture.backend.view().unwrap();
        let value = view.get(Table::History, &row).unwrap();
        let set = |value| Batch { changes: vec![(Table::History, row.clone(), value)] };
        fixture.backend.commit(&set(None)).unwrap();
        fixture.store.refresh().unwrap();
        let error = fixture.store.view().range(&all(), None).unwrap_err();
        assert!(error.message.contains(&row.escape_ascii().to_string()), "{error}");
        fixture.backend.commit(&set(value)).unwrap();
    }
}

/// Applies `change` to the index rows of the first `keys` keys.
fn change_index(fixture: &mut Fixture, keys: usize, change: impl Fn(&mut record::IndexRow)) {
    let view = fixture.backend.view().unwrap();
    let mut changes = Vec::new();
    for row in view.range(Table::Index, Bound::Unbounded, Bound::Unbounded).unwrap().take(keys) {
        let (key, row) = row.unwrap();
        let mut row = record::IndexRow::decode(&key, &row).unwrap();
        change(&mut row);
        changes.push((Table::Index, key, Some(row.encode(false).to_bytes())));
    }
    fixture.backend.commit(&Batch { changes }).unwrap();
    fixture.store.refresh().unwrap();
}

#[test]
fn value_lengths_are_known_before_the_values_are_read() {
    let mut fixture = Fixture::new();
    for key in 0..20 {
        fixture.put(&format!("{key:02}"), &"v".repeat(key));
    }
    fixture.flush();
    let view = fixture.store.view();
    let selected = view.select(&all(), None).unwrap().unwrap().unwrap();
    assert!((0..20).all(|row| selected.row(row).value_len == row));
    let mut seen = BTreeMap::new();
    let show = |row, value: &[u8]| {
        assert!(seen.insert(row, value.len()).is_none());
        ControlFlow::Continue(())
    };
    selected.values(show).unwrap();
    assert!(seen.into_iter().eq((0..20).map(|row| (row, row))));
}

#[test]
fn a_wrong_value_length_in_the_index_is_reported() {
    for keys in [1, 20] {
        let mut fixture = Fixture::new();
        for key in 0..keys {
            fixture.put(&format!("{key:02}"), "value");
        }
        fixture.flush();
        change_index(&mut fixture, keys, |row| row.value_len = 4);
        let error = fixture.store.view().range(&all(), None).unwrap_err();
        assert!(
            error.message.contains("the index records a value length of 4 bytes, but the value has 5"),
            "{error}"
        );
    }
}

#[test]
fn a_read_of_an_old_revision_or_of_large_values_is_moved_to_another_thread() {
    let mut fixture = Fixture::new();
    for number in 0..100 {
        fixture.put("hot", &number.to_string());
    }
    let read_inline = |fixture: &Fixture, request: &RangeRequest| {
        fixture.store.view().range(request, Some(20)).unwrap().unwrap()
    };
    let old = RangeRequest { revision: 2, ..range("hot", "") };
    assert_eq!(read_inline(&fixture, &old), RangeOutcome::TooLarge);
    assert_eq!(fixture.range(&old).kvs[0].value, "0");
    let recent = RangeRequest { revision: 95, ..range("hot", "") };
    assert_eq!(read_inline(&fixture, &recent), RangeOutcome::Done(fixture.range(&recent)));
    for key in ["l1", "l2", "l3"] {
        fixture.put(key, &"v".repeat(30 << 10));
    }
    let large = range("l", "m");
    assert_eq!(read_inline(&fixture, &large), RangeOutcome::TooLarge);
    for small in [RangeRequest { limit: 2, ..large.clone() }, RangeRequest { keys_only: true, ..large }] {
        assert_eq!(read_inline(&fixture, &small), RangeOutcome::Done(fixture.range(&small)));
    }
}

/// etcd 3.4.23 and 3.7.1 return the same hashes. 3.7.1 does so only after a restart, and returns the hash
/// from before the compaction until then.
#[test]
fn a_hash_at_the_compact_revision_leaves_its_deletion_out() {
    const NOTHING: u32 = 1_084_519_789;
    let mut fixture = Fixture::new();
    fixture.put("k", "1");
    fixture.delete("k", "");
    assert_eq!(fixture.hash(3), Ok((2_154_913_425, -1)));
    fixture.compact(3);
    assert_eq!([fixture.hash(3), fixture.hash(0)], [Ok((NOTHING, 3)), Ok((NOTHING, 3))]);
    fixture.put("j", "1");
    assert_eq!([fixture.hash(3), fixture.hash(0)], [Ok((NOTHING, 3)), Ok((2_474_213_913, 3))]);
}

#[test]
fn a_compaction_of_a_large_file_commits_more_rows_at_once() {
    assert_eq!([0, 1 << 30].map(|bytes| compact_rows(1000, bytes)), [1000, 1000]);
    // Compacting ten million revisions in a 100 GB file then writes 1 GB of block maps instead of 32 GB.
    assert_eq!(compact_rows(1000, 100 << 30), 32_768);
}

#[test]
fn a_response_that_grpc_cannot_send_is_not_built() {
    let mut fixture = Fixture::new();
    fixture.put("k", &"v".repeat(17 << 20));
    let gets = |count| vec![RequestOp::Range(range("k", "")); count];
    let txn = |success| TxnRequest { success, ..TxnRequest::default() };
    let view = fixture.store.view();
    assert_eq!(view.txn_within(&txn(gets(120)), 0).unwrap(), Ok(Bounded::TooLarge(120 * ((17 << 20) + 1))));
    assert_eq!(view.txn_within(&txn(gets(121)), 0).unwrap(), Err(Error::ResponseTooLarge));
    let delete = RequestOp::DeleteRange(DeleteRangeRequest { prev_kv: true, ..delete("k", "") });
    let outcome = fixture.store.txn(&txn([gets(120), vec![delete]].concat()), &|_| true).unwrap();
    assert!(outcome.result == Err(Error::ResponseTooLarge) && outcome.changes.len() == 1);
    assert_eq!(fixture.range(&all()).count, 0);
}

#[test]
fn a_sort_by_value_is_refused_before_it_holds_too_much() {
    let mut fixture = Fixture::new();
    for key in ["a", "b", "c", "d", "e", "f"] {
        fixture.put(key, "v");
        // Only the index is read.
        let row = record::IndexRow {
            value_len: 400 << 20,
            ..fixture.store.index(key.as_bytes()).unwrap().unwrap()
        };
        fixture.store.set(Table::Index, bytes(key), Some(row.encode(true).to_bytes()));
    }
    let sorted = |limit| RangeRequest { sort_target: SortTarget::Value, limit, ..all() };
    let view = fixture.store.view();
    assert_eq!(view.range_within(&sorted(0), usize::MAX).unwrap(), Err(Error::ResponseTooLarge));
    assert!(
        view.range(&sorted(1), None).unwrap_err().message.contains("value length"),
        "a limit lets it start"
    );
}
