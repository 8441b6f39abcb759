//! Slow disks and full disks.

use super::*;

/// The leader of two members is removed while writes are in flight, and the other member's disk stalls for
/// longer than the election timeout. That member used to become leader before its log was durable, which
/// makes the `raft` crate panic.
#[test]
fn the_last_member_waits_for_its_disk_before_it_becomes_leader() {
    for killed in [true, false] {
        let (mut cluster, leader, follower) = TestCluster::settled(2, |_| {});
        cluster.submit(follower, Request::MemberRemove { id: leader });
        let (from, to, message) = cluster.messages.pop_front().unwrap();
        assert_eq!((from, to), (follower, leader));
        cluster.input(leader, Input::Peer { from, message });
        // The leader appends a put while it is still persisting the commit index of its removal.
        cluster.stall(leader, Task::Append);
        cluster.deliver();
        cluster.submit(leader, put("a", "1"));
        cluster.stall(follower, Task::Append);
        cluster.resume(leader);
        cluster.deliver();
        // On the follower the commit index becomes durable, but the put does not.
        let commit = cluster.member(follower).delayed.remove(0);
        cluster.input(follower, commit);
        assert!(cluster.members[&follower].node.status().removed_members.contains(&leader));
        cluster.members.remove(&leader);
        if killed {
            cluster.input(follower, Input::PeerLost { peer: leader });
        }
        cluster.run(Duration::from_secs(3));
        assert_eq!(cluster.leader(), None);
        cluster.resume(follower);
        cluster.run(Duration::from_secs(3));
        assert_eq!(cluster.leader(), Some(follower));
    }
}

fn fill_disk(cluster: &mut TestCluster, id: MemberId) {
    cluster.input(id, Input::StorageFull);
    cluster.run(Duration::from_millis(500));
}

fn alarms(cluster: &TestCluster) -> usize {
    cluster.members.values().map(|member| member.node.status().alarms.len()).max().unwrap_or(0)
}

#[test]
fn the_full_disk_of_one_member_does_not_stop_the_others() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    cluster.introduce();
    // A successful flush would withdraw the report.
    cluster.stall(follower, Task::Flush);
    fill_disk(&mut cluster, follower);
    assert_eq!(cluster.leader(), Some(leader));
    cluster.put(leader, "a", "1").unwrap();
    // The leader's disk fills up too, so it transfers leadership to the last member with free space.
    fill_disk(&mut cluster, leader);
    fill_disk(&mut cluster, leader);
    assert_eq!(alarms(&cluster), 1, "two of three are a quorum");

    let (mut cluster, leader, _) = TestCluster::settled(3, |_| {});
    fill_disk(&mut cluster, leader);
    let next = cluster.leader().unwrap();
    assert_ne!(next, leader);
    cluster.put(next, "a", "1").unwrap();
    assert_eq!(alarms(&cluster), 0);
}

#[test]
fn a_full_disk_rejects_writes_if_the_quorum_needs_that_member() {
    let (mut cluster, leader, _) = TestCluster::settled(2, |_| {});
    fill_disk(&mut cluster, leader);
    assert_eq!(cluster.put(leader, "a", "1"), Err(Error::NoSpace), "the other member alone is not a quorum");
}

#[test]
fn applying_pauses_while_flushes_are_stalled() {
    let (mut cluster, leader, follower) =
        TestCluster::settled(3, |config| config.unflushed_bytes_max = 50_000);
    cluster.run(Duration::from_secs(1));
    // The follower's flushes stop completing.
    cluster.stall(follower, Task::Flush);
    for number in 0..400 {
        cluster.put(leader, &format!("k{number}"), &"v".repeat(500)).unwrap();
    }
    let pending = cluster.members[&follower].node.replica.state.store().pending();
    assert!(pending.bytes < 60_000, "{pending:?}");
    let status = cluster.members[&follower].node.status();
    assert!(status.committed > status.applied + 100, "the follower still acknowledges entries: {status:?}");
    cluster.input(follower, Input::StorageFull);
    assert_eq!(cluster.put(follower, "a", "1"), Err(Error::Referred("disk_exhausted".to_owned())));
    // Space becomes available again.
    assert_eq!(cluster.member(follower).delayed.len(), 1);
    cluster.resume(follower);
    cluster.run(Duration::from_secs(4));
    cluster.put(follower, "a", "1").unwrap();
    assert_eq!(cluster.hashes().len(), 1);
}
