//! Stateless validation of requests before they are proposed: required keys, compatible options, transaction
//! size, and duplicate writes within a branch.
//!
//! These rules depend only on the request, so only the member that received it checks them. Rules that depend
//! on the state (leases, missing keys, revisions) are checked when the command is applied.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::api::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::error::Error;
use crate::types::KeyRange;

/// The bytes that the quota charges per put, in addition to the key and value.
const PUT_OVERHEAD: usize = 256;

fn check_key(key: &Bytes) -> Result<(), Error> {
    if key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

/// Validates a range request.
///
/// # Errors
/// etcd's error for the client.
pub fn check_range(request: &RangeRequest) -> Result<(), Error> {
    check_key(&request.key)
}

/// Validates a put.
///
/// # Errors
/// etcd's error for the client.
pub fn check_put(request: &PutRequest) -> Result<(), Error> {
    check_key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Validates a deletion.
///
/// # Errors
/// etcd's error for the client.
pub fn check_delete_range(request: &DeleteRangeRequest) -> Result<(), Error> {
    check_key(&request.key)
}

/// Validates a transaction and all its operations. `max_txn_ops` limits each list of the outermost
/// transaction. A nested transaction's limit is its parent's limit minus the parent's longest list.
///
/// # Errors
/// etcd's error for the client.
pub fn check_txn(request: &TxnRequest, max_txn_ops: usize) -> Result<(), Error> {
    check_operations(request, max_txn_ops)?;
    check_duplicates(&request.success)?;
    check_duplicates(&request.failure)?;
    Ok(())
}

fn check_operations(request: &TxnRequest, budget: usize) -> Result<(), Error> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let rest = budget.checked_sub(longest).ok_or(Error::TooManyOps)?;
    request.compare.iter().try_for_each(|compare| check_key(&compare.key))?;
    request.success.iter().chain(&request.failure).try_for_each(|op| match op {
        RequestOp::Range(request) => check_range(request),
        RequestOp::Put(request) => check_put(request),
        RequestOp::DeleteRange(request) => check_delete_range(request),
        RequestOp::Txn(request) => check_operations(request, rest),
    })
}

/// The end of a range, and whether the range includes it.
type End<'a> = (&'a [u8], bool);

/// The keys that a branch writes. A nested transaction can have 100,000 operations and is checked on the
/// event loop, so every step iterates over the smaller of two sets and searches the larger.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    /// Disjoint deleted ranges, keyed by their start.
    deletes: BTreeMap<&'a [u8], End<'a>>,
}

impl<'a> Writes<'a> {
    fn add_put(&mut self, key: &'a [u8]) -> Result<(), Error> {
        if self.delete_of(key).is_some() || !self.puts.insert(key) {
            return Err(Error::DuplicateKey);
        }
        Ok(())
    }

    fn add_delete(&mut self, start: &'a [u8], mut end: End<'a>) {
        let start = self.delete_of(start).unwrap_or(start);
        while let Some((&next, &next_end)) = self.deletes.range(start..).next()
            && (next, false) < end
        {
            self.deletes.remove(next);
            end = end.max(next_end);
        }
        self.deletes.insert(start, end);
    }

    /// Returns the start of the deleted range that contains `key`.
    fn delete_of(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let (start, end) = self.deletes.range(..=key).next_back()?;
        ((key, false) < *end).then_some(start)
    }

    fn writes_any(&self, keys: &BTreeSet<&'a [u8]>) -> bool {
        if keys.len() <= self.puts.len() + self.deletes.len() {
            return keys.iter().any(|key| self.puts.contains(key) || self.delete_of(key).is_some());
        }
        let has_key =
            |start: &'a [u8], end| keys.range(start..).next().is_some_and(|key| (*key, false) < end);
        self.puts.iter().any(|key| keys.contains(key))
            || self.deletes.iter().any(|(start, end)| has_key(start, *end))
    }

    fn union(mut self, mut other: Self) -> Self {
        if self.puts.len() + self.deletes.len() < other.puts.len() + other.deletes.len() {
            std::mem::swap(&mut self, &mut other);
        }
        self.puts.extend(other.puts);
        other.deletes.into_iter().for_each(|(start, end)| self.add_delete(start, end));
        self
    }
}

