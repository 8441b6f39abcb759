//! The model's rules that depend only on a request: whether it is valid, and how a transaction is served.

use bytes::Bytes;
use cairn_core::api::{PutRequest, RangeRequest, Request, RequestOp, TxnRequest};
use cairn_core::error::Error;
use cairn_core::types::KeyRange;

/// The errors of [`check`].
pub const INVALID: [Error; 3] = [Error::ValueProvided, Error::LeaseProvided, Error::DuplicateKey];

/// Checks the rules that the workloads sometimes break.
///
/// # Errors
/// Returns the error that the client must receive.
pub fn check(request: &Request) -> Result<(), Error> {
    match request {
        Request::Put(put) => check_put(put),
        Request::Txn(txn) => {
            puts(txn).try_for_each(check_put)?;
            check_branch(&txn.success)?;
            check_branch(&txn.failure)
        }
        _ => Ok(()),
    }
}

fn check_put(put: &PutRequest) -> Result<(), Error> {
    if put.ignore_value && !put.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Checks that a branch writes no key twice, except in the three forms that `docs/compatibility.md` lists.
///
/// # Errors
/// Returns the error that the client must receive.
pub fn check_branch(ops: &[RequestOp]) -> Result<(), Error> {
    for (at, op) in ops.iter().enumerate() {
        if let RequestOp::Txn(nested) = op {
            check_branch(&nested.success)?;
            check_branch(&nested.failure)?;
        }
        for (other_at, other) in ops.iter().enumerate().filter(|(other_at, _)| *other_at != at) {
            let may_delete = other_at > at && matches!((op, other), (RequestOp::Txn(_), RequestOp::Txn(_)));
            let conflicts = |key: &Bytes| {
                leaves(other).into_iter().any(|leaf| match leaf {
                    RequestOp::Put(put) => put.key == key,
                    RequestOp::DeleteRange(delete) => {
                        let range = delete.range();
                        !may_delete && !matches!(range, KeyRange::From(_)) && range.contains(key)
                    }
                    _ => false,
                })
            };
            if leaves(op).into_iter().any(|leaf| matches!(leaf, RequestOp::Put(put) if conflicts(&put.key))) {
                return Err(Error::DuplicateKey);
            }
        }
    }
    Ok(())
}

/// Returns the operation itself, or all operations in both branches of a transaction, at any depth.
fn leaves(op: &RequestOp) -> Vec<&RequestOp> {
    match op {
        RequestOp::Txn(nested) => branches(nested).flat_map(leaves).collect(),
        _ => vec![op],
    }
}

fn branches(txn: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    txn.success.iter().chain(&txn.failure)
}

/// Returns the puts in both branches, at any depth.
pub fn puts(txn: &TxnRequest) -> impl Iterator<Item = &PutRequest> {
    let leaves = branches(txn).flat_map(leaves);
    leaves.filter_map(|op| if let RequestOp::Put(put) = op { Some(put) } else { None })
}

/// Returns the ranges in both branches, without those of nested transactions.
pub fn ranges(txn: &TxnRequest) -> impl Iterator<Item = &RangeRequest> {
    branches(txn).filter_map(|op| if let RequestOp::Range(range) = op { Some(range) } else { None })
}

/// Returns whether a transaction needs no log entry. As in etcd, a nested transaction always needs one.
pub fn is_read_only(txn: &TxnRequest) -> bool {
    ranges(txn).count() == branches(txn).count()
}

/// Returns whether the client of a read-only transaction accepts a stale response.
pub fn is_serializable(txn: &TxnRequest) -> bool {
    ranges(txn).count() > 0 && ranges(txn).all(|range| range.serializable)
}
