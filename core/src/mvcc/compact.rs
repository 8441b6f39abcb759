//! Physical compaction, which removes the rows that can no longer be read.
//!
//! It makes one pass, in bounded steps, over the history since the previous compaction. Each change points
//! to the change that it superseded, which is deleted. A tombstone is deleted together with its index row.
//! All changes *at* the compact revision stay, including tombstones, because a watcher may start there (etcd
//! #18089, #19179). The next compaction starts at that revision and collects them.
//!
//! The superseded rows are scattered over the history. The pass therefore collects many of them, and deletes them in
//! revision order. Each leaf is then rewritten once, and is packed together with its neighbours.
//!
//! **Invariant:** removed rows are invisible at and above the compact revision, and the newest version of a
//! live key is never removed. A change outlives the change that it points to, so a restart simply repeats the pass.
//! Compaction does not need the overlay and never reads it.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::meta::{META_COMPACT_REVISION, META_COMPACTED, meta_number, meta_row};
use super::record::{IndexRow, Record, RecordRef, corrupt};
use crate::backend::{Backend, Batch, Table, View};
use crate::error::Fatal;
use crate::types::Revision;

/// A pass collects the rows of this many batches before it deletes them.
const COLLECTED_BATCHES: usize = 64;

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
    /// The rows to delete, and whether each is a tombstone.
    obsolete: BTreeMap<Revision, bool>,
    /// Whether `obsolete` is being emptied instead of filled.
    is_deleting: bool,
}

impl Compaction {
    /// Starts the compaction.
    pub fn start(&self) -> CompactionPass {
        let cursor = Some(Revision::new(self.from, 0));
        CompactionPass { to: self.to, cursor, obsolete: BTreeMap::new(), is_deleting: false }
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

    /// Reads up to `rows_max` changes, and returns a batch that deletes up to `rows_max` changes, unless the pass is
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
            if self.cursor.is_some() && self.obsolete.len() / COLLECTED_BATCHES < rows_max {
                return Ok(None);
            }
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
            let meta = RecordRef::decode(key, row)?.meta;
            if let Some(prev) = meta.prev.filter(|prev| prev.main < self.to) {
                self.obsolete.entry(prev).or_insert(false);
            }
            if meta.tombstone && revision.main < self.to {
                self.obsolete.insert(revision, true);
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    fn delete(&mut self, view: &dyn View, rows_max: usize) -> Result<Batch, Fatal> {
        let mut gone = BTreeMap::new();
        for (revision, is_tombstone) in std::iter::from_fn(|| self.obsolete.pop_first()).take(rows_max) {
            let at = Bytes::copy_from_slice(&revision.to_bytes());
            if is_tombstone && let Some(row) = view.get(Table::History, &at)? {
                let key = Record::decode(&at, &row)?.key;
                // A flush between two batches may have recreated the key.
                if let Some(row) = view.get(Table::Index, &key)?
                    && IndexRow::decode(&key, &row)?.latest == revision
                {
                    gone.insert((Table::Index, key), None);
                }
            }
            gone.insert((Table::History, at), None);
        }
        if self.is_finished() {
            let (key, value) = meta_row(META_COMPACTED, self.to);
            gone.insert((Table::Meta, key), value);
        }
        Ok(Batch { changes: gone.into_iter().map(|((table, key), value)| (table, key, value)).collect() })
    }
}
