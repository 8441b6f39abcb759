//! Permission checks of replicated commands. All members reach the same decision, also after a restart or
//! after installing a snapshot.

use super::*;
use crate::api::{
    AuthOp, AuthRequest, DeleteRangeRequest, MigrationOp, MigrationRequest, Permission, PermissionKind,
    RequestOp, Secret, TxnRequest, WatchCreateRequest,
};
use crate::caller::Caller;

use crate::state::AuthUpdate;
use crate::types::KeyRange;

fn change(op: AuthOp) -> Request {
    Request::Auth(AuthRequest::Change(op))
}

fn add(name: &str) -> Request {
    change(AuthOp::UserAdd { name: name.into(), password: Some(Secret("hash".into())) })
}

fn grant_role(user: &str, role: &str) -> Request {
    change(AuthOp::UserGrantRole { user: user.into(), role: role.into() })
}

fn grant(kind: PermissionKind) -> Request {
    let range = KeyRange::new("a".into(), "b".into());
    change(AuthOp::RoleGrantPermission { role: "r".into(), permission: Permission { kind, range } })
}

fn put(key: &str) -> Request {
    Request::Put(PutRequest { key: key.to_owned().into(), value: "v".into(), ..PutRequest::default() })
}

impl TestCluster {
    /// Enables authentication with two users: `root`, and `ann`, who may write the range from `a` to `b`.
    /// Returns the leader.
    fn enable_auth(&mut self) -> MemberId {
        self.run(Duration::from_secs(3));
        let leader = self.leader().unwrap();
        self.announce_features();
        let role = change(AuthOp::RoleAdd { name: "r".into() });
        let write = grant(PermissionKind::Write);
        for request in
            [add("root"), grant_role("root", "root"), add("ann"), role, write, grant_role("ann", "r")]
        {
            self.call_as(leader, &Caller::Anonymous, request).unwrap();
        }
        self.call_as(leader, &Caller::Anonymous, change(AuthOp::Enable)).unwrap();
        self.run(Duration::from_secs(1));
        leader
    }
}

fn ann() -> Caller {
    Caller::user("ann", 100)
}

#[test]
fn a_missing_permission_is_reported_before_the_nospace_alarm() {
    let mut cluster = TestCluster::new(3, |_| {});
    let leader = cluster.enable_auth();
    let alarm =
        AlarmRequest { action: AlarmAction::Activate, member_id: leader, alarm: Some(AlarmKind::NoSpace) };
    cluster.call_as(leader, &Caller::Internal, Request::Alarm(alarm)).unwrap();
    assert_eq!(cluster.call_as(leader, &ann(), put("x")), Err(Error::PermissionDenied));
    assert_eq!(cluster.call_as(leader, &ann(), put("a")), Err(Error::NoSpace));
}

#[test]
fn every_member_makes_the_same_permission_decision() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.enable_auth();
    for id in cluster.ids() {
        cluster.call_as(id, &ann(), put("a")).unwrap();
        assert_eq!(cluster.call_as(id, &ann(), put("c")), Err(Error::PermissionDenied));
        assert_eq!(cluster.call_as(id, &ann(), get("a")), Err(Error::PermissionDenied));
        assert_eq!(cluster.call_as(id, &Caller::Anonymous, put("a")), Err(Error::UserEmpty));
        assert_eq!(cluster.call_as(id, &Caller::user("ann", 1), put("a")), Err(Error::AuthOldRevision));
        cluster.call_as(id, &Caller::user("root", 100), get("a")).unwrap();
        cluster.restart(id);
        cluster.run(Duration::from_secs(3));
        assert_eq!(cluster.call_as(id, &ann(), put("c")), Err(Error::PermissionDenied), "after a restart");
    }
}

#[test]
fn a_snapshot_carries_the_permissions() {
    let mut cluster = TestCluster::new(3, |config| {
        config.catchup_entries = 1;
        config.snapshot_count = 1;
    });
    let leader = cluster.enable_auth();
    let behind = cluster.follower();
    cluster.faults.isolated.insert(behind);
    let root = Caller::user("root", 100);
    cluster.call_as(leader, &root, grant(PermissionKind::Read)).unwrap();
    for _ in 0..200 {
        cluster.call_as(leader, &root, put("a")).unwrap();
    }
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(5));
    assert!(cluster.installed_snapshot(behind));
    cluster.call_as(behind, &ann(), get("a")).unwrap();
    assert_eq!(cluster.call_as(behind, &ann(), put("a")), Err(Error::PermissionDenied));
}

