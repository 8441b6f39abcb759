//! Tests of whole nodes, on the in-memory cluster of [`crate::testing`]. This file has the shared helpers and
//! the basic scenarios.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Config, Input, Node, NodeEvent, Output, Recovered, Role};
use crate::api::{
    AlarmAction, AlarmKind, AlarmRequest, PutRequest, RangeRequest, Request, RequestOp, Response,
    ResponseBody, TxnRequest, WatchCreateRequest,
};
use crate::backend::mem::MemBackend;
use crate::backend::{Backend, Batch};
use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::error::{Error, Fatal};
use crate::feature::Feature;
use crate::testing::{Driver, Log, MemLog, Task, TestCluster, bootstrap};
use crate::types::{Index, MemberId, Revision, Term};
use crate::wal::{HardState, LogEntry, LogStart, Metadata};

mod abandoned;
mod amnesia;
mod auth;
mod auto_defrag;
mod cold;
mod compression;
mod credentials;
mod damage;
mod disk;
mod downgrade;
mod failover;
mod features;
mod force;
mod forward;
mod founding;
mod growth;
mod hash;
mod health;
mod latency;
mod lost_entries;
mod messages;
mod migration;
mod pins;
mod prefixes;
mod propose;
mod referral;
mod relay;
mod removed;
mod renewals;
mod repair;
mod returns;
mod slices;
mod space;
mod stall;
mod stopped;
mod terms;
mod transition;
mod translated;
mod upkeep;
mod voters;
mod watchers;
mod witnesses;

impl TestCluster {
    /// Returns a cluster that has committed a write and is old enough for membership changes, its leader and a
    /// follower.
    fn settled(size: usize, configure: fn(&mut Config)) -> (Self, MemberId, MemberId) {
        let mut cluster = Self::new(size, configure);
        cluster.run(Duration::from_secs(6));
        let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
        cluster.put(leader, "a", "0").unwrap();
        (cluster, leader, follower)
    }

    /// Returns a single-member cluster that has just elected its leader, and that member.
    fn single(configure: fn(&mut Config)) -> (Self, MemberId) {
        let mut cluster = Self::new(1, configure);
        cluster.run(Duration::from_millis(50));
        let id = cluster.leader().expect("a single member elects itself immediately");
        (cluster, id)
    }

    /// Adds a learner and starts it with empty storage. Returns its ID.
    fn add_learner(&mut self, leader: MemberId) -> MemberId {
        let peer_urls = vec!["http://127.0.0.1:9999".to_owned()];
        let add = Request::MemberAdd { peer_urls, is_learner: true, unix_seconds: 1 };
        let ResponseBody::MemberAdd { member, members } = self.call(leader, add).unwrap() else { panic!() };
        assert_eq!(members.len(), self.members.len() + 1);
        self.start(member.id, MemLog::default(), Arc::new(MemBackend::new()));
        member.id
    }

    /// Returns a backend with only the cluster's initial state, as if nothing had been flushed.
    fn initial_backend(&self) -> Arc<MemBackend> {
        let backend = Arc::new(MemBackend::new());
        bootstrap(&self.membership, &*backend);
        backend
    }

    /// Returns all running members except `id`.
    fn others(&self, id: MemberId) -> Vec<MemberId> {
        self.ids().into_iter().filter(|other| *other != id).collect()
    }

    /// Makes every member announce all features to every other member.
    fn announce_features(&mut self) {
        for id in self.ids() {
            for peer in self.others(id) {
                self.input(id, Input::PeerAnnounced { peer, features: Feature::ALL.into() });
            }
        }
    }

    fn installed_snapshot(&self, id: MemberId) -> bool {
        self.events
            .iter()
            .any(|(at, event)| *at == id && matches!(event, NodeEvent::SnapshotInstalled { .. }))
    }

    fn put(&mut self, at: MemberId, key: &str, value: &str) -> Result<ResponseBody, Error> {
        self.call(at, put(key, value))
    }

