//! Random transactions. Each branch may hold every kind of operation with all its options, and other transactions.

use bytes::Bytes;
use cairn_core::api::{Compare, CompareResult, CompareTarget, RangeRequest, RequestOp, TxnRequest};

use super::{Generator, register};
use crate::model::requests::check_branch;
use crate::random::{choose, pick};

/// The number of levels of transactions inside a transaction.
const NESTING_MAX: u64 = 2;

/// Returns a random transaction.
pub fn txn(generator: &mut Generator<'_>) -> TxnRequest {
    if generator.rng.chance(1, 5) { read_only(generator) } else { any(generator, NESTING_MAX) }
}

/// Returns a transaction that needs no log entry. It is serializable only if all its ranges are.
fn read_only(generator: &mut Generator<'_>) -> TxnRequest {
    let serializable_in_four = pick(generator.rng, &[0, 2, 4]);
    let branch = |generator: &mut Generator<'_>| {
        let ranges = (0..generator.rng.below(3)).map(|_| range(generator, serializable_in_four));
        ranges.map(RequestOp::Range).collect()
    };
    TxnRequest { compare: compares(generator), success: branch(generator), failure: branch(generator) }
}

fn any(generator: &mut Generator<'_>, levels: u64) -> TxnRequest {
    TxnRequest {
        compare: compares(generator),
        success: branch(generator, levels),
        failure: branch(generator, levels),
    }
}

fn compares(generator: &mut Generator<'_>) -> Vec<Compare> {
    (0..generator.rng.below(3)).map(|_| compare(generator)).collect()
}

fn compare(generator: &mut Generator<'_>) -> Compare {
    let results =
        [CompareResult::Equal, CompareResult::Greater, CompareResult::Less, CompareResult::NotEqual];
    let result = pick(generator.rng, &results);
    let revision = if generator.rng.chance(1, 6) { 0 } else { generator.recent_revision() };
    let target = match generator.rng.below(5) {
        0 => CompareTarget::Version(generator.rng.below(4) as i64),
        1 => CompareTarget::Create(revision),
        2 => CompareTarget::Mod(revision),
        3 => CompareTarget::Lease(register::lease(generator)),
        // The stored values are on both sides of this one.
        _ => CompareTarget::Value(
            format!("v{}", generator.number.saturating_sub(generator.rng.below(20))).into(),
        ),
    };
    let (key, range_end) =
        if generator.rng.chance(1, 3) { generator.range() } else { (generator.key(), Bytes::new()) };
    Compare { result, target, key, range_end }
}

fn range(generator: &mut Generator<'_>, serializable_in_four: u64) -> RangeRequest {
    let serializable = generator.rng.chance(serializable_in_four, 4);
    if generator.rng.chance(1, 6) {
        register::history(generator, serializable)
    } else {
        register::range(generator, serializable)
    }
}

/// Returns operations with up to `levels` levels of transactions. They rarely write a key twice, because the member
/// then refuses the whole request.
fn branch(generator: &mut Generator<'_>, levels: u64) -> Vec<RequestOp> {
    let mut ops = Vec::new();
    for _ in 0..generator.rng.below(3 + levels) {
        ops.push(match choose(generator.rng, &[6, 2, 3, levels]) {
            0 => RequestOp::Put(register::put(generator)),
            1 => RequestOp::DeleteRange(register::delete(generator)),
            2 => RequestOp::Range(range(generator, 1)),
            _ => RequestOp::Txn(any(generator, levels - 1)),
        });
        if check_branch(&ops).is_err() && !generator.rng.chance(1, 50) {
            ops.pop();
        }
    }
    ops
}
