//! Range responses that are too large to hold in memory. One pass over the index measures the response, which
//! is then read slice by slice.
//!
//! All passes use the same view and revision, so they see the same rows. This works only for ranges in key
//! order, because any other order needs all rows at once.
//!
//! **Invariant:** the slices of a measured response together have exactly the measured rows and bytes.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::record::RecordRef;
use super::select::{RESPONSE_BYTES_MAX, RowBytes, Selected, SelectedRow};
use super::view::{StoreView, Version};
use crate::api::{RangeRequest, RangeResponse, SortOrder, SortTarget};
use crate::backend::Table;
use crate::error::{Error, Fatal};
use crate::types::{KeyRange, Revision};

/// The maximum number of changes that [`StoreView::agrees_with`] examines.
const CHANGES_MAX: usize = 10_000;

/// The result of a read with a size limit.
#[derive(Debug, PartialEq, Eq)]
pub enum Bounded<T> {
    /// The complete response.
    Complete(T),
    /// The response has this many bytes, which exceeds the limit.
    TooLarge(usize),
}

impl<T> Bounded<T> {
    /// Maps the response.
    pub fn map<U>(self, map: impl FnOnce(T) -> U) -> Bounded<U> {
        match self {
            Self::Complete(response) => Bounded::Complete(map(response)),
            Self::TooLarge(bytes) => Bounded::TooLarge(bytes),
        }
    }

    /// Returns the response of a read whose caller has set no limit.
    pub(super) fn unbounded(self) -> T {
        match self {
            Self::Complete(response) => response,
            Self::TooLarge(_) => unreachable!("a response above the greatest limit is an error"),
        }
    }
}

/// The byte limit that all ranges of one response share.
#[derive(Debug)]
pub(super) struct ByteBudget {
    used: usize,
    bytes_max: usize,
}

impl ByteBudget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { used: 0, bytes_max: bytes_max.min(RESPONSE_BYTES_MAX) }
    }

    /// Returns whether these bytes and all earlier ones fit.
    pub(super) fn charge(&mut self, bytes: usize) -> bool {
        self.used = self.used.saturating_add(bytes);
        self.used <= self.bytes_max
    }

    /// Reads the selected rows of a range if they fit. Otherwise the response is empty.
    pub(super) fn read(
        &mut self,
        selected: Result<Selected<'_>, Error>,
    ) -> Result<Result<RangeResponse, Error>, Fatal> {
        match selected {
            Ok(selected) if self.charge(selected.bytes()) => return selected.response().map(Ok),
            Ok(_) => {}
            Err(Error::ResponseTooLarge) => self.used = usize::MAX,
            Err(error) => return Ok(Err(error)),
        }
        Ok(Ok(RangeResponse::default()))
    }

    /// Returns the response if all its parts have fitted.
    pub(super) fn finish<T>(self, response: T) -> Result<Bounded<T>, Error> {
        match self.used {
            used if used <= self.bytes_max => Ok(Bounded::Complete(response)),
            used @ ..=RESPONSE_BYTES_MAX => Ok(Bounded::TooLarge(used)),
            _ => Err(Error::ResponseTooLarge),
        }
    }
}

/// The plan for a range response: either its selected rows, or only its size.
#[derive(Debug)]
pub enum Planned<'a> {
    /// All rows, with their measurements if the range could also be read in slices.
    Selected(Selected<'a>, Option<Measured>),
    /// The rows are too large to hold in memory.
    Measured(Measured),
}

/// The size of a response whose rows are read later with [`StoreView::slice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Measured {
    /// The number of rows.
    pub rows: usize,
    /// The total size of the rows.
    pub bytes: usize,
    /// Whether the limit excluded further rows.
    pub more: bool,
    /// The number of keys in the range, including those not returned.
    pub count: i64,
    /// The revision to read the slices at.
    pub revision: i64,
}

impl RangeRequest {
    /// Returns whether the response is a contiguous part of the range in ascending key order.
    pub(crate) fn is_key_ordered(&self) -> bool {
        let filters = [
            self.min_mod_revision,
            self.max_mod_revision,
            self.min_create_revision,
            self.max_create_revision,
        ];
        // A target without an order sorts too.
        let by_key = self.sort_target == SortTarget::Key && self.sort_order != SortOrder::Descend;
        by_key && filters == [0; 4] && !self.count_only && !matches!(self.range(), KeyRange::Single(_))
    }
}

