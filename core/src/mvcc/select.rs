//! Selects the rows of a range response and reads their values.
//!
//! A range first selects its rows from the index, which has every field except the value. A large response
//! can therefore be measured and started before its values are read.
//!
//! Keys that were written consecutively are adjacent in the history, so the values of a large response are
//! read in revision order. Stepping to the next row costs a fraction of a lookup, and a lookup is needed only
//! when the next value is far away.
//!
//! **Invariant:** a value has the length that its index row records, or the read fails with a [`Fatal`].

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::{Bound, ControlFlow, Range};

use bytes::Bytes;

use super::record::{RecordRef, corrupt, to_u32};
use super::view::{RowBudget, StoreView, Version, missing_put};
use crate::api::{RangeRequest, RangeResponse, SortOrder, SortTarget};
use crate::backend::arena::CopyArena;
use crate::backend::{Table, View, no_wait};
use crate::error::{Error, Fatal};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision};
use crate::work;

/// gRPC cannot send a larger response, so its values are not read. The plain values can far exceed the quota.
pub(super) const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// With fewer rows than this, values are looked up individually.
const WALK_ROWS_MIN: usize = 8;
/// The maximum number of rows to step over instead of doing a lookup.
const STEPS_MAX: usize = 4;
/// A read of this many values also steps over gaps of up to [`LONG_GAP_ROWS`], where its values are dense.
const LONG_GAPS_VALUES_MIN: usize = 4096;
const LONG_GAP_ROWS: usize = 16;
/// Values are dense if this many of them lie within [`DENSE_ROWS`] rows.
const DENSE_VALUES: usize = 16;
const DENSE_ROWS: usize = 128;
/// A read keeps to short gaps once it has stepped over this many bytes per value, because the other rows can have any size.
const LONG_GAP_BYTES: usize = 1024;
/// The number of comparisons between two yield points in a sort.
const PAUSE_COMPARES: usize = 1024;

/// The rows of a range response, whose values may not have been read yet.
#[derive(Debug)]
pub struct Selected<'a> {
    view: &'a StoreView,
    rows: Vec<Row>,
    bytes: RowBytes,
    more: bool,
    count: i64,
}

/// The keys and values that rows refer to.
#[derive(Debug, Default)]
pub(super) struct RowBytes {
    /// The key of a single-key request.
    single: Option<Bytes>,
    /// The concatenated keys of any other request.
    keys: Vec<u8>,
    /// The values read so far.
    values: Vec<Bytes>,
}

/// A selected row without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SelectedRow<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The revision at which the key was created.
    pub create_revision: i64,
    /// The revision of the key's last change.
    pub mod_revision: i64,
    /// The number of puts since the key was created.
    pub version: i64,
    /// The attached lease, or 0.
    pub lease: LeaseId,
    /// The length of the value.
    pub value_len: usize,
}

/// A selected row, kept compact because there may be millions.
#[derive(Debug)]
pub(super) struct Row {
    key_start: usize,
    key_len: u32,
    value_len: u32,
    /// The value's position in [`RowBytes::values`], once it is read.
    value: Option<u32>,
    at: Revision,
    create_revision: i64,
    version: i64,
    lease: LeaseId,
}

/// A value that was read.
enum Value<'a> {
    /// The value has its own buffer.
    Owned(Bytes),
    /// The value is borrowed from the backend.
    Borrowed(&'a [u8]),
}

impl<'a> From<Cow<'a, [u8]>> for Value<'a> {
    fn from(value: Cow<'a, [u8]>) -> Self {
        match value {
            Cow::Owned(value) => Self::Owned(value.into()),
            Cow::Borrowed(value) => Self::Borrowed(value),
        }
    }
}

/// A value to read: its revision and the position of its row in the response.
type WantedValue = (Revision, usize);

impl RowBytes {
    fn add_value(&mut self, value: Bytes) -> u32 {
        self.values.push(value);
        to_u32(self.values.len() - 1)
    }