    fn value(&mut self, at: MemberId, key: &str) -> Option<String> {
        match self.call(at, get(key)) {
            Ok(ResponseBody::Range(range)) => {
                range.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the distinct `HashKV` responses of all members.
    fn hashes(&mut self) -> BTreeSet<String> {
        self.ids()
            .into_iter()
            .map(|id| format!("{:?}", self.call(id, Request::HashKv { revision: 0 })))
            .collect()
    }
}

fn get(key: &str) -> Request {
    Request::Range(RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() })
}

fn put(key: &str, value: &str) -> Request {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    Request::Put(PutRequest { key, value, ..PutRequest::default() })
}

#[test]
fn a_new_single_member_reports_the_same_status_as_etcd() {
    let (mut cluster, id) = TestCluster::single(|_| {});
    let ResponseBody::Status(status) = cluster.call(id, Request::Status).unwrap() else { panic!() };
    // etcd 3.4.23 shows term 2, index 4, applied index 4 for a fresh member.
    assert_eq!(
        (status.raft_term, status.raft_index, status.raft_applied_index),
        (Term(2), Index(4), Index(4))
    );
    cluster.put(id, "a", "1").unwrap();
    assert_eq!(cluster.value(id, "a").as_deref(), Some("1"));
}

#[test]
fn a_restart_keeps_acknowledged_writes() {
    for flushed in [false, true] {
        let (mut cluster, id) = TestCluster::single(|_| {});
        for i in 0..20 {
            cluster.put(id, &format!("k{i}"), "v").unwrap();
        }
        if flushed {
            cluster.run(Duration::from_secs(2));
        }
        cluster.put(id, "last", "v").unwrap();
        cluster.restart(id);
        cluster.run(Duration::from_millis(50));
        assert_eq!(cluster.value(id, "k7").as_deref(), Some("v"));
        assert_eq!(cluster.value(id, "last").as_deref(), Some("v"));
    }
}

#[test]
fn three_members_agree_and_followers_serve() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.run(Duration::from_secs(4));
    let leader = cluster.leader().expect("a leader within four seconds");
    let follower = cluster.follower();
    cluster.put(follower, "a", "1").unwrap();
    assert_eq!(cluster.value(leader, "a").as_deref(), Some("1"));
    assert_eq!(cluster.value(follower, "a").as_deref(), Some("1"));
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.hashes().len(), 1);
    let members = cluster.members.values().map(|member| member.node.status().members).collect::<Vec<_>>();
    assert!(members.iter().all(|list| list.iter().all(|member| !member.client_urls.is_empty())));
}

#[test]
fn duplicate_messages_do_not_duplicate_writes() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.faults.duplicate_messages = true;
    cluster.run(Duration::from_secs(4));
    let follower = cluster.follower();
    for i in 0..50 {
        cluster.put(follower, "counter", &i.to_string()).unwrap();
    }
    let ResponseBody::Range(range) = cluster.call(follower, get("counter")).unwrap() else { panic!() };
    assert_eq!(range.kvs[0].version, 50);
}

#[test]
fn an_isolated_leader_is_replaced_and_its_unfinished_write_times_out() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.run(Duration::from_secs(4));
    let old = cluster.leader().unwrap();
    cluster.put(old, "a", "1").unwrap();
    cluster.faults.isolated.insert(old);
    let lost = cluster.send(old, put("a", "lost"));
    cluster.run(Duration::from_secs(4));
    let new = cluster.leader().expect("the others elect a leader");
    assert_ne!(new, old);
    cluster.put(new, "a", "2").unwrap();
    cluster.run(Duration::from_secs(8));
    let error = cluster.take_reply(lost).expect("a response arrives by the deadline").unwrap_err();
    assert!(error.to_string().starts_with("etcdserver: request timed out"), "{error}");
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.value(old, "a").as_deref(), Some("2"));
    assert_eq!(cluster.hashes().len(), 1);
}

#[test]
fn a_lagging_member_gets_a_second_snapshot_if_the_first_is_lost() {
    let mut cluster = TestCluster::new(3, |config| {
        config.snapshot_count = 10;
        config.catchup_entries = 5;
    });
    cluster.run(Duration::from_secs(4));
    let behind = cluster.follower();
    cluster.faults.isolated.insert(behind);
    let leader = cluster.leader().unwrap();
    for i in 0..100 {
        cluster.put(leader, &format!("k{i}"), "v").unwrap();
    }
    cluster.faults.isolated.clear();
    cluster.faults.failed_snapshots = 1;
    cluster.run(Duration::from_secs(5));
    assert_eq!(cluster.faults.failed_snapshots, 0);
    assert_eq!(cluster.value(behind, "k99").as_deref(), Some("v"));
    assert_eq!(cluster.hashes().len(), 1);
    cluster.restart(behind);
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.value(behind, "k3").as_deref(), Some("v"));
    assert_eq!(cluster.hashes().len(), 1);
}

