//! The MVCC store against a model that keeps every revision in full.
//!
//! The operations mix requests with the steps of flushes and physical compactions, and with crashes that lose all
//! unflushed changes. In any order, the store's responses must equal the model's.

mod model;
mod requests;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::api::*;
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::overlay::Flush;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::backend::{Backend, Batch, Table};
use cairn_core::error::Error;
use cairn_core::mvcc::{
    Change, CompactedHash, CompactionPass, HashKv, HistoryLimits, Outcome, RangeOutcome, Store, StoreView,
    check_txn,
};
use cairn_core::types::Revision;
use cairn_proptests::{check, config, operations};
use proptest::prelude::*;

use self::model::{Model, State, lease_exists};
use self::requests::Resolve;

/// Revisions in these operations are relative; see [`requests`].
#[derive(Clone, Debug)]
enum Op {
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    RevokeLease(i64),
    Compact(i64),
    Read(Read),
    /// Keeps a view. Later reads must see the old state in it, and its hash must not change.
    KeepView,
    StartFlush,
    /// Commits the flush. With `crash`, the process dies before the store learns of the commit.
    FinishFlush {
        crash: bool,
    },
    CompactionStep {
        rows_max: usize,
    },
    Refresh,
    Crash,
    /// Completes all flushes and compactions, and checks the backend's rows.
    Settle,
}

#[derive(Clone, Debug)]
enum Read {
    Range(RangeRequest),
    /// Reads the history in pages, starting `offset` revisions after the compact revision.
    History {
        offset: i64,
        page_rows: usize,
    },
    LeaseKeys(i64),
}

fn op() -> impl Strategy<Value = Op> {
    let read = prop_oneof![
        4 => requests::range().prop_map(Read::Range),
        1 => (0..4_i64, 1..=5_usize).prop_map(|(offset, page_rows)| Read::History { offset, page_rows }),
        1 => (1..=2_i64).prop_map(Read::LeaseKeys),
    ];
    prop_oneof![
        55 => requests::put().prop_map(Op::Put),
        22 => requests::delete().prop_map(Op::Delete),
        22 => requests::txn(2).prop_map(Op::Txn),
        11 => (1..=2_i64).prop_map(Op::RevokeLease),
        4 => (0..1000_i64).prop_map(Op::Compact),
        300 => read.prop_map(Op::Read),
        4 => Just(Op::KeepView),
        18 => Just(Op::StartFlush),
        18 => prop::bool::weighted(0.05).prop_map(|crash| Op::FinishFlush { crash }),
        26 => (1..=6_usize).prop_map(|rows_max| Op::CompactionStep { rows_max }),
        8 => Just(Op::Refresh),
        1 => Just(Op::Crash),
        4 => Just(Op::Settle),
    ]
}

struct Run {
    backend: Arc<dyn Backend>,
    store: Store,
    model: Model,
    /// The flush in progress, with the revision and compact revision that it contains.
    in_flight: Option<(Batch, (i64, i64))>,
    /// The revision and compact revision of the last committed flush.
    durable: (i64, i64),
    /// The cursor and the target revision of the physical compaction in progress.
    compaction: Option<CompactionPass>,
    /// The store's record of the last compaction, and the hash of that revision before it was compacted.
    compacted: Option<(CompactedHash, HashKv)>,
    /// A kept view, with the model and the hash at that time.
    kept: Option<(StoreView, Model, HashKv)>,
}

impl Run {
    fn play(backend: Arc<dyn Backend>, ops: Vec<Op>) {
        let mut run = Self {
            store: Store::open(backend.clone()).unwrap(),
            backend,
            model: Model::new(),
            in_flight: None,
            durable: (1, -1),
            compaction: None,
            compacted: None,
            kept: None,
        };
        ops.into_iter().for_each(|op| run.apply(op));
        run.settle();
    }

    fn apply(&mut self, op: Op) {
        match op {
            Op::Put(request) => {
                let outcome = self.store.put(&request, &lease_exists).unwrap();
                self.check_write(&outcome, |model, state, changes| {
                    model.put(state, changes, &request).map(ResponseBody::Put)
                });
            }
            Op::Delete(request) => {
                let outcome = self.store.delete_range(&request).unwrap();
                self.check_write(&outcome, |model, state, changes| {
                    Ok(ResponseBody::DeleteRange(model.delete(state, changes, &request)))
                });
            }
            Op::Txn(request) => self.txn(request),
            Op::RevokeLease(lease) => {
                let outcome = self.store.revoke_lease(lease).unwrap();
                self.check_write(&outcome, |model, state, changes| {
                    for key in lease_keys(model, lease) {
                        model.delete(
                            state,
                            changes,
                            &DeleteRangeRequest { key, ..DeleteRangeRequest::default() },
                        );
                    }
                    Ok(ResponseBody::LeaseRevoke)
                });
            }
            Op::Compact(revision) => self.compact(revision),
            Op::Read(read) => {
                check_read(&self.store.view(), &self.model, read.clone());
                if let Some((view, model, _)) = &self.kept {
                    check_read(view, model, read);
                }
            }
            Op::KeepView => {
                self.check_hashes();
                self.kept = Some((self.store.view(), self.model.clone(), hash(&self.store.view())));
            }
            Op::StartFlush => self.start_flush(),
            Op::FinishFlush { crash } => self.finish_flush(crash),
            Op::CompactionStep { rows_max } => self.compaction_step(rows_max),
            Op::Refresh => self.store.refresh().unwrap(),
            Op::Crash => self.crash(),
            Op::Settle => self.settle(),
        }
    }

