//! Writes changes copied from another cluster at their original revisions.
//!
//! The changes may be what remains of a compacted history, so a change's predecessor can be missing. Unknown
//! fields are then filled in as in an import (`mvcc/import.rs`). The store's revision advances only when all
//! changes of that revision have arrived.

use std::ops::Bound;

use bytes::Bytes;

use super::{Store, lease_key};
use crate::api::SourceChange;
use crate::backend::Table;
use crate::error::Fatal;
use crate::mvcc::recent_counts::KeyCounts;
use crate::mvcc::record::Meta;
use crate::types::Revision;

impl Store {
    /// Writes changes, which must be newer than all existing changes.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn copy(&mut self, changes: &[SourceChange]) -> Result<(), Fatal> {
        self.key_counts = KeyCounts::default();
        for change in changes {
            let kv = &change.kv;
            let row = self.index(&kv.key)?;
            let live = row.filter(|row| !row.meta.tombstone);
            let prev = row.map(|row| row.latest);
            let (meta, value): (_, &[u8]) = if change.deleted {
                // The tombstone's predecessor may have been compacted. Any earlier revision can stand in for
                // it.
                let prev = prev.or(Some(Revision::new(1, 0)));
                (Meta { tombstone: true, prev, ..Meta::default() }, &[])
            } else {
                // A stored row needs a version, which a bump marker lacks.
                let (create_revision, version, lease) = (kv.create_revision, kv.version.max(1), kv.lease);
                (Meta { create_revision, version, lease, tombstone: false, prev }, &kv.value)
            };
            self.write(&kv.key, value, self.compress(value).as_deref(), change.revision(), meta)?;
            if !kv.key.is_empty() {
                self.keys += i64::from(!change.deleted) - i64::from(live.is_some());
            }
            let before = live.map_or(0, |row| row.meta.lease);
            if before != meta.lease {
                self.detach(before, &kv.key);
                if meta.lease != 0 {
                    let row = lease_key(meta.lease, &kv.key);
                    self.overlay.set(Table::LeaseKeys, row, Some(Bytes::new()));
                }
            }
        }
        Ok(())
    }

    /// Records that all changes up to `revision` have arrived. The revision never decreases.
    pub fn advance_to(&mut self, revision: i64) {
        self.revision = self.revision.max(revision);
    }

    /// Removes up to `rows_max` rows of keys and history, regardless of their revisions.
    ///
    /// # Errors
    /// The backend failed.
    pub fn clear(&mut self, rows_max: usize) -> Result<(), Fatal> {
        self.key_counts = KeyCounts::default();
        let mut left = rows_max;
        for table in [Table::History, Table::Index, Table::LeaseKeys] {
            let rows = self.overlay.view().range(table, Bound::Unbounded, Bound::Unbounded)?;
            let keys: Vec<Bytes> =
                rows.take(left).map(|row| row.map(|(key, _)| key)).collect::<Result<_, _>>()?;
            left -= keys.len();
            keys.into_iter().for_each(|key| self.overlay.set(table, key, None));
        }
        if self.is_empty()? {
            self.keys = 0;
        }
        Ok(())
    }

    /// Returns whether the store has no keys and no history.
    ///
    /// # Errors
    /// The backend failed.
    pub fn is_empty(&self) -> Result<bool, Fatal> {
        for table in [Table::History, Table::Index, Table::LeaseKeys] {
            let mut rows = self.overlay.view().range(table, Bound::Unbounded, Bound::Unbounded)?;
            if rows.next().transpose()?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
