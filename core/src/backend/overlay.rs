//! The overlay: changes that are applied but not yet committed to the backend.
//!
//! Writes go to an *active* layer in memory. A flush freezes that layer and hands its rows to the backend as
//! one batch. Reads keep using the *frozen* layer until the commit is reported, and fall through to a
//! snapshot of the backend. Each layer is a persistent map, so taking a view costs a few reference counts,
//! and a view never sees later writes.
//!
//! The last flushed layer is kept as a cache (*recent*) until the next flush, unless it is large. The cache
//! serves point reads, and scans of an append-only table that start within or after the layer. Only
//! compaction deletes rows without going through the overlay, and clients can no longer request those rows.
//! Until the compaction is reported, the cache may still return them, but [`OverlayView::range`] does not use
//! the cache.
//!
//! **Invariant:** the result of a read depends only on the writes, never on whether or when they were
//! flushed. The overlay knows nothing about revisions or the meaning of its rows.

use std::fmt;
use std::iter::Peekable;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use imbl::OrdMap;
use imbl::ordmap::RangedIter;
use imbl::shared_ptr::DefaultSharedPtr;

use super::arena::CopyArena;
use super::small_bytes::SmallBytes;
use super::{Backend, Batch, Row, Table, View, Visit};
use crate::error::Fatal;

/// The largest flushed layer that is kept as a cache, in bytes.
const RECENT_BYTES_MAX: usize = 16 << 20;
/// The same limit if nothing was written during the flush, because an idle member would keep that layer for ever.
const IDLE_RECENT_BYTES_MAX: usize = 1 << 20;
/// A layer with more rows is freed by another thread.
const FREED_ROWS_MAX: usize = 100_000;
/// The approximate memory overhead of a row, in addition to its key and value.
pub(crate) const ROW_BYTES: usize = 200;

/// One table's changes. `None` hides the row in lower layers.
type Changes = OrdMap<SmallBytes, Option<SmallBytes>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Layer {
    tables: [Changes; Table::ALL.len()],
    /// All versions of a layer share their rows, and this token.
    token: Arc<()>,
}

impl Layer {
    fn rows(&self) -> usize {
        self.tables.iter().map(OrdMap::len).sum()
    }
}

/// An immutable view of the overlay's layers on top of a backend snapshot.
#[derive(Clone)]
pub struct OverlayView {
    active: Arc<Layer>,
    frozen: Option<Arc<Layer>>,
    /// The last flushed layer. `base` has these rows too, but is slower to read.
    recent: Option<Arc<Layer>>,
    base: Arc<dyn View>,
}

impl fmt::Debug for OverlayView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OverlayView")
            .field("active", &self.active.rows())
            .field("frozen", &self.frozen.as_deref().map(Layer::rows))
            .field("base", &self.base)
            .finish()
    }
}

/// Returns whether the range is empty. The underlying maps panic on an inverted range.
pub(crate) fn no_keys_between(start: Bound<&[u8]>, end: Bound<&[u8]>) -> bool {
    match (start, end) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Included(start) | Bound::Excluded(start), Bound::Included(end) | Bound::Excluded(end)) => {
            start >= end
        }
    }
}

