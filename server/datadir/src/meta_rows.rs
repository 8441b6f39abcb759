//! Finds a damaged database's position in the log, and its revisions.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::tree::{Remains, Stray};
use cairn_core::backend::{Backend as _, Batch, Table};
use cairn_core::error::Fatal;
use cairn_core::mvcc::{Store, is_index_leaf};
use cairn_core::node::applied_position;
use cairn_core::types::Revision;
use cairn_core::wal::LogStart;

use crate::backend_file::BackendFile;
use crate::data_dir::DataDir;

/// The table [`Table::Meta`], which is a single leaf.
pub(crate) struct MetaRows {
    pub(crate) rows: Vec<(Bytes, Bytes)>,
    pub(crate) applied: LogStart,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    /// Whether the rows are from a stray leaf, which may belong to another commit than the other tables.
    pub(crate) is_stray: bool,
}

impl MetaRows {
    /// Returns the commit's rows. If they are lost, returns the newest stray that is not ahead of the commit's keys.
    pub(crate) fn find(remains: &Remains) -> Result<Option<Self>, Fatal> {
        if let (rows, true) = table_rows(remains, Table::Meta)? {
            return Self::decode(rows, false).map(Some);
        }
        let mut last = 1;
        let gaps = remains.rows(Table::History, &mut |key, _| {
            last = Revision::from_bytes(&key).map_or(last, |at| at.main);
            Ok(())
        })?;
        // A later commit leaves its leaf behind if its head is lost or was never written.
        let has_end = gaps.last().is_none_or(|gap| gap.to.is_some());
        let is_bounded = remains.missing_head().is_none() && (has_end || remains.previous().is_none());
        // An import writes the position first and the revision last. Its first leaf would describe an empty store.
        let is_empty = last == 1 && !has_other_keys(remains)?;
        Ok(Self::newest_where(remains, |stray, meta| {
            (is_empty || meta.has_revision()) && (!is_bounded || stray.is_verified || meta.revision <= last)
        }))
    }

    /// Returns the stray leaf of the table that has applied the most entries.
    pub(crate) fn newest_stray(remains: &Remains) -> Option<Self> {
        Self::newest_where(remains, |_, meta| meta.has_revision())
    }

    fn newest_where(remains: &Remains, accepts: impl Fn(&Stray, &Self) -> bool) -> Option<Self> {
        let read = |stray| {
            let rows = remains.stray_rows(stray);
            let has_names = ["applied", "voters"].iter().all(|name| rows.iter().any(|(key, _)| key == name));
            // The index has such keys too if a client has written them.
            let rows = (has_names && !is_index_leaf(&rows)).then_some(rows)?;
            Self::decode(rows, true).ok().filter(|meta| accepts(stray, meta))
        };
        let leaves = remains.strays().iter().filter_map(read);
        leaves.max_by_key(|meta| (meta.applied.index, meta.compacted, meta.revision))
    }

    fn has_revision(&self) -> bool {
        self.rows.iter().any(|(key, _)| key == "revision")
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

/// Returns whether any block of the database has keys, or a stray leaf has a revision. The whole file is read.
pub(crate) fn has_traces_of_writes(dir: &DataDir) -> Result<bool, Fatal> {
    let remains = Remains::open(BackendFile::read_only(&dir.backend())?);
    Ok(MetaRows::newest_stray(&remains).is_some() || has_other_keys(&remains)?)
}

/// Returns whether the index or a stray leaf shows that the database has had keys.
fn has_other_keys(remains: &Remains) -> Result<bool, Fatal> {
    let has_keys = |stray| {
        let rows = remains.stray_rows(stray);
        is_index_leaf(&rows) || rows.iter().all(|(key, _)| Revision::from_bytes(key).is_some())
    };
    Ok(!table_rows(remains, Table::Index)?.0.is_empty() || remains.strays().iter().any(has_keys))
}

/// Returns a table's readable rows, and whether they are all of its rows.
pub(crate) fn table_rows(remains: &Remains, table: Table) -> Result<(Vec<(Bytes, Bytes)>, bool), Fatal> {
    let mut rows = Vec::new();
    let gaps = remains.rows(table, &mut |key, value| {
        rows.push((key, value));
        Ok(())
    })?;
    Ok((rows, gaps.is_empty()))
}