    #[inline]
    pub(super) fn add_row(&mut self, key: &[u8], version: Version) -> Row {
        let key_start = self.keys.len();
        if self.single.is_none() {
            self.keys.extend_from_slice(key);
        }
        let Version { at, meta, value, value_len } = version;
        Row {
            key_start,
            key_len: to_u32(key.len()),
            value_len,
            value: value.map(|value| self.add_value(value)),
            at,
            create_revision: meta.create_revision,
            version: meta.version,
            lease: meta.lease,
        }
    }

    fn value(&self, row: &Row) -> Option<&Bytes> {
        row.value.map(|position| &self.values[position as usize])
    }
}

impl Row {
    fn key_span(&self) -> Range<usize> {
        self.key_start..self.key_start + self.key_len as usize
    }

    fn passes(&self, request: &RangeRequest) -> bool {
        let within =
            |number: i64, min: i64, max: i64| (min == 0 || number >= min) && (max == 0 || number <= max);
        within(self.at.main, request.min_mod_revision, request.max_mod_revision)
            && within(self.create_revision, request.min_create_revision, request.max_create_revision)
    }

    #[inline]
    fn check(&self, value: &[u8]) -> Result<(), Fatal> {
        if self.value_len as usize == value.len() {
            return Ok(());
        }
        let what = format!(
            "the index records a value length of {} bytes, but the value has {}",
            self.value_len,
            value.len()
        );
        Err(corrupt(Table::History, &self.at.to_bytes(), &what))
    }

    /// Passes the row's value to `take`. A small value is borrowed, and a large one shares the backend's buffer.
    fn look_up<T>(&self, view: &StoreView, mut take: impl FnMut(Value<'_>) -> T) -> Result<T, Fatal> {
        if self.value_len as usize >= RowBudget::ROW_BYTES {
            return Ok(take(Value::Owned(self.read(view)?)));
        }
        let key = self.at.to_bytes();
        let taken = view.rows.decode(Table::History, &key, |row| {
            work::row(row.len());
            let record = RecordRef::decode(&key, row)?;
            if record.meta.tombstone {
                return Err(missing_put(self.at));
            }
            let value = record.value.plain(&key)?;
            self.check(&value).map(|()| take(value.into()))
        })?;
        taken.ok_or_else(|| missing_put(self.at))
    }

    /// Returns the row's value.
    fn read(&self, view: &StoreView) -> Result<Bytes, Fatal> {
        let value = view.value(self.at)?;
        self.check(&value)?;
        Ok(value)
    }
}

/// Returns whether these rows' values exceed the byte budget of a read of `rows_max` rows.
fn are_large(rows: &[Row], rows_max: Option<usize>) -> bool {
    let Some(rows_max) = rows_max.filter(|_| rows.len() > 1) else { return false };
    rows.iter().map(|row| row.value_len as usize).sum::<usize>()
        > rows_max.saturating_mul(RowBudget::ROW_BYTES)
}

/// Returns the most bytes that a sort by value holds at once, if it keeps `rows_max` rows.
fn sorted_bytes(rows: &[Row], rows_max: usize) -> usize {
    let mut lens = Vec::from_iter(rows.iter().map(|row| row.value_len as usize));
    let dropped = lens.len().saturating_sub(rows_max.saturating_mul(2));
    if dropped > 0 {
        lens.select_nth_unstable(dropped);
    }
    lens[dropped..].iter().sum()
}

/// Returns the least number of steps from one change to a later one, unless a compaction has removed rows between them.
fn rows_between(from: Revision, to: Revision) -> i64 {
    if from.main == to.main { to.sub - from.sub } else { to.main - from.main + to.sub }
}

/// Decides between stepping to the next value and looking it up.
struct Steps {
    /// The bytes that the read may step over before it keeps to short gaps.
    bytes_left: usize,
}

impl Steps {
    fn new(values: usize) -> Self {
        Self { bytes_left: if values >= LONG_GAPS_VALUES_MIN { values * LONG_GAP_BYTES } else { 0 } }
    }

    /// Returns whether the next value is probably near enough to `at`.
    #[inline]
    fn is_next_near(&self, at: Revision, next: &[WantedValue]) -> bool {
        let is_within = |values: usize, rows: usize| {
            next.get(values - 1).is_some_and(|&(last, _)| rows_between(at, last) <= rows as i64)
        };
        let is_dense = || is_within(1, LONG_GAP_ROWS) && is_within(DENSE_VALUES, DENSE_ROWS);
        is_within(1, STEPS_MAX) || self.bytes_left > 0 && is_dense()
    }

