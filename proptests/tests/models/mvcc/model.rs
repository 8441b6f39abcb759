//! A naive MVCC store that keeps a full copy of the key space for every revision.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::api::*;
use cairn_core::error::Error;
use cairn_core::mvcc::Change;
use cairn_core::types::{EventKind, KeyRange, KeyValue, Revision};

pub(super) type State = BTreeMap<Bytes, KeyValue>;

/// Every state that the store has had, and every change.
#[derive(Clone, Debug)]
pub(super) struct Model {
    /// The state at each main revision. Revisions 0 and 1 are empty.
    pub(super) states: Vec<State>,
    pub(super) changes: Vec<Change>,
    pub(super) compact_revision: i64,
}

/// Leases 1 and 2 exist.
pub(super) fn lease_exists(lease: i64) -> bool {
    lease < 3
}

impl Model {
    pub(super) fn new() -> Self {
        Self { states: vec![State::new(); 2], changes: Vec::new(), compact_revision: -1 }
    }

    pub(super) fn revision(&self) -> i64 {
        self.states.len() as i64 - 1
    }

    pub(super) fn latest(&self) -> &State {
        self.states.last().unwrap()
    }

    fn last_change(&self, pending: &[Change], key: &Bytes) -> Option<Change> {
        self.changes.iter().chain(pending).rev().find(|change| change.kv.key == *key).cloned()
    }

    /// Applies a put to `state`, the working copy of an open revision, and adds its change to `pending`.
    pub(super) fn put(
        &self,
        state: &mut State,
        pending: &mut Vec<Change>,
        request: &PutRequest,
    ) -> Result<PutResponse, Error> {
        let old = state.get(&request.key).cloned();
        if request.lease != 0 && !lease_exists(request.lease) {
            return Err(Error::LeaseNotFound);
        }
        if (request.ignore_value || request.ignore_lease) && old.is_none() {
            return Err(Error::KeyNotFound);
        }
        let main = self.revision() + 1;
        let mut kv = KeyValue {
            key: request.key.clone(),
            create_revision: old.as_ref().map_or(main, |old| old.create_revision),
            mod_revision: main,
            version: old.as_ref().map_or(0, |old| old.version) + 1,
            value: request.value.clone(),
            lease: request.lease,
        };
        if let Some(old) = &old {
            if request.ignore_value {
                kv.value = old.value.clone();
            }
            if request.ignore_lease {
                kv.lease = old.lease;
            }
        }
        let prev = self.last_change(pending, &kv.key).filter(|_| old.is_some()).map(|change| change.revision);
        let revision = Revision::new(main, pending.len() as i64);
        let prev_len = prev.map(|_| self.committed_len(&kv.key));
        pending.push(Change { revision, kind: EventKind::Put, kv: kv.clone(), prev, prev_len });
        state.insert(kv.key.clone(), kv);
        Ok(PutResponse { prev_kv: old.filter(|_| request.prev_kv) })
    }

    pub(super) fn delete(
        &self,
        state: &mut State,
        pending: &mut Vec<Change>,
        request: &DeleteRangeRequest,
    ) -> DeleteRangeResponse {
        let range = request.range();
        let main = self.revision() + 1;
        let removed: Vec<KeyValue> = state.values().filter(|kv| range.contains(&kv.key)).cloned().collect();
        for kv in &removed {
            let prev = self.last_change(pending, &kv.key).map(|change| change.revision);
            state.remove(&kv.key);
            let revision = Revision::new(main, pending.len() as i64);
            let kv = KeyValue { key: kv.key.clone(), mod_revision: main, ..KeyValue::default() };
            let prev_len = Some(self.committed_len(&kv.key));
            pending.push(Change { revision, kind: EventKind::Delete, kv, prev, prev_len });
        }
        let deleted = removed.len() as i64;
        DeleteRangeResponse { deleted, prev_kvs: if request.prev_kv { removed } else { Vec::new() } }
    }

