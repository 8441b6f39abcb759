//! Counts the keys of a range that a response does not return.
//!
//! Each page of a list reports the number of all remaining keys, so counting them anew would make a list quadratic.
//! The store therefore remembers its recent counts. A new count is derived from a remembered count with the same
//! range end, by subtracting the keys between the two starts and applying the changes between the two revisions.
//!
//! Counts in the tree's nodes would need a new format, and would not serve old revisions. The first page of a list
//! therefore still scans the index.
//!
//! **Invariant:** a remembered count belongs to a complete revision, whose keys never change. Results therefore do not
//! depend on which counts are remembered. This requires a history without gaps above the compact revision, so a salvaged
//! store must be marked as compacted.

use std::cmp::Reverse;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::recent_counts::KeyCount;
use super::record::{IndexRow, RecordRef};
use super::view::{RowBudget, StoreView, bounds};
use crate::backend::Table;
use crate::error::Fatal;
use crate::types::{KeyRange, Revision};
use crate::work;

/// The count of a range with a longer bound is not remembered.
const KEY_BYTES_MAX: usize = 4096;
/// The maximum number of index rows between a remembered start and a new start. A client may send the pages in
/// between to other members.
const GAP_ROWS_MAX: usize = 1 << 15;
/// Reading a change costs about as much as reading this many index rows.
const CHANGE_COST: i64 = 16;

impl KeyCount {
    /// Returns the number of changes that cost as much as counting these keys again.
    fn changes_max(&self) -> i64 {
        CHANGE_COST + self.keys / CHANGE_COST
    }
}

impl StoreView {
    /// Returns the number of keys at `revision` from `start` to the end of `range`. A revision above the view's includes
    /// the writes of a transaction in progress. The result is meaningless if `budget` is exceeded. `page` has
    /// the first key and the number of the keys that the caller has just visited, up to `start`.
    pub(super) fn count_from(
        &self,
        start: &[u8],
        page: Option<(&[u8], i64)>,
        range: &KeyRange,
        revision: i64,
        budget: &mut RowBudget,
    ) -> Result<i64, Fatal> {
        let start = Bytes::copy_from_slice(start);
        let end = match range {
            KeyRange::Single(_) => return Ok(1),
            KeyRange::HalfOpen(_, end) => Some(Bytes::copy_from_slice(end)),
            KeyRange::From(_) => None,
        };
        let rest = match end.clone() {
            Some(end) => KeyRange::HalfOpen(start.clone(), end),
            None => KeyRange::From(start.clone()),
        };
        let complete = revision.min(self.revision);
        let derived = match (self.nearest_count(&start, end.as_ref(), complete), page) {
            (Some(known), Some((first, keys))) if known.start == first && known.revision == revision => {
                Some(known.keys - keys)
            }
            (Some(known), _) => self.derive_count(&known, &rest, revision, budget)?,
            (None, _) => None,
        };
        let keys = match derived {
            Some(keys) => keys,
            None => self.count_rows(&rest, revision, usize::MAX, budget)?.unwrap_or_default(),
        };
        let is_short = start.len().max(end.as_ref().map_or(0, Bytes::len)) <= KEY_BYTES_MAX;
        if is_short && !budget.is_exceeded() && (revision == complete || !self.has_incomplete_revision()?) {
            self.key_counts.remember(KeyCount { start, end, revision: complete, keys });
        }
        Ok(keys)
    }

    fn nearest_count(&self, start: &Bytes, end: Option<&Bytes>, revision: i64) -> Option<KeyCount> {
        let distance = |known: &KeyCount| (known.revision - revision).abs();
        let is_usable = |known: &&KeyCount| {
            (self.compact_revision..=self.revision).contains(&known.revision)
                && distance(known) <= known.changes_max()
                && known.end.as_ref() == end
                && known.start <= start
        };
        let counts = self.key_counts.lock();
        counts.iter().filter(is_usable).min_by_key(|&known| (distance(known), Reverse(&known.start))).cloned()
    }

