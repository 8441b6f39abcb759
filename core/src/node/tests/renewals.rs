//! Renewals of leases that meet a checkpoint or a change of leader.

use super::*;

const RENEW: Request = Request::LeaseKeepAlive { id: 7 };
const RENEWED: ResponseBody = ResponseBody::LeaseKeepAlive { id: 7, ttl: 30 };

/// A cluster with a lease that is checkpointed every second, its leader and a follower.
fn with_lease(configure: fn(&mut Config)) -> (World, u64, u64) {
    let (mut world, leader, follower) = World::settled(3, configure);
    world.call(leader, Request::LeaseGrant { id: 7, ttl: 30 }).unwrap();
    (world, leader, follower)
}

fn reply(world: &mut World, member: u64, id: u64) -> Option<Result<ResponseBody, Error>> {
    world.replies.remove(&(member, id)).map(|result| result.map(|response| response.body))
}

/// Seed 1003100 of 60 s.
#[test]
fn a_renewal_that_waits_during_a_transfer_fails_with_the_leadership() {
    let (mut world, leader, follower) = with_lease(|_| {});
    world.run(Duration::from_secs(3));
    // A leader appends nothing while it waits for its successor.
    world.cut.insert(follower);
    world.ask(leader, Request::MoveLeader { target: follower });
    let renewal = world.ask(leader, RENEW);
    assert_eq!(reply(&mut world, leader, renewal), None);
    world.cut = [leader].into();
    // Only the other two members see time pass, so the transfer does not time out.
    let old = world.members.remove(&leader).unwrap();
    world.run(Duration::from_secs(3));
    world.members.insert(leader, old);
    world.cut.clear();
    let next = world.members.values().find(|m| m.id != leader && m.node.is_leader()).unwrap().id;
    world.now = world.now + Duration::from_millis(100);
    world.input(next, Input::Wakeup);
    let (from, _, message) = world.messages.iter().find(|(_, to, _)| *to == leader).cloned().unwrap();
    world.input(leader, Input::Peer { from, message });
    assert_eq!(reply(&mut world, leader, renewal), Some(Err(Error::LeaderChanged)));
}

/// Delivers messages until the leader has appended an entry, and loses all others.
fn deliver_until_appended(world: &mut World, leader: u64) {
    let before = world.members[&leader].log.entries.len();
    while world.members[&leader].log.entries.len() == before {
        let (from, to, message) = world.messages.pop_front().expect("the leader appends an entry");
        world.input(to, Input::Peer { from, message });
    }
    world.messages.clear();
}

#[test]
fn a_renewal_whose_entry_is_lost_does_not_wait_for_its_deadline() {
    let (mut world, leader, _) = with_lease(|_| {});
    world.run(Duration::from_secs(3));
    let renewal = world.request(leader, RENEW);
    deliver_until_appended(&mut world, leader);
    world.cut.insert(leader);
    world.run(Duration::from_secs(3));
    assert_eq!(reply(&mut world, leader, renewal), Some(Err(Error::LeaderChanged)));
}

#[test]
fn no_renewal_is_answered_while_a_checkpoint_is_uncommitted() {
    let (mut world, leader, _) = with_lease(|_| {});
    // Entries are lost and heartbeats arrive, so the leader confirms reads and commits nothing.
    world.loses_entries = true;
    world.run(Duration::from_secs(3));
    let renewals = [world.ask(leader, RENEW), world.ask(leader, RENEW)];
    // The next leader might have the checkpoint but not its reset.
    assert_eq!(renewals.map(|id| reply(&mut world, leader, id)), [None, None]);
    world.loses_entries = false;
    world.run(Duration::from_secs(1));
    assert_eq!(renewals.map(|id| reply(&mut world, leader, id)), [Some(Ok(RENEWED)), Some(Ok(RENEWED))]);

    let entries = world.members[&leader].log.entries.len();
    assert_eq!(world.call(leader, RENEW), Ok(RENEWED));
    assert_eq!(world.members[&leader].log.entries.len(), entries, "a later renewal needs no entry");
}

#[test]
fn a_renewal_from_an_earlier_term_does_not_report_a_live_lease_as_expired() {
    let (mut world, leader, follower) = with_lease(|config| config.apply_rows_max = 2);
    for key in ["k1", "k2", "k3", "k4", "k5"] {
        world.put(leader, key, "v").unwrap();
    }
    // The renewal is confirmed, and waits for a deletion that another thread applies.
    world.held = Some(Vec::new());
    let delete = crate::api::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    world.request(leader, Request::DeleteRange(delete));
    world.deliver();
    let renewal = world.ask(leader, RENEW);
    // The leader is the first to learn of the commit, so its job is the first.
    let deleted = world.held.as_mut().unwrap().remove(0);
    world.ask(leader, Request::MoveLeader { target: follower });
    world.loses_entries = true;
    world.ask(follower, Request::MoveLeader { target: leader });
    assert_eq!(world.leader(), Some(leader));
    world.input(leader, deleted);
    assert_eq!(reply(&mut world, leader, renewal), Some(Err(Error::LeaderChanged)));
}

