//! Detects commands that visit too many rows to run on the event loop. The check itself stops at the row
//! limit, so its cost is bounded.

use std::ops::ControlFlow;

use super::view::{RowBudget, StoreView};
use crate::api::{CompareTarget, DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest};
use crate::error::Fatal;
use crate::types::KeyRange;

/// Returns whether a transaction has any operation that may visit more than a few rows.
pub fn has_ranges(txn: &TxnRequest) -> bool {
    let is_range = |op: &RequestOp| match op {
        RequestOp::Range(range) => !range.range_end.is_empty() || range.revision > 0,
        RequestOp::DeleteRange(delete) => !delete.range_end.is_empty(),
        RequestOp::Txn(txn) => has_ranges(txn),
        RequestOp::Put(_) => false,
    };
    txn.compare.iter().any(|compare| !compare.range_end.is_empty())
        || txn.success.iter().chain(&txn.failure).any(is_range)
}

impl StoreView {
    /// Returns whether a deletion visits more than `rows_max` rows.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn is_large_deletion(&self, delete: &DeleteRangeRequest, rows_max: usize) -> Result<bool, Fatal> {
        let mut budget = RowBudget::new(Some(rows_max));
        self.charge_keys(&delete.range(), i64::MAX, delete.prev_kv, &mut budget)?;
        Ok(budget.is_exceeded())
    }

    /// Returns whether a transaction visits more than `rows_max` rows, counting both branches.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn is_large_txn(&self, txn: &TxnRequest, rows_max: usize) -> Result<bool, Fatal> {
        let mut budget = RowBudget::new(Some(rows_max));
        self.charge_txn(txn, &mut budget)?;
        Ok(budget.is_exceeded())
    }

    fn charge_txn(&self, txn: &TxnRequest, budget: &mut RowBudget) -> Result<(), Fatal> {
        for compare in txn.compare.iter().filter(|compare| !compare.range_end.is_empty()) {
            let range = KeyRange::new(compare.key.clone(), compare.range_end.clone());
            self.charge_keys(&range, i64::MAX, matches!(compare.target, CompareTarget::Value(_)), budget)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                RequestOp::Range(range) => self.charge_range(range, budget)?,
                RequestOp::DeleteRange(delete) => {
                    self.charge_keys(&delete.range(), i64::MAX, delete.prev_kv, budget)?;
                }
                RequestOp::Txn(txn) => self.charge_txn(txn, budget)?,
                RequestOp::Put(_) => {}
            }
        }
        Ok(())
    }

    fn charge_range(&self, range: &RangeRequest, budget: &mut RowBudget) -> Result<(), Fatal> {
        if self.check_revision(range.revision).is_err() {
            return Ok(());
        }
        let revision = if range.revision > 0 { range.revision } else { i64::MAX };
        self.charge_keys(&range.range(), revision, !range.keys_only && !range.count_only, budget)
    }

    /// Charges the rows of a range to `budget`, stopping when it is exceeded.
    fn charge_keys(
        &self,
        range: &KeyRange,
        revision: i64,
        values: bool,
        budget: &mut RowBudget,
    ) -> Result<(), Fatal> {
        let mut bytes = 0;
        let bytes_max = budget.bytes_left();
        self.visit_within(range, revision, budget, |_, version| {
            bytes += if values { version.value_len as usize } else { 0 };
            Ok(if bytes > bytes_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        budget.charge_row(bytes);
        Ok(())
    }
}
