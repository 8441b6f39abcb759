//! The values in the log entries that a damaged database had applied, for keys whose rows are lost.
//!
//! The log does not record whether a put was refused, or which branch of a transaction ran. Every value from here is
//! therefore reported as doubtful.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::record::IndexRow;
use crate::api::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest,
};
use crate::types::{KeyRange, LeaseId};

/// The puts of each key. The caller adds the commands in the order of the log.
#[derive(Debug, Default)]
pub struct LoggedPuts {
    keys: BTreeMap<Bytes, LoggedKey>,
}

#[derive(Debug, Default)]
struct LoggedKey {
    /// Each put, with the modification revision that its transaction requires of the key.
    puts: Vec<(PutRequest, Option<i64>)>,
    /// Whether a deletion follows the last put.
    is_deleted: bool,
}

impl LoggedPuts {
    /// Adds a put.
    pub fn put(&mut self, put: &PutRequest) {
        self.guarded_put(put, &[]);
    }

    /// Adds a deletion.
    pub fn delete(&mut self, delete: &DeleteRangeRequest) {
        let range = KeyRange::new(delete.key.clone(), delete.range_end.clone());
        let deleted = self.keys.range_mut(delete.key.clone()..).take_while(|(key, _)| range.contains(key));
        deleted.for_each(|(_, key)| key.is_deleted = true);
    }

    /// Adds both branches of a transaction.
    pub fn txn(&mut self, txn: &TxnRequest) {
        for (ops, guards) in [(&txn.failure, &[][..]), (&txn.success, &txn.compare)] {
            for op in ops {
                match op {
                    RequestOp::Put(put) => self.guarded_put(put, guards),
                    RequestOp::DeleteRange(delete) => self.delete(delete),
                    RequestOp::Txn(txn) => self.txn(txn),
                    RequestOp::Range(_) => {}
                }
            }
        }
    }

    fn guarded_put(&mut self, put: &PutRequest, guards: &[Compare]) {
        let required = guards.iter().find_map(|guard| match (guard.result, &guard.target) {
            (CompareResult::Equal, CompareTarget::Mod(revision)) if guard.key == put.key => Some(*revision),
            _ => None,
        });
        if !put.ignore_value {
            let key = self.keys.entry(put.key.clone()).or_default();
            // Only the first creation after a deletion can succeed.
            if std::mem::take(&mut key.is_deleted) && required == Some(0) {
                key.puts.retain(|(_, required)| *required != Some(0));
            }
            key.puts.push((put.clone(), required));
        }
    }

    /// Returns the value of the put that wrote an index row.
    pub(super) fn value(&self, key: &[u8], row: &IndexRow) -> Option<Bytes> {
        let puts = self.keys.get(key)?.puts.iter().filter(|(put, _)| {
            put.value.len() == row.value_len as usize && (put.ignore_lease || put.lease == row.meta.lease)
        });
        let previous = row.meta.prev_live().map_or(0, |prev| prev.main);
        // Of the transactions that required the previous revision, only the first succeeded.
        let guarded = puts.clone().find(|(_, required)| *required == Some(previous));
        guarded
            .or_else(|| puts.rev().find(|(_, required)| required.is_none()))
            .map(|(put, _)| put.value.clone())
    }

    /// Returns the last put of each key that neither a deletion nor the end of its lease follows.
    pub(super) fn surviving(&self, has_lease: impl Fn(LeaseId) -> bool) -> impl Iterator<Item = &PutRequest> {
        let last = self.keys.values().filter(|key| !key.is_deleted).filter_map(|key| key.puts.last());
        last.map(|(put, _)| put).filter(move |put| put.lease == 0 || has_lease(put.lease))
    }
}
