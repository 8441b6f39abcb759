//! The values of a command in format 4. Each put has its stored value, and a list has their plain lengths, with 0 for a
//! value that stays plain.

use bytes::Bytes;

use crate::api::{Compressed, PutRequest, RequestOp, TxnRequest};
use crate::compression::{self, Undecodable};

/// Returns the puts of both branches, including nested puts.
pub(super) fn puts_of(txn: &mut TxnRequest) -> Vec<&mut PutRequest> {
    let mut puts = Vec::new();
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            RequestOp::Put(put) => puts.push(put),
            RequestOp::Txn(nested) => puts.extend(puts_of(nested)),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => {}
        }
    }
    puts
}

/// Returns whether a decoded transaction has a compressed value.
pub(super) fn has_any(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Put(put) => put.compressed.0.is_some(),
        RequestOp::Txn(nested) => has_any(nested),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
    })
}

/// Replaces the values that shrink, and returns the list of lengths if there are any.
pub(super) fn compress(puts: Vec<&mut PutRequest>) -> Option<Vec<usize>> {
    let replace = |put: &mut PutRequest| {
        compression::compress(&put.value)
            .map_or(0, |stored| std::mem::replace(&mut put.value, stored.into()).len())
    };
    let lens: Vec<usize> = puts.into_iter().map(replace).collect();
    lens.iter().any(|len| *len > 0).then_some(lens)
}

/// Undoes [`compress`]. Each put keeps its stored value beside the plain one.
pub(super) fn decompress(puts: Vec<&mut PutRequest>, lens: &[usize]) -> Result<(), Undecodable> {
    if puts.len() != lens.len() {
        return Err(Undecodable);
    }
    for (put, &len) in puts.into_iter().zip(lens).filter(|(_, len)| **len > 0) {
        let plain = Bytes::from(compression::decompress(&put.value, len)?);
        put.compressed = Compressed(Some(std::mem::replace(&mut put.value, plain)));
    }
    Ok(())
}
