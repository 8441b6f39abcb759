//! Fast failover when the leader's process exits, or only appears to have exited.

use super::*;

/// Returns a cluster that has committed a write, and its leader.
fn settled(size: usize) -> (TestCluster, MemberId) {
    let mut cluster = TestCluster::new(size, |_| {});
    cluster.run(Duration::from_secs(4));
    let leader = cluster.leader().unwrap();
    cluster.put(leader, "a", "1").unwrap();
    (cluster, leader)
}

#[test]
fn a_leader_that_exited_is_replaced_long_before_the_election_timeout() {
    for size in [3, 5, 7] {
        let (mut cluster, leader) = settled(size);
        let term = cluster.members[&leader].node.status().term;
        cluster.members.remove(&leader);
        for id in cluster.others(leader) {
            cluster.input(id, Input::PeerLost { peer: leader });
        }
        cluster.run(Duration::from_millis(60) * (size as u32 - 2));
        let new = cluster.leader().expect("a leader well within the election timeout of a second");
        assert_eq!(cluster.members[&new].node.status().term, term.next(), "only one member campaigned");
        cluster.put(new, "a", "2").unwrap();
    }
}

#[test]
fn pre_votes_are_retried_if_members_notice_the_loss_late() {
    let (mut cluster, leader) = settled(3);
    cluster.members.remove(&leader);
    for id in cluster.others(leader) {
        cluster.input(id, Input::PeerLost { peer: leader });
        cluster.run(Duration::from_millis(90));
    }
    cluster.run(Duration::from_millis(200));
    assert!(cluster.leader().is_some());
}

#[test]
fn a_false_alarm_does_not_disturb_a_live_leader() {
    let (mut cluster, leader) = settled(3);
    let term = cluster.members[&leader].node.status().term;
    let follower = cluster.follower();
    for _ in 0..20 {
        cluster.input(follower, Input::PeerLost { peer: leader });
        cluster.run(Duration::from_millis(170));
        assert_eq!(cluster.leader(), Some(leader));
        cluster.put(leader, "a", "2").unwrap();
    }
    // An isolated follower gets no pre-votes, so it rejoins without having raised the term.
    cluster.faults.isolated.insert(follower);
    cluster.input(follower, Input::PeerLost { peer: leader });
    cluster.run(Duration::from_secs(5));
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.leader(), Some(leader));
    let statuses = cluster.members.values().map(|member| member.node.status());
    assert!(statuses.into_iter().all(|status| status.term == term && status.leader == leader));
}

#[test]
fn the_loss_of_a_follower_starts_no_election() {
    let (mut cluster, leader) = settled(3);
    let [first, second] = cluster.others(leader)[..] else { panic!() };
    let before = cluster.members[&first].node.next_wakeup();
    cluster.input(first, Input::PeerLost { peer: second });
    cluster.input(leader, Input::PeerLost { peer: second });
    assert_eq!(cluster.members[&first].node.next_wakeup(), before);
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn candidates_that_split_the_votes_do_not_wait_for_the_election_timeout() {
    for size in [3, 5] {
        let (mut cluster, leader) = settled(size);
        let term = cluster.members[&leader].node.status().term;
        cluster.members.remove(&leader);
        let left = cluster.others(leader);
        for id in &left {
            cluster.input(*id, Input::PeerLost { peer: leader });
        }
        // Every member won its pre-vote before it learned of the other candidates.
        for id in &left {
            cluster.member(*id).node.replica.consensus.campaign_at_once();
            cluster.input(*id, Input::Wakeup);
        }
        cluster.run(Duration::from_millis(300));
        let new = cluster.leader().expect("a leader well within the election timeout of a second");
        assert_eq!(cluster.members[&new].node.status().term, term.next().next());
    }
}

#[test]
fn members_that_were_paused_keep_their_leader() {
    let (mut cluster, leader) = settled(3);
    let term = cluster.members[&leader].node.status().term;
    // The whole host is suspended repeatedly.
    for _ in 0..20 {
        cluster.now = cluster.now + Duration::from_secs(8);
        cluster.run(Duration::from_secs(1));
        assert_eq!((cluster.leader(), cluster.members[&leader].node.status().term), (Some(leader), term));
    }
    // All members except one follower are paused. That follower's messages stay queued.
    let awake = cluster.follower();
    let waiting: Vec<u64> =
        (0..100).map(|i| cluster.submit(awake, put(&format!("waiting/{i}"), "1"))).collect();
    for _ in 0..800 {
        cluster.now = cluster.now + Duration::from_millis(10);
        cluster.input(awake, Input::Wakeup);
    }
    assert!(waiting.iter().all(|id| cluster.replies.contains_key(id)), "the requests timed out");
    let id = cluster.submit(awake, put("back", "1"));
    cluster.run(Duration::from_millis(250));
    assert!(
        matches!(cluster.replies.get(&id), Some(Ok(_))),
        "the follower resumes at the leader's next heartbeat"
    );
    assert_eq!((cluster.leader(), cluster.members[&leader].node.status().term), (Some(leader), term));
}

#[test]
fn a_silent_leader_is_replaced_soon_after_the_election_timeout() {
    for size in [3, 5] {
        let (mut cluster, ..) = TestCluster::settled(size, |_| {});
        for _ in 0..size {
            let leader = cluster.leader().unwrap();
            cluster.put(leader, "a", "1").unwrap();
            cluster.faults.isolated.insert(leader);
            cluster.run(Duration::from_millis(990));
            assert_eq!(cluster.leader(), None);
            cluster.run(Duration::from_millis(120));
            assert!(cluster.leader().is_some());
            cluster.faults.isolated.clear();
            cluster.run(Duration::from_secs(1));
        }
    }
}

#[test]
fn a_leader_steps_down_one_election_timeout_after_its_last_response() {
    for phase_ms in [0, 300, 600] {
        let (mut cluster, leader, _) = TestCluster::settled(3, |_| {});
        cluster.run(Duration::from_millis(phase_ms));
        cluster.faults.isolated.insert(leader);
        cluster.run(Duration::from_millis(990));
        assert!(cluster.members[&leader].node.replica.is_leader());
        cluster.run(Duration::from_millis(120));
        assert!(!cluster.members[&leader].node.replica.is_leader());
    }
}