impl OverlayView {
    /// Returns the value of one row.
    ///
    /// # Errors
    /// As [`View::get`].
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        match self.change(table, key) {
            Some(change) => Ok(change.as_ref().map(SmallBytes::to_bytes)),
            None => self.base.get(table, key),
        }
    }

    /// Decodes the value of one row, without copying it. `decode` must not read the backend.
    pub(crate) fn decode<T>(
        &self,
        table: Table,
        key: &[u8],
        mut decode: impl FnMut(&[u8]) -> Result<T, Fatal>,
    ) -> Result<Option<T>, Fatal> {
        match self.change(table, key) {
            Some(change) => change.as_deref().map(decode).transpose(),
            None => {
                let mut decoded = None;
                self.base.inspect(table, key, &mut |row| decoded = Some(decode(row)))?;
                decoded.transpose()
            }
        }
    }

    /// Returns the newest change to a row in any layer.
    fn change(&self, table: Table, key: &[u8]) -> Option<&Option<SmallBytes>> {
        let layers = [Some(&self.active), self.frozen.as_ref(), self.recent.as_ref()];
        let mut maps = layers.into_iter().flatten().map(|layer| &layer.tables[table as usize]);
        // The maps' own key type has the faster comparison.
        match SmallBytes::inline(key) {
            Some(key) => maps.find_map(|map| map.get(&key)),
            None => maps.find_map(|map| map.get(key)),
        }
    }

    /// Returns the rows of a range in ascending key order.
    ///
    /// # Errors
    /// As [`View::range`].
    pub fn range<'a>(
        &'a self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Rows<'a>, Fatal> {
        if no_keys_between(start, end) {
            return Ok(Rows { changes: MergedChanges::default(), base: None });
        }
        let base = Some(self.base.range(table, start, end)?.peekable());
        Ok(Rows { changes: self.changes(table, start, end), base })
    }

    /// Passes the rows of [`OverlayView::range`] to `visit` without copying them. Like [`OverlayView::get`],
    /// it may also find rows that a running compaction is removing.
    ///
    /// # Errors
    /// As [`View::scan`].
    pub fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Fatal>,
    ) -> Result<(), Fatal> {
        self.scan_over(table, start, end, |below| self.base.scan(table, start, end, below), visit)
    }

    /// Like [`OverlayView::scan`], with the rows of [`View::scan_small`].
    pub(crate) fn scan_small(
        &self,
        table: Table,
        start: &[u8],
        bytes_max: usize,
        visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Fatal>,
    ) -> Result<(), Fatal> {
        let scan_base = |below: &mut Visit<'_>| self.base.scan_small(table, start, bytes_max, below);
        self.scan_over(table, Bound::Excluded(start), Bound::Unbounded, scan_base, visit)
    }

    /// Merges the layers' changes in a range with the rows of `scan_base`.
    fn scan_over(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        scan_base: impl FnOnce(&mut Visit<'_>) -> Result<(), Fatal>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Fatal>,
    ) -> Result<(), Fatal> {
        if no_keys_between(start, end) {
            return Ok(());
        }
        let (mut changes, recent) = (self.changes(table, start, end), self.recent_from(table, start));
        if changes.key().is_none() && recent.is_none() {
            return scan_base(&mut visit);
        }
        let mut flow = ControlFlow::Continue(());
        let mut below = |key: &[u8], value: &[u8]| {
            while let Some(changed) = changes.key()
                && changed < key
                && flow.is_continue()
            {
                flow = changes.visit_next(&mut visit)?;
            }
            if flow.is_continue() {
                let changed = changes.key().is_some_and(|changed| changed == key);
                flow = if changed { changes.visit_next(&mut visit)? } else { visit(key, value)? };
            }
            Ok(flow)
        };
        match recent {
            Some(recent) => {
                for (key, value) in recent.range::<_, [u8]>((start, end)) {
                    if let Some(value) = value
                        && below(key, value)?.is_break()
                    {
                        break;
                    }
                }
            }
            None => scan_base(&mut below)?,
        }
        while flow.is_continue() && changes.key().is_some() {
            flow = changes.visit_next(&mut visit)?;
        }
        Ok(())
    }

    /// Returns the recent layer if it contains every flushed row at or after `start`.
    fn recent_from(&self, table: Table, start: Bound<&[u8]>) -> Option<&Changes> {
        let recent = self.recent.as_deref().filter(|_| table.is_append_only())?;
        let (Bound::Included(start) | Bound::Excluded(start)) = start else { return None };
        let changes = &recent.tables[table as usize];
        changes.get_min().filter(|(first, _)| **first <= *start).map(|_| changes)
    }

    /// Returns the changes of the active and frozen layers. The range must not be empty.
    fn changes<'a>(&'a self, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>) -> MergedChanges<'a> {
        let changes = |layer: &'a Layer| {
            let changes = &layer.tables[table as usize];
            (!changes.is_empty()).then(|| changes.range::<_, [u8]>((start, end)).peekable())
        };
        MergedChanges { active: changes(&self.active), frozen: self.frozen.as_deref().and_then(changes) }
    }
}

impl View for OverlayView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.get(table, key)
    }

    fn range<'a>(
        &'a self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Row> + 'a>, Fatal> {
        Ok(Box::new(self.range(table, start, end)?))
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fatal> {
        self.scan(table, start, end, visit)
    }

    fn pause(&self) {
        self.base.pause();
    }
}

