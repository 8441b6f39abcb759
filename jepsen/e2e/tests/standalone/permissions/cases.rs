//! The permission that each method requires, with one case for each field that selects keys or reveals data.
//!
//! The reader may read `k/` and the writer may write it. In each case, one field either names a key outside
//! `k/` or requires more permission than the rest of the request.

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::compare::CompareResult;
use cairn_client::proto::etcdserverpb::request_op::Request as Op;
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use cairn_client::proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use cairn_client::proto::{authpb, etcdserverpb as pb, v3electionpb, v3lockpb};
use prost::Message;

/// The identity that a caller needs, or its permission on `k/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// No valid credentials, because this call is how a client obtains them.
    Login,
    Nothing,
    AnyUser,
    Read,
    Write,
    /// Neither the reader nor the writer has both permissions.
    ReadAndWrite,
    Root,
}

/// One request and the permission that it requires.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) method: &'static str,
    /// The fields that this case covers.
    pub(super) fields: &'static [&'static str],
    pub(super) request: Bytes,
    pub(super) need: Need,
    /// Whether the client sends a stream.
    pub(super) streams: bool,
    /// Whether a successful call would break the rest of the test.
    pub(super) ends_test: bool,
}

/// Fields that name no key and reveal no data by themselves, and messages that only contain other fields.
pub(super) const HARMLESS: &[&str] = &[
    "RangeRequest.limit",
    "RangeRequest.revision",
    "RangeRequest.sort_order",
    "RangeRequest.sort_target",
    "RangeRequest.serializable",
    "RangeRequest.keys_only",
    "RangeRequest.count_only",
    "RangeRequest.min_mod_revision",
    "RangeRequest.max_mod_revision",
    "RangeRequest.min_create_revision",
    "RangeRequest.max_create_revision",
    "PutRequest.value",
    "PutRequest.ignore_value",
    "PutRequest.ignore_lease",
    "Compare.result",
    "Compare.target",
    "Compare.version",
    "Compare.create_revision",
    "Compare.mod_revision",
    "Compare.value",
    "Compare.lease",
    "CompactionRequest.revision",
    "CompactionRequest.physical",
    "WatchRequest.create_request",
    "WatchRequest.cancel_request",
    "WatchRequest.progress_request",
    "WatchCreateRequest.start_revision",
    "WatchCreateRequest.progress_notify",
    "WatchCreateRequest.filters",
    "WatchCreateRequest.prev_kv",
    "WatchCreateRequest.watch_id",
    "WatchCreateRequest.fragment",
    "WatchCancelRequest.watch_id",
    "LeaseGrantRequest.TTL",
    "LeaseGrantRequest.ID",
    "MemberAddRequest.peerURLs",
    "MemberAddRequest.isLearner",
    "MemberRemoveRequest.ID",
    "MemberUpdateRequest.ID",
    "MemberUpdateRequest.peerURLs",
    "MemberListRequest.linearizable",
    "MemberPromoteRequest.ID",
    "AlarmRequest.memberID",
    "AlarmRequest.alarm",
    "HashKVRequest.revision",
    "MoveLeaderRequest.targetID",
    "DowngradeRequest.action",
    "DowngradeRequest.version",
    "AuthenticateRequest.name",
    "AuthenticateRequest.password",
    "AuthUserAddRequest.name",
    "AuthUserAddRequest.password",
    "AuthUserAddRequest.options",
    "AuthUserAddRequest.hashedPassword",
    "UserAddOptions.no_password",
    "AuthUserDeleteRequest.name",
    "AuthUserChangePasswordRequest.name",
    "AuthUserChangePasswordRequest.password",
    "AuthUserChangePasswordRequest.hashedPassword",
    "AuthUserGrantRoleRequest.user",
    "AuthUserGrantRoleRequest.role",
    "AuthUserRevokeRoleRequest.name",
    "AuthUserRevokeRoleRequest.role",
    "AuthRoleAddRequest.name",
    "AuthRoleDeleteRequest.role",
    "AuthRoleGrantPermissionRequest.name",
    "AuthRoleGrantPermissionRequest.perm",
    "Permission.permType",
    "Permission.key",
    "Permission.range_end",
    "AuthRoleRevokePermissionRequest.role",
    "AuthRoleRevokePermissionRequest.key",
    "AuthRoleRevokePermissionRequest.range_end",
    "CampaignRequest.value",
    "ProclaimRequest.value",
    "ProclaimRequest.leader",
    "ResignRequest.leader",
    "LeaderKey.name",
    "LeaderKey.rev",
    "LeaderKey.lease",
];