/// Rejects a branch that puts a key twice, or both puts and deletes it. As in etcd, a nested transaction's
/// puts are checked against the deletions of its parent and of its *earlier* siblings only, and a deletion
/// without an upper bound conflicts with no put. etcd 3.4.23 accepts both cases and applies the operations in
/// order.
fn check_duplicates(ops: &[RequestOp]) -> Result<Writes<'_>, Error> {
    let mut writes = Writes::default();
    for op in ops {
        if let RequestOp::DeleteRange(request) = op {
            match request.range() {
                KeyRange::Single(_) => writes.add_delete(&request.key, (&request.key, true)),
                KeyRange::HalfOpen(start, end) if start < end => {
                    writes.add_delete(&request.key, (&request.range_end, false))
                }
                KeyRange::HalfOpen(..) | KeyRange::From(_) => {}
            }
        }
    }
    for op in ops {
        if let RequestOp::Txn(request) = op {
            // Only one of the two branches runs, so they may put the same key.
            let nested = check_duplicates(&request.success)?.union(check_duplicates(&request.failure)?);
            if writes.writes_any(&nested.puts) {
                return Err(Error::DuplicateKey);
            }
            writes = writes.union(nested);
        }
    }
    for op in ops {
        if let RequestOp::Put(request) = op {
            writes.add_put(&request.key)?;
        }
    }
    Ok(writes)
}

/// Returns whether a transaction contains only range operations. A nested transaction counts as a write.
pub fn is_read_only(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| matches!(op, RequestOp::Range(_)))
}

/// Returns whether a transaction has ranges and all of them are serializable, so that it does not need the leader.
/// Without a range, the client has not accepted a stale result. etcd evaluates such comparisons locally.
pub fn is_serializable(request: &TxnRequest) -> bool {
    let serializable = |op: &RequestOp| matches!(op, RequestOp::Range(range) if range.serializable);
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some() && ops.all(serializable)
}

/// Returns the bytes that the quota charges for a put.
pub fn put_cost(request: &PutRequest) -> usize {
    version_cost(&request.key, request.value.len()) as usize
}

/// Returns the bytes that the quota and the limits charge for one version of a key.
pub(crate) fn version_cost(key: &[u8], value_len: usize) -> u64 {
    (PUT_OVERHEAD + key.len() + value_len) as u64
}

/// Returns the puts of both branches of a transaction, including nested puts.
pub(crate) fn puts_of(request: &TxnRequest) -> Vec<&PutRequest> {
    let mut puts = Vec::new();
    for op in request.success.iter().chain(&request.failure) {
        match op {
            RequestOp::Put(put) => puts.push(put),
            RequestOp::Txn(nested) => puts.extend(puts_of(nested)),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => {}
        }
    }
    puts
}

/// Returns the bytes that the quota charges for a transaction: the puts of the more expensive branch,
/// including nested puts.
pub fn txn_cost(request: &TxnRequest) -> usize {
    let branch = |ops: &[RequestOp]| -> usize {
        let cost = |op: &RequestOp| match op {
            RequestOp::Put(request) => put_cost(request),
            RequestOp::Txn(request) => txn_cost(request),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => 0,
        };
        ops.iter().map(cost).sum()
    };
    branch(&request.success).max(branch(&request.failure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_conflicts_with_exactly_the_deletions_that_contain_it() {
        let keys = ["a", "b", "c", "d"];
        let delete = |key: &'static str, end: &'static str| DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            prev_kv: false,
        };
        let all: Vec<_> =
            keys.iter().flat_map(|key| ["", "b", "c", "d"].map(|end| delete(key, end))).collect();
        let put = |key: &'static str| RequestOp::Put(PutRequest { key: key.into(), ..PutRequest::default() });
        let nest = |success| RequestOp::Txn(TxnRequest { success, ..TxnRequest::default() });
        for number in 0..all.len().pow(3) {
            let deletes = [0, 1, 2].map(|digit| all[number / all.len().pow(digit) % all.len()].clone());
            for key in keys {
                let conflicts = deletes.iter().any(|delete| delete.range().contains(key.as_bytes()));
                for puts in [put(key), nest(vec![put(key)]), nest(["0", key, "x", "y"].map(put).into())] {
                    let [first, second, third] = deletes.clone().map(RequestOp::DeleteRange);
                    let ops = [first, nest(vec![second, third]), puts];
                    assert_eq!(check_duplicates(&ops).is_err(), conflicts, "{ops:?}");
                }
            }
        }
    }
}
