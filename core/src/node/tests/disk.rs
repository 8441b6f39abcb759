//! Disks that are slow or full.

use super::*;

/// Of two members the one that leads is removed while writes are under way, and the other one's disk is slower
/// than its patience: it led before its log was durable, which the `raft` crate does not survive.
#[test]
fn a_member_that_is_left_alone_waits_for_its_disk_before_it_leads() {
    for killed in [true, false] {
        let (mut world, leader, follower) = World::settled(2, |_| {});
        world.request(follower, Request::MemberRemove { id: leader });
        let (from, to, message) = world.messages.pop_front().unwrap();
        assert_eq!((from, to), (follower, leader));
        world.input(leader, Input::Peer { from, message });
        // The leader appends a put while it makes the commit of its removal durable.
        world.slow.insert(leader);
        world.deliver();
        world.request(leader, put("a", "1"));
        world.slow = [follower].into();
        for (id, input) in std::mem::take(&mut world.late) {
            world.input(id, input);
        }
        world.deliver();
        // On the follower the commit becomes durable, and the put does not.
        let (id, commit) = world.late.remove(0);
        world.input(id, commit);
        assert!(world.members[&follower].node.status().removed_members.contains(&leader));
        world.members.remove(&leader);
        if killed {
            world.input(follower, Input::PeerLost { peer: leader });
        }
        world.run(Duration::from_secs(3));
        assert_eq!(world.leader(), None);
        world.slow.clear();
        for (id, input) in std::mem::take(&mut world.late) {
            world.input(id, input);
        }
        world.run(Duration::from_secs(3));
        assert_eq!(world.leader(), Some(follower));
    }
}

fn fill(world: &mut World, id: u64) {
    world.input(id, Input::StorageFull);
    world.run(Duration::from_millis(500));
}

fn alarms(world: &World) -> usize {
    world.members.values().map(|member| member.node.status().alarms.len()).max().unwrap_or(0)
}

#[test]
fn the_full_disk_of_one_member_does_not_stop_the_others() {
    let (mut world, leader, follower) = World::settled(3, |_| {});
    fill(&mut world, follower);
    assert_eq!(world.leader(), Some(leader));
    world.put(leader, "a", "1").unwrap();
    // The leader's own one: it gives its place to the member that has space.
    fill(&mut world, leader);
    fill(&mut world, leader);
    assert_eq!(alarms(&world), 1, "two of three are a quorum");

    let (mut world, leader, _) = World::settled(3, |_| {});
    fill(&mut world, leader);
    let next = world.leader().unwrap();
    assert_ne!(next, leader);
    world.put(next, "a", "1").unwrap();
    assert_eq!(alarms(&world), 0);
}

#[test]
fn a_member_alone_says_that_its_disk_is_full() {
    let (mut world, leader, _) = World::settled(2, |_| {});
    fill(&mut world, leader);
    assert_eq!(world.put(leader, "a", "1"), Err(Error::NoSpace), "without this one there is no quorum");
}

#[test]
fn nothing_is_applied_that_would_only_wait_in_memory() {
    let (mut world, leader, follower) = World::settled(3, |config| config.unflushed_bytes_max = 50_000);
    world.run(Duration::from_secs(1));
    // The follower's flushes do not end any more.
    world.held_flushes = Some((follower, Vec::new()));
    for number in 0..400 {
        world.put(leader, &format!("k{number}"), &"v".repeat(500)).unwrap();
    }
    let pending = world.members[&follower].node.state.store().pending();
    assert!(pending.bytes < 60_000, "{pending:?}");
    let status = world.members[&follower].node.status();
    assert!(status.committed > status.applied + 100, "it still acknowledges entries: {status:?}");
    world.input(follower, Input::StorageFull);
    assert_eq!(world.put(follower, "a", "1"), Err(Error::NoSpace));
    // There is space again.
    let (_, flushes) = world.held_flushes.take().unwrap();
    assert_eq!(flushes.len(), 1);
    for input in flushes {
        world.input(follower, input);
    }
    world.run(Duration::from_secs(4));
    world.put(follower, "a", "1").unwrap();
    assert_eq!(world.hashes().len(), 1);
}
