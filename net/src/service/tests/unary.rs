//! Tests of unary methods, and of the rules common to all methods.

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::health::HealthCheckRequest;
use cairn_client::proto::health::health_client::HealthClient;
use cairn_core::api::{
    AlarmKind, AlarmMember, AuthOp, AuthRequest, AuthResponse, DowngradeAction, Member, Request, ResponseBody,
};
use cairn_core::error::Error;
use cairn_core::node::condition::Standing;
use tonic::Code;
use tonic::codegen::http::uri::PathAndQuery;

use super::*;
use pb::auth_client::AuthClient;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;

fn error_of<T: std::fmt::Debug>(result: Result<T, tonic::Status>) -> (Code, String) {
    let status = result.unwrap_err();
    (status.code(), status.message().to_owned())
}

fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

#[tokio::test]
async fn a_key_is_written_read_and_deleted() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel);
    let reply = kv.put(put("a", "1")).await.unwrap().into_inner();
    let header = reply.header.unwrap();
    assert_eq!((header.cluster_id, header.member_id, header.revision, header.raft_term), (11, 22, 2, 3));

    let rows = kv.range(get("a")).await.unwrap().into_inner();
    assert_eq!((rows.count, rows.more), (1, false));
    assert_eq!((rows.kvs[0].value.as_ref(), rows.kvs[0].create_revision), (b"1".as_slice(), 2));

    let delete = pb::DeleteRangeRequest { key: "a".into(), ..Default::default() };
    assert_eq!(kv.delete_range(delete).await.unwrap().into_inner().deleted, 1);

    let ops = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put("b", "2"))) }];
    let txn = kv.txn(pb::TxnRequest { success: ops, ..Default::default() }).await.unwrap().into_inner();
    assert!(txn.succeeded && txn.responses.len() == 1);
    assert_eq!(served.member.keys(), ["b"]);

    served.member.respond_with(ResponseBody::Compact);
    kv.compact(pb::CompactionRequest { revision: 2, physical: true }).await.unwrap();
    assert_eq!(served.member.last_request(), Request::Compact { revision: 2, physical: true });
}

#[tokio::test]
async fn errors_reach_the_client_as_etcd_sends_them() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    served.member.fail(Error::Compacted);
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(error_of(kv.range(get("a")).await), (Code::OutOfRange, compacted.into()));

    let unsorted = pb::RangeRequest { sort_order: 7, ..get("a") };
    let expected = (Code::InvalidArgument, "etcdserver: invalid sort option".into());
    assert_eq!(error_of(kv.range(unsorted).await), expected);

    let txn = pb::TxnRequest { failure: vec![pb::RequestOp { request: None }], ..Default::default() };
    let expected = (Code::InvalidArgument, "etcdserver: key not found".into());
    assert_eq!(error_of(kv.txn(txn).await), expected);

    // A reply of the wrong type is a bug in the driver, and must not look like a success.
    served.member.respond_with(ResponseBody::MoveLeader);
    assert_eq!(error_of(kv.range(get("a")).await).0, Code::Internal);
}

#[tokio::test]
async fn transport_errors_use_grpc_gos_wording() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    let limit = MAX_REQUEST_BYTES + 512 * 1024;
    let fits = "v".repeat(limit - 100);
    kv.put(put("k", &fits)).await.unwrap();
    let (code, text) = error_of(kv.put(put("k", &"v".repeat(limit))).await);
    assert_eq!(code, Code::ResourceExhausted);
    assert_eq!(text, format!("grpc: received message larger than max ({} vs. {limit})", limit + 7));

    for (path, text) in [
        ("/etcdserverpb.KV/Nope", "unknown method Nope for service etcdserverpb.KV"),
        ("/some.Thing/Nope", "unknown service some.Thing"),
    ] {
        let mut client = tonic::client::Grpc::new(served.channel.clone());
        client.ready().await.unwrap();
        let codec = cairn_client::codec::MessageCodec::<pb::RangeRequest, pb::RangeResponse>::default();
        let reply = client.unary(tonic::Request::new(get("a")), PathAndQuery::from_static(path), codec).await;
        assert_eq!(error_of(reply), (Code::Unimplemented, text.into()));
    }
}

#[tokio::test]
async fn a_learner_serves_status_and_serializable_ranges_only() {
    let served = serve().await;
    served.status.send_modify(|status| status.condition.standing = Standing::Learner);
    let refused = (Code::FailedPrecondition, "etcdserver: rpc not supported for learner".to_owned());
    let mut kv = KvClient::new(served.channel.clone());
    assert_eq!(error_of(kv.put(put("a", "1")).await), refused);
    assert_eq!(error_of(kv.range(get("a")).await), refused);
    kv.range(pb::RangeRequest { serializable: true, ..get("a") }).await.unwrap();
    MaintenanceClient::new(served.channel.clone()).status(pb::StatusRequest {}).await.unwrap();
    let list = ClusterClient::new(served.channel).member_list(pb::MemberListRequest::default()).await;
    assert_eq!(error_of(list), refused);
}

