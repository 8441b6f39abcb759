//! Permissions on their way through the log: every member comes to the same verdict, and so does one that was
//! restarted or got the state in a snapshot.

use super::*;
use crate::api::{
    AuthOp, AuthRequest, DeleteRangeRequest, MigrationOp, MigrationRequest, Permission, PermissionKind,
    RequestOp, Secret, TxnRequest, WatchCreateRequest,
};
use crate::caller::Caller;
use crate::feature::Feature;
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

fn get(key: &str) -> Request {
    Request::Range(RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() })
}

impl World {
    fn call_as(&mut self, at: u64, caller: &Caller, request: Request) -> Result<ResponseBody, Error> {
        self.next_id += 1;
        let id = self.next_id;
        self.input(at, Input::Request { id, caller: caller.clone(), request, timeout: None });
        for _ in 0..1000 {
            if let Some(reply) = self.replies.remove(&(at, id)) {
                return reply.map(|response| response.body);
            }
            self.run(Duration::from_millis(10));
        }
        panic!("no answer");
    }

    /// `root`, and `ann` who may write `a` to `b`; enabled.
    fn with_ann(&mut self) -> u64 {
        self.run(Duration::from_secs(3));
        let leader = self.leader().unwrap();
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            for peer in self.members.keys().copied().filter(|peer| *peer != id).collect::<Vec<_>>() {
                self.input(id, Input::PeerAnnounced { peer, features: Feature::ALL.into() });
            }
        }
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
fn every_member_comes_to_the_same_verdict() {
    let mut world = World::new(3, |_| {});
    world.with_ann();
    for id in world.members.keys().copied().collect::<Vec<_>>() {
        world.call_as(id, &ann(), put("a")).unwrap();
        assert_eq!(world.call_as(id, &ann(), put("c")), Err(Error::PermissionDenied));
        assert_eq!(world.call_as(id, &ann(), get("a")), Err(Error::PermissionDenied));
        assert_eq!(world.call_as(id, &Caller::Anonymous, put("a")), Err(Error::UserEmpty));
        assert_eq!(world.call_as(id, &Caller::user("ann", 1), put("a")), Err(Error::AuthOldRevision));
        world.call_as(id, &Caller::user("root", 100), get("a")).unwrap();
        world.restart(id);
        world.run(Duration::from_secs(3));
        assert_eq!(world.call_as(id, &ann(), put("c")), Err(Error::PermissionDenied), "after a restart");
    }
}

#[test]
fn a_snapshot_carries_the_permissions() {
    let mut world = World::new(3, |config| {
        config.catchup_entries = 1;
        config.snapshot_count = 1;
    });
    let leader = world.with_ann();
    let behind = world.follower();
    world.cut.insert(behind);
    let root = Caller::user("root", 100);
    world.call_as(leader, &root, grant(PermissionKind::Read)).unwrap();
    for _ in 0..200 {
        world.call_as(leader, &root, put("a")).unwrap();
    }
    world.cut.clear();
    world.run(Duration::from_secs(5));
    let installed = |(id, event): &(u64, NodeEvent)| {
        *id == behind && matches!(event, NodeEvent::SnapshotInstalled { .. })
    };
    assert!(world.events.iter().any(installed));
    world.call_as(behind, &ann(), get("a")).unwrap();
    assert_eq!(world.call_as(behind, &ann(), put("a")), Err(Error::PermissionDenied));
}

/// A command that another thread applies is judged like any other.
#[test]
fn a_long_deletion_needs_permission_too() {
    let mut world = World::new(1, |config| config.apply_rows_max = 3);
    let leader = world.with_ann();
    let root = Caller::user("root", 100);
    for key in ["c1", "c2", "c3", "c4", "c5", "c6"] {
        world.call_as(leader, &root, put(key)).unwrap();
    }
    let delete = DeleteRangeRequest { key: "c".into(), range_end: "d".into(), prev_kv: false };
    let nested =
        TxnRequest { failure: vec![RequestOp::DeleteRange(delete.clone())], ..TxnRequest::default() };
    let txn = TxnRequest { success: vec![RequestOp::Txn(nested)], ..TxnRequest::default() };
    for request in [Request::DeleteRange(delete), Request::Txn(txn)] {
        assert_eq!(world.call_as(leader, &ann(), request), Err(Error::PermissionDenied));
    }
    world.call_as(leader, &root, get("c6")).unwrap();
}

#[test]
fn a_watcher_ends_with_its_permission() {
    let mut world = World::new(1, |_| {});
    let leader = world.with_ann();
    let root = Caller::user("root", 100);
    world.call_as(leader, &root, grant(PermissionKind::ReadWrite)).unwrap();
    world.input(leader, Input::WatchOpen { stream: 1 });
    let watch = |key: &'static str, end: &'static str| {
        let request =
            WatchCreateRequest { key: key.into(), range_end: end.into(), ..WatchCreateRequest::default() };
        Input::WatchCreate { stream: 1, caller: ann(), request }
    };
    world.input(leader, watch("a", "\0"));
    world.input(leader, watch("a", "b"));
    world.call_as(leader, &root, put("a")).unwrap();
    world.call_as(leader, &root, grant(PermissionKind::Write)).unwrap();
    world.call_as(leader, &root, put("a")).unwrap();
    world.run(Duration::from_secs(1));
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let told: Vec<(i64, bool, usize, &str)> = world
        .watch
        .iter()
        .map(|(_, _, r)| (r.watch_id, r.canceled, r.events.len(), r.cancel_reason.as_str()))
        .collect();
    assert_eq!(told, [(-1, true, 0, denied), (0, false, 0, ""), (0, false, 1, ""), (0, true, 0, denied)]);
}

#[test]
fn a_refused_request_enables_no_feature_and_raises_no_alarm() {
    let mut world = World::new(1, |config| config.quota_bytes = Some(1 << 20));
    let leader = world.with_ann();
    let begin = Request::Migrate(MigrationRequest::Change(MigrationOp::Begin { source: 5 }));
    for request in [begin, Request::EnableFeature(Feature::Migration)] {
        assert_eq!(world.call_as(leader, &ann(), request), Err(Error::PermissionDenied));
        assert!(!world.members[&leader].node.feature_enabled(Feature::Migration));
    }
    let large =
        Request::Put(PutRequest { key: "a".into(), value: vec![0; 1 << 20].into(), ..PutRequest::default() });
    for (caller, alarms) in [(Caller::Anonymous, 0), (ann(), 1)] {
        assert_eq!(world.call_as(leader, &caller, large.clone()), Err(Error::NoSpace));
        world.run(Duration::from_secs(1));
        assert_eq!(world.members[&leader].node.status().alarms.len(), alarms);
    }
}
