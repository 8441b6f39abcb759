//! Summarizes a request in the format of etcd's log: keys and sizes, but never values.

use std::fmt::Write as _;

use cairn_client::proto::etcdserverpb::compare::TargetUnion;
use cairn_client::proto::etcdserverpb::request_op::Request;
use cairn_client::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse,
};
use cairn_core::api;
use cairn_core::command::Op;
use prost::Message;

use crate::admission::NotedResponse;
use crate::call_report::Contents;
use crate::excerpt;

/// The maximum number of comparisons and operations listed for a transaction. The rest are only counted.
const PARTS_MAX: usize = 16;
/// Larger responses are not decoded again just to obtain a count.
const REREAD_BYTES_MAX: usize = 16 << 20;
/// The length at which a summary is cut.
const SUMMARY_BYTES_MAX: usize = 4096;

/// Summarizes a replicated command under etcd's name for it.
pub fn summarize_command(op: Op) -> String {
    let mut text = String::new();
    let name = match op {
        Op::Put(request) => {
            put(&mut text, &request.into());
            "put"
        }
        Op::DeleteRange(request) => {
            delete_range(&mut text, &request.into());
            "delete_range"
        }
        Op::Txn(request) => {
            txn(&mut text, &request.into());
            "txn"
        }
        Op::Compact { revision } => return format!("compaction:<revision:{revision}>"),
        Op::LeaseGrant { id, ttl } => return format!("lease_grant:<ttl:{ttl}-second id:{id:016x}>"),
        Op::LeaseRevoke { id } => return format!("lease_revoke:<id:{id:016x}>"),
        Op::LeaseCheckpoint(_) => "lease_checkpoint",
        Op::Alarm { .. } => "alarm",
        Op::Publish { .. } => "cluster_member_attr_set",
        Op::Cluster(_) => "cluster_version_set",
        Op::V2(_) => "v2",
        // etcd has no single name for these.
        Op::Auth(_) => "auth",
        Op::Member(_) => "member",
        Op::EnableFeature(_) => "enable_feature",
        Op::Migrate(_) => "migrate",
        Op::Prefix(_) => "prefix",
    };
    format!("{name}:<{}>", excerpt::text(&text, SUMMARY_BYTES_MAX))
}

