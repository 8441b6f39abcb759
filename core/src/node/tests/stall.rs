//! Leadership when disks are slow or hang.

use super::*;
use crate::node::Stall;
use crate::node::condition::Pace;

/// Writes for six seconds, while the members in `slow` take `sync` for each batch of appends.
fn write_with_slow_disks(cluster: &mut TestCluster, at: MemberId, slow: &[MemberId], sync: Duration) {
    let end = cluster.now + Duration::from_secs(6);
    while cluster.now < end {
        slow.iter().for_each(|id| cluster.stall(*id, Task::Append));
        cluster.send(at, put("k", "v"));
        cluster.run(sync);
        slow.iter().for_each(|id| cluster.resume(*id));
        cluster.deliver();
    }
}

fn stalls(cluster: &TestCluster) -> Vec<Stall> {
    let reason = |(_, event): &(MemberId, NodeEvent)| match event {
        NodeEvent::LeaderStalled { reason, .. } => Some(*reason),
        _ => None,
    };
    cluster.events.iter().filter_map(reason).collect()
}

#[test]
fn a_leader_with_slow_syncs_hands_over_and_stays_ready() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    write_with_slow_disks(&mut cluster, follower, &[leader], Duration::from_millis(300));
    assert_ne!(cluster.leader().unwrap(), leader);
    assert_eq!(stalls(&cluster), [Stall::LogIsSlow]);
    assert_eq!(cluster.members[&leader].node.condition().pace, Pace::Steady);
}

#[test]
fn a_leader_with_a_growing_queue_of_appends_hands_over() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    cluster.stall(leader, Task::Append);
    for _ in 0..12 {
        for _ in 0..20 {
            cluster.put(follower, "k", "v").unwrap();
        }
        cluster.run(Duration::from_millis(300));
        let oldest = cluster.member(leader).delayed.remove(0);
        cluster.input(leader, oldest);
    }
    assert_eq!(stalls(&cluster), [Stall::LogIsSlow]);
}

#[test]
fn a_few_very_slow_appends_are_enough_for_a_handover() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    for _ in 0..3 {
        cluster.stall(leader, Task::Append);
        cluster.send(follower, put("k", "v"));
        cluster.run(Duration::from_millis(900));
        cluster.resume(leader);
        cluster.deliver();
    }
    assert_eq!(stalls(&cluster), [Stall::LogIsSlow]);
}

#[test]
fn the_leader_stays_if_every_quorum_has_a_slow_disk() {
    for (count, sync_ms) in [(2, 300), (3, 300), (3, 2500)] {
        let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
        let term = cluster.members[&leader].node.status().term;
        let slow = [vec![leader], cluster.others(leader)].concat();
        write_with_slow_disks(&mut cluster, follower, &slow[..count], Duration::from_millis(sync_ms));
        assert_eq!(cluster.leader(), Some(leader), "{count} disks, {sync_ms} ms");
        assert_eq!(cluster.members[&leader].node.status().term, term, "{count} disks, {sync_ms} ms");
    }
}

#[test]
fn a_leader_with_a_hung_log_hands_over_and_reports_the_reason() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    cluster.stall(leader, Task::Append);
    cluster.put(follower, "k", "v").unwrap();
    cluster.run(Duration::from_millis(1100));
    assert_ne!(cluster.leader().unwrap(), leader);
    assert_eq!(cluster.members[&leader].node.condition().pace, Pace::LogHangs);
    cluster.resume(leader);
    cluster.run(Duration::from_millis(200));
    assert_eq!(cluster.members[&leader].node.condition().pace, Pace::Steady);
}

#[test]
fn a_leader_whose_disk_hangs_hands_over_if_the_quorum_awaits_its_snapshot() {
    let (mut cluster, leader, behind) =
        TestCluster::settled(3, |config| (config.catchup_entries, config.snapshot_count) = (2, 2));
    cluster.faults.isolated.insert(behind);
    for _ in 0..20 {
        cluster.put(leader, "k", "v").unwrap();
        cluster.run(Duration::from_millis(20));
    }
    cluster.faults.isolated.clear();
    cluster.faults.hung_snapshots.insert(leader);
    cluster.stall(leader, Task::Append);
    cluster.send(leader, put("k", "stuck"));
    cluster.run(Duration::from_secs(2));
    assert_eq!(stalls(&cluster), [Stall::LogHangs]);
    cluster.put(behind, "k", "served").unwrap();
}

#[test]
fn a_leader_that_cannot_apply_hands_over_only_to_a_member_that_can() {
    for healthy in [0, 1] {
        let (mut cluster, leader, _) = TestCluster::settled(3, |config| config.unflushed_bytes_max = 10_000);
        cluster.introduce();
        cluster.run(Duration::from_secs(1));
        let members = [cluster.others(leader), vec![leader]].concat();
        members[healthy..].iter().for_each(|id| cluster.stall(*id, Task::Flush));
        for number in 0..100 {
            cluster.send(leader, put(&format!("k{number}"), &"v".repeat(500)));
        }
        cluster.run(Duration::from_secs(10));
        assert_eq!(cluster.leader(), Some(if healthy == 1 { members[0] } else { leader }));
        assert_eq!(cluster.members[&leader].node.condition().pace, Pace::ApplyHangs);
    }
}