    /// Applies a write to the model, and compares the result with the store's `outcome`.
    fn check_write(
        &mut self,
        outcome: &Outcome,
        write: impl FnOnce(&Model, &mut State, &mut Vec<Change>) -> Result<ResponseBody, Error>,
    ) {
        let (mut state, mut changes) = (self.model.latest().clone(), Vec::new());
        let expected = write(&self.model, &mut state, &mut changes);
        if expected.is_ok() {
            assert_eq!((&outcome.result, &outcome.changes), (&expected, &changes));
            self.model.commit(state, &changes);
        } else {
            // A transaction can contain several errors. Core's unit tests check which of them is reported.
            assert!(
                outcome.result.is_err() && outcome.changes.is_empty(),
                "{outcome:?}, expected {expected:?}"
            );
        }
    }

    fn txn(&mut self, mut request: TxnRequest) {
        request.resolve(self.model.revision());
        if check_txn(&request, 128).is_err() {
            return;
        }
        let outcome = self.store.txn(&request, &lease_exists).unwrap();
        self.check_write(&outcome, |model, state, changes| {
            let mut response = model.txn(state, changes, &request)?;
            set_revision(&mut response, model.revision() + i64::from(!changes.is_empty()));
            Ok(ResponseBody::Txn(response))
        });
    }

    fn compact(&mut self, mut revision: i64) {
        revision.resolve(self.model.revision());
        let expected = if revision <= self.model.compact_revision {
            Err(Error::Compacted)
        } else if revision > self.model.revision() {
            Err(Error::FutureRevision)
        } else {
            self.model.compact_revision = revision;
            Ok(())
        };
        let before = self.store.view();
        assert_eq!(self.store.compact(revision).unwrap(), expected);
        if expected.is_ok() && revision > 0 {
            let compacted = self.store.view().hash_compacted(before.compact_revision()).unwrap();
            self.compacted = Some((compacted, before.hash_kv(revision).unwrap().unwrap()));
        }
    }

    fn start_flush(&mut self) {
        if let Some(batch) = self.store.take_flush().map(Flush::into_batch) {
            assert!(batch.changes.is_sorted_by(|a, b| (a.0, &a.1) < (b.0, &b.1)));
            self.in_flight = Some((batch, (self.store.revision(), self.store.compact_revision())));
        }
    }

    fn finish_flush(&mut self, crash: bool) {
        let Some((batch, revisions)) = self.in_flight.take() else { return };
        self.backend.commit(&batch).unwrap();
        self.durable = revisions;
        if crash {
            self.crash();
        } else {
            self.store.finish_flush().unwrap();
        }
    }

    fn compaction_step(&mut self, rows_max: usize) {
        if self.compaction.is_none()
            && let Some(due) = self.store.compaction_due()
        {
            self.store.compaction_started();
            assert_eq!(self.store.compaction_due(), None);
            self.compaction = Some(due.start_within(rows_max.saturating_mul(128)));
        }
        let Some(mut pass) = self.compaction.take() else { return };
        if let Some(batch) = pass.step(&*self.backend.view().unwrap(), rows_max).unwrap() {
            self.backend.commit(&batch).unwrap();
        }
        if pass.is_finished() {
            self.store.finish_compaction(pass.revision()).unwrap();
        } else {
            self.store.refresh().unwrap();
            self.compaction = Some(pass);
        }
        self.check_hashes();
    }

    fn crash(&mut self) {
        (self.in_flight, self.compaction, self.compacted) = (None, None, None);
        self.store = Store::open(self.backend.clone()).unwrap();
        assert_eq!((self.store.revision(), self.store.compact_revision()), self.durable);
        self.model.roll_back(self.durable.0, self.durable.1);
    }

    fn check_hashes(&self) {
        if let Some((compacted, before)) = &self.compacted {
            assert_eq!(self.store.view().hash_before(compacted).unwrap(), *before);
        }
        if let Some((view, _, before)) = &self.kept {
            assert_eq!(hash(view), *before, "the hash of a kept view has changed");
        }
    }

    fn settle(&mut self) {
        self.check_hashes();
        let before = hash(&self.store.view());
        self.finish_flush(false);
        self.start_flush();
        self.finish_flush(false);
        while self.compaction.is_some() || self.store.compaction_due().is_some() {
            self.compaction_step(6);
        }
        assert_eq!(hash(&self.store.view()), before, "the hash depends on flushes or on physical compaction");

        let view = self.backend.view().unwrap();
        let keys =
            |table| view.range(table, Bound::Unbounded, Bound::Unbounded).unwrap().map(|row| row.unwrap().0);
        let retained = self.model.retained();
        let history: Vec<Revision> =
            keys(Table::History).map(|key| Revision::from_bytes(&key).unwrap()).collect();
        assert_eq!(history, retained.iter().map(|change| change.revision).collect::<Vec<_>>());
        let index: BTreeSet<Bytes> = keys(Table::Index).collect();
        assert_eq!(index, retained.iter().map(|change| change.kv.key.clone()).collect());
        let leased = self.model.latest().values().filter(|kv| kv.lease != 0).count();
        assert_eq!(keys(Table::LeaseKeys).count(), leased);
    }
}

