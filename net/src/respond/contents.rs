//! Summarizes a request in the format of etcd's log: keys and sizes, but never values.

use std::fmt::Write as _;

use bytes::Bytes;
use cairn_client::method::Method;
use cairn_client::nesting;
use cairn_client::proto::etcdserverpb::compare::TargetUnion;
use cairn_client::proto::etcdserverpb::request_op::Request;
use cairn_client::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse,
};
use cairn_client::proto::{etcdserverpb as pb, v3electionpb, v3lockpb};
use cairn_core::command::Op;
use prost::Message;

use crate::excerpt;
use crate::respond::call_report::Contents;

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

/// Summarizes a unary call that names keys, a lease or a revision. `response` is empty if the call has failed.
pub(super) fn of_call(method: Method, request: Bytes, response: &[u8]) -> Option<Contents> {
    fn decode<M: prost::Name + Default>(request: Bytes) -> Option<M> {
        nesting::decode(request).ok()
    }
    let mut contents = Contents { request_bytes: request.len(), ..Contents::default() };
    let mut text = String::new();
    match method {
        Method::Put => {
            put(&mut text, &decode(request)?);
            contents.request_count = 1;
        }
        Method::Range => {
            range(&mut text, &decode(request)?);
            contents.response_count = read::<RangeResponse>(response).count;
        }
        Method::DeleteRange => {
            delete_range(&mut text, &decode(request)?);
            contents.response_count = read::<DeleteRangeResponse>(response).deleted;
        }
        Method::Txn => {
            let request = decode(request)?;
            txn(&mut text, &request);
            let ops = if read::<TxnResponse>(response).succeeded { request.success } else { request.failure };
            contents.request_count = ops.len() as i64;
        }
        Method::Compact => text = format!("revision:{}", decode::<pb::CompactionRequest>(request)?.revision),
        Method::LeaseGrant => {
            let pb::LeaseGrantRequest { ttl, id } = decode(request)?;
            text = format!("ttl:{ttl} id:{id:016x}");
        }
        Method::LeaseRevoke => text = format!("id:{:016x}", decode::<pb::LeaseRevokeRequest>(request)?.id),
        Method::LeaseTimeToLive => {
            text = format!("id:{:016x}", decode::<pb::LeaseTimeToLiveRequest>(request)?.id)
        }
        Method::Lock => contenders(&mut text, &decode::<v3lockpb::LockRequest>(request)?.name),
        Method::Unlock => keys(&mut text, &decode::<v3lockpb::UnlockRequest>(request)?.key, &[]),
        Method::Campaign => contenders(&mut text, &decode::<v3electionpb::CampaignRequest>(request)?.name),
        Method::Leader => contenders(&mut text, &decode::<v3electionpb::LeaderRequest>(request)?.name),
        Method::Proclaim => {
            keys(&mut text, &decode::<v3electionpb::ProclaimRequest>(request)?.leader?.key, &[])
        }
        Method::Resign => keys(&mut text, &decode::<v3electionpb::ResignRequest>(request)?.leader?.key, &[]),
        _ => return None,
    }
    Some(Contents { request: excerpt::text(&text, SUMMARY_BYTES_MAX).into_owned(), ..contents })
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

/// Writes the prefix of the keys of a lock or an election.
fn contenders(out: &mut String, name: &[u8]) {
    keys(out, &[name, b"/"].concat(), &[]);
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
        let summary = of_call(Method::Put, secret.encode_to_vec().into(), &[]).unwrap();
        assert_eq!(summary.request, "key:\"a\\n\" value_size:6 lease:7");
        assert_eq!((summary.request_count, summary.response_count, summary.request_bytes), (1, 0, 14));
        let range = RangeRequest { key: "a".into(), range_end: "b".into(), limit: 3, ..Default::default() };
        let response = RangeResponse { count: 9, ..Default::default() }.encode_to_vec();
        let summary = of_call(Method::Range, range.encode_to_vec().into(), &response).unwrap();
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
        let summary = of_call(Method::Txn, txn.encode_to_vec().into(), &[]).unwrap();
        assert!(
            summary
                .request
                .starts_with("compare:<target:VALUE key:\"k\"> success:<key:\"a\\n\" value_size:6")
        );
        assert!(summary.request.ends_with("lease:7> and 5 more"), "{}", summary.request);
    }
}