type LayerRows<'a> = Peekable<RangedIter<'a, SmallBytes, Option<SmallBytes>, DefaultSharedPtr>>;

/// The changes in a range, merged from both layers. The active layer takes precedence.
#[derive(Default)]
struct MergedChanges<'a> {
    active: Option<LayerRows<'a>>,
    frozen: Option<LayerRows<'a>>,
}

/// Returns a layer's next key. An exhausted layer is dropped to make later calls cheap.
fn head<'a>(layer: &mut Option<LayerRows<'a>>) -> Option<&'a [u8]> {
    let key = layer.as_mut()?.peek().map(|&(key, _)| &**key);
    if key.is_none() {
        *layer = None;
    }
    key
}

impl<'a> MergedChanges<'a> {
    /// Returns the key of the next change.
    #[inline]
    fn key(&mut self) -> Option<&'a [u8]> {
        match (head(&mut self.active), head(&mut self.frozen)) {
            (Some(active), Some(frozen)) => Some(active.min(frozen)),
            (key, None) | (None, key) => key,
        }
    }

    /// Consumes and returns the next change.
    fn next(&mut self) -> Option<(&'a SmallBytes, &'a Option<SmallBytes>)> {
        let key = self.key()?;
        let mut change = None;
        if head(&mut self.frozen) == Some(key) {
            change = self.frozen.as_mut().and_then(Iterator::next);
        }
        if head(&mut self.active) == Some(key) {
            change = self.active.as_mut().and_then(Iterator::next);
        }
        change
    }

    /// Consumes the next change and visits its row, unless the change is a deletion.
    fn visit_next(
        &mut self,
        visit: &mut impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Fatal>,
    ) -> Result<ControlFlow<()>, Fatal> {
        match self.next() {
            Some((key, Some(value))) => visit(key, value),
            _ => Ok(ControlFlow::Continue(())),
        }
    }
}

/// The rows of a range, merged from the overlay's changes and the backend. Changes take precedence.
pub struct Rows<'a> {
    changes: MergedChanges<'a>,
    base: Option<Peekable<Box<dyn Iterator<Item = Row> + 'a>>>,
}

impl Iterator for Rows<'_> {
    type Item = Row;

    fn next(&mut self) -> Option<Row> {
        loop {
            let Some(upper) = self.changes.key() else { return self.base.as_mut()?.next() };
            if let Some(base) = &mut self.base {
                match base.peek() {
                    Some(Ok((key, _))) if key > upper => {}
                    Some(Ok((key, _))) if key == upper => drop(base.next()),
                    Some(_) => return base.next(),
                    None => self.base = None,
                }
            }
            if let Some((key, Some(value))) = self.changes.next() {
                return Some(Ok((key.to_bytes(), value.to_bytes())));
            }
        }
    }
}

/// The amount of unflushed data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pending {
    /// The number of rows in the active layer.
    pub entries: usize,
    /// The total size of their keys and values.
    pub bytes: usize,
    /// Whether a frozen layer is being written to the backend.
    pub flushing: bool,
}

/// A frozen layer to be written to the backend. Collecting its rows and freeing the previous layer take
/// milliseconds, so the storage thread does both instead of the node's thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flush {
    frozen: Arc<Layer>,
    /// The previously flushed layer, which is freed together with this flush unless a view still uses it.
    retired: Option<Arc<Layer>>,
}

