//! Keeps the [`Lineage`] and its row up to date.

use bytes::Bytes;

use super::Replicated;
use crate::backend::Table;
use crate::command::CommandId;
use crate::error::Fatal;
use crate::identity::{Change, Lineage};
use crate::mvcc::{Store, StoreView};
use crate::wal::LogStart;

const META_LINEAGE: &[u8] = b"lineage";

pub(super) fn load(store: &Store) -> Result<Lineage, Fatal> {
    let row = store.get(Table::Meta, META_LINEAGE)?;
    Ok(row.and_then(|row| Lineage::decode(&row)).unwrap_or_default())
}

/// Returns a view's lineage.
///
/// # Errors
/// The backend cannot be read.
pub fn lineage_of(view: &StoreView) -> Result<Lineage, Fatal> {
    let row = view.tables().get(Table::Meta, META_LINEAGE)?;
    Ok(row.and_then(|row| Lineage::decode(&row)).unwrap_or_default())
}

impl Replicated {
    /// Returns what the state knows about its history.
    pub fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Moves the applied position to the next entry.
    pub(super) fn advance(&mut self, at: LogStart) {
        if at.term != self.applied.term && self.options.keeps_lineage {
            self.lineage.end_term(self.applied);
            self.write_lineage();
        }
        self.applied = at;
    }

    pub(super) fn sample_command(&mut self, at: LogStart, id: CommandId) {
        if self.options.keeps_lineage && self.lineage.take_sample(at, id) {
            self.write_lineage();
        }
    }

    pub(super) fn count_removal(&mut self) {
        if self.options.keeps_lineage {
            self.lineage.record_removal();
            self.write_lineage();
        }
    }

    pub(super) fn change_lineage(&mut self, change: Change) {
        if self.options.keeps_lineage {
            self.lineage.apply(change, &self.cluster);
            self.write_lineage();
        }
    }

    fn write_lineage(&mut self) {
        self.write([(Table::Meta, Bytes::from_static(META_LINEAGE), Some(self.lineage.encode()))]);
    }
}