    pub(super) fn range(&self, working: &State, request: &RangeRequest) -> Result<RangeResponse, Error> {
        if request.revision > self.revision() {
            return Err(Error::FutureRevision);
        }
        if request.revision > 0 && request.revision < self.compact_revision {
            return Err(Error::Compacted);
        }
        let state = if request.revision > 0 { &self.states[request.revision as usize] } else { working };
        let range = request.range();
        let mut kvs: Vec<KeyValue> = state.values().filter(|kv| range.contains(&kv.key)).cloned().collect();
        let count = kvs.len() as i64;
        if request.count_only {
            return Ok(RangeResponse { kvs: Vec::new(), more: false, count });
        }
        let bounds = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        kvs.retain(|kv| {
            (bounds[0] == 0 || kv.mod_revision >= bounds[0])
                && (bounds[1] == 0 || kv.mod_revision <= bounds[1])
                && (bounds[2] == 0 || kv.create_revision >= bounds[2])
                && (bounds[3] == 0 || kv.create_revision <= bounds[3])
        });
        kvs.sort_by(|left, right| {
            let order = match request.sort_target {
                SortTarget::Key => left.key.cmp(&right.key),
                SortTarget::Version => left.version.cmp(&right.version),
                SortTarget::Create => left.create_revision.cmp(&right.create_revision),
                SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
                SortTarget::Value => left.value.cmp(&right.value),
            };
            if request.sort_order == SortOrder::Descend { order.reverse() } else { order }
        });
        let more = request.limit > 0 && kvs.len() > request.limit as usize;
        if more {
            kvs.truncate(request.limit as usize);
        }
        if request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        Ok(RangeResponse { kvs, more, count })
    }

    fn holds(&self, compare: &Compare) -> bool {
        let range = KeyRange::new(compare.key.clone(), compare.range_end.clone());
        let mut kvs: Vec<KeyValue> =
            self.latest().values().filter(|kv| range.contains(&kv.key)).cloned().collect();
        if kvs.is_empty() {
            if matches!(compare.target, CompareTarget::Value(_)) {
                return false;
            }
            kvs.push(KeyValue::default());
        }
        kvs.iter().all(|kv| {
            let (equal, less) = match &compare.target {
                CompareTarget::Version(n) => (kv.version == *n, kv.version < *n),
                CompareTarget::Create(n) => (kv.create_revision == *n, kv.create_revision < *n),
                CompareTarget::Mod(n) => (kv.mod_revision == *n, kv.mod_revision < *n),
                CompareTarget::Lease(n) => (kv.lease == *n, kv.lease < *n),
                CompareTarget::Value(value) => (kv.value == *value, kv.value < *value),
            };
            match compare.result {
                CompareResult::Equal => equal,
                CompareResult::NotEqual => !equal,
                CompareResult::Less => less,
                CompareResult::Greater => !less && !equal,
            }
        })
    }

    pub(super) fn txn(
        &self,
        state: &mut State,
        pending: &mut Vec<Change>,
        request: &TxnRequest,
    ) -> Result<TxnResponse, Error> {
        let succeeded = request.compare.iter().all(|compare| self.holds(compare));
        let mut responses = Vec::new();
        for op in if succeeded { &request.success } else { &request.failure } {
            responses.push(match op {
                RequestOp::Range(request) => ResponseOp::Range(self.range(state, request)?),
                RequestOp::Put(request) => ResponseOp::Put(self.put(state, pending, request)?),
                RequestOp::DeleteRange(request) => {
                    ResponseOp::DeleteRange(self.delete(state, pending, request))
                }
                RequestOp::Txn(request) => ResponseOp::Txn(self.txn(state, pending, request)?),
            });
        }
        Ok(TxnResponse { revision: 0, succeeded, responses })
    }

    /// Returns the length of a key's value before the running transaction.
    fn committed_len(&self, key: &[u8]) -> u32 {
        self.latest().get(key).map_or(0, |kv| kv.value.len() as u32)
    }

    /// Makes the working copy the next revision, unless nothing changed.
    pub(super) fn commit(&mut self, state: State, pending: &[Change]) {
        if !pending.is_empty() {
            self.states.push(state);
            self.changes.extend(pending.iter().map(|change| Change { prev_len: None, ..change.clone() }));
        }
    }

    /// Returns the changes that remain after physical compaction.
    pub(super) fn retained(&self) -> Vec<&Change> {
        let live = self.states.get(self.compact_revision.max(0) as usize);
        let last = |change: &Change| {
            !self.changes.iter().any(|other| {
                other.kv.key == change.kv.key
                    && other.revision > change.revision
                    && other.revision.main <= self.compact_revision
            })
        };
        let keeps = |change: &&Change| {
            change.revision.main >= self.compact_revision
                || (last(change) && live.is_some_and(|live| live.contains_key(&change.kv.key)))
        };
        self.changes.iter().filter(keeps).collect()
    }

    /// Returns to the state of the last flush, as a crash does.
    pub(super) fn roll_back(&mut self, revision: i64, compact_revision: i64) {
        self.states.truncate(revision as usize + 1);
        self.changes.retain(|change| change.revision.main <= revision);
        self.compact_revision = compact_revision;
    }
}
