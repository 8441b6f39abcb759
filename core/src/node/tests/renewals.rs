//! Lease renewals that coincide with a checkpoint, a leader change or a stall.

use super::*;
use crate::node::peer_message::PeerMessage;

const RENEW: Request = Request::LeaseKeepAlive { id: 7 };
const RENEWED: ResponseBody = ResponseBody::LeaseKeepAlive { id: 7, ttl: 30 };

/// Returns a cluster with a lease that is checkpointed every second, its leader and a follower.
fn with_lease(configure: fn(&mut Config)) -> (TestCluster, MemberId, MemberId) {
    let (mut cluster, leader, follower) = TestCluster::settled(3, configure);
    cluster.call(leader, Request::LeaseGrant { id: 7, ttl: 30 }).unwrap();
    (cluster, leader, follower)
}

/// Returns whether a message is a Raft append.
fn has_entries(message: &Bytes) -> bool {
    matches!(PeerMessage::decode(message), Some(PeerMessage::Raft(message)) if message.is_append())
}

/// Stalls the jobs of all members.
fn stall_jobs(cluster: &mut TestCluster) {
    for id in cluster.ids() {
        cluster.stall(id, Task::Background);
    }
}

/// Simulator seed 1003100 (60 s run).
#[test]
fn a_renewal_that_waits_during_a_transfer_fails_when_leadership_is_lost() {
    let (mut cluster, leader, follower) = with_lease(|_| {});
    cluster.run(Duration::from_secs(3));
    // A leader appends nothing during a leadership transfer.
    cluster.faults.isolated.insert(follower);
    cluster.send(leader, Request::MoveLeader { target: follower });
    let renewal = cluster.send(leader, RENEW);
    assert_eq!(cluster.take_reply(renewal), None);
    cluster.faults.isolated = [leader].into();
    // Only the other two members see time pass, so the transfer does not time out.
    let old = cluster.members.remove(&leader).unwrap();
    cluster.run(Duration::from_secs(3));
    cluster.members.insert(leader, old);
    cluster.faults.isolated.clear();
    let next =
        cluster.others(leader).into_iter().find(|id| cluster.members[id].node.replica.is_leader()).unwrap();
    cluster.now = cluster.now + Duration::from_millis(100);
    cluster.input(next, Input::Wakeup);
    let (from, _, message) = cluster.messages.iter().find(|(_, to, _)| *to == leader).cloned().unwrap();
    cluster.input(leader, Input::Peer { from, message });
    assert_eq!(cluster.take_reply(renewal), Some(Err(Error::LeaderChanged)));
}

/// Delivers messages until the leader has appended an entry, and drops the remaining messages.
fn deliver_until_appended(cluster: &mut TestCluster, leader: MemberId) {
    let before = cluster.members[&leader].log.entries.len();
    while cluster.members[&leader].log.entries.len() == before {
        assert!(cluster.deliver_next(), "the leader appends an entry");
    }
    cluster.messages.clear();
}

#[test]
fn a_renewal_whose_entry_is_lost_does_not_wait_for_its_deadline() {
    let (mut cluster, leader, _) = with_lease(|_| {});
    cluster.run(Duration::from_secs(3));
    let renewal = cluster.submit(leader, RENEW);
    deliver_until_appended(&mut cluster, leader);
    cluster.faults.isolated.insert(leader);
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.take_reply(renewal), Some(Err(Error::LeaderChanged)));
}

#[test]
fn no_renewal_succeeds_while_a_checkpoint_is_uncommitted() {
    let (mut cluster, leader, _) = with_lease(|_| {});
    // Entries are lost and heartbeats arrive, so the leader confirms reads and commits nothing.
    cluster.faults.drop_messages = Some(has_entries);
    cluster.run(Duration::from_secs(3));
    let renewals = [cluster.send(leader, RENEW), cluster.send(leader, RENEW)];
    // The next leader might have the checkpoint but not its reset.
    assert_eq!(renewals.map(|id| cluster.take_reply(id)), [None, None]);
    cluster.faults.drop_messages = None;
    cluster.run(Duration::from_secs(1));
    assert_eq!(renewals.map(|id| cluster.take_reply(id)), [Some(Ok(RENEWED)), Some(Ok(RENEWED))]);

    let entries = cluster.members[&leader].log.entries.len();
    assert_eq!(cluster.call(leader, RENEW), Ok(RENEWED));
    assert_eq!(cluster.members[&leader].log.entries.len(), entries, "a later renewal needs no entry");
}

