//! Operations that depend on the cluster's health: membership changes, and reads during an alarm.

use super::*;
use crate::node::peer_message::PeerMessage;

fn add(is_learner: bool) -> Request {
    Request::MemberAdd { peer_urls: vec!["http://127.0.0.1:9999".to_owned()], is_learner, unix_seconds: 1 }
}

#[test]
fn membership_changes_that_endanger_the_quorum_are_rejected() {
    let (mut cluster, leader, down) = TestCluster::settled(3, |_| {});
    let healthy = *cluster.members.keys().find(|id| ![leader, down].contains(id)).unwrap();
    cluster.faults.isolated.insert(down);
    for id in [leader, healthy] {
        cluster.input(id, Input::PeerUnreachable { peer: down });
    }
    for at in [leader, healthy] {
        for request in [
            add(false),
            add(true),
            Request::MemberRemove { id: leader },
            Request::MemberRemove { id: healthy },
        ] {
            assert_eq!(cluster.call(at, request.clone()), Err(Error::Unhealthy), "{request:?}");
        }
    }
    cluster.put(healthy, "a", "1").unwrap();
    // The unreachable member can be removed, and then other changes are allowed again.
    cluster.call(leader, Request::MemberRemove { id: down }).unwrap();
    cluster.members.remove(&down);
    cluster.call(leader, add(true)).unwrap();
    cluster.call(leader, Request::MemberRemove { id: healthy }).unwrap();
    cluster.put(leader, "a", "2").unwrap();
}

#[test]
fn a_member_is_added_if_the_healthy_voters_are_a_quorum_of_the_larger_cluster() {
    for (size, down, is_allowed) in [(4, 1, true), (5, 1, true), (5, 2, false), (6, 2, true)] {
        for is_learner in [false, true] {
            let (mut cluster, leader, _) = TestCluster::settled(size, |_| {});
            for peer in cluster.others(leader).into_iter().take(down) {
                cluster.faults.isolated.insert(peer);
                cluster.input(leader, Input::PeerUnreachable { peer });
            }
            let expected = if is_allowed { Ok(()) } else { Err(Error::Unhealthy) };
            assert_eq!(cluster.call(leader, add(is_learner)).map(drop), expected, "{down} of {size} down");
            // The new member has not started.
            cluster.put(leader, "a", "1").unwrap();
        }
    }
}

#[test]
fn a_corruption_alarm_blocks_writes_but_not_reads() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    let (action, alarm) = (AlarmAction::Activate, Some(AlarmKind::Corrupt));
    cluster.call(leader, Request::Alarm(AlarmRequest { action, member_id: follower, alarm })).unwrap();
    for id in [leader, follower] {
        assert_eq!(cluster.value(id, "a").as_deref(), Some("0"));
        let range = RangeRequest { key: "a".into(), ..RangeRequest::default() };
        for serializable in [false, true] {
            let success = vec![RequestOp::Range(RangeRequest { serializable, ..range.clone() })];
            let txn = TxnRequest { success, ..TxnRequest::default() };
            assert!(cluster.call(id, Request::Txn(txn)).is_ok());
        }
        assert_eq!(cluster.put(id, "a", "1"), Err(Error::Corrupt));
    }
}

#[test]
fn the_status_reports_a_lost_leader_for_one_more_election_timeout() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    cluster.faults.isolated.insert(leader);
    cluster.member(follower).node.replica.consensus.campaign();
    cluster.input(follower, Input::Wakeup);
    let status = |cluster: &TestCluster| cluster.members[&follower].node.status().leader;
    assert_eq!((cluster.members[&follower].node.replica.leader, status(&cluster)), (MemberId::NONE, leader));
    cluster.faults.isolated.extend(cluster.others(follower));
    cluster.run(Duration::from_millis(900));
    assert_eq!(status(&cluster), leader);
    cluster.run(Duration::from_millis(200));
    assert_eq!(status(&cluster), MemberId::NONE, "no new leader was elected");
}

#[test]
fn no_quota_is_shown_as_minus_one() {
    let (mut cluster, leader, _) = TestCluster::settled(2, |config| config.quota_bytes = None);
    assert_eq!(cluster.members[&leader].node.status().quota_bytes, -1);
    let Ok(ResponseBody::Status(status)) = cluster.call(leader, Request::Status) else { panic!() };
    assert_eq!(status.db_size_quota, -1);
}

#[test]
fn an_unconfirmed_read_is_counted_as_failed() {
    let (mut cluster, _, follower) = TestCluster::settled(3, |_| {});
    cluster.faults.isolated.insert(follower);
    let id = cluster.send(follower, get("a"));
    cluster.run(Duration::from_secs(8));
    assert!(cluster.take_reply(id).expect("the request timed out").is_err());
    assert!(cluster.events.contains(&(follower, NodeEvent::ReadIndexFailed)));
}

