//! Reading the store at one moment: ranges, history, leases' keys and all rows.
//!
//! A [`StoreView`] is immutable, cheap to clone and may be read on any thread for any time. A read of
//! the present uses the index row alone and fetches a value only for a row that is returned; a read
//! at an old revision starts at the index row and walks the pointers to previous revisions back.
//!
//! **Invariant:** a pointer may lead nowhere only where a compaction removed a tombstone; every other
//! missing row is corruption and reported as [`Fatal`].

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::counts::ReadCounts;
use super::record::{IndexRow, Meta, Record, corrupt, to_u32};
use super::store::{Change, META_COMPACT_REVISION, META_KEYS, META_REVISION};
use crate::api::{RangeRequest, RangeResponse};
use crate::auth::access::Attached;
use crate::backend::Table;
use crate::backend::overlay::OverlayView;
use crate::error::{Error, Fatal};
use crate::planted::{self, Bug};
use crate::types::{EventKind, KeyRange, KeyValue, LeaseId, Revision};
use crate::work;

/// An immutable view of the store at one moment.
#[derive(Clone, Debug)]
pub struct StoreView {
    pub(super) rows: OverlayView,
    pub(super) revision: i64,
    pub(super) compact_revision: i64,
    pub(super) keys: i64,
    pub(super) counts: ReadCounts,
}

/// A range's answer, unless it took too long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeOutcome {
    /// The whole answer.
    Done(RangeResponse),
    /// The bound on visited rows was reached first: ask again elsewhere, without a bound.
    TooLarge,
}

/// Changes, and where to go on if there are more.
pub type Changes = (Vec<Change>, Option<Revision>);

/// How much of the history to read at once.
#[derive(Clone, Copy, Debug)]
pub struct HistoryLimits {
    /// About so many changes,
    pub rows: usize,
    /// or so many bytes of their keys and values.
    pub bytes: usize,
    /// No revision with more changes than this.
    pub revision_rows: usize,
}

/// What a read may still look at before it is moved to another thread: rows, of which one of many bytes
/// counts as several.
#[derive(Debug)]
pub(super) struct RowBudget {
    left: usize,
    exceeded: bool,
}

impl RowBudget {
    /// As many bytes as count as a row.
    pub(super) const ROW_BYTES: usize = 4096;

    pub(super) fn new(rows_max: Option<usize>) -> Self {
        Self { left: rows_max.unwrap_or(usize::MAX), exceeded: false }
    }

    /// Whether there was more to look at.
    pub(super) fn is_exceeded(&self) -> bool {
        self.exceeded
    }

    /// Bytes of values that may still be looked at.
    pub(super) fn bytes_left(&self) -> usize {
        self.left.saturating_mul(Self::ROW_BYTES)
    }

    /// Looks at a row; false if that is too much.
    pub(super) fn row(&mut self, bytes: usize) -> bool {
        let cost = 1 + bytes / Self::ROW_BYTES;
        self.exceeded |= cost > self.left;
        self.left = self.left.saturating_sub(cost);
        !self.exceeded
    }
}

/// A row of the whole store.
pub type StoreRow = Result<(Table, Bytes, Bytes), Fatal>;

/// A key's version as the index tells it; the value only if the way there passed by it.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) at: Revision,
    pub(super) meta: Meta,
    pub(super) value: Option<Bytes>,
    /// The value's length.
    pub(super) value_len: u32,
}

fn bounds(range: &KeyRange) -> (Bound<&[u8]>, Bound<&[u8]>) {
    match range {
        KeyRange::Single(key) => (Bound::Included(key), Bound::Included(key)),
        KeyRange::HalfOpen(start, end) => (Bound::Included(start), Bound::Excluded(end)),
        KeyRange::From(start) => (Bound::Included(start), Bound::Unbounded),
    }
}

impl Attached for StoreView {
    fn any(&self, lease: LeaseId, range: &KeyRange) -> Result<bool, Fatal> {
        self.has_lease_key(lease, range)
    }
}

impl StoreView {
    /// The revision of the last write.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The last compaction's revision; -1 if there was none.
    pub fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    /// The tables of this moment.
    pub fn tables(&self) -> &OverlayView {
        &self.rows
    }

