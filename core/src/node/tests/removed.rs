//! Member removal.

use std::sync::Arc;

use super::*;
use crate::api::DeleteRangeRequest;
use crate::feature::Feature;
use crate::node::condition::Standing;
use crate::node::raft_types::RaftMessage;

#[test]
fn a_member_completes_its_own_removal_request_when_a_peer_reports_the_removal() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.run(Duration::from_secs(6));
    let leader = cluster.leader().unwrap();
    let follower = cluster.follower();
    // The follower is isolated, so it can neither send its proposal nor learn of the removal from the log.
    cluster.faults.isolated.insert(follower);
    let waiting = cluster.send(follower, Request::MemberRemove { id: follower });
    let other = cluster.send(follower, put("a", "1"));
    cluster.call(leader, Request::MemberRemove { id: follower }).unwrap();
    assert!(!cluster.replies.contains_key(&waiting));

    cluster.input(follower, Input::Removed);
    cluster.input(follower, Input::Removed);
    let response = cluster.take_reply(waiting).expect("the response is immediate").unwrap();
    let ResponseBody::Members { members } = response else { panic!("{response:?}") };
    assert_eq!(members.len(), 2);
    assert!(members.iter().all(|member| member.id != follower));
    assert!(cluster.members[&follower].node.modes.is_removed());
    let reports = cluster.events.iter().filter(|event| **event == (follower, NodeEvent::RemovedSelf));
    assert_eq!(reports.count(), 1, "the removal is reported once");
    // The outcome of the other request is unknown.
    assert!(!cluster.replies.contains_key(&other));
}

/// Simulator seeds 101415 and 101976 (60 s runs).
#[test]
fn the_last_member_elects_itself_after_a_restart() {
    let mut cluster = TestCluster::new(2, |_| {});
    cluster.run(Duration::from_secs(6));
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.call(leader, Request::MemberRemove { id: follower }).unwrap();
    cluster.members.remove(&follower);
    // The removal has not been flushed yet.
    cluster.restart(leader);
    cluster.run(Duration::from_secs(4));
    assert_eq!(cluster.leader(), Some(leader), "no other vote is needed");
    cluster.put(leader, "a", "1").unwrap();
}

/// Simulator seed 300931 (60 s run).
#[test]
fn the_last_member_elects_itself_after_a_restart_before_applying_the_removal() {
    let mut cluster = TestCluster::new(2, |config| config.apply_rows_max = 10);
    cluster.run(Duration::from_secs(6));
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    for i in 0..50 {
        cluster.put(leader, &format!("k/{i:02}"), "v").unwrap();
    }
    // Another thread deletes the keys, and the process exits before that thread finishes.
    cluster.stall(leader, Task::Background);
    let (key, range_end) = ("k/".into(), "k0".into());
    cluster.send(leader, Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }));
    let removal = cluster.send(leader, Request::MemberRemove { id: follower });
    cluster.run(Duration::from_secs(2));
    assert!(!cluster.replies.contains_key(&removal), "the removal waits for the deletion");

    cluster.members.remove(&follower);
    cluster.restart(leader);
    cluster.run(Duration::from_secs(4));
    assert_eq!(cluster.leader(), Some(leader), "no other vote is needed");
}

/// Simulator seed 701491 (60 s run): the remaining member's log failed before the commit index of the removal
/// was durable, and the removed member had already stopped.
#[test]
fn a_member_learns_of_its_removal_only_when_its_only_peer_has_persisted_the_commit() {
    let mut cluster = TestCluster::new(2, |_| {});
    cluster.run(Duration::from_secs(6));
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.submit(leader, Request::MemberRemove { id: follower });
    cluster.stall(leader, Task::Append);
    cluster.deliver();
    let raft = &cluster.members[&leader].node.replica.consensus;
    assert_eq!(raft.committed(), raft.last());
    assert!(!cluster.members[&follower].node.modes.is_removed());
    cluster.resume(leader);
    cluster.deliver();
    assert!(cluster.members[&follower].node.modes.is_removed());
}

/// Simulator seed 1006779 (60 s run): the operator shut down the removed member, and the other member lost
/// the commit index in a crash.
#[test]
fn a_removal_is_reported_only_when_its_commit_is_durable() {
    let mut cluster = TestCluster::new(2, |_| {});
    let (leader, follower) = removed_leader(&mut cluster);
    let reported = |cluster: &TestCluster| {
        let listed = cluster.members[&follower].node.status().removed_members.contains(&leader);
        // The removal is the only request.
        (listed, !cluster.replies.is_empty())
    };
    cluster.stall(follower, Task::Append);
    cluster.run(Duration::from_millis(300));
    assert_eq!(reported(&cluster), (false, false));
    cluster.resume(follower);
    assert_eq!(reported(&cluster), (true, true));
}

