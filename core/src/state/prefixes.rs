//! The commands about prefixes, and the holds. The store keeps the limits.
//!
//! A hold gives one run of a revert the only access to a prefix. Leases still end, and a read may name a revision, because
//! the history will show the revert's steps in any case.
//!
//! **Invariant:** between a hold and its release, no other put, deletion or transaction that names a key of the prefix is applied.

use bytes::Bytes;

use super::{Effect, Replicated};
use crate::api::{Hold, PrefixOp, Prefixes, Request, ResponseBody, TxnRequest};
use crate::auth::access::{self, Need};
use crate::backend::RowChange;
use crate::caller::Caller;
use crate::command::Op;
use crate::error::{Error, Fatal};
use crate::mvcc::{self, Outcome, StoreView};
use crate::prefix_table::{ByPrefix, Kind, PREFIX_BYTES_MAX, check_insert, meets, owner};
use crate::types::KeyRange;

/// The ID and the target of each hold.
pub(super) type Holds = ByPrefix<(u64, i64)>;

fn describe(holds: &Holds) -> impl Iterator<Item = Hold> {
    holds.iter().map(|(prefix, &(id, target))| Hold { prefix: prefix.clone(), id, target })
}

/// Returns the holds in a view.
///
/// # Errors
/// The backend failed or a row is corrupt.
pub fn stored_holds(view: &StoreView) -> Result<Vec<Hold>, Fatal> {
    Ok(describe(&Kind::Hold.load(view.tables())?).collect())
}

/// Returns the row of a hold.
pub fn hold_row(hold: &Hold) -> RowChange {
    Kind::Hold.row(&hold.prefix, Some(&(hold.id, hold.target)))
}

/// Returns the ranges that a transaction names, in both branches.
fn ranges_of(txn: &TxnRequest) -> impl Iterator<Item = KeyRange> {
    let mut needs = Vec::new();
    access::txn_needs(txn, &mut needs);
    needs.into_iter().filter_map(|need| match need {
        Need::Read(range) | Need::Write(range) => Some(range),
        Need::ReadAttached(_) | Need::WriteAttached(_) => None,
    })
}

impl PrefixOp {
    /// Runs the stateless validation of a client's command.
    pub(crate) fn check(&self, ops_max: usize) -> Result<(), Error> {
        let is_inside = |range| matches!(range, KeyRange::Single(key) if key.starts_with(self.prefix()));
        match self {
            _ if self.prefix().len() > PREFIX_BYTES_MAX => Err(Error::PrefixInvalid),
            Self::Limit { prefix, .. } if prefix.is_empty() => Err(Error::PrefixInvalid),
            Self::Count(_) => Err(Error::PermissionDenied),
            Self::Write { txn, .. } if mvcc::has_ranges(txn) || !ranges_of(txn).all(is_inside) => {
                Err(Error::OutsideHold)
            }
            Self::Write { txn, .. } => mvcc::check_txn(txn, ops_max),
            Self::Limit { .. } | Self::Unlimit { .. } | Self::Hold(_) | Self::Release { .. } => Ok(()),
        }
    }
}

impl Replicated {
    /// Returns whether any prefix has limits or a hold.
    pub fn has_prefixes(&self) -> bool {
        self.store.has_limits() || !self.holds.is_empty()
    }

    /// Returns the limited and the held prefixes that the caller may read.
    pub fn prefixes(&self, caller: &Caller) -> Prefixes {
        let may_read = |prefix: &Bytes| self.permits_watch(caller, &KeyRange::of_prefix(prefix)).is_ok();
        Prefixes {
            limited: self.store.limited_prefixes().filter(|it| may_read(&it.prefix)).collect(),
            held: describe(&self.holds).filter(|it| may_read(&it.prefix)).collect(),
        }
    }

    /// Returns the held prefixes.
    pub(crate) fn held_prefixes(&self) -> Vec<Bytes> {
        self.holds.keys().cloned().collect()
    }

    /// Returns whether a key has a held prefix.
    pub(crate) fn is_held(&self, key: &[u8]) -> bool {
        owner(&self.holds, key).is_some()
    }

    /// Returns whether a request must wait for the end of a hold.
    pub(crate) fn holds_request(&self, request: &Request) -> bool {
        !self.holds.is_empty()
            && match request {
                Request::Range(range) => range.revision <= 0 && meets(&self.holds, &range.range()),
                Request::Put(put) => self.is_held(&put.key),
                Request::DeleteRange(delete) => meets(&self.holds, &delete.range()),
                Request::Txn(txn) => ranges_of(txn).any(|range| meets(&self.holds, &range)),
                _ => false,
            }
    }

    /// Returns the error if a hold rejects a command, which was proposed before the hold began.
    pub(super) fn hold_refuses(&self, op: &Op) -> Option<Error> {
        let is_held = !self.holds.is_empty()
            && match op {
                Op::Put(put) => self.is_held(&put.key),
                Op::DeleteRange(delete) => meets(&self.holds, &delete.range()),
                Op::Txn(txn) => ranges_of(txn).any(|range| meets(&self.holds, &range)),
                _ => false,
            };
        is_held.then_some(Error::PrefixHeld)
    }

    /// Returns whether a limit would refuse a command now. Returns false if only a large read could tell.
    pub(crate) fn limit_refuses(&self, op: &Op) -> Result<bool, Fatal> {
        match op {
            Op::Put(put) => self.store.limit_refuses_put(put),
            Op::Txn(txn) if self.store.has_limits() && !mvcc::has_ranges(txn) => {
                self.store.limit_refuses_txn(txn)
            }
            _ => Ok(false),
        }
    }

    pub(super) fn apply_prefix(&mut self, op: PrefixOp, effects: &mut Vec<Effect>) -> Result<Outcome, Fatal> {
        let holder = self.holds.get(op.prefix()).map(|(id, _)| *id);
        let done = match op {
            PrefixOp::Limit { prefix, change } => self.store.limit(&prefix, change),
            PrefixOp::Unlimit { prefix } => self.store.unlimit(&prefix),
            PrefixOp::Count(count) => {
                self.store.complete_account(&count);
                Ok(())
            }
            PrefixOp::Hold(hold) => check_insert(&self.holds, &hold.prefix).map(|()| {
                self.holds.insert(Bytes::copy_from_slice(&hold.prefix), (hold.id, hold.target));
                self.write([hold_row(&hold)]);
                effects.push(Effect::Hold { prefix: hold.prefix, is_held: true });
            }),
            PrefixOp::Write { id, txn, .. } if holder == Some(id) => {
                return self.store.unlimited_txn(&txn, &|id| self.lessor.contains(id));
            }
            PrefixOp::Write { .. } => Err(Error::HoldLost),
            PrefixOp::Release { .. } if holder.is_none() => Err(Error::PrefixNotHeld),
            PrefixOp::Release { id: Some(id), .. } if holder != Some(id) => Err(Error::HoldLost),
            PrefixOp::Release { prefix, .. } => {
                self.holds.remove(&prefix);
                self.write([Kind::Hold.row(&prefix, None::<&()>)]);
                effects.push(Effect::Hold { prefix, is_held: false });
                Ok(())
            }
        };
        Ok(Outcome { result: done.map(|()| ResponseBody::Done), changes: Vec::new() })
    }
}