impl StoreView {
    /// Selects the rows for a range like [`StoreView::select`]. If they exceed `bytes_max` and can be read in
    /// slices, it only measures them. `row_bytes` computes the size of a row.
    ///
    /// # Errors
    /// The outer error is a storage failure. The inner error goes to the client.
    pub fn plan_range(
        &self,
        request: &RangeRequest,
        bytes_max: usize,
        row_bytes: impl Fn(&SelectedRow<'_>) -> usize,
    ) -> Result<Result<Planned<'_>, Error>, Fatal> {
        if !request.is_key_ordered() {
            let selected = self.select(request, None)?;
            return Ok(selected.map(|rows| Planned::Selected(rows.expect("there is no bound on rows"), None)));
        }
        self.counts.range();
        if let Err(error) = self.check_revision(request.revision) {
            return Ok(Err(error));
        }
        let revision = if request.revision > 0 { request.revision } else { self.revision };
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let mut measured = Measured { rows: 0, bytes: 0, more: false, count: 0, revision };
        let mut kept = Some((Vec::new(), RowBytes::default()));
        let count = self.visit_page(&request.range(), revision, limit, None, |key, version| {
            measured.rows += 1;
            measured.bytes += row_bytes(&selected_row(key, &version, request.keys_only));
            if measured.bytes > bytes_max {
                kept = None;
            }
            if let Some((rows, bytes)) = &mut kept {
                rows.push(bytes.add_row(key, version));
            }
        })?;
        measured.count = count.expect("there is no bound on rows");
        measured.more = measured.count > measured.rows as i64;
        Ok(Ok(match kept {
            None => Planned::Measured(measured),
            Some((rows, bytes)) => {
                let Measured { more, count, .. } = measured;
                let selected = Selected::new(self, rows, bytes, request.keys_only).of(more, count);
                Planned::Selected(selected, Some(measured))
            }
        }))
    }

