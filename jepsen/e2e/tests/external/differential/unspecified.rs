//! Normalises the values that may differ between correct servers: IDs, terms and the order of ties.

use cairn_client::proto::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse, request_op::Request,
    response_op::Response,
};
use cairn_client::proto::mvccpb::KeyValue;

/// Clears the IDs and the term.
pub(super) fn header(header: &mut Option<ResponseHeader>) {
    if let Some(header) = header {
        header.cluster_id = 0;
        header.member_id = 0;
        header.raft_term = 0;
    }
}

/// Sorts ties by key, because their order is unspecified. With a limit it is also unspecified which of the
/// tied pairs are returned, so only the sort value of each pair is kept.
pub(super) fn range(request: &RangeRequest, response: &mut RangeResponse) {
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
pub(super) fn txn(request: &TxnRequest, response: &mut TxnResponse) {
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
