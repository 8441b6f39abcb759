//! Adapts a request for a cluster in which a real member of etcd may respond.
//!
//! The checkers expect Cairn's responses. `docs/compatibility.md` lists where those of etcd differ.

use cairn_core::api::{RangeRequest, Request, RequestOp, SortTarget, TxnRequest};

/// Removes the options for which etcd responds differently, in every position.
pub fn avoid_differences_of_etcd(request: &mut Request) {
    match request {
        Request::Range(range) => adapt_range(range),
        Request::Txn(txn) => {
            adapt_txn(txn, &mut false);
            // etcd compares with a member's own state unless an operation needs a quorum; see papers/replay.md.
            if txn.success.is_empty() && txn.failure.is_empty() {
                txn.success
                    .push(RequestOp::Range(RangeRequest { key: "k".into(), ..RangeRequest::default() }));
            }
        }
        _ => {}
    }
}

fn adapt_range(range: &mut RangeRequest) {
    // etcd 3.7 omits the leases from such a response.
    range.keys_only = false;
    // etcd's sort is not stable, and without an order it covers only the first rows.
    range.sort_target = SortTarget::Key;
}

fn adapt_txn(txn: &mut TxnRequest, has_deleted: &mut bool) {
    for branch in [&mut txn.success, &mut txn.failure] {
        branch.retain_mut(|op| {
            match op {
                RequestOp::Range(range) => adapt_range(range),
                RequestOp::DeleteRange(_) => *has_deleted = true,
                RequestOp::Txn(nested) => adapt_txn(nested, has_deleted),
                // etcd checks that the key exists before the transaction, and not after its deletions.
                RequestOp::Put(put) => return !(*has_deleted && (put.ignore_value || put.ignore_lease)),
            }
            true
        });
    }
}
