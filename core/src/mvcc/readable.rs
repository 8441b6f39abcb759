//! Lists the changes that clients can read, for a comparison with another store.
//!
//! The index decides which old changes are live, as it does for a range. The scan also checks the index and the lease
//! attachments against the history, so an equal history means equal responses.
//!
//! **Invariant:** the result does not depend on the progress of the physical compaction, and memory use is bounded.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use super::record::{IndexRow, RecordRef, corrupt};
use super::store::lease_key;
use super::view::{RowBudget, StoreView};
use crate::backend::Table;
use crate::error::Fatal;
use crate::types::{KeyValueRef, Revision};

/// The size at which the cache starts over, and the overhead of one of its entries.
const CACHE_BYTES_MAX: usize = 16 << 20;
const ENTRY_BYTES: usize = 96;
/// Further inconsistencies are not reported.
const INCONSISTENCIES_MAX: usize = 20;

/// A key whose rows contradict each other, and what is wrong with it.
pub type Inconsistency = (Vec<u8>, &'static str);

/// A callback with a change's revision, whether the change is a deletion, and the key after the change.
pub type EachChange<'a> = dyn FnMut(Revision, bool, KeyValueRef<'_>) -> Result<(), Fatal> + 'a;

/// The readable changes of a view: the versions that are live at the compact revision, and all later changes.
#[derive(Debug)]
pub struct Readable<'a> {
    view: &'a StoreView,
    /// The results of [`Self::oldest`] that needed the history. A busy key has a long history, and many compacted rows.
    cache: RefCell<BTreeMap<Vec<u8>, Option<Revision>>>,
    cache_bytes: Cell<usize>,
}

impl<'a> Readable<'a> {
    /// Prepares the reads of a view.
    pub fn new(view: &'a StoreView) -> Self {
        Self { view, cache: RefCell::default(), cache_bytes: Cell::new(0) }
    }

    /// Returns the version of a key that is live at the compact revision.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn oldest(&self, key: &[u8]) -> Result<Option<Revision>, Fatal> {
        self.view.index(key)?.map_or(Ok(None), |row| self.oldest_of(key, row))
    }

    /// Calls `each` for every readable change in order. Returns the first inconsistencies.
    ///
    /// # Errors
    /// The backend failed, a row is corrupt, or `each` fails.
    pub fn scan(&self, each: &mut EachChange<'_>) -> Result<Vec<Inconsistency>, Fatal> {
        let mut found = Vec::new();
        let mut report = |key: &[u8], what| {
            if found.len() < INCONSISTENCIES_MAX {
                found.push((key.to_vec(), what));
            }
        };
        let mut indexed = 0_u64;
        self.for_each(Table::History, |key, row| {
            let at = Revision::from_bytes(key)
                .ok_or_else(|| corrupt(Table::History, key, "the key is not a revision"))?;
            let record = RecordRef::decode(key, row)?;
            let (index, is_old) = (self.view.index(record.key)?, at.main <= self.view.compact_revision);
            match index {
                Some(index) if index.latest == at => {
                    indexed += 1;
                    if index.meta != record.meta || index.value_len as usize != record.value.len() {
                        report(record.key, "differs from its latest change");
                    }
                }
                _ if !is_old && index.is_none_or(|index| index.latest < at) => {
                    report(record.key, "lacks its latest change");
                }
                _ => {}
            }
            if is_old && index.map_or(Ok(None), |index| self.oldest_of(record.key, index))? != Some(at) {
                return Ok(());
            }
            each(at, record.meta.tombstone, record.key_value(at.main, &record.value.plain(key)?))
        })?;
        let mut keys = 0;
        self.for_each(Table::Index, |key, row| {
            let lease = IndexRow::decode(key, row)?.meta.lease;
            keys += 1;
            if lease != 0 && self.view.rows.get(Table::LeaseKeys, &lease_key(lease, key))?.is_none() {
                report(key, "is not attached to its lease");
            }
            Ok(())
        })?;
        self.for_each(Table::LeaseKeys, |row, _| {
            let key = row.get(size_of::<i64>()..).unwrap_or_default();
            if self.view.index(key)?.is_none_or(|index| lease_key(index.meta.lease, key) != row) {
                report(key, "is attached to another lease");
            }
            Ok(())
        })?;
        // This pass reads the values in random order, so it runs only if it has something to find.
        if keys != indexed {
            self.for_each(Table::Index, |key, row| {
                if self
                    .view
                    .record(IndexRow::decode(key, row)?.latest)?
                    .is_none_or(|record| record.key != key)
                {
                    report(key, "has no change in the history");
                }
                Ok(())
            })?;
        }
        Ok(found)
    }

    fn oldest_of(&self, key: &[u8], row: IndexRow) -> Result<Option<Revision>, Fatal> {
        let compacted = self.view.compact_revision;
        if row.latest.main <= compacted {
            return Ok((!row.meta.tombstone).then_some(row.latest));
        }
        let mut cache = self.cache.borrow_mut();
        if let Some(oldest) = cache.get(key) {
            return Ok(*oldest);
        }
        let oldest =
            self.view.version_at(row, compacted, &mut RowBudget::new(None))?.map(|version| version.at);
        if self.cache_bytes.replace(self.cache_bytes.get() + key.len() + ENTRY_BYTES) > CACHE_BYTES_MAX {
            cache.clear();
            self.cache_bytes.set(0);
        }
        cache.insert(key.to_vec(), oldest);
        Ok(oldest)
    }

    fn for_each(
        &self,
        table: Table,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), Fatal>,
    ) -> Result<(), Fatal> {
        let visit = |key: &[u8], row: &[u8]| each(key, row).map(ControlFlow::Continue);
        self.view.rows.scan(table, Bound::Unbounded, Bound::Unbounded, visit)
    }
}
