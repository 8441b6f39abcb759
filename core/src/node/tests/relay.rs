//! Partial partitions, and requests that are lost on the way to the leader.

use super::*;
use crate::node::peer_message::PeerMessage;

const SECOND: Duration = Duration::from_secs(1);

/// Returns a settled cluster whose members can relay, its leader and its followers.
fn relaying(size: usize, configure: fn(&mut Config)) -> (TestCluster, MemberId, Vec<MemberId>) {
    let (mut cluster, leader, _) = TestCluster::settled(size, configure);
    cluster.introduce();
    cluster.run(3 * SECOND);
    cluster.events.clear();
    let followers = cluster.others(leader);
    (cluster, leader, followers)
}

fn cut(cluster: &mut TestCluster, one: MemberId, other: MemberId) {
    cluster.faults.cut.extend([(one, other), (other, one)]);
}

fn relay(cluster: &TestCluster, from: MemberId, to: MemberId) -> Option<MemberId> {
    cluster.members[&from].node.status().relays.get(&to).copied()
}

fn has_lost_leader(cluster: &TestCluster) -> bool {
    cluster.events.iter().any(|(_, event)| matches!(event, NodeEvent::LeaderLost { .. }))
}

#[test]
fn requests_survive_a_silent_link_in_either_direction_without_an_election() {
    for (to_leader, from_leader) in [(true, true), (true, false), (false, true)] {
        let (mut cluster, leader, followers) = relaying(3, |_| {});
        let (follower, third) = (followers[0], followers[1]);
        cluster.call(follower, Request::LeaseGrant { id: 7, ttl: 5 }).unwrap();
        cluster.faults.cut.extend(to_leader.then_some((follower, leader)));
        cluster.faults.cut.extend(from_leader.then_some((leader, follower)));
        let requests = [put("a", "1"), get("a"), Request::LeaseKeepAlive { id: 7 }];
        let requests = requests.map(|request| cluster.send(follower, request));
        cluster.run(SECOND * 11 / 10);
        for request in requests {
            assert!(
                matches!(cluster.take_reply(request), Some(Ok(_))),
                "{to_leader} {from_leader} {request}"
            );
        }
        assert_eq!(relay(&cluster, follower, leader), to_leader.then_some(third));
        assert_eq!(relay(&cluster, leader, follower), from_leader.then_some(third));
        assert_eq!(cluster.members[&leader].node.status().revision, 3, "the put is applied once");

        cluster.faults.cut.clear();
        cluster.run(SECOND / 2);
        assert!(relay(&cluster, follower, leader).or(relay(&cluster, leader, follower)).is_some());
        cluster.run(SECOND);
        assert_eq!((relay(&cluster, follower, leader), relay(&cluster, leader, follower)), (None, None));
        assert!(!has_lost_leader(&cluster));
    }
}

#[test]
fn a_leader_that_reaches_one_follower_keeps_its_quorum() {
    let (mut cluster, leader, followers) = relaying(5, |_| {});
    let spokes = cluster.others(followers[0]);
    for &one in &spokes {
        cluster.faults.cut.extend(spokes.iter().map(|other| (one, *other)));
    }
    cluster.run(5 * SECOND);
    for id in cluster.ids() {
        cluster.put(id, "a", "1").unwrap();
    }
    assert_eq!(cluster.leader(), Some(leader));
    assert!(!has_lost_leader(&cluster));
}

#[test]
fn a_failed_relay_is_replaced() {
    let (mut cluster, leader, followers) = relaying(5, |_| {});
    cut(&mut cluster, leader, followers[0]);
    cluster.run(SECOND);
    let first = relay(&cluster, followers[0], leader).unwrap();
    cluster.faults.isolated.insert(first);
    let request = cluster.send(followers[0], put("a", "1"));
    cluster.run(SECOND);
    assert!(matches!(cluster.take_reply(request), Some(Ok(_))));
    assert!(relay(&cluster, followers[0], leader).is_some_and(|second| second != first));
}