    /// Returns whether to go on after the `step`-th row of a gap.
    #[inline]
    fn step_over(&mut self, step: usize, row: &[u8]) -> bool {
        self.bytes_left = self.bytes_left.saturating_sub(row.len());
        step <= STEPS_MAX || self.bytes_left > 0
    }
}

impl StoreView {
    /// Selects the rows for a range request. Returns `None` if that would visit more than `rows_max` rows, or
    /// if the values exceed the equivalent byte budget.
    ///
    /// # Errors
    /// The outer error is a storage failure. The inner error goes to the client.
    pub fn select(
        &self,
        request: &RangeRequest,
        rows_max: Option<usize>,
    ) -> Result<Result<Option<Selected<'_>>, Error>, Fatal> {
        self.counts.range();
        if let Err(error) = self.check_revision(request.revision) {
            return Ok(Err(error));
        }
        // A transaction reads its own writes, which lie above the store's revision.
        let revision = if request.revision > 0 { request.revision } else { i64::MAX };
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let filtered = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ] != [0; 4];
        // In any order but that of the keys, every row may belong to the response. With a sort target but no order,
        // etcd sorts only the first rows (etcd #22612).
        let fetched_max = if request.count_only {
            0
        } else if request.is_key_ordered() {
            limit.saturating_add(1)
        } else {
            usize::MAX
        };
        let range = request.range();
        let single = match &range {
            KeyRange::Single(key) => Some(key.clone()),
            _ => None,
        };
        let mut bytes = RowBytes { single, ..RowBytes::default() };
        let mut rows = Vec::new();
        let fetch = |key: &[u8], version| rows.push(bytes.add_row(key, version));
        let Some(count) = self.visit_page(&range, revision, fetched_max, rows_max, fetch)? else {
            return Ok(Ok(None));
        };
        if filtered {
            rows.retain(|row| row.passes(request));
        }
        let by_value = request.sort_target == SortTarget::Value;
        if by_value && are_large(&rows, rows_max) {
            return Ok(Ok(None));
        }
        if by_value && sorted_bytes(&rows, limit.saturating_add(1)) > RESPONSE_BYTES_MAX {
            return Ok(Err(Error::ResponseTooLarge));
        }
        let mut selected = Selected { view: self, rows, bytes, more: false, count };
        selected.sort(request, limit.saturating_add(1))?;
        selected.more = selected.rows.len() > limit;
        selected.rows.truncate(limit);
        if !request.keys_only && are_large(&selected.rows, rows_max) {
            return Ok(Ok(None));
        }
        if request.keys_only {
            selected.omit_values();
        }
        Ok(Ok(Some(selected)))
    }
}

impl<'a> Selected<'a> {
    /// Wraps rows that are already selected and ordered.
    pub(super) fn new(view: &'a StoreView, rows: Vec<Row>, bytes: RowBytes, keys_only: bool) -> Self {
        let mut selected = Self { view, rows, bytes, more: false, count: 0 };
        if keys_only {
            selected.omit_values();
        }
        selected
    }

    /// Frees the memory of the rows that a filter or a limit has dropped.
    pub(super) fn shrunk(mut self) -> Self {
        let old = std::mem::take(&mut self.bytes);
        for row in &mut self.rows {
            let key_start = self.bytes.keys.len();
            if old.single.is_none() {
                self.bytes.keys.extend_from_slice(&old.keys[row.key_span()]);
            }
            (row.key_start, row.value) =
                (key_start, old.value(row).map(|value| self.bytes.add_value(value.clone())));
        }
        self.bytes.single = old.single;
        self.rows.shrink_to_fit();
        self
    }

    /// Sets the response's `more` flag and total key `count`.
    pub(super) fn of(self, more: bool, count: i64) -> Self {
        Self { more, count, ..self }
    }
}

