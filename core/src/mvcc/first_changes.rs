//! A shortcut to old versions of keys that have changed often.
//!
//! The pointers lead backwards from a key's latest change, one change at a time. But the key's *first* change after a
//! revision points directly to the version at that revision, and a scan of the history finds the first changes of many
//! keys at once. Either way may be the long one, so a read alternates between them.
//!
//! **Invariant:** the shortcut leads to a change that the pointers also lead to, so it never changes a result.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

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
    /// The last revision that was scanned.
    scanned: Revision,
    found: BTreeMap<Vec<u8>, (Revision, Meta)>,
    /// The bytes that large rows have taken beyond the scans' limits. Later scans are skipped until that is made up.
    excess_bytes: usize,
}

impl<'a> FirstChanges<'a> {
    pub(super) fn new(range: &'a KeyRange, revision: i64) -> Self {
        Self { range, scanned: Revision::new(revision, i64::MAX), found: BTreeMap::new(), excess_bytes: 0 }
    }

    /// Returns a key's first change if the scans have found it. A read asks for its keys in ascending order.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<(Revision, Meta)> {
        self.found.remove(key)
    }

    /// Scans the next rows of the history for `first_key` and the following keys. Returns the bytes beyond its limit.
    pub(super) fn scan(&mut self, rows: &OverlayView, first_key: &[u8]) -> Result<usize, Fatal> {
        if let Some(left) = self.excess_bytes.checked_sub(SCAN_BYTES) {
            self.excess_bytes = left;
            return Ok(0);
        }
        let (start, mut count, mut bytes) = (self.scanned.to_bytes(), 0, 0);
        rows.scan(Table::History, Bound::Excluded(&start), Bound::Unbounded, |at, row| {
            self.scanned = Revision::from_bytes(at)
                .ok_or_else(|| corrupt(Table::History, at, "the key is not a revision"))?;
            let RecordRef { key, meta, .. } = RecordRef::decode(at, row)?;
            if key >= first_key && self.range.contains(key) && !self.found.contains_key(key) {
                self.found.insert(key.to_vec(), (self.scanned, meta));
            }
            work::add(1);
            (count, bytes) = (count + 1, bytes + row.len());
            let is_done = count == SCAN_ROWS || bytes >= SCAN_BYTES;
            Ok(if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        let excess_bytes = bytes.saturating_sub(SCAN_BYTES);
        self.excess_bytes += excess_bytes;
        Ok(excess_bytes)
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
    fn a_large_row_takes_the_place_of_as_many_scans() {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        for key in 0..3 {
            let value = vec![0; 10 * SCAN_BYTES].into();
            let put = PutRequest { key: key.to_string().into(), value, ..PutRequest::default() };
            apply(&mut store, vec![RequestOp::Put(put)]);
        }
        let (view, range) = (store.view(), list(0).range());
        let mut first = FirstChanges::new(&range, 1);
        for _ in 0..20 {
            first.scan(view.tables(), b"0").unwrap();
        }
        assert_eq!(first.found.len(), 2);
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