#[test]
fn a_renewal_from_an_earlier_term_does_not_report_a_live_lease_as_expired() {
    let (mut cluster, leader, follower) = with_lease(|config| config.apply_rows_max = 2);
    for key in ["k1", "k2", "k3", "k4", "k5"] {
        cluster.put(leader, key, "v").unwrap();
    }
    // The renewal is confirmed, and waits for a deletion that another thread applies.
    stall_jobs(&mut cluster);
    let delete = crate::api::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    cluster.submit(leader, Request::DeleteRange(delete));
    cluster.deliver();
    let renewal = cluster.send(leader, RENEW);
    let deleted = cluster.member(leader).delayed.remove(0);
    cluster.send(leader, Request::MoveLeader { target: follower });
    cluster.faults.drop_messages = Some(has_entries);
    cluster.send(follower, Request::MoveLeader { target: leader });
    assert_eq!(cluster.leader(), Some(leader));
    cluster.input(leader, deleted);
    assert_eq!(cluster.take_reply(renewal), Some(Err(Error::LeaderChanged)));
}

#[test]
fn a_checkpoint_does_not_shorten_a_later_lease_with_the_same_id() {
    let (mut cluster, leader, follower) = with_lease(|_| {});
    cluster.faults.drop_messages = Some(has_entries);
    cluster.send(leader, Request::LeaseRevoke { id: 7 });
    cluster.send(leader, Request::LeaseGrant { id: 7, ttl: 600 });
    cluster.run(Duration::from_secs(2));
    cluster.faults.drop_messages = None;
    cluster.run(Duration::from_secs(1));
    cluster.call(leader, Request::MoveLeader { target: follower }).unwrap();
    let response = cluster.call(follower, Request::LeaseTimeToLive { id: 7, keys: false }).unwrap();
    assert!(matches!(response, ResponseBody::LeaseTimeToLive { ttl: 595.., .. }), "{response:?}");
}

fn lease_exists(cluster: &TestCluster, member: MemberId) -> bool {
    cluster.members[&member].node.replica.state.lessor().contains(7)
}

#[test]
fn a_leader_with_a_stalled_log_resigns_and_the_renewal_succeeds() {
    let (mut cluster, leader, follower) = with_lease(|_| {});
    cluster.stall(leader, Task::Append);
    // The leader would apply a smaller backlog without its disk.
    for _ in 0..2 {
        cluster.put(follower, "k", &"v".repeat(1 << 20)).unwrap();
    }
    let renewal = cluster.send(follower, RENEW);
    assert_eq!(cluster.take_reply(renewal), None);
    cluster.run(Duration::from_millis(1300));
    assert!(cluster.leader().is_some_and(|next| next != leader));
    assert_eq!(cluster.take_reply(renewal), Some(Ok(RENEWED)));
    assert_eq!(cluster.call(leader, RENEW), Ok(RENEWED), "the stalled member forwards renewals");
}

#[test]
fn a_lease_survives_a_stall_of_the_only_disk_while_its_client_retries() {
    let mut cluster = TestCluster::new(1, |_| {});
    cluster.run(Duration::from_secs(6));
    let leader = cluster.leader().unwrap();
    cluster.call(leader, Request::LeaseGrant { id: 7, ttl: 3 }).unwrap();
    cluster.stall(leader, Task::Append);
    cluster.run(Duration::from_secs(2));
    for _ in 0..3 {
        let renewal = cluster.send(leader, RENEW);
        cluster.run(Duration::from_secs(8));
        assert_eq!(cluster.take_reply(renewal), Some(Err(Error::Timeout)));
    }
    let renewal = cluster.send(leader, RENEW);
    cluster.run(Duration::from_secs(5));
    cluster.resume(leader);
    cluster.run(Duration::from_millis(500));
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.take_reply(renewal), Some(Ok(ResponseBody::LeaseKeepAlive { id: 7, ttl: 3 })));
    cluster.run(Duration::from_secs(2));
    assert!(lease_exists(&cluster, leader), "the TTL counts from the response");
    cluster.run(Duration::from_secs(1));
    assert!(!lease_exists(&cluster, leader));
}

#[test]
fn a_slow_command_postpones_expiry_without_an_election() {
    let (mut cluster, leader, follower) = with_lease(|config| config.apply_rows_max = 2);
    for key in ["k1", "k2", "k3", "k4", "k5"] {
        cluster.put(leader, key, "v").unwrap();
    }
    cluster.run(Duration::from_secs(28));
    stall_jobs(&mut cluster);
    let delete = crate::api::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    cluster.send(leader, Request::DeleteRange(delete));
    let renewal = cluster.send(follower, RENEW);
    cluster.run(Duration::from_secs(5));
    let deleted = cluster.member(leader).delayed.remove(0);
    cluster.input(leader, deleted);
    cluster.run(Duration::from_millis(10));
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.take_reply(renewal), Some(Ok(RENEWED)));
}

