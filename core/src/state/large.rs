//! Commands that visit too many rows for the event loop. Another thread applies such a command to a branch of
//! the store, which then becomes visible atomically.
//!
//! Until the branch is adopted, no other command is applied, nothing is flushed, and all readers see the
//! previous state. The command is therefore atomic for reads, flushes and snapshots.

use std::collections::BTreeSet;

use super::{Applied, Effect, Replicated};
use crate::api::{RequestOp, ResponseBody, TxnRequest};
use crate::command::Op;
use crate::error::{Error, Fatal};
use crate::lease::Lease;
use crate::mvcc::{self, Change, Store, StoreView};
use crate::types::LeaseId;
use crate::wal::LogStart;

/// A self-contained command that any thread can apply.
#[derive(Debug)]
pub struct LargeCommand {
    at: LogStart,
    op: Op,
    store: Store,
    leases: BTreeSet<LeaseId>,
    effects: Vec<Effect>,
}

/// A command that was applied to a branch. Pass it to [`Replicated::adopt`].
#[derive(Debug)]
pub struct LargeCommandDone {
    at: LogStart,
    store: Store,
    revoked: Option<LeaseId>,
    result: Result<ResponseBody, Error>,
    changes: Vec<Change>,
    effects: Vec<Effect>,
}

impl LargeCommand {
    /// Applies the command to its branch.
    ///
    /// # Errors
    /// The backend could not be read; the process must stop.
    pub fn run(self) -> Result<LargeCommandDone, Fatal> {
        let Self { at, op, mut store, leases, effects } = self;
        let mut revoked = None;
        let outcome = match op {
            Op::DeleteRange(delete) => store.delete_range(&delete)?,
            Op::Txn(txn) => store.txn(&txn, &|id| leases.contains(&id))?,
            Op::LeaseRevoke { id } => {
                revoked = Some(id);
                store.revoke_lease(id)?
            }
            other => unreachable!("{other:?} is never a large command"),
        };
        Ok(LargeCommandDone { at, store, revoked, result: outcome.result, changes: outcome.changes, effects })
    }
}

impl LargeCommandDone {
    /// Takes the changes, which [`Replicated::adopt`] would otherwise return.
    pub fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Returns the store after the command.
    pub fn view(&self) -> StoreView {
        self.store.view()
    }
}

impl Replicated {
    /// Returns whether a command visits more than `apply_rows_max` rows.
    pub(super) fn is_large(&self, op: &Op) -> Result<bool, Fatal> {
        let rows_max = self.options.apply_rows_max;
        match op {
            Op::DeleteRange(delete) if !delete.range_end.is_empty() => {
                self.store.view().is_large_deletion(delete, rows_max)
            }
            Op::Txn(txn) if mvcc::has_ranges(txn) => self.store.view().is_large_txn(txn, rows_max),
            // Imported keys may name a lease that does not exist.
            Op::LeaseRevoke { id } if self.lessor.contains(*id) => {
                Ok(self.store.view().lease_keys(*id, Some(rows_max))?.is_none())
            }
            _ => Ok(false),
        }
    }

    pub(super) fn branch(&self, at: LogStart, op: Op, effects: Vec<Effect>) -> LargeCommand {
        let mut leases = BTreeSet::new();
        if let Op::Txn(txn) = &op {
            leases_of(txn, &mut leases);
            leases.retain(|id| self.lessor.contains(*id));
        }
        LargeCommand { at, op, store: self.store.branch(), leases, effects }
    }

    /// Makes the result of a large command visible and advances the applied index.
    ///
    /// # Panics
    /// Another command was applied in the meantime.
    pub fn adopt(&mut self, done: LargeCommandDone) -> Applied {
        let LargeCommandDone { at, store, revoked, result, changes, mut effects } = done;
        assert_eq!(at.index, self.applied.index + 1, "nothing else is applied meanwhile");
        self.store.adopt(store);
        self.advance(at);
        if let Some(id) = revoked {
            self.lessor.revoke(id).expect("the lease existed when the command started");
            self.write([Lease::row_deletion(id)]);
            self.end_hold(id);
            effects.push(Effect::LeaseRevoked { id });
        }
        Applied { result, changes, events: Vec::new(), effects }
    }
}

/// Collects the leases that a transaction may attach keys to.
fn leases_of(txn: &TxnRequest, leases: &mut BTreeSet<LeaseId>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Put(put) => {
                leases.insert(put.lease);
            }
            RequestOp::Txn(txn) => leases_of(txn, leases),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => {}
        }
    }
}