#[tokio::test]
async fn a_client_that_requires_a_leader_is_refused_without_one() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel);
    kv.range(requiring_leader(get("a"))).await.unwrap();
    served.status.send_modify(|status| status.leader = MemberId::NONE);
    let refused = (Code::Unavailable, "etcdserver: no leader".to_owned());
    assert_eq!(error_of(kv.range(requiring_leader(get("a"))).await), refused);
    kv.range(get("a")).await.unwrap();
}

/// etcd 3.7 returns `DeadlineExceeded` here, after which its clients retry the write until their own
/// deadline.
#[tokio::test]
async fn a_write_that_times_out_without_a_leader_is_not_sent_again_by_clients() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel);
    served.status.send_modify(|status| status.leader = MemberId::NONE);
    served.member.fail(Error::Timeout);
    let expected = (Code::Unavailable, "etcdserver: request timed out".to_owned());
    assert_eq!(error_of(kv.put(put("a", "1")).await), expected);
}

#[tokio::test]
async fn cluster_replies_carry_members_and_no_revision() {
    let served = serve().await;
    let mut cluster = ClusterClient::new(served.channel);
    let member = Member { id: MemberId(5), peer_urls: vec!["http://p:1".into()], ..Member::default() };
    let members = vec![member.clone()];

    served.member.respond_with(ResponseBody::Members { members: members.clone() });
    let list = cluster.member_list(pb::MemberListRequest { linearizable: true }).await.unwrap().into_inner();
    assert_eq!(list.header.unwrap().revision, 0);
    assert_eq!(list.members, [crate::convert::member(member.clone())]);
    assert_eq!(served.member.last_request(), Request::MemberList { linearizable: true });

    served.member.respond_with(ResponseBody::MemberAdd { member, members: members.clone() });
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://p:1".into()], is_learner: true };
    let added = cluster.member_add(add).await.unwrap().into_inner();
    assert_eq!((added.member.unwrap().id, added.members.len()), (5, 1));
    let Request::MemberAdd { peer_urls, is_learner: true, unix_seconds } = served.member.last_request()
    else {
        panic!("another request went out");
    };
    assert_eq!(peer_urls, ["http://p:1"]);
    assert!(unix_seconds > 1_700_000_000);

    served.member.respond_with(ResponseBody::Members { members: members.clone() });
    cluster.member_update(pb::MemberUpdateRequest { id: 5, peer_ur_ls: vec!["u".into()] }).await.unwrap();
    let update = Request::MemberUpdate { id: MemberId(5), peer_urls: vec!["u".into()] };
    assert_eq!(served.member.last_request(), update);
    served.member.respond_with(ResponseBody::Members { members: members.clone() });
    cluster.member_promote(pb::MemberPromoteRequest { id: 5 }).await.unwrap();
    assert_eq!(served.member.last_request(), Request::MemberPromote { id: MemberId(5) });
    served.member.respond_with(ResponseBody::Members { members });
    cluster.member_remove(pb::MemberRemoveRequest { id: 5 }).await.unwrap();
    assert_eq!(served.member.last_request(), Request::MemberRemove { id: MemberId(5) });
}

#[tokio::test]
async fn maintenance_methods_return_results_and_errors() {
    let served = serve().await;
    let mut maintenance = MaintenanceClient::new(served.channel);
    let status = maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.version.as_str(), status.storage_version.as_str()), ("3.7.1", "3.7.0"));
    assert_eq!(status.leader, 22);

    let alarms = vec![AlarmMember { member_id: MemberId(9), alarm: AlarmKind::Corrupt }];
    served.member.respond_with(ResponseBody::Alarm { alarms });
    let reply = maintenance.alarm(pb::AlarmRequest::default()).await.unwrap().into_inner();
    assert_eq!((reply.alarms[0].member_id, reply.alarms[0].alarm()), (9, pb::AlarmType::Corrupt));

    served.member.respond_with(ResponseBody::HashKv { hash: 1, compact_revision: 2, hash_revision: 3 });
    let hash = maintenance.hash_kv(pb::HashKvRequest { revision: 4 }).await.unwrap().into_inner();
    assert_eq!((hash.hash, hash.compact_revision, hash.hash_revision), (1, 2, 3));
    assert_eq!(served.member.last_request(), Request::HashKv { revision: 4 });

    served.member.respond_with(ResponseBody::Defragment);
    let done = maintenance.defragment(pb::DefragmentRequest {}).await.unwrap().into_inner();
    served.member.respond_with(ResponseBody::MoveLeader);
    let moved = maintenance.move_leader(pb::MoveLeaderRequest { target_id: 8 }).await.unwrap().into_inner();
    assert_eq!((done.header, moved.header), (None, None));

    served.member.fail(Error::NotLeader);
    let moved = maintenance.move_leader(pb::MoveLeaderRequest { target_id: 8 }).await;
    assert_eq!(error_of(moved), (Code::FailedPrecondition, "etcdserver: not leader".into()));

    served.member.respond_with(ResponseBody::Downgrade { version: "3.7".into() });
    let enable = |action| pb::DowngradeRequest { action, version: "3.6".into() };
    let enabled = maintenance.downgrade(enable(1)).await.unwrap().into_inner();
    assert_eq!(enabled.version, "3.7");
    let expected = Request::Downgrade { action: DowngradeAction::Enable, version: "3.6".into() };
    assert_eq!(served.member.last_request(), expected);
    let unknown = error_of(maintenance.downgrade(enable(3)).await);
    assert_eq!(unknown, (Code::Unknown, "etcdserver: unknown method".into()));
}