/// Simulator seed 1009056 (60 s run): a learner rejected the removed leader, which then stopped before the
/// other voter knew of the removal.
#[test]
fn a_learner_notifies_the_last_voter_that_the_removal_of_their_leader_is_committed() {
    for restarts in [false, true] {
        let (mut cluster, leader, follower) = TestCluster::settled(2, |_| {});
        let learner = cluster.add_learner(leader);
        cluster.run(Duration::from_secs(3));
        cluster.submit(follower, Request::MemberRemove { id: leader });
        while !cluster.members[&leader].node.modes.is_removed() {
            assert!(cluster.deliver_next(), "the leader is eventually removed");
        }
        cluster.faults.isolated.insert(follower);
        cluster.run(Duration::from_secs(3));
        cluster.members.remove(&leader);
        if restarts {
            cluster.restart(learner);
            cluster.restart(follower);
        }
        let knows = |id| cluster.members[&id].node.status().removed_members.contains(&leader);
        assert_eq!((knows(learner), knows(follower)), (true, false));
        cluster.faults.isolated.clear();
        cluster.run(Duration::from_secs(3));
        assert_eq!(cluster.leader(), Some(follower));
    }
}

/// The last voter led for a moment, without learning of the removal. The learner still regards it as the leader.
#[test]
fn a_learner_notifies_a_last_voter_that_no_longer_leads() {
    let (mut cluster, leader, follower) = TestCluster::settled(2, |_| {});
    let learner = cluster.add_learner(leader);
    cluster.run(Duration::from_secs(3));
    cluster.submit(follower, Request::MemberRemove { id: leader });
    while !cluster.members[&leader].node.modes.is_removed() {
        assert!(cluster.deliver_next(), "the leader is eventually removed");
    }
    cluster.faults.isolated.insert(follower);
    cluster.run(Duration::from_secs(3));
    cluster.members.remove(&leader);
    let node = &mut cluster.member(learner).node;
    node.replica.consensus.step(RaftMessage::commit_notice(
        follower,
        learner,
        node.replica.term.next(),
        node.replica.state.applied(),
    ));
    cluster.input(learner, Input::Wakeup);
    assert_eq!(cluster.members[&learner].node.status().leader, follower);
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(6));
    assert_eq!(cluster.leader(), Some(follower));
}

/// Makes the leader of two voters apply its own removal, without notifying the follower of the commit.
/// Returns the leader and the follower.
fn removed_leader(cluster: &mut TestCluster) -> (MemberId, MemberId) {
    cluster.run(Duration::from_secs(6));
    let follower = cluster.follower();
    let leader = *cluster.members.keys().find(|id| **id != follower).expect("there are two");
    cluster.submit(follower, Request::MemberRemove { id: leader });
    while !cluster.members[&leader].node.modes.is_removed() {
        assert!(cluster.deliver_next(), "the leader is eventually removed");
    }
    cluster.messages.clear();
    assert!(!cluster.members[&follower].node.status().removed_members.contains(&leader));
    assert!(!cluster.has_stopped(leader), "the follower may need the leader's vote");
    (leader, follower)
}

impl TestCluster {
    fn has_stopped(&self, id: MemberId) -> bool {
        self.events.contains(&(id, NodeEvent::RemovedSelf))
    }
}

#[test]
fn a_leader_that_removed_itself_keeps_announcing_the_commit_until_the_follower_knows() {
    let mut cluster = TestCluster::new(2, |_| {});
    let (leader, follower) = removed_leader(&mut cluster);
    cluster.run(Duration::from_millis(300));
    assert!(cluster.members[&follower].node.status().removed_members.contains(&leader));
    cluster.input(leader, Input::Removed);
    assert!(cluster.has_stopped(leader));
    cluster.members.remove(&leader);
    cluster.run(Duration::from_secs(4));
    cluster.put(follower, "a", "1").unwrap();
}

/// Simulator seeds 105441 and 106643 (60 s runs).
#[test]
fn a_leader_that_removed_itself_keeps_voting_until_the_follower_knows() {
    let mut cluster = TestCluster::new(2, |_| {});
    let (leader, follower) = removed_leader(&mut cluster);
    // The isolation lasts long enough for the follower to campaign.
    cluster.faults.isolated.insert(leader);
    cluster.run(Duration::from_secs(10));
    assert!(!cluster.has_stopped(leader));
    cluster.faults.isolated.clear();
    for _ in 0..400 {
        cluster.run(Duration::from_millis(10));
        if cluster.has_stopped(leader) {
            cluster.members.remove(&leader);
            break;
        }
    }
    assert!(cluster.members[&follower].node.status().removed_members.contains(&leader));
    cluster.run(Duration::from_secs(4));
    cluster.put(follower, "a", "1").unwrap();
}

