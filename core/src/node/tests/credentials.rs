//! Callers that were identified before a change of users or roles, in a transition and after its end.

use super::transition::{FINISH, configured, encode};
use super::*;
use crate::api::{AuthOp, AuthRequest, Permission, PermissionKind, Secret};
use crate::node::AuthUpdate;
use crate::types::KeyRange;

const OLD: Result<(), Error> = Err(Error::AuthOldRevision);

fn add_user(name: &str) -> [AuthOp; 2] {
    [
        AuthOp::UserAdd { name: name.into(), password: Some(Secret("hash".into())) },
        AuthOp::UserGrantRole { user: name.into(), role: name.into() },
    ]
}

fn add_role(name: &str) -> AuthOp {
    AuthOp::RoleAdd { name: name.into() }
}

fn change_password(name: &str) -> AuthOp {
    AuthOp::UserChangePassword { name: name.into(), password: Secret("other".into()) }
}

impl TestCluster {
    fn change_auth(&mut self, ops: impl IntoIterator<Item = AuthOp>) {
        let leader = self.leader().unwrap();
        for op in ops {
            self.call_as(leader, &Caller::Internal, Request::Auth(AuthRequest::Change(op))).unwrap();
        }
        self.run(Duration::from_millis(200));
    }

    fn finish_transition(&mut self) {
        self.call_as(self.leader().unwrap(), &Caller::Internal, FINISH).unwrap();
        self.run(Duration::from_millis(200));
    }

    /// Returns the common outcome of a write, a read and a new watcher.
    fn use_key(&mut self, at: MemberId, caller: &Caller) -> Result<(), Error> {
        let watcher = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
        let outcome = self.member(at).node.permits_watcher(caller, &watcher);
        for request in [put("a", ""), get("a")] {
            assert_eq!(self.call_as(at, caller, request).map(drop), outcome);
        }
        outcome
    }
}

/// Returns a cluster in a transition, a follower, and the callers `root` and `ann`, who may use the key `a`.
fn logged_in() -> (TestCluster, MemberId, [Caller; 2]) {
    let (mut cluster, leader, follower) = configured(true, |config| {
        config.etcd_encoder = encode;
        (config.catchup_entries, config.snapshot_count) = (20, 20);
    });
    let permission = Permission { kind: PermissionKind::ReadWrite, range: KeyRange::Single("a".into()) };
    cluster.change_auth([add_role("ann"), AuthOp::RoleGrantPermission { role: "ann".into(), permission }]);
    cluster.change_auth(["root", "ann"].into_iter().flat_map(add_user).chain([AuthOp::Enable]));
    let revision = cluster.member(leader).node.status().auth_revision;
    (cluster, follower, ["root", "ann"].map(|name| Caller::user(name, revision)))
}

#[test]
fn a_caller_outlasts_changes_that_concern_others() {
    let (mut cluster, at, [_, ann]) = logged_in();
    cluster.call_as(at, &ann, Request::LeaseGrant { id: 1, ttl: 600 }).unwrap();
    cluster.change_auth([add_role("other"), change_password("root")]);
    assert_eq!(cluster.use_key(at, &ann), Ok(()));
    cluster.call_as(at, &ann, Request::LeaseKeepAlive { id: 1 }).unwrap();
    cluster.finish_transition();
    assert_eq!(cluster.use_key(at, &ann), Ok(()));
    cluster.call_as(at, &ann, Request::LeaseRevoke { id: 1 }).unwrap();
}

#[test]
fn a_read_outlasts_a_change_that_is_applied_while_it_waits() {
    let (mut cluster, at, [_, ann]) = logged_in();
    cluster.faults.isolated.insert(at);
    cluster.change_auth([add_role("other")]);
    cluster.faults.isolated.clear();
    cluster.call_as(at, &ann, get("a")).unwrap();
}

#[test]
fn a_leader_authorizes_a_renewal_only_after_it_has_caught_up() {
    let (mut cluster, follower, [root, _]) = logged_in();
    let leader = cluster.leader().unwrap();
    cluster.stall(leader, crate::testing::Task::Append);
    cluster.call_as(follower, &root, Request::Auth(AuthRequest::Change(AuthOp::Disable))).unwrap();
    let renewal = cluster.send(follower, Request::LeaseKeepAlive { id: 1 });
    assert_eq!(cluster.take_reply(renewal), None);
    cluster.resume(leader);
    cluster.deliver();
    assert!(matches!(cluster.take_reply(renewal), Some(Ok(_))));
}

#[test]
fn revoked_access_does_not_return() {
    let recreate = [AuthOp::UserDelete { name: "ann".into() }].into_iter().chain(add_user("ann")).collect();
    let revoke = vec![AuthOp::UserRevokeRole { user: "ann".into(), role: "ann".into() }];
    for (ops, refusal) in
        [(vec![change_password("ann")], OLD), (recreate, OLD), (revoke, Err(Error::PermissionDenied))]
    {
        for is_finished in [false, true] {
            let (mut cluster, at, [_, ann]) = logged_in();
            cluster.change_auth([add_role("before")]);
            if is_finished {
                cluster.finish_transition();
            }
            cluster.change_auth(ops.iter().cloned().chain([add_role("after")]));
            assert_eq!(cluster.use_key(at, &ann), refusal, "{ops:?}");
            cluster.finish_transition();
            assert_eq!(cluster.use_key(at, &ann), refusal, "{ops:?}");
        }
    }
}

#[test]
fn a_new_password_ends_administrative_access_before_and_after_the_finish() {
    let (mut cluster, at, [root, ann]) = logged_in();
    cluster.call_as(at, &ann, Request::LeaseGrant { id: 1, ttl: 600 }).unwrap();
    let attach = PutRequest { key: "a".into(), lease: 1, ..PutRequest::default() };
    cluster.call_as(at, &ann, Request::Put(attach)).unwrap();
    cluster.change_auth([change_password("root"), change_password("ann")]);
    assert_eq!(cluster.use_key(at, &root), OLD);
    for request in [Request::LeaseKeepAlive { id: 1 }, Request::LeaseRevoke { id: 1 }] {
        assert_eq!(cluster.call_as(at, &ann, request).map(drop), OLD);
    }
    for role in ["before", "after"] {
        for request in [
            Request::Auth(AuthRequest::Change(add_role(role))),
            Request::Auth(AuthRequest::UserList),
            Request::Snapshot,
            Request::LeaseKeepAlive { id: 1 },
        ] {
            assert_eq!(cluster.call_as(at, &root, request.clone()).map(drop), OLD, "{request:?}");
        }
        cluster.finish_transition();
    }
}

#[test]
fn a_snapshot_that_skips_a_change_revokes_the_simple_tokens() {
    let (mut cluster, behind, [root, ann]) = logged_in();
    let leader = cluster.leader().unwrap();
    cluster.faults.isolated.insert(behind);
    cluster.change_auth([change_password("ann")]);
    for _ in 0..200 {
        cluster.call_as(leader, &root, put("a", "")).unwrap();
    }
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(5));
    assert!(cluster.installed_snapshot(behind));
    assert_eq!(cluster.use_key(behind, &ann), OLD);
    assert!(cluster.auth_updates.contains(&(behind, AuthUpdate::Revoked { user: "ann".into() })));
}
