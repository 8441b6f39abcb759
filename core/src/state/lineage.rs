//! Keeps the [`Lineage`], the [`Annals`] and their rows up to date.

use bytes::Bytes;

use super::Replicated;
use crate::annals::Annals;
use crate::api::AlarmKind;
use crate::backend::Table;
use crate::command::CommandId;
use crate::error::Fatal;
use crate::identity::{Change, Lineage};
use crate::mvcc::{Store, StoreView};
use crate::types::MemberId;
use crate::wal::LogStart;

const META_LINEAGE: &[u8] = b"lineage";
const META_ANNALS: &[u8] = b"annals";

pub(super) fn load(store: &Store) -> Result<Lineage, Fatal> {
    let row = store.get(Table::Meta, META_LINEAGE)?;
    Ok(row.and_then(|row| Lineage::decode(&row)).unwrap_or_default())
}

pub(super) fn load_annals(store: &Store) -> Result<Annals, Fatal> {
    let row = store.get(Table::Meta, META_ANNALS)?;
    Ok(row.and_then(|row| Annals::decode(&row)).unwrap_or_default())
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

    pub(crate) fn annals(&self) -> &Annals {
        &self.annals
    }

    /// Returns whether a client has stored a key, a user or a role.
    pub(crate) fn has_data(&self) -> bool {
        self.store.revision() > 1 || self.features().next().is_some()
    }

    /// Returns whether a member is an initial one that has never run in this history, and the history began empty.
    pub(crate) fn is_absent_founder(&self, id: MemberId) -> bool {
        self.annals.is_founded_empty
            && self.cluster.member(id).is_some_and(|it| !it.name.is_empty() && it.client_urls.is_empty())
    }

    /// Returns whether CORRUPT is raised for an absent founder. No hash of such a member is ever compared, so the alarm
    /// means that the member has appeared with the data of an earlier cluster.
    pub(crate) fn has_met_older_data(&self) -> bool {
        self.alarms().any(|it| it.alarm == AlarmKind::Corrupt && self.is_absent_founder(it.member_id))
    }

    /// Records how the history begins, at its first cluster version.
    pub(super) fn record_founding(&mut self) {
        if self.options.keeps_lineage && !self.has_data() {
            self.annals.is_founded_empty = true;
            self.write_annals();
        }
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
            if self.annals.apply(change, self.lineage.history(), &self.cluster) {
                self.write_annals();
            }
            self.lineage.apply(change, &self.cluster);
            self.write_lineage();
        }
    }

    fn write_annals(&mut self) {
        self.write([(Table::Meta, Bytes::from_static(META_ANNALS), Some(self.annals.encode()))]);
    }

    fn write_lineage(&mut self) {
        self.write([(Table::Meta, Bytes::from_static(META_LINEAGE), Some(self.lineage.encode()))]);
    }
}