/// The kind of a call, with its encoded response if the summary needs it. The response is empty if the call
/// failed.
pub(super) enum Exchange<'a> {
    Put,
    Range(&'a [u8]),
    Txn(&'a [u8]),
    DeleteRange(&'a [u8]),
}

impl Exchange<'_> {
    /// Summarizes the call. `request` is an encoded message that has been decoded successfully before.
    pub(super) fn contents(&self, request: &[u8], response_bytes: usize) -> Contents {
        let mut noted = NotedResponse { bytes: response_bytes, ..NotedResponse::default() };
        let decoded = match self {
            Self::Put => Request::RequestPut(PutRequest::decode(request).unwrap_or_default()),
            Self::Range(response) => {
                noted.count = read::<RangeResponse>(response).count;
                Request::RequestRange(RangeRequest::decode(request).unwrap_or_default())
            }
            Self::Txn(response) => {
                noted.succeeded = read::<TxnResponse>(response).succeeded;
                Request::RequestTxn(TxnRequest::decode(request).unwrap_or_default())
            }
            Self::DeleteRange(response) => {
                noted.count = read::<DeleteRangeResponse>(response).deleted;
                Request::RequestDeleteRange(DeleteRangeRequest::decode(request).unwrap_or_default())
            }
        };
        Contents { request_bytes: request.len(), ..of_keys(&decoded, noted) }
    }
}

/// Summarizes a call of the general path by the request that it has submitted.
pub(super) fn of_noted(request: api::Request, response: NotedResponse) -> Option<Contents> {
    let without_keys = |request| Contents { request, ..Contents::default() };
    Some(match request {
        api::Request::Put(request) => of_keys(&Request::RequestPut(request.into()), response),
        api::Request::Range(request) => of_keys(&Request::RequestRange(request.into()), response),
        api::Request::Txn(request) => of_keys(&Request::RequestTxn(request.into()), response),
        api::Request::DeleteRange(request) => of_keys(&Request::RequestDeleteRange(request.into()), response),
        api::Request::Compact { revision, .. } => without_keys(format!("revision:{revision}")),
        api::Request::LeaseGrant { id, ttl } => without_keys(format!("ttl:{ttl} id:{id:016x}")),
        api::Request::LeaseRevoke { id } | api::Request::LeaseTimeToLive { id, .. } => {
            without_keys(format!("id:{id:016x}"))
        }
        _ => return None,
    })
}

fn of_keys(request: &Request, response: NotedResponse) -> Contents {
    let mut text = String::new();
    let (request_count, request_bytes) = match request {
        Request::RequestPut(request) => {
            put(&mut text, request);
            (1, request.encoded_len())
        }
        Request::RequestRange(request) => {
            range(&mut text, request);
            (0, request.encoded_len())
        }
        Request::RequestTxn(request) => {
            txn(&mut text, request);
            let ops = if response.succeeded { &request.success } else { &request.failure };
            (ops.len() as i64, request.encoded_len())
        }
        Request::RequestDeleteRange(request) => {
            delete_range(&mut text, request);
            (0, request.encoded_len())
        }
    };
    let request = excerpt::text(&text, SUMMARY_BYTES_MAX).into_owned();
    Contents {
        request,
        request_count,
        request_bytes,
        response_count: response.count,
        response_bytes: response.bytes,
    }
}

fn read<M: Message + Default>(response: &[u8]) -> M {
    if response.len() > REREAD_BYTES_MAX { M::default() } else { M::decode(response).unwrap_or_default() }
}

/// Writes the fields that are not zero.
fn fields(out: &mut String, fields: &[(&str, i64)]) {
    for (name, value) in fields.iter().filter(|(_, value)| *value != 0) {
        let _ = write!(out, " {name}:{value}");
    }
}

fn keys(out: &mut String, key: &[u8], range_end: &[u8]) {
    let _ = write!(out, "key:\"{}\"", excerpt::key(key).escape_ascii());
    if !range_end.is_empty() {
        let _ = write!(out, " range_end:\"{}\"", excerpt::key(range_end).escape_ascii());
    }
}

fn put(out: &mut String, request: &PutRequest) {
    keys(out, &request.key, &[]);
    fields(out, &[("value_size", request.value.len() as i64), ("lease", request.lease)]);
}

fn range(out: &mut String, request: &RangeRequest) {
    keys(out, &request.key, &request.range_end);
    fields(out, &[("limit", request.limit), ("revision", request.revision)]);
    for (name, is_set) in [
        ("serializable", request.serializable),
        ("keys_only", request.keys_only),
        ("count_only", request.count_only),
    ] {
        if is_set {
            let _ = write!(out, " {name}:true");
        }
    }
}

fn delete_range(out: &mut String, request: &DeleteRangeRequest) {
    keys(out, &request.key, &request.range_end);
}

fn txn(out: &mut String, request: &TxnRequest) {
    let parts = request.compare.len() + request.success.len() + request.failure.len();
    let mut left = PARTS_MAX;
    for part in request.compare.iter().take(left) {
        left -= 1;
        out.push_str("compare:<");
        compare(out, part);
        out.push_str("> ");
    }
    for (name, ops) in [("success", &request.success), ("failure", &request.failure)] {
        for part in ops.iter().take(left) {
            left -= 1;
            let _ = write!(out, "{name}:<");
            op(out, part);
            out.push_str("> ");
        }
    }
    if parts > PARTS_MAX {
        let _ = write!(out, "and {} more", parts - PARTS_MAX);
    }
    out.truncate(out.trim_end().len());
}

fn compare(out: &mut String, part: &Compare) {
    let target = match &part.target_union {
        Some(TargetUnion::Version(_)) => "VERSION",
        Some(TargetUnion::CreateRevision(_)) => "CREATE",
        Some(TargetUnion::ModRevision(_)) => "MOD",
        Some(TargetUnion::Value(_)) => "VALUE",
        Some(TargetUnion::Lease(_)) => "LEASE",
        None => "",
    };
    let _ = write!(out, "target:{target} ");
    keys(out, &part.key, &part.range_end);
}

fn op(out: &mut String, part: &RequestOp) {
    match &part.request {
        Some(Request::RequestRange(request)) => range(out, request),
        Some(Request::RequestPut(request)) => put(out, request),
        Some(Request::RequestDeleteRange(request)) => {
            out.push_str("delete ");
            delete_range(out, request);
        }
        // A nested transaction is summarized by its size only.
        Some(Request::RequestTxn(request)) => {
            let _ = write!(out, "txn size:{}", request.encoded_len());
        }
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_contains_keys_but_no_values() {
        let secret = PutRequest { key: "a\n".into(), value: "secret".into(), lease: 7, ..Default::default() };
        let summary = Exchange::Put.contents(&secret.encode_to_vec(), 5);
        assert_eq!(summary.request, "key:\"a\\n\" value_size:6 lease:7");
        assert_eq!((summary.request_count, summary.response_count, summary.response_bytes), (1, 0, 5));
        let range = RangeRequest { key: "a".into(), range_end: "b".into(), limit: 3, ..Default::default() };
        let response = RangeResponse { count: 9, ..Default::default() }.encode_to_vec();
        let summary = Exchange::Range(&response).contents(&range.encode_to_vec(), response.len());
        assert_eq!(
            (summary.request.as_str(), summary.response_count),
            ("key:\"a\" range_end:\"b\" limit:3", 9)
        );
        let put = RequestOp { request: Some(Request::RequestPut(secret)) };
        let compare = Compare {
            key: "k".into(),
            target_union: Some(TargetUnion::Value("hidden".into())),
            ..Default::default()
        };
        let txn = TxnRequest { compare: vec![compare], success: vec![put; 20], failure: Vec::new() };
        let summary = Exchange::Txn(&[]).contents(&txn.encode_to_vec(), 0);
        assert!(
            summary
                .request
                .starts_with("compare:<target:VALUE key:\"k\"> success:<key:\"a\\n\" value_size:6")
        );
        assert!(summary.request.ends_with("lease:7> and 5 more"), "{}", summary.request);
    }
}