fn case(method: &'static str, fields: &'static [&'static str], request: &impl Message, need: Need) -> Case {
    let request = request.encode_to_vec().into();
    Case { method, fields, request, need, streams: false, ends_test: false }
}

fn key(name: &'static str) -> Bytes {
    Bytes::from_static(name.as_bytes())
}

/// Returns all cases. `lease` has a key outside `k/`.
pub(super) fn cases(lease: &pb::LeaseGrantResponse) -> Vec<Case> {
    let mut cases = keys(lease.id);
    cases.extend(transactions(lease.id));
    cases.extend(leases_and_watches(lease.id));
    cases.extend(recipes(lease.id));
    cases.extend(cluster());
    cases.extend(auth());
    cases
}

fn keys(lease: i64) -> Vec<Case> {
    let range = pb::RangeRequest { key: key("k/1"), ..Default::default() };
    let put = pb::PutRequest { key: key("k/1"), ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: key("k/none"), ..Default::default() };
    let mut cases = vec![
        case("etcdserverpb.KV/Put", &["PutRequest.key"], &put, Need::Write),
        case(
            "etcdserverpb.KV/Put",
            &["PutRequest.key"],
            &pb::PutRequest { key: key("x/1"), ..Default::default() },
            Need::Root,
        ),
        case(
            "etcdserverpb.KV/Put",
            &["PutRequest.prev_kv"],
            &pb::PutRequest { prev_kv: true, ..put.clone() },
            Need::ReadAndWrite,
        ),
        case("etcdserverpb.KV/Put", &["PutRequest.lease"], &pb::PutRequest { lease, ..put }, Need::Root),
        case("etcdserverpb.KV/DeleteRange", &["DeleteRangeRequest.key"], &delete, Need::Write),
        case(
            "etcdserverpb.KV/DeleteRange",
            &["DeleteRangeRequest.range_end"],
            &pb::DeleteRangeRequest { range_end: key("x"), ..delete.clone() },
            Need::Root,
        ),
        case(
            "etcdserverpb.KV/DeleteRange",
            &["DeleteRangeRequest.prev_kv"],
            &pb::DeleteRangeRequest { prev_kv: true, ..delete },
            Need::ReadAndWrite,
        ),
        case("etcdserverpb.KV/Compact", &[], &pb::CompactionRequest::default(), Need::Root),
    ];
    for method in ["etcdserverpb.KV/Range", "etcdserverpb.KV/RangeStream"] {
        cases.push(case(method, &["RangeRequest.key"], &range, Need::Read));
        let serializable = pb::RangeRequest { serializable: true, key: key("x/1"), ..Default::default() };
        cases.push(case(method, &["RangeRequest.key"], &serializable, Need::Root));
        for end in ["l", "\0"] {
            let open = pb::RangeRequest { range_end: key(end), ..range.clone() };
            cases.push(case(method, &["RangeRequest.range_end"], &open, Need::Root));
        }
    }
    cases
}

/// Returns every operation in every position of a transaction, including nested transactions.
fn transactions(lease: i64) -> Vec<Case> {
    const TXN: &str = "etcdserverpb.KV/Txn";
    let put = pb::PutRequest { key: key("k/1"), ..Default::default() };
    let ops: Vec<(&'static [&'static str], Op, Need)> = vec![
        (&["RequestOp.request_put"], Op::RequestPut(put.clone()), Need::Write),
        (&[], Op::RequestPut(pb::PutRequest { prev_kv: true, ..put.clone() }), Need::ReadAndWrite),
        (&[], Op::RequestPut(pb::PutRequest { lease, ..put }), Need::Root),
        (
            &["RequestOp.request_range"],
            Op::RequestRange(pb::RangeRequest { key: key("k/1"), ..Default::default() }),
            Need::Read,
        ),
        (
            &[],
            Op::RequestRange(pb::RangeRequest {
                key: key("k/1"),
                range_end: key("\0"),
                ..Default::default()
            }),
            Need::Root,
        ),
        (
            &["RequestOp.request_delete_range"],
            Op::RequestDeleteRange(pb::DeleteRangeRequest { key: key("k/none"), ..Default::default() }),
            Need::Write,
        ),
    ];
    let mut cases = Vec::new();
    for (fields, op, need) in ops {
        let op = vec![RequestOp { request: Some(op) }];
        let success = TxnRequest { success: op.clone(), ..Default::default() };
        let failure = TxnRequest { failure: op, ..Default::default() };
        let nested = |txn: &TxnRequest| {
            let inner = RequestOp { request: Some(Op::RequestTxn(txn.clone())) };
            TxnRequest { failure: vec![inner], ..Default::default() }
        };
        cases.push(case(TXN, fields, &success, need));
        cases.push(case(TXN, &["TxnRequest.success"], &nested(&success), need));
        cases.push(case(TXN, &["TxnRequest.failure"], &failure, need));
        cases.push(case(TXN, &["RequestOp.request_txn"], &nested(&nested(&failure)), need));
    }
    let compare = |name, end| Compare {
        result: CompareResult::Equal.into(),
        key: key(name),
        range_end: key(end),
        ..Default::default()
    };
    for (fields, compare, need) in [
        (&["TxnRequest.compare", "Compare.key"][..], compare("k/1", ""), Need::Read),
        (&["Compare.key"], compare("x/1", ""), Need::Root),
        (&["Compare.range_end"], compare("k/1", "x"), Need::Root),
    ] {
        cases.push(case(TXN, fields, &TxnRequest { compare: vec![compare], ..Default::default() }, need));
    }
    cases
}

