//! The keys of the loads, and the operations that consist of plain requests.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cairn_client::method::Method;
use cairn_client::proto::authpb::permission::Type;
use cairn_client::proto::authpb::{Permission, UserAddOptions};
use cairn_client::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use cairn_client::proto::etcdserverpb::request_op::Request;
use cairn_client::proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use cairn_client::proto::v3lockpb::{LockRequest, UnlockRequest};
use cairn_core::types::prefix_end;
use prost::Message;

use super::client::{HttpRequest, Op, Turn};
use super::scene::{Scene, value};
use crate::frames::grpc_message;
use crate::security::PERMITTED_PREFIX;

/// The keys of a kind are spread over this many namespaces.
pub(super) const NAMESPACES: u64 = 100;
/// etcd's default limit on the operations of a transaction.
const TXN_OPS: u64 = 128;

pub(super) fn prefix(kind: &str) -> Bytes {
    format!("{PERMITTED_PREFIX}{kind}/").into()
}

pub(super) fn namespace(kind: &str, number: u64) -> Bytes {
    format!("{PERMITTED_PREFIX}{kind}/team-{:02}/", number % NAMESPACES).into()
}

pub(super) fn key(kind: &str, number: u64) -> Bytes {
    [&namespace(kind, number)[..], format!("workload-{number:08}").as_bytes()].concat().into()
}

pub(super) fn prefix_range(prefix: Bytes) -> (Bytes, Bytes) {
    let end = prefix_end(&prefix).into();
    (prefix, end)
}

pub(super) fn below(prefix: Bytes) -> RangeRequest {
    let (key, range_end) = prefix_range(prefix);
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

pub(super) fn list(kind: &str) -> RangeRequest {
    below(prefix(kind))
}

pub(super) fn single(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..RangeRequest::default() }
}

pub(super) fn put_op(key: Bytes, value: Bytes, lease: i64) -> RequestOp {
    RequestOp {
        request: Some(Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })),
    }
}

pub(super) fn range_op(range: RangeRequest) -> RequestOp {
    RequestOp { request: Some(Request::RequestRange(range)) }
}

pub(super) fn delete_op(key: Bytes) -> RequestOp {
    RequestOp { request: Some(Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })) }
}

fn revision_is(result: CompareResult, key: Bytes, range_end: Bytes) -> Compare {
    let (target, target_union) = (CompareTarget::Mod.into(), Some(TargetUnion::ModRevision(0)));
    Compare { result: result.into(), target, target_union, key, range_end }
}

pub(super) fn absent(key: Bytes) -> Compare {
    revision_is(CompareResult::Equal, key, Bytes::new())
}

pub(super) fn present(key: Bytes, range_end: Bytes) -> Compare {
    revision_is(CompareResult::Greater, key, range_end)
}

/// Returns an operation of one call.
pub(super) fn call<M: Message>(method: Method, build: impl Fn(Turn<'_>) -> M + Send + Sync + 'static) -> Op {
    Op::Calls(vec![(method, Arc::new(move |turn| grpc_message(&build(turn))))])
}

/// Returns an operation that consists of the calls of others.
pub(super) fn in_turn<const N: usize>(ops: [Op; N]) -> Op {
    let calls = |op| if let Op::Calls(calls) = op { calls } else { unreachable!("the rows join only calls") };
    Op::Calls(ops.into_iter().flat_map(calls).collect())
}

pub(super) fn put(kind: &'static str, len: usize) -> Op {
    call(Method::Put, move |it| PutRequest {
        key: it.key(kind),
        value: value(it.number, len),
        ..Default::default()
    })
}

pub(super) fn get(kind: &'static str, serializable: bool) -> Op {
    call(Method::Range, move |it| RangeRequest { serializable, ..single(it.key(kind)) })
}

/// Returns a list of a kind, with the fields that `adjust` sets.
pub(super) fn range(kind: &'static str, adjust: impl Fn(&mut RangeRequest) + Send + Sync + 'static) -> Op {
    call(Method::Range, move |_| {
        let mut request = list(kind);
        adjust(&mut request);
        request
    })
}

pub(super) fn delete_all(kind: &'static str, prev_kv: bool) -> Op {
    let (key, range_end) = prefix_range(prefix(kind));
    call(Method::DeleteRange, move |_| DeleteRangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        prev_kv,
    })
}

