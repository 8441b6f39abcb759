//! Physical compaction, which removes the rows that can no longer be read.
//!
//! It makes one pass, in bounded batches, over the history since the previous compaction. Each change points
//! to the change that it superseded, which is deleted. A tombstone is deleted together with its index row.
//! All changes *at* the compact revision stay, including tombstones, because a watcher may start there (etcd
//! #18089, #19179). The next compaction starts at that revision and collects them.
//!
//! **Invariant:** removed rows are invisible at and above the compact revision, and the newest version of a
//! live key is never removed. Every step is idempotent, so a restart simply repeats the pass. Compaction does
//! not need the overlay and never reads it.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::meta::{META_COMPACT_REVISION, META_COMPACTED, META_REVISION, meta_number, meta_row};
use super::record::{IndexRow, Record, corrupt};
use crate::backend::{Batch, Table, View};
use crate::error::Fatal;
use crate::planted::{self, Bug};
use crate::types::Revision;

/// A physical compaction that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// The revision of the previous physical compaction; 0 if there was none.
    pub from: i64,
    /// The revision to compact up to.
    pub to: i64,
}

impl Compaction {
    /// Returns the cursor for the first batch.
    pub fn start(&self) -> Revision {
        Revision::new(self.from, 0)
    }
}

/// Returns the number of changes per compaction batch, which is at least `rows_max`. Every commit rewrites
/// the file's block bitmap, which would dominate a small batch in a large file.
pub fn compact_rows(rows_max: usize, file_bytes: u64) -> usize {
    const BLOCKS_BYTES: u64 = 8 * 4096;
    const ROW_BYTES: u64 = 100;
    rows_max.max(usize::try_from(file_bytes / BLOCKS_BYTES / ROW_BYTES).unwrap_or(usize::MAX))
}

/// Computes one batch of the compaction to `to`, visiting up to `rows_max` changes from `cursor`. Returns the
/// batch to commit, and the next cursor unless this was the last batch. `view` must be the backend's last
/// commit, and the batch must be the next commit.
///
/// # Errors
/// The backend failed or a row is corrupt.
///
/// # Panics
/// The compact revision `to` is not flushed.
pub fn compact_batch(
    view: &dyn View,
    cursor: Revision,
    to: i64,
    rows_max: usize,
) -> Result<(Batch, Option<Revision>), Fatal> {
    let flushed = meta_number(view, META_COMPACT_REVISION)?.unwrap_or(-1);
    assert!(to <= flushed, "compaction to {to} started while the durable compact revision is {flushed}");
    let mut gone = BTreeMap::new();
    let mut next = None;
    let (start, end) = (cursor.to_bytes(), Revision::new(to, i64::MAX).to_bytes());
    let rows = view.range(Table::History, Bound::Included(&start), Bound::Included(&end))?;
    for (seen, row) in rows.enumerate() {
        let (key, row) = row?;
        let revision = Revision::from_bytes(&key)
            .ok_or_else(|| corrupt(Table::History, &key, "the key is not a revision"))?;
        if seen >= rows_max.max(1) {
            next = Some(revision);
            if planted::on(Bug::CompactLosesLatest) && revision.main < to {
                gone.insert((Table::History, key), None);
            }
            break;
        }
        let record = Record::decode(&key, &row)?;
        if let Some(prev) = record.meta.prev.filter(|prev| prev.main < to) {
            gone.insert((Table::History, Bytes::copy_from_slice(&prev.to_bytes())), None);
        }
        let at = i64::from(planted::on(Bug::CompactLosesTombstone));
        if record.meta.tombstone && revision.main < to + at {
            gone.insert((Table::History, key), None);
            if let Some(row) = view.get(Table::Index, &record.key)?
                && IndexRow::decode(&record.key, &row)?.latest == revision
            {
                gone.insert((Table::Index, record.key), None);
            }
        }
    }
    if next.is_none() {
        let (key, value) = meta_row(META_COMPACTED, to);
        gone.insert((Table::Meta, key), value);
    }
    debug_assert!(meta_number(view, META_REVISION)?.is_some_and(|revision| to <= revision));
    let changes = gone.into_iter().map(|((table, key), value)| (table, key, value)).collect();
    Ok((Batch { changes }, next))
}