#[tokio::test]
async fn leases_are_granted_revoked_and_described() {
    let served = serve().await;
    let mut lease = LeaseClient::new(served.channel);
    let granted = lease.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 30 }).await.unwrap().into_inner();
    assert_eq!((granted.id, granted.ttl, granted.error.as_str()), (7, 30, ""));

    let keys = vec!["k".into()];
    served.member.respond_with(ResponseBody::LeaseTimeToLive { id: 7, ttl: 5, granted_ttl: 30, keys });
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let left = lease.lease_time_to_live(request).await.unwrap().into_inner();
    assert_eq!((left.ttl, left.granted_ttl, left.keys.len()), (5, 30, 1));

    served.member.respond_with(ResponseBody::LeaseLeases { leases: vec![7, 8] });
    let leases = lease.lease_leases(pb::LeaseLeasesRequest {}).await.unwrap().into_inner().leases;
    assert_eq!(leases.iter().map(|lease| lease.id).collect::<Vec<_>>(), [7, 8]);

    lease.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.unwrap();
    let missing = (Code::NotFound, "etcdserver: requested lease not found".to_owned());
    assert_eq!(error_of(lease.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await), missing);
}

#[tokio::test]
async fn passwords_are_hashed_before_the_member_sees_them() {
    let served = serve().await;
    let mut auth = AuthClient::new(served.channel);
    let changed = || ResponseBody::Auth(AuthResponse::Changed);
    served.member.respond_with(changed());
    let add = pb::AuthUserAddRequest { name: "ann".into(), password: "pw".into(), ..Default::default() };
    auth.user_add(add.clone()).await.unwrap();
    let Request::Auth(AuthRequest::Change(AuthOp::UserAdd { name, password: Some(hash) })) =
        served.member.last_request()
    else {
        panic!("{:?}", served.member.last_request())
    };
    assert!(name == "ann" && hash.0.starts_with("$2a$04$"), "etcd's form of bcrypt");
    let options = Some(cairn_client::proto::authpb::UserAddOptions { no_password: true });
    served.member.respond_with(changed());
    auth.user_add(pb::AuthUserAddRequest { options, ..add.clone() }).await.unwrap();
    let without = AuthOp::UserAdd { name: "ann".into(), password: None };
    assert_eq!(served.member.last_request(), Request::Auth(AuthRequest::Change(without)));
    let long = error_of(auth.user_add(pb::AuthUserAddRequest { password: "x".repeat(73), ..add }).await);
    assert_eq!(long, (Code::Unknown, "bcrypt: password length exceeds 72 bytes".into()));
    served
        .member
        .respond_with(ResponseBody::Auth(AuthResponse::Credentials { hash: Some(hash), revision: 3 }));
    let wrong = pb::AuthenticateRequest { name: "ann".into(), password: "other".into() };
    let failed =
        (Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password".to_owned());
    assert_eq!(error_of(auth.authenticate(wrong).await), failed);
    let none = error_of(auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest::default()).await);
    assert_eq!(none, (Code::InvalidArgument, "etcdserver: permission not given".into()));
}

#[tokio::test]
async fn health_follows_the_serving_state() {
    let served = serve().await;
    let mut health = HealthClient::new(served.channel);
    let whole = HealthCheckRequest::default();
    assert_eq!(health.check(whole.clone()).await.unwrap().into_inner().status, 1);
    let mut changes = health.watch(whole.clone()).await.unwrap().into_inner();
    assert_eq!(changes.message().await.unwrap().unwrap().status, 1);
    let other = HealthCheckRequest { service: "x".into() };
    assert_eq!(error_of(health.check(other.clone()).await), (Code::NotFound, "unknown service".into()));
    let mut unknown = health.watch(other).await.unwrap().into_inner();
    assert_eq!(unknown.message().await.unwrap().unwrap().status, 3);

    served.serving.send_replace(false);
    assert_eq!(changes.message().await.unwrap().unwrap().status, 2);
    assert_eq!(health.check(whole).await.unwrap().into_inner().status, 2);
    // A stopping member closes all streams.
    assert!(changes.message().await.unwrap().is_none());
    assert!(unknown.message().await.unwrap().is_none());
}