#[test]
fn a_restart_of_the_cluster_adds_a_grace_period_and_a_transfer_does_not() {
    for restart in [true, false] {
        let (mut cluster, leader, follower) = with_lease(|_| {});
        cluster.run(Duration::from_secs(27));
        if restart {
            for member in cluster.ids() {
                cluster.restart(member);
            }
        } else {
            cluster.call(leader, Request::MoveLeader { target: follower }).unwrap();
        }
        cluster.run(Duration::from_secs(9));
        assert_eq!(lease_exists(&cluster, follower), restart);
        cluster.run(Duration::from_secs(4));
        assert!(!lease_exists(&cluster, follower));
    }
}

#[test]
fn a_pause_of_all_members_does_not_count_against_a_lease() {
    for renews in [false, true] {
        let (mut cluster, leader, follower) = with_lease(|_| {});
        cluster.run(Duration::from_secs(20));
        cluster.step(Duration::from_secs(100));
        cluster.run(Duration::from_secs(9));
        assert!(cluster.leader() == Some(leader) && lease_exists(&cluster, follower));
        if renews {
            assert_eq!(cluster.call(follower, RENEW), Ok(RENEWED));
            cluster.run(Duration::from_secs(29));
            assert!(lease_exists(&cluster, follower));
        }
        cluster.run(Duration::from_secs(2));
        assert!(!lease_exists(&cluster, follower));
    }
}

#[test]
fn a_pause_does_not_revive_a_lease_whose_revocation_is_proposed() {
    let (mut cluster, leader, _) = with_lease(|_| {});
    cluster.run(Duration::from_millis(29_900));
    cluster.faults.drop_messages = Some(has_entries);
    cluster.run(Duration::from_millis(300));
    let renewal = cluster.submit(leader, RENEW);
    cluster.step(Duration::from_secs(3));
    assert_eq!(cluster.take_reply(renewal), Some(Ok(ResponseBody::LeaseKeepAlive { id: 7, ttl: 0 })));
}

/// Returns a cluster that has just recovered from an outage, at whose start lease 7 had three seconds left.
fn after_outage() -> TestCluster {
    let (mut cluster, ..) = with_lease(|_| {});
    cluster.run(Duration::from_millis(27_300));
    for id in cluster.ids() {
        cluster.restart(id);
    }
    cluster.introduce();
    while cluster.leader().is_none() {
        cluster.run(Duration::from_millis(10));
    }
    cluster
}

/// Moves the leadership to a follower, which has restarted just before if `restarts` is set.
fn change_leader(cluster: &mut TestCluster, restarts: bool) {
    let (leader, target) = (cluster.leader().unwrap(), cluster.follower());
    if restarts {
        cluster.restart(target);
        cluster.introduce();
    }
    cluster.run(Duration::from_millis(300));
    cluster.call(leader, Request::MoveLeader { target }).unwrap();
}

#[test]
fn the_grace_period_survives_changes_of_leader() {
    for (first_change, restarts) in [(0, false), (4, false), (4, true)] {
        let mut cluster = after_outage();
        let end = cluster.now + Duration::from_millis(9500);
        cluster.run(Duration::from_secs(first_change));
        for _ in 0..2 {
            change_leader(&mut cluster, restarts);
            cluster.run(Duration::from_secs(1));
        }
        cluster.run(end.since(cluster.now));
        assert_eq!(cluster.call(cluster.follower(), RENEW), Ok(RENEWED), "{first_change} s, {restarts}");
    }
}

#[test]
fn the_grace_period_reaches_a_member_that_leads_before_the_first_tick_after_its_restart() {
    let mut cluster = after_outage();
    cluster.run(Duration::from_secs(1));
    let (leader, target) = (cluster.leader().unwrap(), cluster.follower());
    cluster.restart(target);
    cluster.introduce();
    cluster.call(leader, put("a", "")).unwrap();
    cluster.call(leader, Request::MoveLeader { target }).unwrap();
    cluster.run(Duration::from_secs(8));
    assert_eq!(cluster.call(cluster.follower(), RENEW), Ok(RENEWED));
}

#[test]
fn changes_of_leader_do_not_prolong_the_grace_period() {
    let mut cluster = after_outage();
    for _ in 0..8 {
        change_leader(&mut cluster, true);
        cluster.run(Duration::from_millis(1200));
    }
    assert_eq!(cluster.call(cluster.follower(), RENEW), Ok(ResponseBody::LeaseKeepAlive { id: 7, ttl: 0 }));
}