fn leases_and_watches(lease: i64) -> Vec<Case> {
    let watch = |fields, name, end, need| {
        let create = pb::WatchCreateRequest { key: key(name), range_end: key(end), ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        Case { streams: true, ..case("etcdserverpb.Watch/Watch", fields, &request, need) }
    };
    let time_to_live = |keys| pb::LeaseTimeToLiveRequest { id: lease, keys };
    let keep_alive = pb::LeaseKeepAliveRequest { id: lease };
    vec![
        watch(&["WatchCreateRequest.key"], "k/1", "", Need::Read),
        watch(&["WatchCreateRequest.key"], "", "", Need::Root),
        watch(&["WatchCreateRequest.range_end"], "k/1", "x", Need::Root),
        watch(&["WatchCreateRequest.range_end"], "k/1", "\0", Need::Root),
        case("etcdserverpb.Lease/LeaseGrant", &[], &pb::LeaseGrantRequest { ttl: 5, id: 0 }, Need::AnyUser),
        Case {
            streams: true,
            ..case(
                "etcdserverpb.Lease/LeaseKeepAlive",
                &["LeaseKeepAliveRequest.ID"],
                &keep_alive,
                Need::Root,
            )
        },
        case(
            "etcdserverpb.Lease/LeaseTimeToLive",
            &["LeaseTimeToLiveRequest.ID"],
            &time_to_live(false),
            Need::AnyUser,
        ),
        case(
            "etcdserverpb.Lease/LeaseTimeToLive",
            &["LeaseTimeToLiveRequest.keys"],
            &time_to_live(true),
            Need::Root,
        ),
        Case {
            ends_test: true,
            ..case(
                "etcdserverpb.Lease/LeaseRevoke",
                &["LeaseRevokeRequest.ID"],
                &pb::LeaseRevokeRequest { id: lease },
                Need::Root,
            )
        },
        case("etcdserverpb.Lease/LeaseLeases", &[], &pb::LeaseLeasesRequest {}, Need::Root),
    ]
}

/// Locks and elections perform puts, ranges and deletions with their caller's permissions.
fn recipes(lease: i64) -> Vec<Case> {
    let leader = || {
        let key = key("x/none");
        Some(v3electionpb::LeaderKey { name: key.clone(), key, rev: 1, lease })
    };
    let name = key("x/name");
    let lock = v3lockpb::LockRequest { name: name.clone(), lease };
    let campaign = v3electionpb::CampaignRequest { name: name.clone(), lease, value: Bytes::new() };
    let leader_request = v3electionpb::LeaderRequest { name };
    let fields: &[&str] = &["LeaderKey.key"];
    vec![
        case("v3lockpb.Lock/Lock", &["LockRequest.name", "LockRequest.lease"], &lock, Need::Root),
        case(
            "v3lockpb.Lock/Unlock",
            &["UnlockRequest.key"],
            &v3lockpb::UnlockRequest { key: key("x/none") },
            Need::Root,
        ),
        case(
            "v3electionpb.Election/Campaign",
            &["CampaignRequest.name", "CampaignRequest.lease"],
            &campaign,
            Need::Root,
        ),
        case(
            "v3electionpb.Election/Proclaim",
            fields,
            &v3electionpb::ProclaimRequest { leader: leader(), value: Bytes::new() },
            Need::Root,
        ),
        case("v3electionpb.Election/Leader", &["LeaderRequest.name"], &leader_request, Need::Root),
        case("v3electionpb.Election/Observe", &["LeaderRequest.name"], &leader_request, Need::Root),
        case(
            "v3electionpb.Election/Resign",
            fields,
            &v3electionpb::ResignRequest { leader: leader() },
            Need::Root,
        ),
    ]
}

fn cluster() -> Vec<Case> {
    let alarm = |action: pb::alarm_request::AlarmAction| pb::AlarmRequest {
        action: action.into(),
        ..Default::default()
    };
    use pb::alarm_request::AlarmAction::{Deactivate, Get};
    vec![
        case("etcdserverpb.Cluster/MemberAdd", &[], &pb::MemberAddRequest::default(), Need::Root),
        case("etcdserverpb.Cluster/MemberRemove", &[], &pb::MemberRemoveRequest { id: 1 }, Need::Root),
        case("etcdserverpb.Cluster/MemberUpdate", &[], &pb::MemberUpdateRequest::default(), Need::Root),
        case("etcdserverpb.Cluster/MemberPromote", &[], &pb::MemberPromoteRequest { id: 1 }, Need::Root),
        case("etcdserverpb.Cluster/MemberList", &[], &pb::MemberListRequest::default(), Need::AnyUser),
        case("etcdserverpb.Maintenance/Alarm", &["AlarmRequest.action"], &alarm(Get), Need::AnyUser),
        case("etcdserverpb.Maintenance/Alarm", &["AlarmRequest.action"], &alarm(Deactivate), Need::Root),
        case("etcdserverpb.Maintenance/Status", &[], &pb::StatusRequest {}, Need::AnyUser),
        case("etcdserverpb.Maintenance/Defragment", &[], &pb::DefragmentRequest {}, Need::Root),
        case("etcdserverpb.Maintenance/Hash", &[], &pb::HashRequest {}, Need::Root),
        case("etcdserverpb.Maintenance/HashKV", &[], &pb::HashKvRequest::default(), Need::Root),
        case("etcdserverpb.Maintenance/Snapshot", &[], &pb::SnapshotRequest {}, Need::Root),
        case("etcdserverpb.Maintenance/MoveLeader", &[], &pb::MoveLeaderRequest { target_id: 1 }, Need::Root),
        case("etcdserverpb.Maintenance/Downgrade", &[], &pb::DowngradeRequest::default(), Need::Root),
    ]
}

fn auth() -> Vec<Case> {
    let toggle_auth =
        |method, need| Case { ends_test: true, ..case(method, &[], &pb::AuthEnableRequest {}, need) };
    let permission = || Some(authpb::Permission { key: key("k"), ..Default::default() });
    let name = || "none".to_owned();
    vec![
        toggle_auth("etcdserverpb.Auth/AuthEnable", Need::Root),
        toggle_auth("etcdserverpb.Auth/AuthDisable", Need::Root),
        case("etcdserverpb.Auth/AuthStatus", &[], &pb::AuthStatusRequest {}, Need::Nothing),
        // A login needs no permission. This one fails only because the password is wrong.
        case("etcdserverpb.Auth/Authenticate", &[], &pb::AuthenticateRequest::default(), Need::Login),
        case(
            "etcdserverpb.Auth/UserAdd",
            &[],
            &pb::AuthUserAddRequest { name: name(), ..Default::default() },
            Need::Root,
        ),
        case(
            "etcdserverpb.Auth/UserGet",
            &["AuthUserGetRequest.name"],
            &pb::AuthUserGetRequest { name: "root".to_owned() },
            Need::Root,
        ),
        case("etcdserverpb.Auth/UserList", &[], &pb::AuthUserListRequest {}, Need::Root),
        case("etcdserverpb.Auth/UserDelete", &[], &pb::AuthUserDeleteRequest { name: name() }, Need::Root),
        case(
            "etcdserverpb.Auth/UserChangePassword",
            &[],
            &pb::AuthUserChangePasswordRequest { name: name(), ..Default::default() },
            Need::Root,
        ),
        case(
            "etcdserverpb.Auth/UserGrantRole",
            &[],
            &pb::AuthUserGrantRoleRequest { user: name(), role: name() },
            Need::Root,
        ),
        case(
            "etcdserverpb.Auth/UserRevokeRole",
            &[],
            &pb::AuthUserRevokeRoleRequest { name: name(), role: name() },
            Need::Root,
        ),
        case("etcdserverpb.Auth/RoleAdd", &[], &pb::AuthRoleAddRequest::default(), Need::Root),
        case(
            "etcdserverpb.Auth/RoleGet",
            &["AuthRoleGetRequest.role"],
            &pb::AuthRoleGetRequest { role: "root".to_owned() },
            Need::Root,
        ),
        case("etcdserverpb.Auth/RoleList", &[], &pb::AuthRoleListRequest {}, Need::Root),
        case("etcdserverpb.Auth/RoleDelete", &[], &pb::AuthRoleDeleteRequest { role: name() }, Need::Root),
        case(
            "etcdserverpb.Auth/RoleGrantPermission",
            &[],
            &pb::AuthRoleGrantPermissionRequest { name: name(), perm: permission() },
            Need::Root,
        ),
        case(
            "etcdserverpb.Auth/RoleRevokePermission",
            &[],
            &pb::AuthRoleRevokePermissionRequest { role: name(), ..Default::default() },
            Need::Root,
        ),
    ]
}
