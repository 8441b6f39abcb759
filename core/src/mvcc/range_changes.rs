//! The history of a few keys, found through their index rows and pointers instead of a scan of all changes.
//!
//! **Invariant:** the result equals the changes of the same keys in [`StoreView::changes`].

use std::ops::ControlFlow;

use super::record::{IndexRow, corrupt};
use super::view::{Change, RowBudget, StoreView, bounds};
use crate::backend::Table;
use crate::error::Fatal;
use crate::types::KeyRange;
use crate::work;

/// With this charge, the look-up of a change counts as eight rows of the index.
const LOOK_UP_BYTES: usize = 7 * RowBudget::ROW_BYTES;

impl StoreView {
    /// Returns all changes in `range` from main revision `from`, in ascending order, or `None` if that takes more than
    /// `rows_max` rows. A change counts as several. `from` must not be below the compact revision.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn range_changes(
        &self,
        range: &KeyRange,
        from: i64,
        rows_max: usize,
    ) -> Result<Option<Vec<Change>>, Fatal> {
        let mut budget = RowBudget::new(Some(rows_max));
        // Each change is charged before it is read, so the index alone rules out most ranges that are too busy.
        let mut next = Vec::new();
        let (start, end) = bounds(range);
        self.rows.scan(Table::Index, start, end, |key, row| {
            work::add(1);
            let row = IndexRow::decode(key, row)?;
            if row.latest.main >= from {
                next.push(row.latest);
                budget.charge_row(LOOK_UP_BYTES + row.value_len as usize);
            }
            Ok(if budget.charge_row(0) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        let mut changes = Vec::new();
        while !budget.is_exceeded()
            && let Some(at) = next.pop()
        {
            let record = self.record(at)?;
            let record = record
                .ok_or_else(|| corrupt(Table::History, &at.to_bytes(), "a retained change is missing"))?;
            if let Some(prev) = record.meta.prev.filter(|prev| prev.main >= from) {
                next.push(prev);
                // The earlier value probably has a similar size.
                budget.charge_row(LOOK_UP_BYTES + record.value.len());
            }
            changes.push(Change::of(at, record));
        }
        changes.sort_unstable_by_key(|change| change.revision);
        Ok((!budget.is_exceeded()).then_some(changes))
    }
}