/// The follower ignores the votes and appends of an earlier term.
#[test]
fn a_leader_that_removed_itself_and_restarted_notifies_a_follower_in_a_later_term() {
    let mut cluster = TestCluster::new(2, |_| {});
    let (leader, follower) = removed_leader(&mut cluster);
    cluster.faults.isolated.insert(leader);
    cluster.restart(leader);
    let node = &mut cluster.member(follower).node;
    node.replica.consensus.step(RaftMessage::vote_refusal(leader, follower, node.replica.term.next()));
    cluster.input(follower, Input::Wakeup);
    cluster.run(Duration::from_secs(3));
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(6));
    assert_eq!(cluster.leader(), Some(follower));
}

#[test]
fn a_leader_that_removed_itself_does_not_wait_forever() {
    let mut cluster = TestCluster::new(2, |_| {});
    let (leader, follower) = removed_leader(&mut cluster);
    cluster.members.remove(&follower);
    cluster.run(Duration::from_secs(59));
    assert!(!cluster.has_stopped(leader));
    cluster.run(Duration::from_secs(2));
    assert!(cluster.has_stopped(leader));
}

#[test]
fn a_member_that_is_removed_during_a_failover_does_not_campaign() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    cluster.run(Duration::from_secs(6));
    cluster.stall(follower, Task::Append);
    cluster.call(leader, Request::MemberRemove { id: follower }).unwrap();
    cluster.faults.isolated.insert(follower);
    cluster.input(follower, Input::PeerLost { peer: leader });
    cluster.resume(follower);
    assert!(cluster.members[&follower].node.modes.is_removed());
    cluster.run(Duration::from_millis(300));
    assert_eq!(cluster.members[&follower].node.status().role, Role::Follower);
}

/// The other voter was elected with the removed member's vote, and has not committed anything yet.
#[test]
fn a_removed_member_stays_until_the_new_leader_knows_of_the_removal() {
    let (mut cluster, removed, other) = TestCluster::settled(2, |_| {});
    cluster.run(Duration::from_secs(6));
    let last = cluster.members[&removed].node.status().last;
    cluster.submit(other, Request::MemberRemove { id: removed });
    while cluster.members[&removed].node.status().last == last {
        assert!(cluster.deliver_next());
    }
    // The leader commits its removal, but cannot apply it or announce the commit.
    cluster.stall(removed, Task::Append);
    cluster.deliver();
    let node = &mut cluster.member(removed).node;
    assert!(node.status().committed > last && !node.modes.is_removed());
    let heartbeat =
        RaftMessage::commit_notice(other, removed, node.replica.term.next(), node.replica.state.applied());
    node.replica.consensus.step(heartbeat);
    cluster.faults.isolated.insert(other);
    cluster.input(removed, Input::Wakeup);
    cluster.resume(removed);
    let status = cluster.members[&removed].node.status();
    assert!(status.condition.standing == Standing::Leaving && status.leader == other);
    assert!(!cluster.events.contains(&(removed, NodeEvent::RemovedSelf)));
}

/// Simulator seed 452171: the member exited with the advice to start a newer version.
#[test]
fn a_removed_member_stops_as_such_before_a_feature_that_it_lacks() {
    let (mut cluster, leader, older) = TestCluster::settled(3, |_| {});
    cluster.run(Duration::from_secs(6));
    for peer in cluster.ids().into_iter().filter(|peer| *peer != leader) {
        cluster.input(leader, Input::PeerAnnounced { peer, features: Feature::ALL.into() });
    }
    cluster.deliver();
    Arc::make_mut(&mut cluster.member(older).node.replica.config).features.remove(&Feature::Prefixes);
    let before = cluster.members[&older].node.status().last;
    cluster.submit(leader, Request::MemberRemove { id: older });
    cluster.submit(leader, Request::EnableFeature(Feature::Prefixes));
    cluster.messages.retain(|(_, to, _)| *to == older);
    cluster.faults.cut.insert((older, leader));
    cluster.deliver();
    let node = &mut cluster.member(older).node;
    let last = node.replica.last_position();
    assert_eq!(last.index, before + 2);
    node.replica.consensus.step(RaftMessage::commit_notice(leader, older, last.term, last));
    cluster.run(Duration::from_millis(100));
    let status = cluster.members[&older].node.status();
    assert_eq!((status.committed, status.applied), (last.index, before + 1));
    assert!(cluster.has_stopped(older));
}
