//! Requests that a follower forwards to the leader.

use super::*;

#[test]
fn a_forwarded_renewal_is_retried_after_a_lost_message() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    cluster.call(leader, Request::LeaseGrant { id: 7, ttl: 5 }).unwrap();
    // First the request is lost, then the response.
    for lost in [leader, follower] {
        let id = cluster.submit(follower, Request::LeaseKeepAlive { id: 7 });
        while let Some((from, to, message)) = cluster.messages.pop_front() {
            if to != lost {
                cluster.input(to, Input::Peer { from, message });
            }
        }
        cluster.run(Duration::from_secs(1));
        let response = cluster.take_reply(id).expect("the renewal is retried within a second").unwrap();
        assert_eq!(response, ResponseBody::LeaseKeepAlive { id: 7, ttl: 5 });
    }
}

/// The leader reads the keys of a large lease on another thread, and then sends the response to the follower.
#[test]
fn the_many_keys_of_a_lease_are_listed_through_a_follower() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |config| config.inline_rows_max = 2);
    cluster.call(leader, Request::LeaseGrant { id: 7, ttl: 60 }).unwrap();
    let names: Vec<Bytes> = ["a", "b", "c", "d", "e"].map(Bytes::from).into();
    for key in &names {
        let put = PutRequest { key: key.clone(), lease: 7, ..PutRequest::default() };
        cluster.call(leader, Request::Put(put)).unwrap();
    }
    let response = cluster.call(follower, Request::LeaseTimeToLive { id: 7, keys: true }).unwrap();
    let ResponseBody::LeaseTimeToLive { keys, .. } = response else { panic!("{response:?}") };
    assert_eq!(keys, names);
}

#[test]
fn a_forwarded_request_whose_leader_is_gone_fails_with_no_leader() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    cluster.call(leader, Request::LeaseGrant { id: 7, ttl: 60 }).unwrap();
    cluster.faults.isolated.insert(follower);
    for request in [Request::LeaseKeepAlive { id: 7 }, Request::LeaseTimeToLive { id: 7, keys: false }] {
        assert_eq!(cluster.call(follower, request), Err(Error::NoLeader));
    }
}
