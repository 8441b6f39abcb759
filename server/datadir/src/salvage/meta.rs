//! Finds a damaged database's position in the log, and its revisions.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::tree::Remains;
use cairn_core::backend::{Backend as _, Batch, Table};
use cairn_core::error::Fatal;
use cairn_core::mvcc::Store;
use cairn_core::node::applied_position;
use cairn_core::wal::LogStart;

/// The table [`Table::Meta`], which is a single leaf.
pub(super) struct MetaRows {
    pub(super) rows: Vec<(Bytes, Bytes)>,
    pub(super) applied: LogStart,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    /// Whether the rows are from a stray leaf, which may belong to another commit than the other tables.
    pub(super) is_stray: bool,
}

impl MetaRows {
    /// Returns the commit's rows, or the newest stray if they are lost.
    pub(super) fn find(remains: &Remains) -> Result<Option<Self>, Fatal> {
        match table_rows(remains, Table::Meta)? {
            (rows, true) => Self::decode(rows, false).map(Some),
            (_, false) => Ok(Self::newest_stray(remains)),
        }
    }

    /// Returns the stray leaf of the table that has applied the most entries.
    pub(super) fn newest_stray(remains: &Remains) -> Option<Self> {
        let leaves = remains.strays().iter().map(|stray| remains.stray_rows(stray));
        // An import writes the position first and the revision last. Its first leaf would describe an empty store.
        let is_meta = |rows: &Vec<(Bytes, Bytes)>| {
            ["applied", "revision", "voters"].iter().all(|name| rows.iter().any(|(key, _)| key == name))
        };
        // The index has such keys too if a client has written them.
        let leaves = leaves.filter(is_meta).filter(|rows| !cairn_core::mvcc::is_index_leaf(rows));
        leaves
            .filter_map(|rows| Self::decode(rows, true).ok())
            .max_by_key(|meta| (meta.applied.index, meta.compacted))
    }

    fn decode(rows: Vec<(Bytes, Bytes)>, is_stray: bool) -> Result<Self, Fatal> {
        let backend = Arc::new(MemBackend::new());
        let changes = rows.iter().map(|(key, row)| (Table::Meta, key.clone(), Some(row.clone()))).collect();
        backend.commit(&Batch { changes })?;
        let view = Store::open(backend)?.view();
        let (revision, compacted) = (view.revision(), view.compact_revision());
        Ok(Self { rows, applied: applied_position(&view)?, revision, compacted, is_stray })
    }
}

/// Returns a table's readable rows, and whether they are all of its rows.
pub(super) fn table_rows(remains: &Remains, table: Table) -> Result<(Vec<(Bytes, Bytes)>, bool), Fatal> {
    let mut rows = Vec::new();
    let gaps = remains.rows(table, &mut |key, value| {
        rows.push((key, value));
        Ok(())
    })?;
    Ok((rows, gaps.is_empty()))
}
