//! Finds the commands whose rows are not in memory. Another thread reads those rows before the command is applied.

use super::replica::Replica;
use crate::api::PrefixOp;
use crate::backend::no_wait;
use crate::command::Op;
use crate::error::Fatal;
use crate::mvcc::StoreView;

/// The reads of one command, which any thread can run.
#[derive(Debug)]
pub(crate) struct Prefetch {
    view: StoreView,
    rows_max: usize,
}

impl Prefetch {
    /// Returns a prefetch if applying `op` to the current state would wait for the disk.
    pub(crate) fn needed_by(op: &Op, replica: &Replica) -> Result<Option<Self>, Fatal> {
        // A migration target refuses these commands, and its rows may be incomplete.
        if replica.state.is_migrating() {
            return Ok(None);
        }
        if op.txn().is_none() && !matches!(op, Op::Put(_) | Op::DeleteRange(_) | Op::LeaseRevoke { .. }) {
            return Ok(None);
        }
        let view = replica.state.store().view().uncounted();
        let prefetch = Self { view, rows_max: replica.config.apply_rows_max };
        let has_missed = no_wait::attempt(|| prefetch.run(op))?.is_none();
        Ok(has_missed.then_some(prefetch))
    }

    pub(crate) fn run(&self, op: &Op) -> Result<(), Fatal> {
        match op {
            Op::Put(put) => self.view.prefetch_put(put),
            Op::DeleteRange(delete) => self.view.prefetch_deletion(delete, self.rows_max),
            Op::Txn(txn) | Op::Prefix(PrefixOp::Write { txn, .. }) => {
                self.view.prefetch_txn(txn, self.rows_max)
            }
            Op::LeaseRevoke { id } => self.view.prefetch_revocation(*id, self.rows_max),
            other => unreachable!("{other:?} has no prefetch"),
        }
    }
}
