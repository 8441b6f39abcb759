//! Physical compaction, which removes the rows that can no longer be read.
//!
//! It makes one pass, in bounded steps, over the history since the previous compaction. Each change points
//! to the change that it superseded, which is deleted. A tombstone is deleted together with its index row.
//! All changes *at* the compact revision stay, including tombstones, because a watcher may start there (etcd
//! #18089, #19179). The next compaction starts at that revision and collects them.
//!
//! The obsolete rows are scattered over both tables. The pass therefore collects them, and deletes them in each table's
//! order. Each leaf is then rewritten once per [`COLLECTED_BYTES`], and is packed together with its neighbours.
//!
//! **Invariant:** removed rows are invisible at and above the compact revision, and the newest version of a
//! live key is never removed. A change outlives the change that it points to, and a tombstone outlives its index row, so a
//! restart simply repeats the pass. Compaction does not need the overlay and never reads it.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::meta::{META_COMPACT_REVISION, META_COMPACTED, meta_number, meta_row};
use super::record::{IndexRow, RecordRef, corrupt};
use crate::backend::{Backend, Batch, Table, View};
use crate::error::Fatal;
use crate::types::Revision;

/// The memory in which a pass collects obsolete rows before it deletes them. It holds four million superseded changes.
const COLLECTED_BYTES: usize = 64 << 20;

/// A physical compaction that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// The revision of the previous physical compaction; 0 if there was none.
    pub from: i64,
    /// The revision to compact up to.
    pub to: i64,
}

/// A physical compaction in progress.
#[derive(Clone, Debug)]
pub struct CompactionPass {
    to: i64,
    /// The next change to read; `None` after the last.
    cursor: Option<Revision>,
    /// The history rows to delete. While they are being deleted, the lowest is last.
    obsolete: Vec<Revision>,
    /// The keys and revisions of the tombstones among them, in the same order by key.
    tombstones: Vec<(Bytes, Revision)>,
    /// The memory that the two lists may still take.
    room: usize,
    collected_bytes: usize,
    /// Whether the lists are being emptied instead of filled.
    is_deleting: bool,
}

impl Compaction {
    /// Starts the compaction.
    pub fn start(&self) -> CompactionPass {
        self.start_within(COLLECTED_BYTES)
    }

    /// Starts a compaction that deletes the obsolete rows whenever it has collected `collected_bytes` of them.
    pub fn start_within(&self, collected_bytes: usize) -> CompactionPass {
        CompactionPass {
            to: self.to,
            cursor: Some(Revision::new(self.from, 0)),
            obsolete: Vec::new(),
            tombstones: Vec::new(),
            room: collected_bytes,
            collected_bytes,
            is_deleting: false,
        }
    }

    /// Runs the whole compaction without pauses, in batches of `rows_max` rows.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn run(&self, backend: &dyn Backend, rows_max: usize) -> Result<(), Fatal> {
        let mut pass = self.start();
        while !pass.is_finished() {
            if let Some(batch) = pass.step(&*backend.view()?, rows_max)? {
                backend.commit(&batch)?;
            }
        }
        Ok(())
    }
}

/// Returns the number of changes per compaction batch, which is at least `rows_max`. Every commit rewrites
/// the file's block bitmap, which would dominate a small batch in a large file.
pub fn compact_rows(rows_max: usize, file_bytes: u64) -> usize {
    const BLOCKS_BYTES: u64 = 8 * 4096;
    const ROW_BYTES: u64 = 100;
    rows_max.max(usize::try_from(file_bytes / BLOCKS_BYTES / ROW_BYTES).unwrap_or(usize::MAX))
}

impl CompactionPass {
    /// Returns the revision to compact up to.
    pub fn revision(&self) -> i64 {
        self.to
    }

    /// Returns whether [`CompactionPass::step`] has returned the last batch.
    pub fn is_finished(&self) -> bool {
        self.cursor.is_none() && self.obsolete.is_empty()
    }

    /// Reads up to `rows_max` changes, and returns a batch that deletes up to `rows_max` rows, unless the pass is
    /// still collecting. `view` must be the backend's last commit, and the batch must be the next commit.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    ///
    /// # Panics
    /// The compact revision is not flushed.
    pub fn step(&mut self, view: &dyn View, rows_max: usize) -> Result<Option<Batch>, Fatal> {
        let (to, rows_max) = (self.to, rows_max.max(1));
        let flushed = meta_number(view, META_COMPACT_REVISION)?.unwrap_or(-1);
        assert!(to <= flushed, "compaction to {to} started while the durable compact revision is {flushed}");
        if !self.is_deleting {
            self.collect(view, rows_max)?;
            if self.cursor.is_some() && self.room > 0 {
                return Ok(None);
            }
            self.obsolete.sort_unstable_by(|a, b| b.cmp(a));
            self.obsolete.dedup();
            self.tombstones.sort_unstable_by(|a, b| b.cmp(a));
            self.room = self.collected_bytes;
        }
        let batch = self.delete(view, rows_max)?;
        self.is_deleting = !self.obsolete.is_empty();
        Ok(Some(batch))
    }

    fn collect(&mut self, view: &dyn View, rows_max: usize) -> Result<(), Fatal> {
        let Some(cursor) = self.cursor.take() else { return Ok(()) };
        let (start, end) = (cursor.to_bytes(), Revision::new(self.to, i64::MAX).to_bytes());
        let mut seen = 0;
        view.scan(Table::History, Bound::Included(&start), Bound::Included(&end), &mut |key, row| {
            let revision = Revision::from_bytes(key)
                .ok_or_else(|| corrupt(Table::History, key, "the key is not a revision"))?;
            if seen == rows_max {
                self.cursor = Some(revision);
                return Ok(ControlFlow::Break(()));
            }
            seen += 1;
            let RecordRef { key, meta, .. } = RecordRef::decode(key, row)?;
            if let Some(prev) = meta.prev.filter(|prev| prev.main < self.to) {
                self.obsolete.push(prev);
                self.room = self.room.saturating_sub(size_of::<Revision>());
            }
            if meta.tombstone && revision.main < self.to {
                self.obsolete.push(revision);
                self.tombstones.push((Bytes::copy_from_slice(key), revision));
                self.room = self.room.saturating_sub(size_of::<(Revision, Bytes, Revision)>() + key.len());
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    fn delete(&mut self, view: &dyn View, rows_max: usize) -> Result<Batch, Fatal> {
        let mut changes = Vec::new();
        let mut rows_left = rows_max;
        for (key, revision) in std::iter::from_fn(|| self.tombstones.pop()).take(rows_max) {
            rows_left -= 1;
            // The key may have been recreated, also by a flush between two batches.
            if let Some(row) = view.get(Table::Index, &key)?
                && IndexRow::decode(&key, &row)?.latest == revision
            {
                changes.push((Table::Index, key, None));
            }
        }
        for revision in std::iter::from_fn(|| self.obsolete.pop()).take(rows_left) {
            changes.push((Table::History, Bytes::copy_from_slice(&revision.to_bytes()), None));
        }
        if self.is_finished() {
            let (key, value) = meta_row(META_COMPACTED, self.to);
            changes.push((Table::Meta, key, value));
        }
        changes.sort_by_key(|change| change.0);
        Ok(Batch { changes })
    }
}