    /// Whether a read may be pinned at `revision`; 0 or less means now.
    pub(super) fn check_revision(&self, revision: i64) -> Result<(), Error> {
        if revision > self.revision {
            Err(Error::FutureRevision)
        } else if revision > 0 && revision < self.compact_revision && !planted::on(Bug::CompactNotChecked) {
            Err(Error::Compacted)
        } else {
            Ok(())
        }
    }

    /// Where a key stands now, deleted or not.
    pub(super) fn index(&self, key: &[u8]) -> Result<Option<IndexRow>, Fatal> {
        self.rows.decode(Table::Index, key, |row| IndexRow::decode(key, row))
    }

    pub(super) fn record(&self, revision: Revision) -> Result<Option<Record>, Fatal> {
        let key = revision.to_bytes();
        let row = self.rows.get(Table::History, &key)?;
        work::row(row.as_ref().map_or(0, Bytes::len));
        row.map(|row| Record::decode(&key, &row)).transpose()
    }

    /// The value of a version that the index or a live record points to.
    pub(super) fn value(&self, revision: Revision) -> Result<Bytes, Fatal> {
        match self.record(revision)? {
            Some(record) if !record.meta.tombstone => Ok(record.value),
            _ => Err(missing_put(revision)),
        }
    }

    /// The key's live version at `revision`, which is not below the compact revision.
    pub(super) fn version_at(
        &self,
        row: IndexRow,
        revision: i64,
        budget: &mut RowBudget,
    ) -> Result<Option<Version>, Fatal> {
        Ok(self.change_at(row, revision, budget)?.filter(|version| !version.meta.tombstone))
    }

    /// The key's last change up to `revision`, a deletion included. `None` also if `budget` were used up.
    pub(super) fn change_at(
        &self,
        row: IndexRow,
        revision: i64,
        budget: &mut RowBudget,
    ) -> Result<Option<Version>, Fatal> {
        let mut version = Version { at: row.latest, meta: row.meta, value: None, value_len: row.value_len };
        while version.at.main > revision {
            let Some(prev) = version.meta.prev else { return Ok(None) };
            if prev >= version.at {
                return Err(corrupt(
                    Table::History,
                    &version.at.to_bytes(),
                    "its previous change is not older",
                ));
            }
            if !budget.row(version.value.as_ref().map_or(0, Bytes::len)) {
                return Ok(None);
            }
            let Some(record) = self.record(prev)? else {
                let creation = !version.meta.tombstone && version.meta.version == 1;
                if creation && prev.main < self.compact_revision {
                    return Ok(None);
                }
                return Err(corrupt(Table::History, &prev.to_bytes(), "a retained change is missing"));
            };
            let value_len = to_u32(record.value.len());
            version = Version { at: prev, meta: record.meta, value: Some(record.value), value_len };
        }
        Ok(Some(version))
    }

    /// Calls `visit` for every key of the range that is live at `revision`, in ascending order, until
    /// it breaks or `rows_max` rows were looked at, those of the history that lead back to `revision`
    /// included. Returns whether the range was finished.
    pub(super) fn visit(
        &self,
        range: &KeyRange,
        revision: i64,
        rows_max: Option<usize>,
        visit: impl FnMut(&[u8], Version) -> Result<ControlFlow<()>, Fatal>,
    ) -> Result<bool, Fatal> {
        let mut budget = RowBudget::new(rows_max);
        self.visit_within(range, revision, &mut budget, visit)?;
        Ok(!budget.exceeded)
    }

