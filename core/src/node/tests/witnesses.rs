//! The reads of a follower that is a quorum together with its leader.

use super::*;

/// Returns the number of messages that a get at `member` takes.
fn messages_of_get(cluster: &mut TestCluster, member: MemberId) -> usize {
    let request = cluster.submit(member, get("a"));
    let messages = std::iter::from_fn(|| cluster.deliver_next().then_some(())).count();
    assert!(matches!(cluster.take_reply(request), Some(Ok(_))));
    messages
}

#[test]
fn only_the_first_read_of_each_boot_needs_a_round() {
    let (mut cluster, _, follower) = TestCluster::settled(3, |_| {});
    for _ in 0..2 {
        cluster.restart(follower);
        cluster.run(Duration::from_secs(1));
        assert_eq!([(); 3].map(|()| messages_of_get(&mut cluster, follower)), [6, 2, 2]);
    }
}

#[test]
fn a_leader_without_a_quorum_confirms_no_read_of_its_last_peer() {
    let (five, first_leader, voter) = TestCluster::settled(5, |_| {});
    let (mut three, second_leader, _) = TestCluster::settled(3, |_| {});
    let learner = three.add_learner(second_leader);
    for (mut cluster, leader, reader) in [(five, first_leader, voter), (three, second_leader, learner)] {
        cluster.run(Duration::from_secs(1));
        // A learner serves only its own reads.
        let mut read = |is_cut: bool| {
            let majority = cluster.others(leader).into_iter().filter(|id| is_cut && *id != reader);
            cluster.faults.isolated.extend(majority);
            let request = cluster.enqueue(reader, Caller::Internal, get("a"), None);
            cluster.drain(reader);
            cluster.deliver();
            cluster.take_reply(request).map(|reply| reply.is_ok())
        };
        assert_eq!([false, false, true].map(&mut read), [Some(true), Some(true), None]);
    }
}
