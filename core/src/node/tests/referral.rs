//! When a member refers its clients to the other members, and when it must not.

use super::*;
use crate::node::condition::{Refer, Referral};

fn cluster(size: usize) -> (TestCluster, MemberId, MemberId) {
    let (mut cluster, leader, follower) =
        TestCluster::settled(size, |config| config.unflushed_bytes_max = 100_000);
    cluster.introduce();
    cluster.run(Duration::from_secs(2));
    (cluster, leader, follower)
}

/// Writes through a member once per tick. Returns each member that referred, with its referral at each such tick.
fn observe(
    cluster: &mut TestCluster,
    at: MemberId,
    ticks: usize,
    bytes: usize,
) -> BTreeMap<MemberId, Vec<Referral>> {
    let mut seen = BTreeMap::<_, Vec<_>>::new();
    for _ in 0..ticks {
        cluster.send(at, put("k", &"v".repeat(bytes)));
        cluster.run(Duration::from_millis(100));
        for (id, member) in &cluster.members {
            if let Some(referral) = member.node.referral() {
                seen.entry(*id).or_default().push(referral);
            }
        }
    }
    seen
}

/// Checks that exactly the `sick` members refer within 2.5 election timeouts, and keep doing so.
fn assert_refer(
    cluster: &mut TestCluster,
    sick: &[MemberId],
    bytes: usize,
    refer: Refer,
    mode: &'static str,
) {
    let healthy = cluster.ids().into_iter().find(|id| !sick.contains(id)).unwrap();
    assert!(observe(cluster, healthy, 25, bytes).keys().all(|id| sick.contains(id)));
    let expected =
        sick.iter().map(|id| (*id, vec![Referral { refer, mode, stops_etcd: false }; 30])).collect();
    assert_eq!(observe(cluster, healthy, 30, 1), expected);
    cluster.faults = Default::default();
    sick.iter().for_each(|id| cluster.resume(*id));
    observe(cluster, healthy, 30, 1);
    assert_eq!(observe(cluster, healthy, 10, 1), BTreeMap::new(), "the members have recovered");
}

#[test]
fn a_member_that_is_cut_off_in_either_direction_refers() {
    for (size, is_leader) in [(3, false), (3, true), (5, false), (5, true)] {
        for (outgoing, incoming) in [(true, true), (true, false), (false, true)] {
            let (mut cluster, leader, follower) = cluster(size);
            let sick = if is_leader { leader } else { follower };
            for peer in cluster.others(sick) {
                cluster.faults.cut.extend(outgoing.then_some((sick, peer)));
                cluster.faults.cut.extend(incoming.then_some((peer, sick)));
            }
            assert_refer(&mut cluster, &[sick], 1, Refer::Quorum, "cut_off");
        }
    }
}

/// A write that the member proposed before its snapshot could be in that snapshot, and would then get no response.
#[test]
fn a_member_that_was_cut_off_refers_until_it_has_the_writes_that_it_missed() {
    for cut_ms in (4000..4400).step_by(50) {
        let (mut cluster, leader, follower) =
            TestCluster::settled(3, |config| (config.snapshot_count, config.catchup_entries) = (5, 1));
        cluster.introduce();
        cluster.run(Duration::from_secs(2));
        cluster.faults.isolated = [follower].into();
        observe(&mut cluster, leader, 30, 1);
        cluster.run(Duration::from_millis(cut_ms));
        cluster.faults.isolated.clear();
        cluster.faults.failed_snapshots = usize::MAX;
        for step in 0..200 {
            cluster.run(Duration::from_millis(10));
            let refer = cluster.member(follower).node.referral().map(|referral| referral.refer);
            assert_eq!(refer, Some(Refer::Quorum), "at step {step} after a cut of {cut_ms} ms");
        }
        cluster.faults.failed_snapshots = 0;
        cluster.run(Duration::from_secs(5));
        assert_eq!(cluster.member(follower).node.referral(), None);
    }
}

#[test]
fn a_follower_that_is_cut_off_with_its_leader_refers() {
    let (mut cluster, leader, follower) = cluster(5);
    for peer in cluster.others(leader).into_iter().filter(|id| *id != follower) {
        cluster.faults.cut.extend([(leader, peer), (peer, leader), (follower, peer), (peer, follower)]);
    }
    assert_refer(&mut cluster, &[leader, follower], 1, Refer::Quorum, "cut_off");
}

#[test]
fn a_member_with_a_hung_log_gives_up_reads_only_if_it_cannot_serve() {
    let (mut cluster, leader, follower) = cluster(3);
    cluster.stall(follower, Task::Append);
    assert_refer(&mut cluster, &[follower], 1, Refer::PassOnly, "log_hangs");
    cluster.stall(leader, Task::Append);
    assert_refer(&mut cluster, &[leader], 1, Refer::Quorum, "log_hangs");
}