/// A command that is applied on another thread gets the same permission check as any other command.
#[test]
fn a_large_deletion_needs_permission_too() {
    let mut cluster = TestCluster::new(1, |config| config.apply_rows_max = 3);
    let leader = cluster.enable_auth();
    let root = Caller::user("root", 100);
    for key in ["c1", "c2", "c3", "c4", "c5", "c6"] {
        cluster.call_as(leader, &root, put(key)).unwrap();
    }
    let delete = DeleteRangeRequest { key: "c".into(), range_end: "d".into(), prev_kv: false };
    let nested =
        TxnRequest { failure: vec![RequestOp::DeleteRange(delete.clone())], ..TxnRequest::default() };
    let txn = TxnRequest { success: vec![RequestOp::Txn(nested)], ..TxnRequest::default() };
    for request in [Request::DeleteRange(delete), Request::Txn(txn)] {
        assert_eq!(cluster.call_as(leader, &ann(), request), Err(Error::PermissionDenied));
    }
    cluster.call_as(leader, &root, get("c6")).unwrap();
}

#[test]
fn a_watcher_is_canceled_when_its_permission_is_revoked() {
    let mut cluster = TestCluster::new(1, |_| {});
    let leader = cluster.enable_auth();
    let root = Caller::user("root", 100);
    cluster.call_as(leader, &root, grant(PermissionKind::ReadWrite)).unwrap();
    cluster.input(leader, Input::WatchOpen { stream: 1 });
    let watch = |key: &'static str, end: &'static str| {
        let request =
            WatchCreateRequest { key: key.into(), range_end: end.into(), ..WatchCreateRequest::default() };
        Input::WatchCreate { stream: 1, caller: ann(), request }
    };
    cluster.input(leader, watch("a", "\0"));
    cluster.input(leader, watch("a", "b"));
    cluster.call_as(leader, &root, put("a")).unwrap();
    cluster.call_as(leader, &root, grant(PermissionKind::Write)).unwrap();
    cluster.call_as(leader, &root, put("a")).unwrap();
    cluster.run(Duration::from_secs(1));
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let responses: Vec<(i64, bool, usize, &str)> = cluster
        .watch_responses
        .iter()
        .map(|r| (r.watch_id, r.canceled, r.events.len(), r.cancel_reason.as_str()))
        .collect();
    assert_eq!(
        responses,
        [(-1, true, 0, denied), (0, false, 0, ""), (0, false, 1, ""), (0, true, 0, denied)]
    );
}

#[test]
fn a_refused_request_enables_no_feature_and_raises_no_alarm() {
    let mut cluster = TestCluster::new(1, |config| config.quota_bytes = Some(1 << 20));
    let leader = cluster.enable_auth();
    let begin = Request::Migrate(MigrationRequest::Change(MigrationOp::Begin { source: 5 }));
    for request in [begin, Request::EnableFeature(Feature::Migration)] {
        assert_eq!(cluster.call_as(leader, &ann(), request), Err(Error::PermissionDenied));
        assert!(!cluster.members[&leader].node.feature_enabled(Feature::Migration));
    }
    let large =
        Request::Put(PutRequest { key: "a".into(), value: vec![0; 1 << 20].into(), ..PutRequest::default() });
    for (caller, alarms) in [(Caller::Anonymous, 0), (ann(), 1)] {
        assert_eq!(cluster.call_as(leader, &caller, large.clone()), Err(Error::NoSpace));
        cluster.run(Duration::from_secs(1));
        assert_eq!(cluster.members[&leader].node.status().alarms.len(), alarms);
    }
}

/// Logs in at a member, and returns how many members accept the token.
fn log_in(cluster: &mut TestCluster, at: MemberId) -> usize {
    let checked = cluster.member(at).node.status().auth_revision;
    let login = AuthOp::IssueToken { user: "ann".into(), prefix: Secret("p".into()), checked };
    cluster.call_as(at, &Caller::Internal, change(login)).unwrap();
    cluster.run(Duration::from_millis(200));
    take_tokens(cluster)
}

fn take_tokens(cluster: &mut TestCluster) -> usize {
    cluster.auth_updates.drain(..).filter(|(_, update)| matches!(update, AuthUpdate::Token { .. })).count()
}

#[test]
fn a_replayed_login_yields_no_token() {
    let mut cluster = TestCluster::new(1, |_| {});
    let id = cluster.enable_auth();
    assert_eq!(log_in(&mut cluster, id), 1);
    cluster.restart(id);
    cluster.run(Duration::from_secs(3));
    assert_eq!(take_tokens(&mut cluster), 0);
    assert_eq!(log_in(&mut cluster, id), 1);
}

#[test]
fn a_login_during_a_members_downtime_yields_no_token_there() {
    let mut cluster = TestCluster::new(3, |_| {});
    let (leader, follower) = (cluster.enable_auth(), cluster.follower());
    let stopped = cluster.members.remove(&follower).unwrap();
    assert_eq!(log_in(&mut cluster, leader), 2);
    cluster.start(follower, stopped.log, stopped.backend);
    cluster.run(Duration::from_secs(3));
    assert_eq!(take_tokens(&mut cluster), 0);
    assert_eq!(log_in(&mut cluster, leader), 3);
}
