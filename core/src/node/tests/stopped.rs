//! Voters that have stopped serving in a transition.

use super::transition::{FINISH, configured, encode};
use super::*;
use crate::command::{Command, CommandId, MemberChange, Op};
use crate::node::peer_message::PeerMessage;
use crate::types::Member;
use crate::wal::EntryKind;

const SECOND: Duration = Duration::from_secs(1);

/// Returns a cluster that keeps few entries, its leader and its followers.
fn start() -> (TestCluster, [MemberId; 3]) {
    let (mut cluster, leader, _) = configured(true, |config| {
        (config.etcd_encoder, config.catchup_entries, config.snapshot_count) = (encode, 2, 2);
    });
    cluster.introduce();
    let others = cluster.others(leader);
    (cluster, [leader, others[0], others[1]])
}

fn stop(cluster: &mut TestCluster, id: MemberId) {
    cluster.input(id, Input::Diverged { reason: "a reason".to_owned() });
    cluster.deliver();
}

fn write(cluster: &mut TestCluster, leader: MemberId) {
    for _ in 0..20 {
        cluster.put(leader, "a", "1").unwrap();
        cluster.run(SECOND);
    }
}

fn has_event(cluster: &TestCluster, id: MemberId, matches: fn(&NodeEvent) -> bool) -> bool {
    cluster.events.iter().any(|(at, event)| *at == id && matches(event))
}

fn has_led(cluster: &TestCluster, id: MemberId) -> bool {
    has_event(cluster, id, |event| matches!(event, NodeEvent::BecameLeader { .. }))
}

#[test]
fn a_stopped_member_refuses_all_but_the_status() {
    let (mut cluster, [leader, stopped, _]) = start();
    cluster.faults.isolated.insert(stopped);
    let pending = cluster.send(stopped, get("a"));
    stop(&mut cluster, stopped);
    assert_eq!(cluster.take_reply(pending), Some(Err(Error::Stopped)));
    cluster.faults.isolated.clear();
    cluster.run(SECOND);

    let named = Error::Diverged("a reason".to_owned());
    assert_eq!(cluster.call(stopped, get("a")), Err(named.clone()));
    assert_eq!(cluster.call(stopped, put("a", "1")), Err(Error::NotSupportedForLearner));
    for request in [Request::Snapshot, Request::HashKv { revision: 0 }, Request::LeaseKeepAlive { id: 1 }] {
        assert_eq!(cluster.call_as(stopped, &Caller::Internal, request), Err(named.clone()));
    }
    let Ok(ResponseBody::Status(status)) = cluster.call(stopped, Request::Status) else { panic!() };
    assert_eq!(status.errors, [named.to_string()]);
    assert_eq!(cluster.call(leader, Request::MoveLeader { target: stopped }), Err(Error::Unhealthy));
    let refusal = cluster.call(leader, FINISH).unwrap_err().to_string();
    assert!(refusal.contains("has stopped serving"), "{refusal}");
}

#[test]
fn a_stopped_voter_passes_its_log_on_and_hands_over() {
    let (mut cluster, [leader, stopped, other]) = start();
    stop(&mut cluster, stopped);
    cluster.faults.isolated.insert(other);
    write(&mut cluster, leader);
    let (revision, log) = (cluster.member(leader).node.status().revision, &cluster.member(stopped).log);
    assert!(
        log.released.0 + 20 < log.start.index.0 + log.entries.len() as u64,
        "a restart keeps the entries"
    );

    cluster.members.remove(&leader);
    cluster.faults.isolated.clear();
    cluster.run(4 * SECOND);
    assert_eq!(cluster.leader(), Some(other));
    assert_eq!(cluster.member(other).node.status().revision, revision);
    assert!(!cluster.installed_snapshot(other));
}

#[test]
fn a_stopped_voter_lets_the_others_win() {
    for turn in [1, 2] {
        let (mut cluster, ids) = start();
        stop(&mut cluster, ids[turn]);
        cluster.members.remove(&ids[0]);
        cluster.events.clear();
        cluster.run(4 * SECOND);
        assert_eq!(cluster.leader(), Some(ids[3 - turn]));
        assert!(!has_led(&cluster, ids[turn]));
    }
}

/// A leader of etcd that shuts down may choose a stopped member.
#[test]
fn a_stopped_voter_passes_a_transfer_on_to_the_third_member() {
    for turn in [1, 2] {
        let (mut cluster, ids) = start();
        stop(&mut cluster, ids[turn]);
        cluster.run(SECOND);
        cluster.member(ids[0]).node.replica.consensus.transfer_leader(ids[turn]);
        cluster.run(SECOND / 2);
        assert_eq!(cluster.leader(), Some(ids[3 - turn]));
    }
}

#[test]
fn a_leader_that_stops_hands_over_to_the_member_that_serves() {
    for turn in [1, 2] {
        let (mut cluster, ids) = start();
        stop(&mut cluster, ids[turn]);
        stop(&mut cluster, ids[0]);
        cluster.events.clear();
        cluster.run(SECOND / 2);
        assert_eq!(cluster.leader(), Some(ids[3 - turn]));
        assert!(!has_led(&cluster, ids[turn]));
    }
}

#[test]
fn a_stopped_leader_neither_sends_nor_acts_on_its_state() {
    let (mut cluster, [leader, stopped, behind]) = start();
    cluster.faults.isolated.insert(behind);
    write(&mut cluster, leader);
    cluster.call(leader, Request::LeaseGrant { id: 1, ttl: 2 }).unwrap();
    stop(&mut cluster, stopped);
    stop(&mut cluster, leader);
    cluster.faults.isolated.clear();
    cluster.events.clear();
    let message = PeerMessage::RepairState { index: Index(1) }.encode();
    cluster.input(leader, Input::Peer { from: behind, message });
    let renewal = cluster.send(behind, Request::LeaseKeepAlive { id: 1 });
    cluster.run(10 * SECOND);

    assert_eq!(cluster.leader(), Some(leader));
    assert!(has_event(&cluster, leader, |event| matches!(event, NodeEvent::SnapshotWithheld { .. })));
    assert!(!has_event(&cluster, leader, |event| matches!(event, NodeEvent::SnapshotSending { .. })));
    assert_eq!(cluster.member(leader).node.status().leases, 1);
    assert_eq!(cluster.take_reply(renewal), Some(Err(Error::Timeout)));
}

#[test]
fn a_voter_counts_although_its_addition_was_skipped() {
    let (mut cluster, [leader, follower, _]) = start();
    stop(&mut cluster, follower);
    let add = |id| {
        let peer_urls = vec![format!("http://127.0.0.1:{id}")];
        MemberChange::Add(Member { id: MemberId(id), peer_urls, is_learner: true, ..Member::default() })
    };
    for change in [add(7), add(8), MemberChange::Promote(MemberId(9)), MemberChange::Promote(MemberId(8))] {
        let command = Command { id: CommandId::ETCD, caller: Caller::Internal, op: Op::Member(change) };
        let entry = encode(&command, 1, 7, None).unwrap();
        cluster.member(leader).node.replica.consensus.propose(EntryKind::ConfChange, &entry).unwrap();
        cluster.run(SECOND);
    }
    let voters = cluster.member(follower).node.replica.voters();
    assert!(voters.len() == 4 && voters.contains(&MemberId(8)), "{voters:?}");
}
