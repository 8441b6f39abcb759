//! A shortcut to old versions of keys that have changed often.
//!
//! The pointers lead backwards from a key's latest change, one change at a time. But the key's *first* change after a
//! revision points directly to the version at that revision, and a scan of the history finds the first changes of many
//! keys at once. Either way may be the long one, so a read alternates between them.
//!
//! A scan skips large rows instead of reading them. It may then find a later change of a key, from which the read follows the pointers.
//!
//! **Invariant:** the shortcut leads to a change that the pointers also lead to, so it never changes a result.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::record::{Meta, RecordRef, corrupt};
use crate::backend::Table;
use crate::backend::overlay::OverlayView;
use crate::error::Fatal;
use crate::types::{KeyRange, Revision};
use crate::work;

/// A read scans once for this many pointers that it follows from one key.
pub(super) const STEPS_PER_SCAN: usize = 16;
/// One scan ends after this many rows or bytes, which take about as long as those steps.
const SCAN_ROWS: usize = 64;
const SCAN_BYTES: usize = 64 << 10;

/// The first changes after one revision of the keys in one range, as far as the history was scanned.
#[derive(Debug)]
pub(super) struct FirstChanges<'a> {
    range: &'a KeyRange,
    /// The last revision that was scanned, or `None` at the end of the history.
    scanned: Option<Revision>,
    found: BTreeMap<Vec<u8>, (Revision, Meta)>,
}

impl<'a> FirstChanges<'a> {
    pub(super) fn new(range: &'a KeyRange, revision: i64) -> Self {
        Self { range, scanned: Some(Revision::new(revision, i64::MAX)), found: BTreeMap::new() }
    }

    /// Returns a key's first change if the scans have found it. A read asks for its keys in ascending order.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<(Revision, Meta)> {
        self.found.remove(key)
    }

    /// Scans the next rows of the history for `first_key` and the following keys.
    pub(super) fn scan(&mut self, rows: &OverlayView, first_key: &[u8]) -> Result<(), Fatal> {
        let Some(scanned) = self.scanned.take() else { return Ok(()) };
        let (mut count, mut bytes) = (0, 0);
        rows.scan_small(Table::History, &scanned.to_bytes(), SCAN_BYTES, |at, row| {
            let revision = Revision::from_bytes(at)
                .ok_or_else(|| corrupt(Table::History, at, "the key is not a revision"))?;
            let RecordRef { key, meta, .. } = RecordRef::decode(at, row)?;
            if key >= first_key && self.range.contains(key) && !self.found.contains_key(key) {
                self.found.insert(key.to_vec(), (revision, meta));
            }
            work::add(1);
            (count, bytes) = (count + 1, bytes + row.len());
            if count < SCAN_ROWS && bytes < SCAN_BYTES {
                return Ok(ControlFlow::Continue(()));
            }
            self.scanned = Some(revision);
            Ok(ControlFlow::Break(()))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
    use crate::backend::mem::MemBackend;
    use crate::mvcc::Store;
    use crate::rng::Rng;

    fn put(key: u64, value: u64) -> RequestOp {
        let (key, value) = (format!("{key:02}").into(), value.to_string().into());
        RequestOp::Put(PutRequest { key, value, ..PutRequest::default() })
    }

    fn apply(store: &mut Store, success: Vec<RequestOp>) {
        store.txn(&TxnRequest { success, ..TxnRequest::default() }, &|_| true).unwrap().result.unwrap();
    }

    fn list(revision: i64) -> RangeRequest {
        RangeRequest { key: "0".into(), range_end: "9".into(), revision, ..RangeRequest::default() }
    }

    #[test]
    fn an_old_list_equals_the_list_of_its_time() {
        let (mut store, mut rng) = (Store::open(Arc::new(MemBackend::new())).unwrap(), Rng::new(1));
        let mut lists = BTreeMap::new();
        for value in 0..3000 {
            // Low keys change far more often than high ones.
            let bound = 1 + rng.below(40);
            let key = rng.below(bound);
            let delete =
                DeleteRangeRequest { key: format!("{key:02}").into(), ..DeleteRangeRequest::default() };
            let first = if rng.chance(1, 4) { RequestOp::DeleteRange(delete) } else { put(key, value) };
            apply(&mut store, vec![first, put(40 + key % 3, value)]);
            lists.insert(store.revision(), store.view().range(&list(0), None).unwrap());
        }
        for (&revision, expected) in lists.iter().step_by(23) {
            assert_eq!(store.view().range(&list(revision), None).unwrap(), *expected, "at {revision}");
        }
    }

    #[test]
    fn the_cost_of_an_old_list_does_not_grow_with_the_later_versions() {
        let costs = [100, 1000].map(|versions| {
            let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
            for value in 0..versions {
                apply(&mut store, (0..50).map(|key| put(key, value)).collect());
            }
            let before = work::done();
            store.view().range(&list(2), None).unwrap().unwrap();
            work::done() - before
        });
        assert_eq!(costs[0], costs[1]);
    }
}