    /// Selects up to `rows_max` rows of a measured response, starting at key `start`. It stops once the keys
    /// and values reach `bytes_max`, but returns at least one row if any remain.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn slice(
        &self,
        request: &RangeRequest,
        revision: i64,
        start: &Bytes,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Selected<'_>, Fatal> {
        let (mut rows, mut bytes, mut len) = (Vec::new(), RowBytes::default(), 0);
        let range = KeyRange::new(start.clone(), request.range_end.clone());
        self.visit(&range, revision, None, |key, version| {
            len += key.len() + if request.keys_only { 0 } else { version.value_len as usize };
            rows.push(bytes.add_row(key, version));
            let full = rows.len() >= rows_max || len >= bytes_max;
            Ok(if full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(Selected::new(self, rows, bytes, request.keys_only))
    }
}

impl StoreView {
    /// Returns true if both views certainly give the same response to a range, judging by the changes between
    /// them.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn agrees_with(&self, other: &Self, request: &RangeRequest) -> Result<bool, Fatal> {
        let (older, newer) = if self.revision <= other.revision { (self, other) } else { (other, self) };
        if request.revision > 0 {
            return Ok(older.revision >= request.revision && newer.compact_revision <= request.revision);
        }
        if older.revision < newer.compact_revision {
            // The changes between the views may have been compacted.
            return Ok(false);
        }
        let (range, start) = (request.range(), Revision::new(older.revision + 1, 0).to_bytes());
        let (mut agree, mut changes) = (true, 0);
        newer.rows.scan(Table::History, Bound::Included(&start), Bound::Unbounded, |revision, row| {
            changes += 1;
            agree = changes <= CHANGES_MAX && !range.contains(RecordRef::decode(revision, row)?.key);
            Ok(if agree { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(agree)
    }

    /// Reads a range if its keys and values fit in `bytes_max`. Otherwise it returns only their size.
    ///
    /// # Errors
    /// The outer error is a storage failure. The inner error goes to the client.
    pub fn range_within(
        &self,
        request: &RangeRequest,
        bytes_max: usize,
    ) -> Result<Result<Bounded<RangeResponse>, Error>, Fatal> {
        let mut budget = ByteBudget::new(bytes_max);
        Ok(self.range_into(request, &mut budget)?.and_then(|response| budget.finish(response)))
    }

    /// Reads a range and charges it to `budget`. If the budget is exceeded, the response is empty.
    ///
    /// # Errors
    /// As [`StoreView::range_within`].
    pub(super) fn range_into(
        &self,
        request: &RangeRequest,
        budget: &mut ByteBudget,
    ) -> Result<Result<RangeResponse, Error>, Fatal> {
        let bytes = |row: &SelectedRow<'_>| row.key.len() + row.value_len;
        match self.plan_range(request, budget.bytes_max.saturating_sub(budget.used), bytes)? {
            Ok(Planned::Selected(selected, _)) => budget.read(Ok(selected)),
            Ok(Planned::Measured(measured)) => {
                budget.charge(measured.bytes);
                Ok(Ok(RangeResponse::default()))
            }
            Err(error) => budget.read(Err(error)),
        }
    }
}

impl Selected<'_> {
    /// Builds the response if its keys and values fit in `bytes_max`. Otherwise it returns only their size.
    pub(crate) fn response_within(self, bytes_max: usize) -> Result<Bounded<RangeResponse>, Fatal> {
        let bytes = self.bytes();
        if bytes > bytes_max { Ok(Bounded::TooLarge(bytes)) } else { self.response().map(Bounded::Complete) }
    }

    fn bytes(&self) -> usize {
        (0..self.len()).map(|position| self.row(position)).map(|row| row.key.len() + row.value_len).sum()
    }
}

fn selected_row<'a>(key: &'a [u8], version: &Version, keys_only: bool) -> SelectedRow<'a> {
    SelectedRow {
        key,
        create_revision: version.meta.create_revision,
        mod_revision: version.at.main,
        version: version.meta.version,
        lease: version.meta.lease,
        value_len: if keys_only { 0 } else { version.value_len as usize },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::{PutRequest, RequestOp, TxnRequest};
    use crate::backend::mem::MemBackend;
    use crate::mvcc::{RangeOutcome, Store};
    use crate::rng::Rng;

    fn bytes_of(row: &SelectedRow<'_>) -> usize {
        row.key.len() + row.value_len + 10
    }

    #[test]
    fn the_slices_together_are_the_range() {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        let mut rng = Rng::new(7);
        for _ in 0..3000 {
            let key = format!("{:03}", rng.below(500));
            let value = vec![1; rng.below(300) as usize].into();
            store
                .put(&PutRequest { key: key.into(), value, ..PutRequest::default() }, &|_| true)
                .unwrap()
                .result
                .unwrap();
        }
        let view = store.view();
        let all = RangeRequest { key: "0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let requests = [
            all.clone(),
            RangeRequest { range_end: "3".into(), ..all.clone() },
            RangeRequest { limit: 100, ..all.clone() },
            RangeRequest { keys_only: true, ..all.clone() },
            RangeRequest { revision: 1500, sort_order: SortOrder::Ascend, ..all.clone() },
        ];
        for request in requests {
            let Ok(RangeOutcome::Done(expected)) = view.range(&request, None).unwrap() else {
                panic!("no response")
            };
            let Ok(Planned::Selected(kept, Some(_))) =
                view.plan_range(&request, usize::MAX, bytes_of).unwrap()
            else {
                panic!()
            };
            assert_eq!(kept.response().unwrap(), expected);
            let Ok(Planned::Measured(measured)) = view.plan_range(&request, 1000, bytes_of).unwrap() else {
                panic!()
            };
            assert_eq!(
                (measured.count, measured.more, measured.rows),
                (expected.count, expected.more, expected.kvs.len())
            );
            let (mut start, mut rows, mut slices) = (request.key.clone(), Vec::new(), 0);
            while rows.len() < measured.rows {
                let left = measured.rows - rows.len();
                let slice = view.slice(&request, measured.revision, &start, left, 500).unwrap();
                rows.extend(slice.response().unwrap().kvs);
                start = [&rows.last().unwrap().key, &b"\0"[..]].concat().into();
                slices += 1;
            }
            assert!(rows == expected.kvs && slices > 1, "{request:?}: {slices} slices");
            let bytes = |row: &crate::types::KeyValue| row.key.len() + row.value.len() + 10;
            assert_eq!(measured.bytes, rows.iter().map(bytes).sum::<usize>());
        }
    }

    #[test]
    fn views_agree_until_a_key_of_the_range_changes() {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        let put = |store: &mut Store, key: &'static str| {
            let put = PutRequest { key: key.into(), ..PutRequest::default() };
            store.put(&put, &|_| true).unwrap().result.unwrap();
            store.view()
        };
        let before = put(&mut store, "a1");
        let outside = put(&mut store, "b1");
        let inside = put(&mut store, "a2");
        let after = put(&mut store, "b2");
        let range = RangeRequest { key: "a".into(), range_end: "b".into(), ..RangeRequest::default() };
        for (view, agrees) in [(&before, true), (&outside, true), (&inside, false), (&after, false)] {
            assert_eq!(before.agrees_with(view, &range).unwrap(), agrees, "{}", view.revision());
            assert_eq!(view.agrees_with(&before, &range).unwrap(), agrees, "{}", view.revision());
        }
        assert!(inside.agrees_with(&after, &range).unwrap());
        let past = |revision| RangeRequest { revision, ..range.clone() };
        assert!(before.agrees_with(&after, &past(before.revision())).unwrap());
        assert!(
            !before.agrees_with(&after, &past(inside.revision())).unwrap(),
            "one view predates the revision"
        );
        store.compact(after.revision()).unwrap().unwrap();
        assert!(
            !inside.agrees_with(&store.view(), &range).unwrap(),
            "the changes in between may be compacted"
        );
        assert!(!inside.agrees_with(&store.view(), &past(inside.revision())).unwrap());
        assert!(after.agrees_with(&store.view(), &range).unwrap());
    }

    #[test]
    fn an_oversized_response_is_measured_without_being_read() {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        for key in ["a", "b", "c"] {
            let put = PutRequest { key: key.into(), value: vec![0; 99].into(), ..PutRequest::default() };
            store.put(&put, &|_| true).unwrap().result.unwrap();
        }
        let view = store.view();
        let all = RangeRequest { key: "a".into(), range_end: "z".into(), ..RangeRequest::default() };
        let descending = RangeRequest { sort_order: SortOrder::Descend, ..all.clone() };
        for range in [&all, &descending] {
            let Ok(RangeOutcome::Done(complete)) = view.range(range, None).unwrap() else {
                panic!("no response")
            };
            assert_eq!(view.range_within(range, 300).unwrap().unwrap(), Bounded::Complete(complete));
            assert_eq!(view.range_within(range, 299).unwrap().unwrap(), Bounded::TooLarge(300));
        }
        let one = RangeRequest { key: "b".into(), ..RangeRequest::default() };
        let ops = [all, one, descending].map(RequestOp::Range).to_vec();
        let nested = TxnRequest { success: ops.clone(), ..TxnRequest::default() };
        let txn =
            TxnRequest { success: [ops, vec![RequestOp::Txn(nested)]].concat(), ..TxnRequest::default() };
        let complete = view.txn(&txn).unwrap().unwrap();
        assert_eq!(view.txn_within(&txn, 1400).unwrap().unwrap(), Bounded::Complete(complete));
        assert_eq!(view.txn_within(&txn, 1399).unwrap().unwrap(), Bounded::TooLarge(1400));
    }

    #[test]
    fn other_orders_are_never_measured() {
        let store = Store::open(Arc::new(MemBackend::new())).unwrap();
        let view = store.view();
        let all = RangeRequest { key: "0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        for request in [
            RangeRequest { sort_order: SortOrder::Descend, ..all.clone() },
            RangeRequest { sort_target: SortTarget::Mod, ..all.clone() },
            RangeRequest { min_mod_revision: 2, ..all.clone() },
            RangeRequest { count_only: true, ..all.clone() },
            RangeRequest { range_end: Bytes::new(), ..all },
        ] {
            assert!(!request.is_key_ordered(), "{request:?}");
            assert!(matches!(
                view.plan_range(&request, 0, bytes_of).unwrap(),
                Ok(Planned::Selected(_, None))
            ));
        }
    }
}