#[test]
fn a_checkpoint_does_not_shorten_a_later_lease_of_the_same_id() {
    let (mut world, leader, follower) = with_lease(|_| {});
    world.loses_entries = true;
    world.ask(leader, Request::LeaseRevoke { id: 7 });
    world.ask(leader, Request::LeaseGrant { id: 7, ttl: 600 });
    world.run(Duration::from_secs(2));
    world.loses_entries = false;
    world.run(Duration::from_secs(1));
    world.call(leader, Request::MoveLeader { target: follower }).unwrap();
    let answer = world.call(follower, Request::LeaseTimeToLive { id: 7, keys: false }).unwrap();
    assert!(matches!(answer, ResponseBody::LeaseTimeToLive { ttl: 595.., .. }), "{answer:?}");
}

/// Completes the appends of all stalled disks.
fn resume_disks(world: &mut World) {
    world.slow.clear();
    for (member, input) in std::mem::take(&mut world.late) {
        world.input(member, input);
    }
    world.run(Duration::from_millis(500));
}

fn lease_exists(world: &World, member: u64) -> bool {
    world.members[&member].node.state.lessor().contains(7)
}

#[test]
fn a_leader_with_a_stalled_log_resigns_and_the_renewal_succeeds() {
    let (mut world, leader, follower) = with_lease(|_| {});
    world.slow.insert(leader);
    world.put(follower, "k", "v").unwrap();
    let renewal = world.ask(follower, RENEW);
    assert_eq!(reply(&mut world, follower, renewal), None);
    world.run(Duration::from_millis(1300));
    assert!(world.leader().is_some_and(|next| next != leader));
    assert_eq!(reply(&mut world, follower, renewal), Some(Ok(RENEWED)));
    assert_eq!(world.call(leader, RENEW), Ok(RENEWED), "the stalled member forwards renewals");
}

#[test]
fn a_lease_survives_a_stall_of_the_only_disk_while_its_client_retries() {
    let mut world = World::new(1, |_| {});
    world.run(Duration::from_secs(6));
    let leader = world.leader().unwrap();
    world.call(leader, Request::LeaseGrant { id: 7, ttl: 3 }).unwrap();
    world.slow.insert(leader);
    world.run(Duration::from_secs(2));
    for _ in 0..3 {
        let renewal = world.ask(leader, RENEW);
        world.run(Duration::from_secs(8));
        assert_eq!(reply(&mut world, leader, renewal), Some(Err(Error::Timeout)));
    }
    let renewal = world.ask(leader, RENEW);
    world.run(Duration::from_secs(5));
    resume_disks(&mut world);
    assert_eq!(world.leader(), Some(leader));
    assert_eq!(reply(&mut world, leader, renewal), Some(Ok(ResponseBody::LeaseKeepAlive { id: 7, ttl: 3 })));
    world.run(Duration::from_secs(2));
    assert!(lease_exists(&world, leader), "the TTL counts from the response");
    world.run(Duration::from_secs(1));
    assert!(!lease_exists(&world, leader));
}

#[test]
fn a_long_command_holds_off_expiry_without_an_election() {
    let (mut world, leader, follower) = with_lease(|config| config.apply_rows_max = 2);
    for key in ["k1", "k2", "k3", "k4", "k5"] {
        world.put(leader, key, "v").unwrap();
    }
    world.run(Duration::from_secs(28));
    world.held = Some(Vec::new());
    let delete = crate::api::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    world.ask(leader, Request::DeleteRange(delete));
    let renewal = world.ask(follower, RENEW);
    world.run(Duration::from_secs(5));
    let deleted = world.held.as_mut().unwrap().remove(0);
    world.input(leader, deleted);
    world.run(Duration::from_millis(10));
    assert_eq!(world.leader(), Some(leader));
    assert_eq!(reply(&mut world, follower, renewal), Some(Ok(RENEWED)));
}

#[test]
fn a_restart_of_the_cluster_gives_grace_and_a_transfer_does_not() {
    for restart in [true, false] {
        let (mut world, leader, follower) = with_lease(|_| {});
        world.run(Duration::from_secs(27));
        if restart {
            for member in world.members.keys().copied().collect::<Vec<_>>() {
                world.restart(member);
            }
        } else {
            world.call(leader, Request::MoveLeader { target: follower }).unwrap();
        }
        world.run(Duration::from_secs(9));
        assert_eq!(lease_exists(&world, follower), restart);
        world.run(Duration::from_secs(4));
        assert!(!lease_exists(&world, follower));
    }
}
