//! Reads the rows that a command will read, and discards them. The command then finds its blocks in memory.
//!
//! A command of more than `rows_max` rows is applied on another thread, so only the check of its size is prefetched.
//!
//! **Invariant:** a prefetch changes nothing, so it may run on an outdated view, several times or not at all.

use std::ops::ControlFlow;

use super::large::has_ranges;
use super::txn::{Plan, Step};
use super::view::StoreView;
use crate::api::{DeleteRangeRequest, PutRequest, TxnRequest};
use crate::backend::Table;
use crate::error::Fatal;
use crate::types::{LeaseId, Revision};

impl StoreView {
    pub(crate) fn prefetch_put(&self, put: &PutRequest) -> Result<(), Fatal> {
        self.prefetch_key(&put.key, reads_value(put))
    }

    pub(crate) fn prefetch_deletion(
        &self,
        delete: &DeleteRangeRequest,
        rows_max: usize,
    ) -> Result<(), Fatal> {
        if !delete.range_end.is_empty() && self.is_large_deletion(delete, rows_max)? {
            return Ok(());
        }
        self.prefetch_deleted(delete)
    }

    pub(crate) fn prefetch_txn(&self, txn: &TxnRequest, rows_max: usize) -> Result<(), Fatal> {
        if has_ranges(txn) && self.is_large_txn(txn, rows_max)? {
            return Ok(());
        }
        self.prefetch_plan(&self.plan(txn)?)
    }

    pub(crate) fn prefetch_revocation(&self, lease: LeaseId, rows_max: usize) -> Result<(), Fatal> {
        let keys = self.lease_keys(lease, Some(rows_max))?.unwrap_or_default();
        keys.iter().try_for_each(|key| self.prefetch_key(key, false))
    }

    fn prefetch_plan(&self, plan: &Plan<'_>) -> Result<(), Fatal> {
        let prefetch_key = |key: &[u8], with_value: bool| match plan.row_of(key) {
            Some(row) if with_value => self.prefetch_value(row.latest),
            Some(_) => Ok(()),
            None => self.prefetch_key(key, with_value),
        };
        plan.steps.iter().try_for_each(|step| match step {
            Step::Range(get) if get.range_end.is_empty() && get.revision <= 0 => {
                prefetch_key(&get.key, !get.keys_only && !get.count_only)
            }
            Step::Range(range) => self.range(range, None).map(drop),
            Step::Put(put) => prefetch_key(&put.key, reads_value(put)),
            Step::DeleteRange(delete) => self.prefetch_deleted(delete),
            Step::Txn(plan) => self.prefetch_plan(plan),
        })
    }

    fn prefetch_deleted(&self, delete: &DeleteRangeRequest) -> Result<(), Fatal> {
        self.visit(&delete.range(), i64::MAX, None, |_, version| {
            if delete.prev_kv {
                self.prefetch_value(version.at)?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(())
    }

    fn prefetch_key(&self, key: &[u8], with_value: bool) -> Result<(), Fatal> {
        match self.index(key)? {
            Some(row) if with_value && !row.meta.tombstone => self.prefetch_value(row.latest),
            _ => Ok(()),
        }
    }

    fn prefetch_value(&self, at: Revision) -> Result<(), Fatal> {
        self.rows.decode(Table::History, &at.to_bytes(), |_| Ok(())).map(drop)
    }
}

fn reads_value(put: &PutRequest) -> bool {
    put.prev_kv || put.ignore_value
}
