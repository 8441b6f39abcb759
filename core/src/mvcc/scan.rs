//! Operations on the whole store: history scans, a checksum of the data, and the compaction status.

use std::ops::{Bound, ControlFlow};

use super::meta::{META_COMPACT_REVISION, META_REVISION};
use super::record::{IndexRow, Record, RecordRef, corrupt};
use super::{Store, StoreView};
use crate::backend::Table;
use crate::error::Fatal;
use crate::types::{KeyValueRef, Revision};

/// The checksum takes rows in chunks of this size, because it is several times slower on a few bytes.
const HASH_CHUNK_BYTES: usize = 16 << 10;

/// One stored change: the key after a put, or only the key for a deletion.
#[cfg(test)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HistoryRow {
    pub(crate) revision: Revision,
    pub(crate) tombstone: bool,
    pub(crate) kv: crate::types::KeyValue,
}

impl Store {
    /// Returns whether physical compaction is behind the compact revision.
    pub fn compaction_pending(&self) -> bool {
        self.compact_revision > self.compacted
    }
}

impl StoreView {
    /// Calls `visit` for every stored change in order, until it breaks. The arguments are the revision,
    /// whether the change is a deletion, and the key after the change. This includes changes that are
    /// compacted but not yet physically removed.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn scan_history(
        &self,
        visit: &mut dyn FnMut(Revision, bool, KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), Fatal> {
        self.scan_records(|revision, record| {
            let value = record.value.plain(&revision.to_bytes())?;
            Ok(visit(revision, record.meta.tombstone, record.key_value(revision.main, &value)))
        })
    }

    /// Like [`StoreView::scan_history`], but leaves each value empty and passes its length.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn scan_lengths(
        &self,
        mut visit: impl FnMut(Revision, bool, KeyValueRef<'_>, usize) -> ControlFlow<()>,
    ) -> Result<(), Fatal> {
        self.scan_records(|revision, record| {
            Ok(visit(
                revision,
                record.meta.tombstone,
                record.key_value(revision.main, &[]),
                record.value.len(),
            ))
        })
    }

    fn scan_records(
        &self,
        mut visit: impl FnMut(Revision, RecordRef<'_>) -> Result<ControlFlow<()>, Fatal>,
    ) -> Result<(), Fatal> {
        self.rows.scan(Table::History, Bound::Unbounded, Bound::Unbounded, |key, row| {
            let revision = Revision::from_bytes(key)
                .ok_or_else(|| corrupt(Table::History, key, "the key is not a revision"))?;
            visit(revision, RecordRef::decode(key, row)?)
        })
    }

    /// Returns a copy of all changes that [`StoreView::scan_history`] visits.
    #[cfg(test)]
    pub(crate) fn history(&self) -> Vec<HistoryRow> {
        let mut rows = Vec::new();
        let scanned = self.scan_history(&mut |revision, tombstone, kv| {
            let KeyValueRef { key, create_revision, mod_revision, version, value, lease } = kv;
            let (key, value) = (key.to_vec().into(), value.to_vec().into());
            let kv = crate::types::KeyValue { key, create_revision, mod_revision, version, value, lease };
            rows.push(HistoryRow { revision, tombstone, kv });
            ControlFlow::Continue(())
        });
        scanned.expect("the history is readable");
        rows
    }

    /// Returns a checksum of the data. It leaves out what changes without a write: the applied position and other
    /// bookkeeping, and the rows of leases apart from their IDs, because checkpoints rewrite those rows. A compact row
    /// counts in the earlier format, because members may store it differently.
    ///
    /// # Errors
    /// The backend could not be read.
    pub fn hash(&self) -> Result<u32, Fatal> {
        let (mut hash, mut pending) = (crc32fast::Hasher::new(), Vec::new());
        let mut add = |table: Table, key: &[u8], row: &[u8]| {
            pending.push(table as u8);
            pending.extend_from_slice(&(key.len() as u64).to_be_bytes());
            pending.extend_from_slice(key);
            match table {
                Table::Leases => {}
                Table::History if table.is_compact_row(row) => {
                    let record = RecordRef::decode(key, row)?;
                    pending.extend_from_slice(&Record::encode(
                        record.key,
                        &record.value.plain(key)?,
                        &record.meta,
                    ));
                }
                Table::Index => pending.extend_from_slice(&IndexRow::decode(key, row)?.encode(false)),
                _ => pending.extend_from_slice(row),
            }
            if pending.len() >= HASH_CHUNK_BYTES {
                hash.update(&pending);
                pending.clear();
            }
            Ok(ControlFlow::Continue(()))
        };
        for table in Table::ALL {
            if table == Table::Meta {
                for (key, number) in
                    [(META_COMPACT_REVISION, self.compact_revision), (META_REVISION, self.revision)]
                {
                    let _ = add(table, key, &number.to_be_bytes())?;
                }
            } else {
                self.rows.scan(table, Bound::Unbounded, Bound::Unbounded, |key, row| add(table, key, row))?;
            }
        }
        hash.update(&pending);
        Ok(hash.finalize())
    }
}
