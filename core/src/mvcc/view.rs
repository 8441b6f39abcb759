//! Reads from a snapshot of the store: ranges, history, lease attachments and raw rows.
//!
//! A [`StoreView`] is immutable and cheap to clone, and any thread may keep it. A reader that waits for a client parks it
//! in [`Readers`]. A read at the
//! current revision uses only the index, and fetches values just for the returned rows. A read at an older
//! revision starts at the index row and follows its trail, and then the pointers to previous changes.
//!
//! **Invariant:** a pointer may dangle only where a compaction removed a tombstone. Any other missing row is
//! corruption and is reported as [`Fatal`].

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::counts::ReadCounts;
use super::first_changes::{FirstChanges, STEPS_PER_SCAN};
use super::meta::{META_COMPACT_REVISION, META_KEYS, META_REVISION, is_compact};
use super::readers::{Parked, Readers};
use super::recent_counts::KeyCounts;
use super::record::{IndexRow, Meta, Record, RecordRef, corrupt, to_u32};
use crate::api::{RangeRequest, RangeResponse};
use crate::auth::access::Attached;
use crate::backend::Table;
use crate::backend::overlay::OverlayView;
use crate::error::{Error, Fatal};
use crate::types::{EventKind, KeyRange, KeyValue, LeaseId, Revision};
use crate::work;

/// The bytes that one scan for first changes is charged as.
const SCAN_CHARGE: usize = STEPS_PER_SCAN / 2 * RowBudget::ROW_BYTES;

/// An immutable snapshot of the store.
#[derive(Clone, Debug)]
pub struct StoreView {
    pub(super) rows: OverlayView,
    pub(super) revision: i64,
    pub(super) compact_revision: i64,
    pub(super) keys: i64,
    pub(super) counts: ReadCounts,
    pub(super) key_counts: KeyCounts,
    pub(super) readers: Readers,
}

/// The result of a range read with a row limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeOutcome {
    /// The complete response.
    Done(RangeResponse),
    /// The read exceeded the limit. Repeat it on another thread without a limit.
    TooLarge,
}

/// One change to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The revision of the change.
    pub revision: Revision,
    /// Whether the change is a put or a deletion.
    pub kind: EventKind,
    /// The key after the change. A deletion has only the key and the revision.
    pub kv: KeyValue,
    /// The key's previous live version; `None` for a creation.
    pub prev: Option<Revision>,
    /// The length of the value before this main revision. It is set with `prev`, except in changes from the history.
    pub prev_len: Option<u32>,
}

impl Change {
    pub(super) fn of(revision: Revision, record: Record) -> Self {
        Self {
            revision,
            kind: if record.meta.tombstone { EventKind::Delete } else { EventKind::Put },
            prev: record.meta.prev_live(),
            prev_len: None,
            kv: record.into_key_value(revision.main),
        }
    }
}

/// A page of changes, and the start of the next page if there is one.
pub type Changes = (Vec<Change>, Option<Revision>);

/// The limits of one history read.
#[derive(Clone, Copy, Debug)]
pub struct HistoryLimits {
    /// The approximate number of changes.
    pub rows: usize,
    /// The approximate size of their keys and values.
    pub bytes: usize,
    /// The maximum number of changes in a single revision.
    pub revision_rows: usize,
}

/// The number of rows that a read may still visit before it must move to another thread. A large row counts
/// as several.
#[derive(Debug)]
pub(super) struct RowBudget {
    left: usize,
    exceeded: bool,
}

impl RowBudget {
    /// The number of bytes that count as one row.
    pub(super) const ROW_BYTES: usize = 4096;

    pub(super) fn new(rows_max: Option<usize>) -> Self {
        Self { left: rows_max.unwrap_or(usize::MAX), exceeded: false }
    }

    /// Returns whether the read went over the budget.
    pub(super) fn is_exceeded(&self) -> bool {
        self.exceeded
    }

    /// Returns the remaining budget in value bytes.
    pub(super) fn bytes_left(&self) -> usize {
        self.left.saturating_mul(Self::ROW_BYTES)
    }

    /// Charges one row of `bytes` bytes. Returns false if the budget is exceeded.
    pub(super) fn charge_row(&mut self, bytes: usize) -> bool {
        let cost = 1 + bytes / Self::ROW_BYTES;
        self.exceeded |= cost > self.left;
        self.left = self.left.saturating_sub(cost);
        !self.exceeded
    }
}

