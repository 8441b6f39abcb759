//! Finds the commands whose rows are not in memory. Another thread reads those rows before the command is applied.

use super::replica::Replica;
use crate::api::{DeleteRangeRequest, RequestOp, TxnRequest};
use crate::backend::no_wait;
use crate::command::Op;
use crate::error::Fatal;
use crate::mvcc::StoreView;
use crate::types::EventKind;
use crate::watch::WatchHub;

/// The reads of one command, which any thread can run.
#[derive(Debug)]
pub(crate) struct Prefetch {
    view: StoreView,
    /// Whether watchers need the values that the command replaces.
    previous: bool,
    rows_max: usize,
}

impl Prefetch {
    /// Returns a prefetch if applying `op` to the current state would wait for the disk.
    pub(crate) fn needed_by(op: &Op, replica: &Replica, watch: &WatchHub) -> Result<Option<Self>, Fatal> {
        // A migration target refuses these commands, and its rows may be incomplete.
        if replica.state.is_migrating() {
            return Ok(None);
        }
        let previous = match op {
            Op::Put(put) => watch.needs_previous(&put.key, EventKind::Put),
            Op::DeleteRange(delete) => deletion_needs_previous(delete, watch),
            Op::Txn(txn) => txn_needs_previous(txn, watch),
            Op::LeaseRevoke { .. } => watch.needs_any_previous(),
            _ => return Ok(None),
        };
        let view = replica.state.store().view().uncounted();
        let prefetch = Self { view, previous, rows_max: replica.config.apply_rows_max };
        let has_missed = no_wait::attempt(|| prefetch.run(op))?.is_none();
        Ok(has_missed.then_some(prefetch))
    }

    pub(crate) fn run(&self, op: &Op) -> Result<(), Fatal> {
        match op {
            Op::Put(put) => self.view.prefetch_put(put, self.previous),
            Op::DeleteRange(delete) => self.view.prefetch_deletion(delete, self.previous, self.rows_max),
            Op::Txn(txn) => self.view.prefetch_txn(txn, self.previous, self.rows_max),
            Op::LeaseRevoke { id } => self.view.prefetch_revocation(*id, self.previous, self.rows_max),
            other => unreachable!("{other:?} has no prefetch"),
        }
    }
}

fn deletion_needs_previous(delete: &DeleteRangeRequest, watch: &WatchHub) -> bool {
    if delete.range_end.is_empty() {
        watch.needs_previous(&delete.key, EventKind::Delete)
    } else {
        watch.needs_any_previous()
    }
}

fn txn_needs_previous(txn: &TxnRequest, watch: &WatchHub) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Put(put) => watch.needs_previous(&put.key, EventKind::Put),
        RequestOp::DeleteRange(delete) => deletion_needs_previous(delete, watch),
        RequestOp::Txn(txn) => txn_needs_previous(txn, watch),
        RequestOp::Range(_) => false,
    })
}