/// Returns a cluster of three in which `break_member` has been applied to a follower, with the leader, the healthy follower
/// and the broken one. The broken member stays connected.
fn with_broken_follower(
    break_member: fn(&mut TestCluster, MemberId),
) -> (TestCluster, MemberId, MemberId, MemberId) {
    let (mut cluster, leader, broken) = TestCluster::settled(3, |_| {});
    let healthy = cluster.others(leader).into_iter().find(|id| *id != broken).unwrap();
    break_member(&mut cluster, broken);
    cluster.put(leader, "a", "1").unwrap();
    cluster.run(Duration::from_secs(6));
    (cluster, leader, healthy, broken)
}

/// Restarts a member with a damaged entry whose repair never finishes.
fn start_endless_repair(cluster: &mut TestCluster, id: MemberId) {
    cluster.faults.drop_messages = Some(|message| {
        matches!(
            PeerMessage::decode(message),
            Some(PeerMessage::RepairReply { .. } | PeerMessage::RepairOffer { .. })
        )
    });
    let mut log = cluster.member(id).log.clone();
    log.corrupt(log.entries.last().unwrap().index);
    cluster.start(id, log, cluster.initial_backend());
}

fn hang_log(cluster: &mut TestCluster, id: MemberId) {
    cluster.stall(id, Task::Append);
}

/// The members are not introduced, so they send no reports.
#[test]
fn a_connected_member_that_cannot_vote_or_persist_is_not_healthy() {
    for break_member in [start_endless_repair, hang_log] {
        let (mut cluster, leader, healthy, broken) = with_broken_follower(break_member);
        for at in [leader, healthy] {
            let removals = [leader, healthy].map(|id| Request::MemberRemove { id });
            for request in removals.into_iter().chain([add(false), add(true)]) {
                assert_eq!(cluster.call(at, request.clone()), Err(Error::Unhealthy), "{request:?}");
            }
        }
        assert_eq!(cluster.call(leader, Request::MoveLeader { target: broken }), Err(Error::Unhealthy));
        cluster.call(healthy, Request::MemberRemove { id: broken }).unwrap();
        cluster.put(leader, "a", "2").unwrap();
    }
}

#[test]
fn a_follower_does_not_count_a_member_under_repair_whatever_its_leader_checks() {
    let (mut cluster, leader, healthy, _) = with_broken_follower(start_endless_repair);
    Arc::make_mut(&mut cluster.member(leader).node.replica.config).strict_reconfig = false;
    assert_eq!(cluster.call(healthy, Request::MemberRemove { id: leader }), Err(Error::Unhealthy));
}

#[test]
fn a_new_leader_waits_for_evidence_before_it_decides() {
    for is_late_member_back in [true, false] {
        let (mut cluster, old, new) = TestCluster::settled(3, |_| {});
        let late = cluster.others(old).into_iter().find(|id| *id != new).unwrap();
        cluster.faults.isolated.insert(late);
        cluster.call(old, Request::MoveLeader { target: new }).unwrap();
        let removal = cluster.send(new, Request::MemberRemove { id: old });
        assert_eq!(cluster.take_reply(removal), None);
        if is_late_member_back {
            cluster.faults.isolated.clear();
        }
        cluster.run(Duration::from_secs(2));
        let expected = if is_late_member_back { Ok(()) } else { Err(Error::Unhealthy) };
        assert_eq!(cluster.take_reply(removal).unwrap().map(drop), expected);
    }
}

#[test]
fn a_learner_that_caught_up_and_fell_silent_is_not_promoted() {
    let (mut cluster, leader, _) = TestCluster::settled(3, |_| {});
    let id = cluster.add_learner(leader);
    cluster.run(Duration::from_secs(2));
    cluster.faults.isolated.insert(id);
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.call(leader, Request::MemberPromote { id }), Err(Error::LearnerNotReady));
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_millis(200));
    cluster.call(leader, Request::MemberPromote { id }).unwrap();
}

#[test]
fn a_member_with_a_full_disk_is_not_relied_on_but_can_be_replaced() {
    let (mut cluster, leader, healthy, full) = with_broken_follower(|_, _| {});
    cluster.introduce();
    cluster.input(full, Input::DatabaseSpace { has_reserve: false });
    cluster.deliver();
    for request in [add(false), Request::MemberRemove { id: healthy }, Request::MoveLeader { target: full }] {
        assert_eq!(cluster.call(leader, request.clone()), Err(Error::Unhealthy), "{request:?}");
    }
    cluster.call(leader, add(true)).unwrap();
    cluster.call(leader, Request::MemberRemove { id: full }).unwrap();
}