    /// Derives the count of `rest` from `known`. Returns `None` if that takes too many rows.
    fn derive_count(
        &self,
        known: &KeyCount,
        rest: &KeyRange,
        revision: i64,
        budget: &mut RowBudget,
    ) -> Result<Option<i64>, Fatal> {
        let gap = KeyRange::HalfOpen(known.start.clone(), rest.start().clone());
        let Some(skipped) = self.count_rows(&gap, known.revision, GAP_ROWS_MAX, budget)? else {
            return Ok(None);
        };
        let (older, newer) = (known.revision.min(revision), known.revision.max(revision));
        if older == newer {
            return Ok(Some(known.keys - skipped));
        }
        let (from, to) = (Revision::new(older + 1, 0).to_bytes(), Revision::new(newer, i64::MAX).to_bytes());
        let (mut growth, mut changes) = (Some(0), 0);
        self.rows.scan(Table::History, Bound::Included(&from), Bound::Included(&to), |at, row| {
            changes += 1;
            if changes > known.changes_max() || !budget.charge_row(row.len()) {
                growth = None;
                return Ok(ControlFlow::Break(()));
            }
            work::row(row.len());
            let RecordRef { key, meta, .. } = RecordRef::decode(at, row)?;
            if rest.contains(key) {
                growth =
                    growth.map(|keys| keys + if meta.tombstone { -1 } else { i64::from(meta.version == 1) });
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(growth.map(|growth| known.keys - skipped + if revision == newer { growth } else { -growth }))
    }

    /// Counts the keys of a range in the index. Returns `None` if that takes more than `rows_max` rows or the budget.
    fn count_rows(
        &self,
        range: &KeyRange,
        revision: i64,
        rows_max: usize,
        budget: &mut RowBudget,
    ) -> Result<Option<i64>, Fatal> {
        if range.is_empty() {
            return Ok(Some(0));
        }
        let (start, end) = bounds(range);
        let (mut keys, mut rows) = (0, 0);
        self.rows.scan(Table::Index, start, end, |key, row| {
            rows += 1;
            if rows > rows_max || !budget.charge_row(0) {
                return Ok(ControlFlow::Break(()));
            }
            work::add(1);
            let row = IndexRow::decode(key, row)?;
            // A live key has existed ever since its creation, so its updates need not be read.
            let has_existed = !row.meta.tombstone && row.meta.create_revision <= revision;
            keys += i64::from(has_existed || self.version_at(row, revision, budget)?.is_some());
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((rows <= rows_max && !budget.is_exceeded()).then_some(keys))
    }

    /// Returns whether the view contains writes above its revision.
    fn has_incomplete_revision(&self) -> Result<bool, Fatal> {
        let from = Revision::new(self.revision + 1, 0).to_bytes();
        let mut rows = self.rows.range(Table::History, Bound::Included(&from), Bound::Unbounded)?;
        Ok(rows.next().transpose()?.is_some())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::{DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest};
    use crate::backend::mem::MemBackend;
    use crate::mvcc::{RangeOutcome, Store};
    use crate::rng::Rng;

    fn key(number: u64) -> Bytes {
        format!("{number:05}").into()
    }

    fn put(number: u64) -> PutRequest {
        PutRequest { key: key(number), ..PutRequest::default() }
    }

    fn page(start: Bytes, limit: i64, revision: i64) -> RangeRequest {
        RangeRequest { key: start, range_end: "9".into(), limit, revision, ..RangeRequest::default() }
    }

    fn read(view: &StoreView, request: &RangeRequest) -> RangeResponse {
        match view.range(request, None).unwrap().unwrap() {
            RangeOutcome::Done(response) => response,
            RangeOutcome::TooLarge => panic!("the read has no row limit"),
        }
    }

    /// Lists `keys` keys in pages, with a write after each page, and returns the work of the reads.
    fn list_work(keys: u64, is_pinned: bool) -> u64 {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        (0..keys).for_each(|number| drop(store.put(&put(number), &|_| false).unwrap()));
        let revision = if is_pinned { store.revision() } else { 0 };
        let mut total = 0;
        for first in (0..keys).step_by(50) {
            let before = work::done();
            assert_eq!(read(&store.view(), &page(key(first), 50, revision)).count as u64, keys - first);
            total += work::done() - before;
            store.put(&put(keys - 1 - first), &|_| false).unwrap();
        }
        total
    }

    #[test]
    fn the_work_of_a_paged_list_is_linear() {
        for is_pinned in [true, false] {
            let (small, large) = (list_work(500, is_pinned), list_work(5000, is_pinned));
            assert!(large <= 12 * small, "{large} units for ten times the keys of {small} units");
        }
    }

    #[test]
    fn a_page_that_continues_a_list_visits_its_keys_once() {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        (0..500).for_each(|number| drop(store.put(&put(number), &|_| false).unwrap()));
        for first in (0..500).step_by(50) {
            let (range, before) = (page(key(first), 0, 0).range(), work::done());
            let count = store.view().visit_page(&range, store.revision(), 50, None, |_, _| ()).unwrap();
            assert_eq!(count, Some(500 - first as i64));
            assert!(first == 0 || work::done() - before <= 51);
        }
    }

    #[test]
    fn a_count_equals_the_number_of_rows_at_every_revision() {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        let (mut rng, mut old_view) = (Rng::new(31), store.view());
        for _ in 0..3000 {
            let number = rng.below(200);
            let range_end = key(number + 1 + rng.below(4));
            let delete = DeleteRangeRequest { key: key(number), range_end, ..DeleteRangeRequest::default() };
            let write =
                if rng.below(4) == 0 { RequestOp::DeleteRange(delete) } else { RequestOp::Put(put(number)) };
            // The page in the transaction sees an incomplete revision.
            let success =
                vec![write, RequestOp::Range(page(key(0), 1, 0)), RequestOp::Put(put(200 + number))];
            store.txn(&TxnRequest { success, ..TxnRequest::default() }, &|_| false).unwrap();
            if rng.below(50) == 0 {
                old_view = store.view();
                let _ = store.compact(store.revision() - rng.below(10) as i64).unwrap();
            }
            for view in [&store.view(), &old_view] {
                let past = (view.revision() - rng.below(20) as i64).max(view.compact_revision());
                let (start, revision) = (key(rng.below(200)), if rng.below(3) == 0 { 0 } else { past });
                let rows = read(view, &page(start.clone(), 0, revision)).kvs.len() as i64;
                let request = RangeRequest { count_only: rng.below(4) == 0, ..page(start, 3, revision) };
                // A read that exceeds its budget must not leave a partial count behind.
                view.range(&request, Some(rng.below(40) as usize)).unwrap().unwrap();
                assert_eq!(read(view, &request).count, rows, "{request:?}");
            }
        }
    }
}
