//! Raft's configuration always equals the membership in the replicated state.

use super::*;
use crate::backend::Table;
use crate::node::cluster_batch;
use crate::node::peer_message::PeerMessage;
use crate::state::Voters;

fn short_log(config: &mut Config) {
    (config.snapshot_count, config.catchup_entries, config.unflushed_bytes_max) = (10, 5, 10_000);
}

fn counts_the_members(cluster: &TestCluster, id: MemberId, voters: usize) -> bool {
    let node = &cluster.members[&id].node;
    let members = Voters::of(node.replica.state.cluster());
    members.voters.len() == voters && node.replica.consensus.has_voters(&members)
}

/// Makes the leader drop the entries that an isolated member needs.
fn trim_log(cluster: &mut TestCluster, leader: MemberId, behind: MemberId) {
    cluster.input(leader, Input::PeerUnreachable { peer: behind });
    for number in 0..40 {
        cluster.put(leader, "small", &number.to_string()).unwrap();
    }
    cluster.run(Duration::from_secs(2));
    cluster.messages.clear();
}

#[test]
fn a_queued_membership_change_is_not_applied_on_top_of_a_snapshot() {
    let (mut cluster, leader, slow) = TestCluster::settled(3, short_log);
    cluster.stall(slow, Task::Flush);
    for _ in 0..3 {
        cluster.put(leader, "large", &"x".repeat(20_000)).unwrap();
    }
    let learner = cluster.add_learner(leader);
    cluster.run(Duration::from_secs(6));
    assert_eq!(cluster.members[&slow].node.status().members.len(), 3, "the addition is still queued");
    cluster.faults.isolated.insert(slow);
    cluster.call(leader, Request::MemberPromote { id: learner }).unwrap();
    trim_log(&mut cluster, leader, slow);

    // The follower's response to a heartbeat makes the leader send a snapshot. The flush ends at the same time.
    cluster.faults.isolated.clear();
    cluster.now = cluster.now + Duration::from_millis(100);
    cluster.input(leader, Input::Wakeup);
    while cluster.messages.front().expect("the follower responds").0 != slow {
        cluster.deliver_next();
    }
    let now = cluster.now;
    let member = cluster.member(slow);
    member.stalled.clear();
    Arc::make_mut(&mut member.node.replica.config).unflushed_bytes_max = usize::MAX;
    std::mem::take(&mut member.delayed).into_iter().for_each(|done| member.node.handle(now, done));
    cluster.deliver();
    assert!(cluster.installed_snapshot(slow) && counts_the_members(&cluster, slow, 4));
    let added =
        |(at, event): &(MemberId, NodeEvent)| *at == slow && matches!(event, NodeEvent::MemberAdded { .. });
    assert!(!cluster.events.iter().any(added), "the snapshot supersedes the addition");
}

#[test]
fn stored_voters_that_contradict_the_membership_are_corrected() {
    let (mut cluster, _, follower) = TestCluster::settled(3, |_| {});
    cluster.run(Duration::from_secs(1));
    let mut wrong = cluster_batch(&crate::testing::membership(1), LogStart::default());
    wrong.changes.retain(|(table, key, _)| *table == Table::Meta && key == "voters");
    assert_eq!(wrong.changes.len(), 1);
    cluster.member(follower).backend.commit(&wrong).unwrap();
    cluster.restart(follower);
    assert!(counts_the_members(&cluster, follower, 3));
}

#[test]
fn wrong_voters_in_the_header_of_a_snapshot_are_corrected() {
    let (mut cluster, leader, behind) = TestCluster::settled(3, short_log);
    cluster.faults.isolated.insert(behind);
    trim_log(&mut cluster, leader, behind);
    cluster.faults.isolated.clear();
    cluster.faults.change_snapshot_header = Some(|header| {
        let Some(PeerMessage::Raft(mut message)) = PeerMessage::decode(&header) else { return header };
        let position = message.snapshot.as_mut().expect("the header has a position");
        position.voters = Voters { voters: vec![message.from, MemberId(77)], learners: vec![message.to] };
        PeerMessage::Raft(message).encode()
    });
    cluster.run(Duration::from_secs(1));
    assert!(cluster.installed_snapshot(behind) && counts_the_members(&cluster, behind, 3));
}

#[test]
fn a_lagging_member_checks_a_change_against_the_acknowledged_members() {
    let add = |port: u16, unix_seconds| Request::MemberAdd {
        peer_urls: vec![format!("http://127.0.0.1:{port}")],
        is_learner: true,
        unix_seconds,
    };
    let (mut cluster, leader, slow) = TestCluster::settled(3, |config| config.strict_reconfig = false);
    let call_unseen = |cluster: &mut TestCluster, request| {
        cluster.faults.isolated.insert(slow);
        let response = cluster.call(leader, request);
        cluster.messages.clear();
        cluster.faults.isolated.clear();
        response
    };
    let removal = |added: Result<ResponseBody, Error>| match added {
        Ok(ResponseBody::MemberAdd { member, .. }) => Request::MemberRemove { id: member.id },
        other => panic!("{other:?}"),
    };

    let remove = removal(call_unseen(&mut cluster, add(9000, 1)));
    cluster.call(slow, remove.clone()).unwrap();
    assert_eq!(cluster.call(slow, remove).err(), Some(Error::MemberNotFound));

    // The successors need the removed learner's URL, and then its place.
    let mut remove = removal(cluster.call(slow, add(9000, 2)));
    for successor in [add(9000, 3), add(9001, 4)] {
        call_unseen(&mut cluster, remove).unwrap();
        remove = removal(cluster.call(slow, successor));
    }
    assert_eq!(cluster.call(slow, add(9001, 5)).err(), Some(Error::PeerUrlExists));
    assert_eq!(cluster.call(slow, add(9002, 6)).err(), Some(Error::TooManyLearners));
}

#[test]
fn the_second_voter_is_flushed_at_once() {
    let mut cluster = TestCluster::new(1, |_| {});
    cluster.run(Duration::from_secs(6));
    let leader = cluster.leader().unwrap();
    let peer_urls = vec!["http://127.0.0.1:9000".to_owned()];
    cluster.call(leader, Request::MemberAdd { peer_urls, is_learner: false, unix_seconds: 1 }).unwrap();
    cluster.step(Duration::from_millis(10));
    let node = &cluster.members[&leader].node;
    assert_eq!(node.upkeep.flusher.flushed(), node.replica.applied());
}