impl Flush {
    /// Collects the rows into a batch.
    pub fn into_batch(self) -> Batch {
        let mut changes = Vec::with_capacity(self.rows());
        let mut arena = CopyArena::default();
        let mut bytes = |stored: &SmallBytes| match stored {
            SmallBytes::Shared(bytes) => bytes.clone(),
            SmallBytes::Inline { .. } => arena.copy(stored),
        };
        for table in Table::ALL {
            let rows = self.frozen.tables[table as usize].iter();
            changes.extend(rows.map(|(key, value)| (table, bytes(key), value.as_ref().map(&mut bytes))));
        }
        Batch { changes }
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> usize {
        self.frozen.rows()
    }
}

/// A flushed layer that is large enough to be dropped on another thread.
#[derive(Debug)]
pub struct RetiredRows {
    _layer: Arc<Layer>,
}

/// The writer's side of the overlay.
#[derive(Clone, Debug)]
pub struct Overlay {
    view: OverlayView,
    entries: usize,
    bytes: usize,
    frozen_bytes: usize,
    /// The token and the memory of each flushed layer that may still be alive.
    flushed: Vec<(Weak<()>, usize)>,
}

impl Overlay {
    /// Creates an empty overlay on top of the backend's last commit.
    ///
    /// # Errors
    /// The backend could not open a view.
    pub fn new(backend: &dyn Backend) -> Result<Self, Fatal> {
        let view = OverlayView { active: Arc::default(), frozen: None, recent: None, base: backend.view()? };
        Ok(Self { view, entries: 0, bytes: 0, frozen_bytes: 0, flushed: Vec::new() })
    }

    /// Returns the current state. Clone the view to keep it.
    pub fn view(&self) -> &OverlayView {
        &self.view
    }

    /// Writes a row, or deletes it with `None`.
    pub fn set(&mut self, table: Table, key: Bytes, value: Option<Bytes>) {
        self.insert(table, SmallBytes::share(&key), value.map(SmallBytes::Shared));
    }

    /// Like [`Overlay::set`], for callers that have built the small strings without allocating.
    pub(crate) fn insert(&mut self, table: Table, key: SmallBytes, value: Option<SmallBytes>) {
        let length = |value: &Option<SmallBytes>| value.as_deref().map_or(0, <[u8]>::len);
        let (key_len, value_len) = (key.len(), length(&value));
        match Arc::make_mut(&mut self.view.active).tables[table as usize].insert(key, value) {
            Some(old) => self.bytes = self.bytes + value_len - length(&old),
            None => {
                self.entries += 1;
                self.bytes += key_len + value_len;
            }
        }
    }

    /// Returns the amount of unflushed data.
    pub fn pending(&self) -> Pending {
        Pending { entries: self.entries, bytes: self.bytes, flushing: self.view.frozen.is_some() }
    }

    /// Returns the size of the rows that the backend lacks, including those of a flush in progress.
    pub(crate) fn unflushed_bytes(&self) -> usize {
        self.bytes + if self.view.frozen.is_some() { self.frozen_bytes } else { 0 }
    }

    /// Returns the memory of the flushed layers that only views keep. A view of a part of a layer counts as the whole.
    pub(crate) fn pinned_bytes(&self) -> usize {
        let recent = self.view.recent.as_ref().map(|layer| Arc::as_ptr(&layer.token));
        let pinned = self
            .flushed
            .iter()
            .filter(|(token, _)| token.strong_count() > 0 && Some(token.as_ptr()) != recent);
        pinned.map(|(_, bytes)| bytes).sum()
    }

    /// Keeps counting the flushed layers of the overlay that this one replaces.
    pub(crate) fn inherit_pinned(&mut self, replaced: &Self) {
        self.flushed.extend_from_slice(&replaced.flushed);
    }

    /// Freezes the active layer for the backend to write. Returns `None` if a flush is in progress or there
    /// is nothing to write.
    pub fn take_flush(&mut self) -> Option<Flush> {
        if self.view.frozen.is_some() || self.entries == 0 {
            return None;
        }
        let frozen = std::mem::take(&mut self.view.active);
        self.view.frozen = Some(frozen.clone());
        self.frozen_bytes = self.bytes;
        (self.entries, self.bytes) = (0, 0);
        Some(Flush { frozen, retired: self.view.recent.take() })
    }

    /// Takes over the active layer of a clone. This overlay must not have been written or frozen since the
    /// clone was made.
    pub(crate) fn adopt(&mut self, clone: Self) {
        self.view.active = clone.view.active;
        (self.entries, self.bytes) = (clone.entries, clone.bytes);
    }