/// Returns Kubernetes' transaction, which changes a key if its revision fits, and otherwise reads it.
pub(super) fn guarded(
    kind: &'static str,
    is_new: bool,
    change: impl Fn(Turn<'_>, Bytes) -> RequestOp + Send + Sync + 'static,
) -> Op {
    call(Method::Txn, move |it| {
        let key = it.key(kind);
        let compare = if is_new { absent(key.clone()) } else { present(key.clone(), Bytes::new()) };
        TxnRequest {
            compare: vec![compare],
            success: vec![change(it, key.clone())],
            failure: vec![range_op(single(key))],
        }
    })
}

pub(super) fn update(kind: &'static str, len: usize) -> Op {
    guarded(kind, false, move |it, key| put_op(key, value(it.number, len), 0))
}

/// Returns a transaction with the most operations, each on another key. A guard compares each key's value.
pub(super) fn large_txn(kind: &'static str, is_guarded: bool, op: fn(Bytes, u64) -> RequestOp) -> Op {
    call(Method::Txn, move |it| {
        let first = it.number * TXN_OPS;
        let keys = (first..first + TXN_OPS.min(it.scene.keys[kind]))
            .map(|number| (it.scene.key(kind, number), number));
        let differs = |(key, _)| Compare {
            target: CompareTarget::Value.into(),
            target_union: Some(TargetUnion::Value("x".into())),
            ..revision_is(CompareResult::NotEqual, key, Bytes::new())
        };
        let compare = keys.clone().filter(|_| is_guarded).map(differs).collect();
        TxnRequest {
            compare,
            success: keys.map(|(key, number)| op(key, number)).collect(),
            failure: Vec::new(),
        }
    })
}

pub(super) fn lock_and_unlock() -> Op {
    let name = || Bytes::from(format!("{PERMITTED_PREFIX}lock"));
    let own = |it: Turn<'_>| format!("{PERMITTED_PREFIX}lock/{:x}", it.session()).into();
    in_turn([
        call(Method::Lock, move |it| LockRequest { name: name(), lease: it.session() }),
        call(Method::Unlock, move |it| UnlockRequest { key: own(it) }),
    ])
}

/// Returns the calls that give a new user a prefix.
pub(super) fn add_tenant() -> Op {
    let name = |it: Turn<'_>| format!("tenant-{}", it.number);
    let options = Some(UserAddOptions { no_password: true });
    in_turn([
        call(Method::UserAdd, move |it| AuthUserAddRequest { name: name(it), options, ..Default::default() }),
        call(Method::RoleAdd, move |it| AuthRoleAddRequest { name: name(it) }),
        call(Method::RoleGrantPermission, move |it| {
            let (key, range_end) = prefix_range(format!("{}/", name(it)).into());
            let perm = Some(Permission { perm_type: Type::Readwrite.into(), key, range_end });
            AuthRoleGrantPermissionRequest { name: name(it), perm }
        }),
        call(Method::UserGrantRole, move |it| AuthUserGrantRoleRequest { user: name(it), role: name(it) }),
    ])
}

pub(super) fn http(build: impl Fn(Turn<'_>) -> HttpRequest + Send + Sync + 'static) -> Op {
    Op::Http(Arc::new(build))
}

pub(super) fn page(path: &'static str) -> Op {
    http(move |_| HttpRequest::get(path.to_owned()))
}

pub(super) fn json(route: &'static str, body: impl Fn(Turn<'_>) -> String + Send + Sync + 'static) -> Op {
    http(move |it| HttpRequest::json(route, body(it)))
}

pub(super) fn base64(bytes: Bytes) -> String {
    STANDARD.encode(bytes)
}

pub(super) fn json_put(turn: Turn<'_>, kind: &str, len: usize) -> String {
    format!(r#"{{"key":"{}","value":"{}"}}"#, base64(turn.key(kind)), base64(value(turn.number, len)))
}

pub(super) fn json_range(kind: &str) -> String {
    let (key, range_end) = prefix_range(prefix(kind));
    format!(r#"{{"key":"{}","range_end":"{}"}}"#, base64(key), base64(range_end))
}

pub(super) fn v2_path(scene: &Scene, number: u64) -> String {
    format!("/v2/keys/services/{}", number % scene.keys["v2"])
}

/// Returns the request that sets a v2 key. `fields` continues its form.
pub(super) fn v2_set(scene: &Scene, number: u64, fields: &str) -> HttpRequest {
    HttpRequest {
        method: http::Method::PUT,
        path: v2_path(scene, number),
        content_type: "application/x-www-form-urlencoded",
        body: format!("value={number:0256}{fields}"),
    }
}
