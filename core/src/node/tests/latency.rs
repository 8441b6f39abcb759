//! Requests whose round trips take longer than their retry intervals.

use super::*;

/// Delivers the messages in flight after `delay`, but not the messages that they cause.
fn hop(cluster: &mut TestCluster, delay: Duration) {
    let in_flight = cluster.messages.len();
    cluster.now = cluster.now + delay;
    for id in cluster.ids() {
        cluster.input(id, Input::Wakeup);
    }
    for _ in 0..in_flight {
        cluster.deliver_next();
    }
}

#[test]
fn every_member_serves_requests_over_slow_links() {
    for delay in [150, 300, 400].map(Duration::from_millis) {
        let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
        cluster.call(leader, Request::LeaseGrant { id: 7, ttl: 600 }).unwrap();
        let time_to_live = Request::LeaseTimeToLive { id: 7, keys: true };
        for request in [put("a", "1"), get("a"), Request::LeaseKeepAlive { id: 7 }, time_to_live] {
            for member in [leader, follower] {
                let id = cluster.submit(member, request.clone());
                for _ in 0..8 {
                    hop(&mut cluster, delay);
                }
                let reply = cluster.take_reply(id);
                assert!(matches!(reply, Some(Ok(_))), "{request:?} with {delay:?}: {reply:?}");
            }
        }
        (0..8).for_each(|_| hop(&mut cluster, delay));
        assert!(
            cluster.members.values().all(|member| member.node.reads.next_deadline().is_none()),
            "the rounds end"
        );
    }
}

#[test]
fn a_late_response_confirms_no_newer_read() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    let older = cluster.submit(follower, get("a"));
    let mut late = Vec::new();
    while let Some((from, to, message)) = cluster.messages.pop_front() {
        if to == follower {
            late.push(Input::Peer { from, message });
        } else {
            cluster.input(to, Input::Peer { from, message });
        }
    }
    cluster.faults.isolated.insert(follower);
    cluster.put(leader, "a", "1").unwrap();
    let newer = cluster.submit(follower, get("a"));
    cluster.run(Duration::from_millis(600));
    late.into_iter().for_each(|input| cluster.input(follower, input));
    assert!(matches!(cluster.take_reply(older), Some(Ok(_))));
    assert_eq!(cluster.take_reply(newer), None);
}
