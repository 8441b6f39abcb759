//! Finds the commands whose rows are not in memory. Another thread reads those rows before the command is applied.

use super::replica::Replica;
use crate::api::{RequestOp, TxnRequest};
use crate::backend::no_wait;
use crate::command::Op;
use crate::error::Fatal;
use crate::mvcc::StoreView;

/// The reads of one command, which any thread can run.
#[derive(Debug)]
pub(crate) struct Prefetch {
    view: StoreView,
    rows_max: usize,
    /// Whether a put also waits for the value that it replaces.
    with_previous: bool,
}

impl Prefetch {
    /// Returns a prefetch if applying `op` to the current state would wait for the disk.
    /// `reads_replaced` selects the keys whose puts also read the values that they replace.
    pub(crate) fn needed_by(
        op: &Op,
        replica: &Replica,
        reads_replaced: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Option<Self>, Fatal> {
        // A migration target refuses these commands, and its rows may be incomplete.
        if replica.state.is_migrating() {
            return Ok(None);
        }
        let with_previous = match op {
            Op::Put(put) => reads_replaced(&put.key),
            Op::Txn(txn) => has_put(txn, reads_replaced),
            Op::DeleteRange(_) | Op::LeaseRevoke { .. } => false,
            _ => return Ok(None),
        };
        let view = replica.state.store().view().uncounted();
        let prefetch = Self { view, rows_max: replica.config.apply_rows_max, with_previous };
        let has_missed = no_wait::attempt(|| prefetch.run(op))?.is_none();
        Ok(has_missed.then_some(prefetch))
    }

    pub(crate) fn run(&self, op: &Op) -> Result<(), Fatal> {
        match op {
            Op::Put(put) => self.view.prefetch_put(put, self.with_previous),
            Op::DeleteRange(delete) => self.view.prefetch_deletion(delete, self.rows_max),
            Op::Txn(txn) => self.view.prefetch_txn(txn, self.rows_max, self.with_previous),
            Op::LeaseRevoke { id } => self.view.prefetch_revocation(*id, self.rows_max),
            other => unreachable!("{other:?} has no prefetch"),
        }
    }
}

/// Returns whether any branch of `txn` puts a selected key.
fn has_put(txn: &TxnRequest, is_selected: &dyn Fn(&[u8]) -> bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Put(put) => is_selected(&put.key),
        RequestOp::Txn(txn) => has_put(txn, is_selected),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
    })
}