#[test]
fn a_leader_that_cannot_apply_refers_and_hands_over() {
    let (mut cluster, leader, _) = cluster(3);
    cluster.stall(leader, Task::Flush);
    assert_refer(&mut cluster, &[leader], 60_000, Refer::Quorum, "far_behind");
    assert_ne!(cluster.leader(), Some(leader));
}

#[test]
fn no_member_refers_while_the_disks_of_a_majority_stall() {
    for (task, count) in [(Task::Append, 2), (Task::Append, 3), (Task::Flush, 2), (Task::Flush, 3)] {
        let (mut cluster, leader, _) = cluster(3);
        for id in cluster.ids().into_iter().take(count) {
            cluster.stall(id, task);
        }
        assert_eq!(observe(&mut cluster, leader, 100, 5000), BTreeMap::new(), "{task:?} on {count} members");
    }
}

#[test]
fn neither_an_election_nor_a_broken_link_makes_a_member_refer() {
    let (mut cluster, leader, follower) = cluster(3);
    cluster.faults.cut.extend([(leader, follower), (follower, leader)]);
    assert_eq!(observe(&mut cluster, follower, 50, 1), BTreeMap::new());
    cluster.members.remove(&leader);
    assert_eq!(observe(&mut cluster, follower, 50, 1), BTreeMap::new());
}

#[test]
fn a_member_whose_peers_have_exited_does_not_blame_itself() {
    let (mut cluster, _, follower) = cluster(3);
    for peer in cluster.others(follower) {
        cluster.members.remove(&peer);
        cluster.input(follower, Input::PeerLost { peer });
    }
    let seen = observe(&mut cluster, follower, 50, 1);
    assert!(seen[&follower].iter().all(|referral| *referral == Referral::NO_QUORUM));
}

#[test]
fn a_member_stops_referring_with_the_first_entry_after_an_outage() {
    let (mut cluster, leader, follower) = cluster(3);
    cluster.faults.isolated.insert(follower);
    for peer in cluster.others(follower) {
        cluster.input(follower, Input::PeerLost { peer });
    }
    assert_eq!(observe(&mut cluster, leader, 20, 1)[&follower].last(), Some(&Referral::NO_QUORUM));
    let applied = cluster.member(follower).node.progress().applied;
    cluster.faults.isolated.clear();
    while cluster.member(follower).node.progress().applied == applied {
        cluster.step(Duration::from_millis(10));
    }
    assert_eq!(cluster.member(follower).node.referral(), None);
    assert_eq!(observe(&mut cluster, leader, 10, 1), BTreeMap::new());
}

#[test]
fn a_log_that_hangs_again_and_again_does_not_make_a_member_flap() {
    let (mut cluster, leader, follower) = cluster(3);
    for round in 0..5 {
        cluster.stall(follower, Task::Append);
        let seen = observe(&mut cluster, leader, 13, 1);
        assert!(round == 0 || seen[&follower].len() == 13, "round {round}: {seen:?}");
        cluster.resume(follower);
    }
}

#[test]
fn a_member_refers_while_a_read_of_its_database_hangs() {
    let (mut cluster, leader, follower) = cluster(3);
    cluster.member(follower).node.set_read_generations(1, 1);
    assert_eq!(observe(&mut cluster, leader, 20, 1), BTreeMap::new());
    cluster.member(follower).node.set_read_generations(1, 2);
    let seen = observe(&mut cluster, leader, 20, 1);
    assert_eq!(
        seen[&follower][0],
        Referral { refer: Refer::PassOnly, mode: "read_hangs", stops_etcd: false }
    );
}

#[test]
fn a_member_notices_that_it_is_cut_off_from_peers_that_send_no_reports() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    for peer in cluster.others(follower) {
        cluster.input(follower, Input::PeerConnected { peer });
    }
    cluster.faults.isolated.insert(follower);
    let seen = observe(&mut cluster, leader, 25, 1);
    assert_eq!(seen.keys().collect::<Vec<_>>(), [&follower]);
    assert_eq!(seen[&follower][0].mode, "cut_off");
}

#[test]
fn a_member_that_cannot_catch_up_after_an_outage_refers_without_a_gap() {
    let (mut cluster, leader, follower) = cluster(5);
    cluster.faults.isolated.insert(follower);
    for peer in cluster.others(follower) {
        cluster.input(follower, Input::PeerLost { peer });
    }
    observe(&mut cluster, leader, 20, 1);
    cluster.stall(follower, Task::Append);
    // A member without space applies nothing ahead of its log.
    cluster.input(follower, Input::DatabaseSpace { has_reserve: false });
    cluster.faults.isolated.clear();
    cluster.introduce();
    assert_eq!(observe(&mut cluster, leader, 30, 1)[&follower].len(), 30);
}