#[test]
fn a_member_that_starts_behind_a_broken_link_gets_a_snapshot_and_the_announcements() {
    let (mut cluster, leader, followers) =
        relaying(3, |config| (config.snapshot_count, config.catchup_entries) = (2, 1));
    let (follower, third) = (followers[0], followers[1]);
    cluster.faults.isolated.insert(follower);
    for value in 0..10 {
        cluster.put(leader, "a", &value.to_string()).unwrap();
    }
    cut(&mut cluster, leader, follower);
    cluster.restart(follower);
    cluster.faults.isolated.clear();
    cluster.input(follower, Input::PeerIntroduced { peer: third });
    cluster.input(follower, Input::PeerAnnounced { peer: third, features: Feature::ALL.into() });
    assert_eq!(cluster.value(follower, "a").as_deref(), Some("9"));
    assert!(cluster.installed_snapshot(follower));
    cluster.call(follower, Request::EnableFeature(Feature::V2)).unwrap();
}

#[test]
fn only_the_relay_can_report_that_a_relayed_leader_has_exited() {
    let (mut cluster, leader, followers) = relaying(3, |_| {});
    cut(&mut cluster, leader, followers[0]);
    cluster.run(SECOND);
    cluster.input(followers[0], Input::PeerLost { peer: leader });
    cluster.run(SECOND);
    assert!(!has_lost_leader(&cluster));

    cluster.members.remove(&leader);
    cluster.input(followers[1], Input::PeerLost { peer: leader });
    cluster.run(SECOND / 5);
    assert!(cluster.leader().is_some());
}

#[test]
fn a_relay_does_not_connect_histories_that_an_undo_has_separated() {
    let (mut cluster, ..) = relaying(3, |config| match config.name.as_str() {
        "m0" => (config.created_at, config.undone_at) = (3, 2),
        "m1" => config.created_at = 1,
        _ => config.created_at = 3,
    });
    let id = |name| cluster.membership.members().find(|member| member.name == name).unwrap().id;
    let (undone, stale) = (id("m0"), id("m1"));
    cut(&mut cluster, undone, stale);
    cluster.run(3 * SECOND);
    assert_eq!((relay(&cluster, undone, stale), relay(&cluster, stale, undone)), (None, None));
}

#[test]
fn the_relay_cannot_be_removed_from_a_cluster_that_depends_on_it() {
    let (mut cluster, leader, followers) = relaying(3, |_| {});
    cut(&mut cluster, leader, followers[0]);
    cluster.run(7 * SECOND);
    assert_eq!(cluster.call(leader, Request::MemberRemove { id: followers[1] }), Err(Error::Unhealthy));
    cluster.call(leader, Request::MemberRemove { id: followers[0] }).unwrap();
    cluster.run(SECOND);
    assert_eq!(relay(&cluster, leader, followers[0]), None);
}

#[test]
fn an_idle_cluster_probes_only_between_followers() {
    let (mut cluster, leader, _) = relaying(3, |_| {});
    let mut probes = Vec::new();
    for _ in 0..100 {
        cluster.now = cluster.now + SECOND / 100;
        for id in cluster.ids() {
            cluster.input(id, Input::Wakeup);
        }
        while let Some(sent) = cluster.messages.front() {
            probes.extend(
                matches!(PeerMessage::decode(&sent.2), Some(PeerMessage::Probe(_))).then(|| sent.clone()),
            );
            cluster.deliver_next();
        }
    }
    assert_eq!(probes.len(), 10, "five in each direction");
    assert!(probes.iter().all(|(from, to, probe)| *from != leader && *to != leader && probe.len() < 64));
    assert!(
        probes.iter().all(|(.., probe)| PeerMessage::decode(probe).unwrap().encode().len() < 32),
        "without the stamp"
    );
}

#[test]
fn a_lost_proposal_is_resent_on_a_new_connection_or_after_a_delay() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    let request = cluster.submit(follower, put("a", "1"));
    cluster.messages.clear();
    cluster.input(follower, Input::PeerConnected { peer: leader });
    cluster.deliver();
    assert!(matches!(cluster.take_reply(request), Some(Ok(_))));

    let request = cluster.submit(follower, put("a", "2"));
    cluster.messages.clear();
    cluster.run(SECOND);
    assert!(matches!(cluster.take_reply(request), Some(Ok(_))));
    assert_eq!(cluster.members[&leader].node.status().revision, 4);
}
