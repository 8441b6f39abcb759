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