impl Selected<'_> {
    fn omit_values(&mut self) {
        self.bytes.values = vec![Bytes::new()];
        for row in &mut self.rows {
            (row.value, row.value_len) = (Some(0), 0);
        }
    }

    /// Returns the number of rows.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Keeps only the first `len` rows.
    pub fn truncate(&mut self, len: usize) {
        self.rows.truncate(len);
    }

    /// Returns whether the limit excluded further rows.
    pub fn more(&self) -> bool {
        self.more
    }

    /// Returns the number of keys in the range, including those not returned.
    pub fn count(&self) -> i64 {
        self.count
    }

    /// Returns a row without its value.
    ///
    /// # Panics
    /// `position` is out of bounds.
    #[inline]
    pub fn row(&self, position: usize) -> SelectedRow<'_> {
        let row = &self.rows[position];
        SelectedRow {
            key: self.bytes.single.as_deref().unwrap_or_else(|| &self.bytes.keys[row.key_span()]),
            create_revision: row.create_revision,
            mod_revision: row.at.main,
            version: row.version,
            lease: row.lease,
            value_len: row.value_len as usize,
        }
    }

    /// Calls `take` with each row's position and value, in any order, until it breaks. `take` must not read the store.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn values(&self, mut take: impl FnMut(usize, &[u8]) -> ControlFlow<()>) -> Result<(), Fatal> {
        for (position, row) in self.rows.iter().enumerate() {
            if let Some(value) = self.bytes.value(row)
                && take(position, value).is_break()
            {
                return Ok(());
            }
        }
        read_values(self.view, &self.rows, |position, value| match value {
            Value::Owned(value) => take(position, &value),
            Value::Borrowed(value) => take(position, value),
        })
    }

    /// Builds the response, reading all values.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn response(mut self) -> Result<RangeResponse, Fatal> {
        if self.rows.len() >= WALK_ROWS_MIN {
            self.fetch_values()?;
        }
        let keys = Bytes::from(std::mem::take(&mut self.bytes.keys));
        let key_value = |row: &Row| -> Result<KeyValue, Fatal> {
            Ok(KeyValue {
                key: self.bytes.single.clone().unwrap_or_else(|| keys.slice(row.key_span())),
                create_revision: row.create_revision,
                mod_revision: row.at.main,
                version: row.version,
                value: self
                    .bytes
                    .value(row)
                    .map_or_else(|| row.read(self.view), |value| Ok(value.clone()))?,
                lease: row.lease,
            })
        };
        let mut kvs = Vec::with_capacity(self.rows.len());
        for row in &self.rows {
            kvs.push(key_value(row)?);
        }
        Ok(RangeResponse { kvs, more: self.more, count: self.count })
    }

    /// Sorts the rows, and may drop those after the first `rows_max`.
    fn sort(&mut self, request: &RangeRequest, rows_max: usize) -> Result<(), Fatal> {
        let descending = request.sort_order == SortOrder::Descend;
        let number = |row: &Row| match request.sort_target {
            SortTarget::Version => row.version,
            SortTarget::Create => row.create_revision,
            SortTarget::Mod => row.at.main,
            SortTarget::Key | SortTarget::Value => 0,
        };
        let directed = |order: Ordering| if descending { order.reverse() } else { order };
        match request.sort_target {
            SortTarget::Key if descending => self.rows.reverse(),
            SortTarget::Key => {}
            SortTarget::Value => self.sort_by_value(rows_max, directed)?,
            _ => self.rows.sort_by(|left, right| directed(number(left).cmp(&number(right)))),
        }
        Ok(())
    }

    /// Keeps the first `rows_max` rows by value and then by key. It copies only values that may be among them.
    fn sort_by_value(
        &mut self,
        rows_max: usize,
        directed: impl Fn(Ordering) -> Ordering,
    ) -> Result<(), Fatal> {
        let order = |value: &[u8], position: usize, other: &(Bytes, usize)| {
            directed(value.cmp(&other.0[..])).then(position.cmp(&other.1))
        };
        let keep_first = |best: &mut Vec<(Bytes, usize)>| {
            best.sort_by(|left, right| order(&left.0, left.1, right));
            best.truncate(rows_max);
        };
        let (mut arena, mut best, mut last) = (CopyArena::default(), Vec::new(), None);
        self.values(|position, value| {
            if last.as_ref().is_none_or(|last| order(value, position, last).is_lt()) {
                best.push((arena.copy(value), position));
                if best.len() / 2 >= rows_max {
                    keep_first(&mut best);
                    last = best.last().cloned();
                }
            }
            ControlFlow::Continue(())
        })?;
        keep_first(&mut best);
        self.bytes.values.clear();
        let row = |(value, position): (Bytes, usize)| Row {
            value: Some(self.bytes.add_value(value)),
            ..self.rows[position]
        };
        self.rows = best.into_iter().map(row).collect();
        Ok(())
    }

    /// Reads all missing values.
    fn fetch_values(&mut self) -> Result<(), Fatal> {
        let Self { view, rows, bytes, .. } = self;
        let (mut arena, mut read) = (CopyArena::default(), Vec::new());
        read_values(view, rows, |position, value| {
            let value = match value {
                Value::Owned(value) => value,
                Value::Borrowed(value) => arena.copy(value),
            };
            read.push((position, bytes.add_value(value)));
            ControlFlow::Continue(())
        })?;
        for (position, value) in read {
            rows[position].value = Some(value);
        }
        Ok(())
    }
}