    /// The same, as far as `budget` allow.
    pub(super) fn visit_within(
        &self,
        range: &KeyRange,
        revision: i64,
        budget: &mut RowBudget,
        mut visit: impl FnMut(&[u8], Version) -> Result<ControlFlow<()>, Fatal>,
    ) -> Result<(), Fatal> {
        if let KeyRange::Single(key) = range {
            if let Some(row) = self.index(key)?
                && let Some(version) = self.version_at(row, revision, budget)?
            {
                let _ = visit(key, version)?;
            }
            return Ok(());
        }
        if range.is_empty() {
            return Ok(());
        }
        let (start, end) = bounds(range);
        self.rows.scan(Table::Index, start, end, |key, row| {
            if !budget.row(0) {
                return Ok(ControlFlow::Break(()));
            }
            work::add(1);
            let row = IndexRow::decode(key, row)?;
            // Nearly every row of a long read of the present, which must not pay for the walk.
            if row.latest.main <= revision && !row.meta.tombstone {
                let IndexRow { latest: at, meta, value_len } = row;
                return visit(key, Version { at, meta, value: None, value_len });
            }
            match self.version_at(row, revision, budget)? {
                Some(version) => visit(key, version),
                None => Ok(ControlFlow::Continue(())),
            }
        })
    }

    /// Answers a range request. `rows_max` bounds the rows that may be looked at.
    ///
    /// # Errors
    /// The outer error is the environment's, the inner one the client's.
    pub fn range(
        &self,
        request: &RangeRequest,
        rows_max: Option<usize>,
    ) -> Result<Result<RangeOutcome, Error>, Fatal> {
        Ok(match self.select(request, rows_max)? {
            Ok(Some(selected)) => Ok(RangeOutcome::Done(selected.response()?)),
            Ok(None) => Ok(RangeOutcome::TooLarge),
            Err(error) => Err(error),
        })
    }