    /// Records that the backend has committed the frozen layer, and switches reads to the new snapshot.
    /// Returns the layer if it is expensive to free.
    ///
    /// # Errors
    /// The backend could not open a view.
    pub fn finish_flush(&mut self, backend: &dyn Backend) -> Result<Option<RetiredRows>, Fatal> {
        assert!(self.view.frozen.is_some(), "a flush was reported but never started");
        self.view.base = backend.view()?;
        let frozen = self.view.frozen.take();
        self.flushed.retain(|(token, _)| token.strong_count() > 0);
        let memory =
            |layer: &Arc<Layer>| (Arc::downgrade(&layer.token), self.frozen_bytes + layer.rows() * ROW_BYTES);
        self.flushed.extend(frozen.as_ref().map(memory));
        let bytes_max = if self.entries == 0 { IDLE_RECENT_BYTES_MAX } else { RECENT_BYTES_MAX };
        if self.frozen_bytes > bytes_max {
            self.view.recent = None;
            let retired = frozen.filter(|layer| layer.rows() > FREED_ROWS_MAX);
            return Ok(retired.map(|layer| RetiredRows { _layer: layer }));
        }
        self.view.recent = frozen;
        Ok(None)
    }

    /// Switches reads to the backend's last commit, after a compaction or defragmentation.
    ///
    /// # Errors
    /// The backend could not open a view.
    pub fn refresh(&mut self, backend: &dyn Backend) -> Result<(), Fatal> {
        self.view.base = backend.view()?;
        self.view.recent = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::mem::MemBackend;

    fn key(number: u64) -> Bytes {
        Bytes::from(format!("{number:02}"))
    }

    #[test]
    fn a_large_flushed_layer_stays_in_memory_only_while_writes_continue() {
        let large = IDLE_RECENT_BYTES_MAX;
        for (value_len, is_idle, is_kept) in [(10, true, true), (large, false, true), (large, true, false)] {
            let backend = MemBackend::new();
            let mut overlay = Overlay::new(&backend).unwrap();
            let value = Some(Bytes::from(vec![1; value_len]));
            overlay.set(Table::History, key(1), value.clone());
            backend.commit(&overlay.take_flush().unwrap().into_batch()).unwrap();
            if !is_idle {
                overlay.set(Table::History, key(2), None);
            }
            overlay.finish_flush(&backend).unwrap();
            assert_eq!(overlay.view.recent.is_some(), is_kept);
            assert_eq!(overlay.view.get(Table::History, &key(1)).unwrap(), value);
        }
    }

    #[test]
    fn scans_of_the_history_do_not_depend_on_flushes() {
        let backend = MemBackend::new();
        let mut overlay = Overlay::new(&backend).unwrap();
        let mut model = Vec::new();
        for step in 0..60 {
            let (key, value) = (key(step), Bytes::from(format!("{step}")));
            overlay.set(Table::History, key.clone(), Some(value.clone()));
            model.push((key, value));
            // Cover every combination of layers, from none to all three.
            match step {
                9 | 29 | 49 => {
                    backend.commit(&overlay.take_flush().unwrap().into_batch()).unwrap();
                    overlay.finish_flush(&backend).unwrap();
                }
                54 => drop(overlay.take_flush().unwrap()),
                _ => {}
            }
            for (from, (start, _)) in model.iter().enumerate() {
                let mut visited = Vec::new();
                let visit = |key: &[u8], value: &[u8]| {
                    visited.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    Ok(ControlFlow::Continue(()))
                };
                overlay.view().scan(Table::History, Bound::Included(start), Bound::Unbounded, visit).unwrap();
                assert_eq!(visited, model[from..], "step {step} from {from}");
            }
        }
    }

    #[test]
    fn pending_counts_what_a_flush_would_write() {
        let backend = MemBackend::new();
        let mut overlay = Overlay::new(&backend).unwrap();
        assert_eq!(overlay.take_flush(), None);
        overlay.set(Table::Meta, key(1), Some(Bytes::from_static(b"long")));
        overlay.set(Table::Meta, key(1), Some(Bytes::from_static(b"x")));
        overlay.set(Table::Meta, key(2), None);
        assert_eq!(overlay.pending(), Pending { entries: 2, bytes: 5, flushing: false });
        assert_eq!(overlay.take_flush().unwrap().into_batch().changes.len(), 2);
        overlay.set(Table::Meta, key(3), None);
        assert_eq!(overlay.pending(), Pending { entries: 1, bytes: 2, flushing: true });
        assert_eq!(overlay.take_flush(), None);
    }
}