fn hash(view: &StoreView) -> HashKv {
    view.hash_kv(0).unwrap().unwrap()
}

fn lease_keys(model: &Model, lease: i64) -> Vec<Bytes> {
    model.latest().values().filter(|kv| kv.lease == lease).map(|kv| kv.key.clone()).collect()
}

fn set_revision(response: &mut TxnResponse, revision: i64) {
    response.revision = revision;
    for response in &mut response.responses {
        if let ResponseOp::Txn(nested) = response {
            set_revision(nested, revision);
        }
    }
}

fn check_read(view: &StoreView, model: &Model, read: Read) {
    match read {
        Read::Range(mut request) => {
            request.resolve(model.revision());
            let expected = model.range(model.latest(), &request).map(RangeOutcome::Done);
            assert_eq!(view.range(&request, None).unwrap(), expected, "{request:?}");
        }
        Read::History { offset, page_rows } => {
            check_history(view, model, model.compact_revision.max(0) + offset, page_rows);
        }
        Read::LeaseKeys(lease) => {
            assert_eq!(view.lease_keys(lease, None).unwrap(), Some(lease_keys(model, lease)))
        }
    }
}

fn check_history(view: &StoreView, model: &Model, from: i64, page_rows: usize) {
    let limits = HistoryLimits { rows: page_rows, bytes: usize::MAX, revision_rows: usize::MAX };
    let mut cursor = Some(Revision::new(from, 0));
    let mut found = Vec::new();
    while let Some(start) = cursor {
        let (changes, next) = view.changes(start, limits).unwrap().unwrap();
        assert!(next.is_none_or(|next| next.sub == 0 && changes.len() >= page_rows));
        found.extend(changes);
        cursor = next;
    }
    let expected: Vec<Change> =
        model.changes.iter().filter(|change| change.revision.main >= from).cloned().collect();
    assert_eq!(found, expected, "from revision {from}");
    for change in &expected {
        let previous_state = &model.states[change.revision.main as usize - 1];
        let prev_kv = change.prev.and_then(|_| previous_state.get(&change.kv.key).cloned());
        assert_eq!(
            view.prev_kv(change).unwrap(),
            prev_kv.filter(|_| change.revision.main > model.compact_revision)
        );
    }
}

#[test]
fn the_store_matches_the_model_in_memory() {
    check(config(300), operations(op(), 200..=550), |ops| Run::play(Arc::new(MemBackend::new()), ops));
}

#[test]
fn the_store_matches_the_model_on_the_storage_engine() {
    let options = TreeOptions { cache_bytes: 1 << 20, ..TreeOptions::default() };
    check(config(100), operations(op(), 150..=350), |ops| {
        Run::play(Arc::new(TreeBackend::in_memory(options).unwrap()), ops);
    });
}

/// A large range reads its values in revision order, by scans of the history where they are dense and by single
/// lookups elsewhere. This needs more keys than the other tests use.
#[test]
fn large_ranges_return_the_value_of_each_key() {
    // Small numbers are written often, so their values are adjacent in the history. Large numbers are isolated.
    let key = || prop_oneof![0..10, 0..40, 0..300].prop_map(|number| Bytes::from(format!("{number:03}")));
    let value =
        || (0..20_usize, 0..1000).prop_map(|(length, number)| format!("{}{number}", "v".repeat(length)));
    let put = |key, value: &str| PutRequest { key, value: value.to_owned().into(), ..PutRequest::default() };
    let txn =
        (prop::collection::btree_set(key(), 1..12), value()).prop_map(move |(keys, value)| TxnRequest {
            success: keys.into_iter().map(|key| RequestOp::Put(put(key, &value))).collect(),
            ..TxnRequest::default()
        });
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let by_value = RangeRequest {
        sort_target: SortTarget::Value,
        sort_order: SortOrder::Ascend,
        limit: 100,
        ..all.clone()
    };
    let op = prop_oneof![
        68 => (key(), value()).prop_map(move |(key, value)| Op::Put(put(key, &value))),
        4 => key().prop_map(|key| Op::Delete(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })),
        4 => txn.prop_map(Op::Txn),
        1 => (0..1000_i64).prop_map(Op::Compact),
        4 => Just(Op::StartFlush),
        4 => Just(Op::FinishFlush { crash: false }),
        2 => Just(Op::CompactionStep { rows_max: 1000 }),
        8 => Just(Op::Read(Read::Range(all))),
        1 => Just(Op::Read(Read::Range(by_value))),
    ];
    check(config(60), operations(op, 400..=500), |ops| Run::play(Arc::new(MemBackend::new()), ops));
}