/// A raw row of any table.
pub type StoreRow = Result<(Table, Bytes, Bytes), Fatal>;

/// A version of a key. `value` is set only if the lookup happened to read it.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) at: Revision,
    pub(super) meta: Meta,
    pub(super) value: Option<Bytes>,
    /// The value's length.
    pub(super) value_len: u32,
}

pub(super) fn bounds(range: &KeyRange) -> (Bound<&[u8]>, Bound<&[u8]>) {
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
    /// Returns the revision of the last write.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the compact revision, or -1 if there was no compaction.
    pub fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    /// Returns whether the cluster compresses its values.
    ///
    /// # Errors
    /// The backend failed.
    pub fn compresses(&self) -> Result<bool, Fatal> {
        is_compact(&self.rows)
    }

    /// Returns the contents of all tables in this snapshot.
    pub fn tables(&self) -> &OverlayView {
        &self.rows
    }

    /// Returns the register of the store's waiting readers.
    pub fn readers(&self) -> &Readers {
        &self.readers
    }

    /// Parks the view for a wait.
    pub fn park(self) -> Parked<Self> {
        self.readers.clone().park(self.revision, self)
    }

    /// Returns a view whose reads the metrics leave out.
    pub(crate) fn uncounted(mut self) -> Self {
        self.counts.is_muted = true;
        self
    }

    /// Checks that `revision` is readable. 0 or less means the current revision.
    pub(super) fn check_revision(&self, revision: i64) -> Result<(), Error> {
        if revision > self.revision {
            Err(Error::FutureRevision)
        } else if revision > 0 && revision < self.compact_revision {
            Err(Error::Compacted)
        } else {
            Ok(())
        }
    }

    /// Returns a key's index row, which may be a tombstone.
    pub(super) fn index(&self, key: &[u8]) -> Result<Option<IndexRow>, Fatal> {
        self.rows.decode(Table::Index, key, |row| IndexRow::decode(key, row))
    }

    pub(super) fn record(&self, revision: Revision) -> Result<Option<Record>, Fatal> {
        let key = revision.to_bytes();
        let row = self.rows.get(Table::History, &key)?;
        work::row(row.as_ref().map_or(0, Bytes::len));
        row.map(|row| Record::decode(&key, &row)).transpose()
    }

    /// Reads the change at `at`, and its value only if asked to.
    fn version(&self, at: Revision, with_value: bool) -> Result<Option<Version>, Fatal> {
        if with_value {
            let version = |Record { meta, value, .. }| Version {
                at,
                meta,
                value_len: to_u32(value.len()),
                value: Some(value),
            };
            return Ok(self.record(at)?.map(version));
        }
        let key = at.to_bytes();
        self.rows.decode(Table::History, &key, |row| {
            work::row(row.len());
            let RecordRef { meta, value, .. } = RecordRef::decode(&key, row)?;
            Ok(Version { at, meta, value: None, value_len: to_u32(value.len()) })
        })
    }

    /// Returns the value of a version that the index or a live record points to.
    pub(super) fn value(&self, revision: Revision) -> Result<Bytes, Fatal> {
        match self.record(revision)? {
            Some(record) if !record.meta.tombstone => Ok(record.value),
            _ => Err(missing_put(revision)),
        }
    }

    /// Returns the key's live version at `revision`, which must not be below the compact revision.
    pub(super) fn version_at(
        &self,
        row: IndexRow,
        revision: i64,
        budget: &mut RowBudget,
    ) -> Result<Option<Version>, Fatal> {
        Ok(self.change_at(row, revision, budget)?.filter(|version| !version.meta.tombstone))
    }

    /// Returns the key's last change up to `revision`, which may be a deletion. Also returns `None` if
    /// `budget` is exceeded.
    pub(super) fn change_at(
        &self,
        row: IndexRow,
        revision: i64,
        budget: &mut RowBudget,
    ) -> Result<Option<Version>, Fatal> {
        self.walk_back(row, revision, budget, |_, _| Ok(None))
    }

    /// Like [`StoreView::version_at`], but takes the shortcut through `first`, which belongs to `revision`.
    fn version_by_shortcut(
        &self,
        key: &[u8],
        row: IndexRow,
        revision: i64,
        first: &mut FirstChanges<'_>,
        budget: &mut RowBudget,
    ) -> Result<Option<Version>, Fatal> {
        // Further scans could only find later changes.
        let mut has_found = false;
        let change = self.walk_back(row, revision, budget, |steps, budget| {
            if !has_found && steps > 0 && steps % STEPS_PER_SCAN == 0 && budget.charge_row(SCAN_CHARGE) {
                first.scan(&self.rows, key)?;
            }
            let found = first.take(key);
            has_found |= found.is_some();
            Ok(found)
        })?;
        Ok(change.filter(|version| !version.meta.tombstone))
    }

    /// Follows a key's pointers to its last change up to `revision`. Before each step, `shortcut` gets the number of
    /// steps so far, and may return a change of the key after `revision`. The walk continues there if that change is earlier.
    fn walk_back(
        &self,
        row: IndexRow,
        revision: i64,
        budget: &mut RowBudget,
        mut shortcut: impl FnMut(usize, &mut RowBudget) -> Result<Option<(Revision, Meta)>, Fatal>,
    ) -> Result<Option<Version>, Fatal> {
        let mut version = Version { at: row.latest, meta: row.meta, value: None, value_len: row.value_len };
        let mut steps = 0;
        while version.at.main > revision {
            if let Some((at, meta)) = shortcut(steps, budget)?.filter(|(at, _)| *at < version.at) {
                (version.at, version.meta) = (at, meta);
            }
            steps += 1;
            let Some(prev) = version.meta.prev else { return Ok(None) };
            if prev >= version.at {
                return Err(corrupt(
                    Table::History,
                    &version.at.to_bytes(),
                    "the link to the previous change does not point to an older revision",
                ));
            }
            if !budget.charge_row(if steps > 1 { version.value_len as usize } else { 0 }) {
                return Ok(None);
            }
            let Some(earlier) = self.version(prev, prev.main <= revision)? else {
                let creation = !version.meta.tombstone && version.meta.version == 1;
                if creation && prev.main < self.compact_revision {
                    return Ok(None);
                }
                return Err(corrupt(Table::History, &prev.to_bytes(), "a retained change is missing"));
            };
            version = earlier;
        }
        Ok(Some(version))
    }

    /// Calls `visit` in ascending order for every key in the range that is live at `revision`, until it
    /// breaks. Returns false if more than `rows_max` rows were needed, counting the history rows that lead
    /// back to `revision`.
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

    /// Calls `visit` for the first `visits_max` keys like [`StoreView::visit`], and returns the number of all keys in the
    /// range. Returns `None` if more than `rows_max` rows were needed.
    pub(super) fn visit_page(
        &self,
        range: &KeyRange,
        revision: i64,
        visits_max: usize,
        rows_max: Option<usize>,
        mut visit: impl FnMut(&[u8], Version),
    ) -> Result<Option<i64>, Fatal> {
        let (mut budget, mut visited, mut next) = (RowBudget::new(rows_max), 0, None);
        let mut first = None;
        self.visit_within(range, revision, &mut budget, |key, version| {
            if visited == visits_max {
                next = Some(key.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            if visited == 0 && visits_max < usize::MAX {
                first = Some(key.to_vec());
            }
            visited += 1;
            visit(key, version);
            Ok(ControlFlow::Continue(()))
        })?;
        let page = first.as_deref().map(|first| (first, visited as i64));
        let rest = next.map_or(Ok(0), |next| self.count_from(&next, page, range, revision, &mut budget))?;
        Ok((!budget.exceeded).then_some(visited as i64 + rest))
    }

    /// Like [`StoreView::visit`], but charges the rows to `budget`.
    pub(super) fn visit_within(
        &self,
        range: &KeyRange,
        revision: i64,
        budget: &mut RowBudget,
        mut visit: impl FnMut(&[u8], Version) -> Result<ControlFlow<()>, Fatal>,
    ) -> Result<(), Fatal> {
        let mut first = FirstChanges::new(range, revision);
        if let KeyRange::Single(key) = range {
            if let Some(row) = self.index(key)?
                && let Some(version) = self.version_by_shortcut(key, row, revision, &mut first, budget)?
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
            if !budget.charge_row(0) {
                return Ok(ControlFlow::Break(()));
            }
            work::add(1);
            let (mut row, trail) = IndexRow::decode_with_trail(key, row)?;
            if row.latest.main > revision {
                row = row.rewind(trail, revision);
            }
            // Fast path: nearly every row of a large read at the current revision needs no history walk.
            if row.latest.main <= revision && !row.meta.tombstone {
                let IndexRow { latest: at, meta, value_len } = row;
                return visit(key, Version { at, meta, value: None, value_len });
            }
            match self.version_by_shortcut(key, row, revision, &mut first, budget)? {
                Some(version) => visit(key, version),
                None => Ok(ControlFlow::Continue(())),
            }
        })
    }

    /// Runs a range request, visiting at most `rows_max` rows.
    ///
    /// # Errors
    /// The outer error is a storage failure. The inner error goes to the client.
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

    /// Returns the changes starting at `from`: as many as the limits allow, and at least one revision. A main
    /// revision is never split. Returns `None` if the first revision exceeds `limits.revision_rows`. `from`
    /// must not be below the compact revision.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn changes(&self, from: Revision, limits: HistoryLimits) -> Result<Option<Changes>, Fatal> {
        let (mut changes, mut bytes): (Vec<Change>, _) = (Vec::new(), 0);
        // The index in `changes` where the last revision starts.
        let mut revision_start = 0;
        let start = from.to_bytes();
        for row in self.rows.range(Table::History, Bound::Included(&start), Bound::Unbounded)? {
            let (key, row) = row?;
            let revision = Revision::from_bytes(&key)
                .ok_or_else(|| corrupt(Table::History, &key, "the key is not a revision"))?;
            if changes.last().is_some_and(|last| last.revision.main < revision.main) {
                if changes.len() >= limits.rows || bytes >= limits.bytes {
                    return Ok(Some((changes, Some(Revision::new(revision.main, 0)))));
                }
                revision_start = changes.len();
            }
            if changes.len() - revision_start >= limits.revision_rows {
                // Return the earlier revisions without the oversized revision.
                changes.truncate(revision_start);
                return Ok((revision_start > 0).then_some((changes, Some(Revision::new(revision.main, 0)))));
            }
            let record = Record::decode(&key, &row)?;
            bytes += row.len() + Table::History.saved_bytes(&row) as usize;
            work::row(row.len());
            changes.push(Change::of(revision, record));
        }
        Ok(Some((changes, None)))
    }

    /// Returns the version that was put at `revision`, or `None` if there was no put or its row is gone. It
    /// still finds a row that is compacted but not yet removed; see [`StoreView::prev_kv`].
    ///
    /// # Errors
    /// The backend failed or the row is corrupt.
    pub fn at(&self, revision: Revision) -> Result<Option<KeyValue>, Fatal> {
        let record = self.record(revision)?.filter(|record| !record.meta.tombstone);
        Ok(record.map(|record| record.into_key_value(revision.main)))
    }

    /// Returns the `prev_kv` of a watch event. It is `None` for a creation. It is also `None` once the
    /// preceding revision is compacted, even if the row still exists, because etcd reads at that revision.
    ///
    /// # Errors
    /// As [`StoreView::at`].
    pub fn prev_kv(&self, change: &Change) -> Result<Option<KeyValue>, Fatal> {
        if change.revision.main <= self.compact_revision {
            return Ok(None);
        }
        // A transaction may change a key twice. `prev_kv` is the version from before the transaction.
        let mut prev = change.prev;
        while let Some(at) = prev.filter(|at| at.main == change.revision.main) {
            prev = self.record(at)?.and_then(|record| record.meta.prev);
        }
        match prev {
            Some(prev) => self.at(prev),
            None => Ok(None),
        }
    }

    /// Returns the keys attached to a lease in ascending order, or `None` if there are more than `keys_max`.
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

    /// Returns whether any key in `range` is attached to the lease.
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

    /// Returns all rows after `after` (or from the start), sorted by table and key, as a member snapshot
    /// contains them. The revisions in [`Table::Meta`] are this view's, even if they are not flushed.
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

/// Builds the error for an index row whose put is missing.
pub(super) fn missing_put(revision: Revision) -> Fatal {
    corrupt(Table::History, &revision.to_bytes(), "the index points to a revision that is not a put")
}
