//! Translates puts, deletions and transactions. The numbers are those of the fields in `rpc.proto`.

use cairn_client::nesting::TXN_DEPTH_MAX;
use cairn_core::api::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    SortOrder, SortTarget, TxnRequest,
};

use super::wire::Message;

const COMPARES: u64 = 1;
const SUCCESS: u64 = 2;
const FAILURE: u64 = 3;

pub(super) fn put(wire: &Message<'_>) -> PutRequest {
    PutRequest {
        key: wire.bytes(1),
        value: wire.bytes(2),
        lease: wire.int(3),
        prev_kv: wire.flag(4),
        ignore_value: wire.flag(5),
        ignore_lease: wire.flag(6),
        ..PutRequest::default()
    }
}

pub(super) fn delete(wire: &Message<'_>) -> DeleteRangeRequest {
    DeleteRangeRequest { key: wire.bytes(1), range_end: wire.bytes(2), prev_kv: wire.flag(3) }
}

/// Only a client of etcd sees the result of an unknown sort option.
fn range(wire: &Message<'_>) -> RangeRequest {
    RangeRequest {
        key: wire.bytes(1),
        range_end: wire.bytes(2),
        limit: wire.int(3),
        revision: wire.int(4),
        sort_order: match wire.int(5) {
            1 => SortOrder::Ascend,
            2 => SortOrder::Descend,
            _ => SortOrder::None,
        },
        sort_target: match wire.int(6) {
            1 => SortTarget::Version,
            2 => SortTarget::Create,
            3 => SortTarget::Mod,
            4 => SortTarget::Value,
            _ => SortTarget::Key,
        },
        serializable: wire.flag(7),
        keys_only: wire.flag(8),
        count_only: wire.flag(9),
        min_mod_revision: wire.int(10),
        max_mod_revision: wire.int(11),
        min_create_revision: wire.int(12),
        max_create_revision: wire.int(13),
    }
}

/// In etcd, the operands of an unknown target are equal, and an unknown result holds. The translation has the same outcome, and
/// needs the same permission.
fn compare(wire: &Message<'_>) -> Compare {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    let result =
        [Equal, Greater, Less, NotEqual].into_iter().zip(0..).find(|(_, number)| wire.int(1) == *number);
    let target = match wire.int(2) {
        0 => Some(CompareTarget::Version(wire.int(4))),
        1 => Some(CompareTarget::Create(wire.int(5))),
        2 => Some(CompareTarget::Mod(wire.int(6))),
        3 => Some(CompareTarget::Value(wire.bytes(7))),
        4 => Some(CompareTarget::Lease(wire.int(8))),
        _ => None,
    };
    let (result, target) = match (result.map(|(result, _)| result), target) {
        (Some(result), Some(target)) => (result, target),
        // A comparison of values fails without a key. No version is negative, and only a missing key has the version 0.
        (None, Some(CompareTarget::Value(_))) => (Greater, CompareTarget::Version(0)),
        (None | Some(Equal), _) => (Greater, CompareTarget::Version(-1)),
        (Some(_), None) => (Equal, CompareTarget::Version(-1)),
    };
    Compare { result, target, key: wire.bytes(3), range_end: wire.bytes(64) }
}

/// Returns an operation, or the nested transaction that takes its place. An empty operation is `None`.
fn operation<'a>(wire: &Message<'a>) -> Option<Result<RequestOp, Message<'a>>> {
    Some(match wire.one_of(|number| (1..=4).contains(&number))? {
        (1, request) => Ok(RequestOp::Range(range(&request))),
        (2, request) => Ok(RequestOp::Put(put(&request))),
        (3, request) => Ok(RequestOp::DeleteRange(delete(&request))),
        (_, request) => Err(request),
    })
}

/// Translates a transaction at a level of nesting, which is 1 for the outermost transaction.
pub(super) fn txn(wire: &Message<'_>, level: usize) -> TxnRequest {
    let branch = |number| {
        let mut ops = Vec::new();
        for op in wire.messages(number).filter_map(|op| operation(&op)) {
            ops.push(match op {
                Ok(op) => op,
                Err(nested) if level < TXN_DEPTH_MAX => RequestOp::Txn(txn(&nested, level + 1)),
                Err(nested) => RequestOp::Txn(without_effect(nested)),
            });
        }
        ops
    };
    let compare = wire.messages(COMPARES).map(|wire| compare(&wire)).collect();
    TxnRequest { compare, success: branch(SUCCESS), failure: branch(FAILURE) }
}

/// Flattens a transaction that is too deep for the stack into a branch that never runs. It needs the same permissions, so
/// a user without them changes nothing on any member. The comparison with etcd finds a write that is lost here.
fn without_effect(deep: Message<'_>) -> TxnRequest {
    tracing::warn!(
        "etcd has logged a transaction with more than {TXN_DEPTH_MAX} levels; Cairn skips the deeper levels"
    );
    let (mut failure, mut open) = (Vec::new(), vec![deep]);
    while let Some(wire) = open.pop() {
        let compared = wire.messages(COMPARES).map(|wire| compare(&wire));
        failure.extend(compared.map(|Compare { key, range_end, .. }| {
            RequestOp::Range(RangeRequest { key, range_end, ..RangeRequest::default() })
        }));
        for op in wire.messages(SUCCESS).chain(wire.messages(FAILURE)).filter_map(|op| operation(&op)) {
            match op {
                Ok(op) => failure.push(op),
                Err(nested) => open.push(nested),
            }
        }
    }
    TxnRequest { failure, ..TxnRequest::default() }
}