    /// The changes from `from` on, whole main revisions only, as many as the limits allow and at least those
    /// of one revision. `None` if that one alone is too long. The caller sees to it that `from` is not below
    /// the compact revision.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn changes(&self, from: Revision, limits: HistoryLimits) -> Result<Option<Changes>, Fatal> {
        let (mut changes, mut bytes): (Vec<Change>, _) = (Vec::new(), 0);
        // Where the last revision begins.
        let mut revision_start = 0;
        let bytes_max = if planted::on(Bug::WatchReadsRowsOnly) { usize::MAX } else { limits.bytes };
        let start = from.to_bytes();
        for row in self.rows.range(Table::History, Bound::Included(&start), Bound::Unbounded)? {
            let (key, row) = row?;
            let revision = Revision::from_bytes(&key)
                .ok_or_else(|| corrupt(Table::History, &key, "the key is not a revision"))?;
            if changes.last().is_some_and(|last| last.revision.main < revision.main) {
                if changes.len() >= limits.rows || bytes >= bytes_max {
                    return Ok(Some((changes, Some(Revision::new(revision.main, 0)))));
                }
                revision_start = changes.len();
            }
            if changes.len() - revision_start >= limits.revision_rows {
                // What comes before it can be had without it.
                changes.truncate(revision_start);
                return Ok((revision_start > 0).then_some((changes, Some(Revision::new(revision.main, 0)))));
            }
            let record = Record::decode(&key, &row)?;
            bytes += row.len();
            work::row(row.len());
            changes.push(Change {
                revision,
                kind: if record.meta.tombstone { EventKind::Delete } else { EventKind::Put },
                prev: record.meta.prev_live(),
                kv: record.into_key_value(revision.main),
            });
        }
        Ok(Some((changes, None)))
    }

    /// The version that was put at `revision`; `None` if nothing was, or if it is gone. A row that is
    /// compacted but not yet removed is still found: see [`StoreView::prev_kv`].
    ///
    /// # Errors
    /// The backend failed or the row is corrupt.
    pub fn at(&self, revision: Revision) -> Result<Option<KeyValue>, Fatal> {
        let record = self.record(revision)?.filter(|record| !record.meta.tombstone);
        Ok(record.map(|record| record.into_key_value(revision.main)))
    }

    /// What a watcher is told of the key before `change`: nothing on a creation, and nothing once the
    /// revision before the change is compacted, whether or not the row is still there (as etcd, which
    /// reads at that revision).
    ///
    /// # Errors
    /// As [`StoreView::at`].
    pub fn prev_kv(&self, change: &Change) -> Result<Option<KeyValue>, Fatal> {
        if change.revision.main <= self.compact_revision {
            return Ok(None);
        }
        // A transaction may change a key twice; what counts is the key before the transaction.
        let mut prev = change.prev;
        while let Some(at) = prev.filter(|at| at.main == change.revision.main) {
            prev = self.record(at)?.and_then(|record| record.meta.prev);
        }
        match prev {
            Some(prev) => self.at(prev),
            None => Ok(None),
        }
    }

    /// The keys attached to a lease, in ascending order, if there are no more than `keys_max`.
    ///
    /// # Errors
    /// The backend failed.
    pub fn lease_keys(&self, lease: LeaseId, keys_max: Option<usize>) -> Result<Option<Vec<Bytes>>, Fatal> {
        let prefix = lease.to_be_bytes();
        let mut keys = Vec::new();
        for row in self.rows.range(Table::LeaseKeys, Bound::Included(&prefix), Bound::Unbounded)? {
            let (key, _) = row?;
            if !key.starts_with(&prefix) {
                break;
            }
            if keys_max.is_some_and(|max| keys.len() >= max) {
                return Ok(None);
            }
            work::row(key.len());
            keys.push(key.slice(prefix.len()..));
        }
        Ok(Some(keys))
    }

    /// Whether a key of `range` is attached to the lease.
    ///
    /// # Errors
    /// The backend failed.
    pub fn has_lease_key(&self, lease: LeaseId, range: &KeyRange) -> Result<bool, Fatal> {
        let prefix = lease.to_be_bytes();
        let start = [&prefix, range.start().as_ref()].concat();
        let first = self.rows.range(Table::LeaseKeys, Bound::Included(&start), Bound::Unbounded)?.next();
        let Some(row) = first else { return Ok(false) };
        let (key, _) = row?;
        Ok(key.strip_prefix(&prefix).is_some_and(|key| range.contains(key)))
    }

    /// All rows after `after` (or from the first), in order of table and key, as a member snapshot
    /// carries them: the revisions in [`Table::Meta`] are this view's own, flushed or not.
    pub fn rows(&self, after: Option<(Table, Bytes)>) -> impl Iterator<Item = StoreRow> + '_ {
        let (first, mut start) = match after {
            Some((table, key)) => (table, Bound::Excluded(key)),
            None => (Table::ALL[0], Bound::Unbounded),
        };
        Table::ALL.into_iter().filter(move |table| *table >= first).flat_map(move |table| {
            let start = std::mem::replace(&mut start, Bound::Unbounded);
            let rows: Box<dyn Iterator<Item = StoreRow> + '_> = match self.table_rows(table, &start) {
                Ok(rows) => rows,
                Err(error) => Box::new(std::iter::once(Err(error))),
            };
            rows
        })
    }

    fn table_rows(
        &self,
        table: Table,
        start: &Bound<Bytes>,
    ) -> Result<Box<dyn Iterator<Item = StoreRow> + '_>, Fatal> {
        let start = start.as_ref().map(Bytes::as_ref);
        if table != Table::Meta {
            let rows = self.rows.range(table, start, Bound::Unbounded)?;
            return Ok(Box::new(rows.map(move |row| row.map(|(key, value)| (table, key, value)))));
        }
        let mut rows = BTreeMap::new();
        for row in self.rows.range(table, Bound::Unbounded, Bound::Unbounded)? {
            let (key, value) = row?;
            rows.insert(key, value);
        }
        let number = |number: i64| Bytes::copy_from_slice(&number.to_be_bytes());
        rows.insert(Bytes::from_static(META_REVISION), number(self.revision));
        rows.insert(Bytes::from_static(META_COMPACT_REVISION), number(self.compact_revision));
        rows.insert(Bytes::from_static(META_KEYS), number(self.keys));
        let after = match start {
            Bound::Excluded(key) => Bytes::copy_from_slice(key),
            _ => Bytes::new(),
        };
        let rows = rows.into_iter().filter(move |(key, _)| *key > after);
        Ok(Box::new(rows.map(move |(key, value)| Ok((table, key, value)))))
    }
}

/// The report of an index row without its put.
pub(super) fn missing_put(revision: Revision) -> Fatal {
    corrupt(Table::History, &revision.to_bytes(), "the index points to a revision that is not a put")
}
