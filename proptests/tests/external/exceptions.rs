//! The allowed differences between etcd 3.4.23 and Cairn, which follows later etcd releases. This module also
//! normalises unspecified values: IDs, terms and the order of ties. Nothing else may differ.
//!
//! The code that allows a difference refers to it by one of these names:
//!
//! - `sort-option`: 3.4.23 ignores an invalid sort order or target. Since 3.6 it is the error `invalid sort
//!   option`.
//! - `limit-before-sort`: with a sort target but no order, etcd applies the limit before it sorts (etcd #22612).
//!   Cairn must return what etcd returns for the ascending order, so only etcd's request has that order.
//! - `compacted-tombstone`: 3.4.23 drops a tombstone at exactly the compact revision (fixed in 3.4.34).
//!   Hashes differ until the next compaction, and a watch from that revision misses the deletion.
//! - `hash-of-nothing`: if no key exists at the compact revision, the hash of 3.4.23 depends on the progress
//!   of its background compaction.
//! - `hash-at-compaction`: 3.4.23 rejects a hash at exactly the compact revision, although that revision is
//!   readable. Later releases return it, because members compare their hashes there.
//! - `hash-revision`: the field `hash_revision` exists since 3.6.
//! - `watch-negative-revision`: 3.4.23 creates a watcher with a negative start revision and then cancels it
//!   as compacted. Since 3.4.38 a single response does both and contains the error text.
//! - `progress-future`: 3.4.23 responds to a progress request while a watcher on the stream starts at a
//!   future revision. Since 3.5.22 the response waits (etcd #20221), so the test sends no request in that
//!   state.
//! - `progress-unsynced`: 3.4.23 responds to a progress request while watchers are unsynced. Since 3.4.25 the
//!   response waits until all are synced, so the test requests progress only after a barrier.

use cairn_client::proto::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse, request_op::Request,
    response_op::Response,
};
use cairn_client::proto::mvccpb::KeyValue;

/// Exception `sort-option`: returns whether the request has an invalid sort order or target.
pub(crate) fn invalid_sort(request: &RangeRequest) -> bool {
    !(0..=2).contains(&request.sort_order) || !(0..=4).contains(&request.sort_target)
}

/// Exception `limit-before-sort`: returns the request for etcd.
pub(crate) fn range_for_etcd(request: &RangeRequest) -> RangeRequest {
    let lacks_order = request.limit > 0 && request.sort_target != 0 && request.sort_order == 0;
    RangeRequest { sort_order: if lacks_order { 1 } else { request.sort_order }, ..request.clone() }
}

/// Applies [`range_for_etcd`] to every range of a transaction.
pub(crate) fn txn_for_etcd(request: &TxnRequest) -> TxnRequest {
    let mut request = request.clone();
    for op in request.success.iter_mut().chain(&mut request.failure) {
        match &mut op.request {
            Some(Request::RequestRange(range)) => *range = range_for_etcd(range),
            Some(Request::RequestTxn(nested)) => *nested = txn_for_etcd(nested),
            _ => {}
        }
    }
    request
}

/// Clears the IDs and the term, which differ between servers.
pub(crate) fn header(header: &mut Option<ResponseHeader>) {
    if let Some(header) = header {
        header.cluster_id = 0;
        header.member_id = 0;
        header.raft_term = 0;
    }
}

/// Sorts ties by key, because their order is unspecified. With a limit it is also unspecified which of the
/// tied pairs are returned, so only the sort value of each pair is kept.
pub(crate) fn range(request: &RangeRequest, response: &mut RangeResponse) {
    header(&mut response.header);
    let target = request.sort_target;
    if target == 0 {
        return;
    }
    if request.limit > 0 {
        for pair in &mut response.kvs {
            let mut blank = KeyValue::default();
            match target {
                1 => blank.version = pair.version,
                2 => blank.create_revision = pair.create_revision,
                3 => blank.mod_revision = pair.mod_revision,
                _ => blank.value = pair.value.clone(),
            }
            *pair = blank;
        }
        return;
    }
    let sort_value = |pair: &KeyValue| match target {
        1 => pair.version,
        2 => pair.create_revision,
        3 => pair.mod_revision,
        _ => 0,
    };
    let tied =
        |a: &KeyValue, b: &KeyValue| sort_value(a) == sort_value(b) && (target != 4 || a.value == b.value);
    for run in response.kvs.chunk_by_mut(tied) {
        run.sort_by(|a, b| a.key.cmp(&b.key));
    }
}

/// Normalises every range in the executed branches of a transaction.
pub(crate) fn txn(request: &TxnRequest, response: &mut TxnResponse) {
    header(&mut response.header);
    let branch = if response.succeeded { &request.success } else { &request.failure };
    for (request, response) in branch.iter().zip(&mut response.responses) {
        match (&request.request, &mut response.response) {
            (Some(Request::RequestRange(request)), Some(Response::ResponseRange(response))) => {
                range(request, response);
            }
            (Some(Request::RequestTxn(request)), Some(Response::ResponseTxn(response))) => {
                txn(request, response)
            }
            _ => {}
        }
    }
}

/// Returns whether the executed branches of a transaction deleted a key; see the exception
/// `compacted-tombstone`.
pub(crate) fn txn_deleted(response: &TxnResponse) -> bool {
    response.responses.iter().any(|response| match &response.response {
        Some(Response::ResponseDeleteRange(response)) => response.deleted > 0,
        Some(Response::ResponseTxn(response)) => txn_deleted(response),
        _ => false,
    })
}