#[test]
fn a_watcher_sees_writes_in_order() {
    let (mut cluster, id) = TestCluster::single(|_| {});
    cluster.put(id, "a", "0").unwrap();
    cluster.input(id, Input::WatchOpen { stream: 1 });
    let request = WatchCreateRequest { key: "a".into(), start_revision: 2, ..WatchCreateRequest::default() };
    cluster.input(id, Input::WatchCreate { stream: 1, caller: Caller::Anonymous, request });
    for i in 1..5 {
        cluster.put(id, "a", &i.to_string()).unwrap();
    }
    cluster.run(Duration::from_millis(100));
    let revisions: Vec<i64> = cluster
        .watch_responses
        .iter()
        .flat_map(|response| response.events.iter().map(|event| event.kv.mod_revision))
        .collect();
    assert_eq!(revisions, [2, 3, 4, 5, 6]);
}

#[test]
fn a_watcher_catches_up_without_time_passing() {
    let (mut cluster, id) = TestCluster::single(|_| {});
    // The watcher's keys are too many for the index to serve it.
    for i in 0..2_000 {
        cluster.put(id, &format!("a{i}"), "").unwrap();
    }
    let start_revision = cluster.member(id).node.status().revision + 1;
    // Several history windows contain no event for the watcher. Its only event comes last.
    for i in 0..5_000 {
        cluster.put(id, &format!("other{i}"), "").unwrap();
    }
    cluster.put(id, "a", "1").unwrap();
    cluster.run(Duration::from_millis(200));
    cluster.input(id, Input::WatchOpen { stream: 1 });
    let request =
        WatchCreateRequest { key: "a".into(), range_end: "b".into(), start_revision, ..Default::default() };
    cluster.input(id, Input::WatchCreate { stream: 1, caller: Caller::Anonymous, request });
    let now = cluster.now;
    let mut slices = 0;
    while cluster.member(id).is_due(now) {
        cluster.input(id, Input::Wakeup);
        slices += 1;
        assert!(slices < 20, "the catch-up never finishes");
    }
    assert!(slices >= 3, "one slice is bounded");
    assert_eq!(cluster.watch_responses.iter().map(|response| response.events.len()).sum::<usize>(), 1);
}

/// A snapshot records its position in memory, to be written by the next flush. That alone must not make a
/// flush due.
#[test]
fn an_idle_member_stays_idle_after_a_snapshot() {
    let mut cluster = TestCluster::new(1, |_| {});
    cluster.run(Duration::from_secs(1));
    let id = cluster.leader().unwrap();
    cluster.put(id, "a", "1").unwrap();
    cluster.run(Duration::from_secs(2));
    cluster.call(id, Request::Snapshot).unwrap();
    cluster.run(Duration::from_secs(2));
    let now = cluster.now;
    assert!(cluster.members[&id].node.next_wakeup().is_some_and(|wakeup| wakeup.at > now));
}

#[test]
fn lease_expiry_deletes_the_attached_keys() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.run(Duration::from_secs(4));
    let follower = cluster.follower();
    let ResponseBody::LeaseGrant { id, ttl } =
        cluster.call(follower, Request::LeaseGrant { id: 0, ttl: 3 }).unwrap()
    else {
        panic!()
    };
    assert_eq!(ttl, 3);
    let request = PutRequest { key: "l".into(), lease: id, ..PutRequest::default() };
    cluster.call(follower, Request::Put(request)).unwrap();
    cluster.run(Duration::from_secs(2));
    let renewed = cluster.call(follower, Request::LeaseKeepAlive { id }).unwrap();
    assert_eq!(renewed, ResponseBody::LeaseKeepAlive { id, ttl: 3 });
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.value(follower, "l").as_deref(), Some(""));
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.value(follower, "l"), None);
    let gone = cluster.call(follower, Request::LeaseKeepAlive { id }).unwrap();
    assert_eq!(gone, ResponseBody::LeaseKeepAlive { id, ttl: 0 });
}