/// Reads the missing values of `rows` in revision order. Scattered values that are not in memory follow in groups.
fn read_values(
    view: &StoreView,
    rows: &[Row],
    mut take: impl FnMut(usize, Value<'_>) -> ControlFlow<()>,
) -> Result<(), Fatal> {
    let missing = rows.iter().enumerate().filter(|(_, row)| row.value.is_none());
    let mut wanted: Vec<WantedValue> = missing.map(|(position, row)| (row.at, position)).collect();
    let mut compared = 0;
    wanted.sort_unstable_by(|left, right| {
        compared += 1;
        if compared % PAUSE_COMPARES == 0 {
            view.rows.pause();
        }
        left.cmp(right)
    });
    let mut flow = ControlFlow::Continue(());
    let mut rest = &wanted[..];
    let (mut missed, mut steps) = (Vec::new(), Steps::new(wanted.len()));
    while flow.is_continue()
        && let Some(((at, position), next)) = rest.split_first()
    {
        if steps.is_next_near(*at, next) {
            rest = walk(view, &mut steps, rest, |position, value| {
                rows[position].check(&value)?;
                flow = take(position, value.into());
                Ok(flow)
            })?;
        } else {
            let mut look_up = || rows[*position].look_up(view, |value| take(*position, value));
            let found = if no_wait::may_wait() { no_wait::attempt(look_up)? } else { Some(look_up()?) };
            match found {
                Some(found) => flow = found,
                None => missed.push(*position),
            }
            rest = next;
        }
        if missed.len() == no_wait::OVERLAP_MAX || rest.is_empty() {
            while flow.is_continue()
                && let Some(position) = missed.pop()
            {
                flow = rows[position].look_up(view, |value| take(position, value))?;
            }
        }
    }
    Ok(())
}

/// Scans the history from the first wanted value, and passes values to `take` as long as each is a few steps
/// from the last and `take` does not break. Returns the values that remain.
fn walk<'a>(
    view: &StoreView,
    steps: &mut Steps,
    wanted: &'a [WantedValue],
    mut take: impl FnMut(usize, Cow<'_, [u8]>) -> Result<ControlFlow<()>, Fatal>,
) -> Result<&'a [WantedValue], Fatal> {
    let Some((first, _)) = wanted.first() else { return Ok(wanted) };
    let (mut rest, mut step) = (wanted, 0);
    view.rows.scan(Table::History, Bound::Included(&first.to_bytes()), Bound::Unbounded, |key, row| {
        let Some(((at, position), next)) = rest.split_first() else { return Ok(ControlFlow::Break(())) };
        if key != at.to_bytes() {
            step += 1;
            let on = rest.len() < wanted.len() && steps.step_over(step, row);
            return Ok(if on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) });
        }
        let record = RecordRef::decode(key, row)?;
        if record.meta.tombstone {
            return Err(missing_put(*at));
        }
        let flow = take(*position, record.value.plain(key)?)?;
        (rest, step) = (next, 0);
        Ok(if steps.is_next_near(*at, next) { flow } else { ControlFlow::Break(()) })
    })?;
    if rest.len() == wanted.len() { Err(missing_put(*first)) } else { Ok(rest) }
}