#[test]
fn a_follower_with_a_hung_log_buffers_a_bounded_number_of_entries() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |config| config.log_bytes_max = 1 << 20);
    cluster.stall(follower, Task::Append);
    for _ in 0..1000 {
        cluster.put(leader, "k", &"v".repeat(1000)).unwrap();
        cluster.step(Duration::from_millis(100));
    }
    let last = cluster.members[&follower].node.status().last;
    assert!(last < Index(500), "the follower has accepted {last} entries");
}

#[test]
fn the_first_election_succeeds_although_each_sync_takes_almost_a_timeout() {
    let (mut cluster, mut leader, _) = TestCluster::settled(3, |_| {});
    for _ in 0..6 {
        let term = cluster.members[&leader].node.status().term;
        cluster.faults.isolated.insert(leader);
        let mut syncing: Vec<_> = cluster.others(leader).into_iter().map(|id| (id, 0)).collect();
        syncing.iter().for_each(|(id, _)| cluster.stall(*id, Task::Append));
        syncing.iter().for_each(|(id, _)| cluster.input(*id, Input::PeerLost { peer: leader }));
        for _ in 0..400 {
            cluster.run(Duration::from_millis(10));
            for (id, millis) in &mut syncing {
                *millis = if cluster.members[id].node.appends.are_all_durable() { 0 } else { *millis + 10 };
                if *millis == 850 {
                    *millis = 0;
                    cluster.resume(*id);
                    cluster.stall(*id, Task::Append);
                }
            }
        }
        leader = cluster.leader().expect("a member has won");
        assert!(cluster.members[&leader].node.status().term.0 <= term.0 + 1);
        syncing.iter().for_each(|(id, _)| cluster.resume(*id));
        cluster.faults.isolated.clear();
        cluster.run(Duration::from_secs(3));
    }
}

#[test]
fn a_member_serves_ahead_of_its_log_but_does_not_flush() {
    for is_leader in [false, true] {
        let (mut cluster, leader, follower) = TestCluster::settled(3, |config| config.flush_entries_max = 1);
        let slow = if is_leader { leader } else { follower };
        let (before, started) = (cluster.members[&slow].node.status().applied, cluster.now);
        cluster.stall(slow, Task::Append);
        cluster.put(slow, "k", "v").unwrap();
        assert_eq!((cluster.value(slow, "k").as_deref(), cluster.now), (Some("v"), started));
        cluster.run(Duration::from_millis(700));
        assert!(cluster.members[&slow].node.status().flushed <= before);
        cluster.resume(slow);
        assert!(cluster.members[&slow].node.status().flushed > before);
    }
}

#[test]
fn a_member_waits_for_its_log_behind_a_large_backlog_and_in_a_new_term() {
    for is_new_term in [false, true] {
        let (mut cluster, leader, slow) = TestCluster::settled(3, |_| {});
        let other = cluster.others(leader).into_iter().find(|id| *id != slow).unwrap();
        cluster.stall(slow, Task::Append);
        if is_new_term {
            cluster.call(leader, Request::MoveLeader { target: other }).unwrap();
        } else {
            (0..2).for_each(|_| drop(cluster.put(leader, "k", &"v".repeat(1 << 20)).unwrap()));
        }
        let id = cluster.send(slow, put("k", "v"));
        cluster.run(Duration::from_millis(500));
        assert_eq!(cluster.take_reply(id), None);
        cluster.resume(slow);
        cluster.run(Duration::from_millis(500));
        cluster.take_reply(id).unwrap().unwrap();
    }
}

/// The leader's disk is the first to stall and the last to resume.
#[test]
fn a_stall_of_all_disks_delays_no_renewal_and_causes_no_election() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |config| config.log_bytes_max = 1 << 20);
    let term = cluster.members[&leader].node.status().term;
    cluster.call(leader, Request::LeaseGrant { id: 7, ttl: 5 }).unwrap();
    cluster.stall(leader, Task::Append);
    cluster.put(follower, "k", "v").unwrap();
    cluster.others(leader).into_iter().for_each(|id| cluster.stall(id, Task::Append));
    for tenth in 0..75 {
        if tenth == 70 {
            cluster.others(leader).into_iter().for_each(|id| cluster.resume(id));
        }
        cluster.send(follower, put("k", &"v".repeat(10_000)));
        let id = cluster.send(follower, Request::LeaseKeepAlive { id: 7 });
        assert_eq!(cluster.take_reply(id), Some(Ok(ResponseBody::LeaseKeepAlive { id: 7, ttl: 5 })));
        cluster.run(Duration::from_millis(100));
    }
    cluster.resume(leader);
    cluster.run(Duration::from_secs(3));
    assert_eq!((stalls(&cluster), cluster.members[&leader].node.status().term), (vec![], term));
}