#[test]
fn an_expiry_does_not_revoke_a_later_lease_with_the_same_id() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.run(Duration::from_secs(4));
    let leader = cluster.leader().unwrap();
    cluster.call(leader, Request::LeaseGrant { id: 7, ttl: 2 }).unwrap();
    cluster.run(Duration::from_millis(1_900));
    // Both requests are in the leader's log, uncommitted, when the first lease expires.
    let requests = [Request::LeaseRevoke { id: 7 }, Request::LeaseGrant { id: 7, ttl: 100 }];
    let ids = requests.map(|request| cluster.submit(leader, request));
    cluster.now = cluster.now + Duration::from_millis(300);
    cluster.input(leader, Input::Wakeup);
    cluster.deliver();
    cluster.run(Duration::from_secs(6));
    for id in ids {
        assert!(cluster.replies[&id].is_ok());
    }
    let left = cluster.call(leader, Request::LeaseTimeToLive { id: 7, keys: false }).unwrap();
    assert!(matches!(left, ResponseBody::LeaseTimeToLive { granted_ttl: 100, .. }), "{left:?}");
}

#[test]
fn a_learner_joins_is_promoted_and_replaces_the_first_member() {
    let mut cluster = TestCluster::new(1, |_| {});
    cluster.run(Duration::from_secs(6));
    let first = cluster.leader().unwrap();
    cluster.put(first, "a", "1").unwrap();
    let second = cluster.add_learner(first);
    cluster.run(Duration::from_secs(6));
    let range = RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() };
    let ResponseBody::Range(range) = cluster.call(second, Request::Range(range)).unwrap() else { panic!() };
    assert_eq!(range.kvs[0].value.as_ref(), b"1");
    // The learner forwards the request to the leader.
    cluster.call(second, Request::MemberPromote { id: second }).unwrap();
    cluster.put(second, "b", "2").unwrap();
    // The leader removes itself, after transferring leadership to the other member.
    cluster.call(first, Request::MemberRemove { id: first }).unwrap();
    assert!(cluster.members[&first].node.modes.is_removed());
    cluster.members.remove(&first);
    cluster.run(Duration::from_secs(4));
    assert_eq!(cluster.value(second, "b").as_deref(), Some("2"));
}

#[test]
fn a_full_store_rejects_writes_until_the_alarm_is_cleared() {
    let (mut cluster, id) = TestCluster::single(|config| config.quota_bytes = Some(20_000));
    let big = "x".repeat(1000);
    let error =
        (0..100).find_map(|i| cluster.put(id, &format!("k{i}"), &big).err()).expect("the store fills up");
    assert_eq!(error, Error::NoSpace);
    assert_eq!(cluster.put(id, "small", ""), Err(Error::NoSpace));
    let alarm = |action, alarm| Request::Alarm(AlarmRequest { action, member_id: MemberId::NONE, alarm });
    let ResponseBody::Alarm { alarms } = cluster.call(id, alarm(AlarmAction::Get, None)).unwrap() else {
        panic!()
    };
    assert_eq!(alarms.len(), 1);
    let delete = crate::api::DeleteRangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..crate::api::DeleteRangeRequest::default()
    };
    cluster.call(id, Request::DeleteRange(delete)).unwrap();
    let revision = cluster.members[&id].node.status().revision;
    cluster.call(id, Request::Compact { revision, physical: true }).unwrap();
    let clear = Request::Alarm(AlarmRequest {
        action: AlarmAction::Deactivate,
        member_id: id,
        alarm: Some(AlarmKind::NoSpace),
    });
    cluster.call(id, clear).unwrap();
    cluster.put(id, "small", "").unwrap();
}

#[test]
fn move_leader_transfers_leadership() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.run(Duration::from_secs(4));
    let (old, target) = (cluster.leader().unwrap(), cluster.follower());
    assert_eq!(cluster.call(target, Request::MoveLeader { target }), Err(Error::NotLeader));
    assert_eq!(
        cluster.call(old, Request::MoveLeader { target: MemberId(5) }),
        Err(Error::BadLeaderTransferee)
    );
    assert_eq!(cluster.call(old, Request::MoveLeader { target }), Ok(ResponseBody::MoveLeader));
    assert_eq!(cluster.leader(), Some(target));
}
