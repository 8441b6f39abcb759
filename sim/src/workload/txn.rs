//! Random transactions, with comparisons, with several keys, or read-only.

use cairn_core::api::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest, Request, RequestOp,
    TxnRequest,
};

use super::Generator;
use crate::random::pick;

/// Returns a random transaction.
pub fn txn(generator: &mut Generator<'_>) -> Request {
    if generator.rng.chance(1, 6) {
        let (key, range_end) = generator.range();
        let range = RangeRequest { key, range_end, ..RangeRequest::default() };
        let success = vec![RequestOp::Range(range)];
        return Request::Txn(TxnRequest { compare: Vec::new(), success, failure: Vec::new() });
    }
    let compare = (0..generator.rng.below(3)).map(|_| compare(generator)).collect();
    let success = ops(generator);
    let failure = ops(generator);
    Request::Txn(TxnRequest { compare, success, failure })
}

fn compare(generator: &mut Generator<'_>) -> Compare {
    let results =
        [CompareResult::Equal, CompareResult::Greater, CompareResult::Less, CompareResult::NotEqual];
    let result = pick(generator.rng, &results);
    let revision = generator.revision - generator.rng.below(20) as i64;
    let target = match generator.rng.below(4) {
        0 => CompareTarget::Version(generator.rng.below(4) as i64),
        1 => CompareTarget::Create(revision),
        2 => CompareTarget::Mod(revision),
        _ => CompareTarget::Value(generator.value()),
    };
    Compare { result, target, key: generator.key(), range_end: bytes::Bytes::new() }
}

/// Returns a lease ID, usually 0. Lease 7 was not granted, so it must make the whole transaction fail.
fn lease(generator: &mut Generator<'_>) -> i64 {
    match generator.rng.below(24) {
        0 => 7,
        1 if !generator.leases.is_empty() => pick(generator.rng, generator.leases),
        _ => 0,
    }
}

/// Returns operations that never put a key twice. Only nested transactions put and then delete the same key, which etcd
/// allows.
fn ops(generator: &mut Generator<'_>) -> Vec<RequestOp> {
    let mut ops = Vec::new();
    let mut used = std::collections::BTreeSet::new();
    for _ in 0..generator.rng.below(5) {
        let key = generator.key();
        if !used.insert(key.clone()) {
            continue;
        }
        let delete = RequestOp::DeleteRange(DeleteRangeRequest {
            key: key.clone(),
            prev_kv: true,
            ..Default::default()
        });
        let op = match generator.rng.below(4) {
            0 => delete.clone(),
            1 => {
                let (key, range_end) = generator.range();
                RequestOp::Range(RangeRequest { key, range_end, ..RangeRequest::default() })
            }
            _ => {
                let (value, lease) = (generator.value(), lease(generator));
                RequestOp::Put(PutRequest { key, value, lease, ..PutRequest::default() })
            }
        };
        if generator.rng.chance(1, 6) {
            ops.extend(
                [op, delete]
                    .map(|op| RequestOp::Txn(TxnRequest { success: vec![op], ..TxnRequest::default() })),
            );
        } else {
            ops.push(op);
        }
    }
    ops
}
