//! The messages that replicate a write.

use super::*;
use crate::node::may_overtake;

fn put() -> Request {
    Request::Put(PutRequest { key: "key".into(), ..PutRequest::default() })
}

#[test]
fn a_write_takes_three_messages_per_follower_and_its_appends_stay_in_order() {
    let (mut cluster, leader, _) = TestCluster::settled(3, |_| {});
    let id = cluster.submit(leader, put());
    let mut sent = 0;
    while let Some((from, _, message)) = cluster.messages.front() {
        assert_eq!(may_overtake(message), *from != leader);
        sent += 1;
        cluster.deliver_next();
    }
    assert!(cluster.take_reply(id).unwrap().is_ok());
    assert_eq!(sent, 6, "the append, its acknowledgement and the commit");
}

#[test]
fn a_lost_acknowledgement_is_repeated_after_a_heartbeat() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    cluster.submit(leader, put());
    while let Some((from, to, message)) = cluster.messages.pop_front() {
        if from != follower {
            cluster.input(to, Input::Peer { from, message });
        }
    }
    let lag = |cluster: &mut TestCluster| {
        let raft = &cluster.member(leader).node.replica.consensus;
        raft.last() - raft.matched(follower)
    };
    assert_eq!(lag(&mut cluster), 1);
    cluster.run(Duration::from_millis(200));
    assert_eq!(lag(&mut cluster), 0);
}

fn large_put() -> Request {
    Request::Put(PutRequest { key: "key".into(), value: vec![0; 1 << 20].into(), ..PutRequest::default() })
}

fn has_caught_up(cluster: &mut TestCluster, leader: MemberId, follower: MemberId) -> bool {
    let raft = &cluster.member(leader).node.replica.consensus;
    raft.last() == raft.matched(follower)
}

#[test]
fn a_member_that_is_far_behind_gets_its_backlog_in_parts() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    cluster.faults.isolated.insert(follower);
    for _ in 0..60 {
        cluster.call(leader, large_put()).unwrap();
    }
    cluster.faults.isolated.clear();
    cluster.submit(leader, put());
    while cluster.deliver_next() {
        let in_flight: usize = cluster.messages.iter().map(|(_, _, message)| message.len()).sum();
        assert!(in_flight < 34 << 20, "{in_flight} bytes are in flight");
    }
    assert!(has_caught_up(&mut cluster, leader, follower));
}

#[test]
fn a_heartbeat_finds_the_lost_appends_of_a_window_that_has_shrunk() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    cluster.stall(follower, Task::Append);
    cluster.call(leader, put()).unwrap();
    cluster.faults.cut.insert((leader, follower));
    for number in 0..280 {
        cluster.call(leader, if number < 260 { put() } else { large_put() }).unwrap();
    }
    cluster.resume(follower);
    cluster.deliver();
    cluster.faults.cut.clear();
    cluster.run(Duration::from_millis(200));
    assert!(has_caught_up(&mut cluster, leader, follower));
}
