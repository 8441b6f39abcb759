//! What a cluster logs and refuses while disks are full or a quota is exceeded.

use super::*;
use crate::api::{AlarmMember, AuthOp, AuthRequest, DeleteRangeRequest};
use crate::node::Shortage;
use crate::types::Index;

const FULL_DISKS: MemberId = AlarmMember::FULL_DISKS.member_id;

fn cluster(configure: fn(&mut Config)) -> (TestCluster, MemberId, MemberId) {
    let (mut cluster, leader, follower) = TestCluster::settled(3, configure);
    cluster.introduce();
    (cluster, leader, follower)
}

/// Gives every member the input, the leader last, so that the leadership does not move.
fn fill(cluster: &mut TestCluster, input: &Input) {
    let leader = cluster.leader().unwrap();
    for id in cluster.others(leader).into_iter().chain([leader]) {
        cluster.input(id, input.clone());
        cluster.deliver();
    }
}

fn alarm(action: AlarmAction, member_id: MemberId) -> Request {
    Request::Alarm(AlarmRequest { action, member_id, alarm: Some(AlarmKind::NoSpace) })
}

fn alarmed_members(cluster: &TestCluster, at: MemberId) -> Vec<MemberId> {
    cluster.members[&at].node.status().alarms.iter().map(|alarm| alarm.member_id).collect()
}

fn disarm(cluster: &mut TestCluster, at: MemberId) {
    for member in alarmed_members(cluster, at) {
        cluster.call(at, alarm(AlarmAction::Deactivate, member)).unwrap();
    }
}

fn delete(key: &str) -> Request {
    Request::DeleteRange(DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() })
}

fn last(cluster: &TestCluster, id: MemberId) -> Index {
    cluster.members[&id].node.replica.consensus.last()
}

#[test]
fn a_write_that_the_alarm_refuses_is_not_logged() {
    let (mut cluster, leader, follower) = cluster(|_| {});
    cluster.call(leader, alarm(AlarmAction::Activate, leader)).unwrap();
    let before = last(&cluster, leader);
    for at in [leader, follower] {
        assert_eq!(cluster.put(at, "a", "1"), Err(Error::NoSpace));
        assert_eq!(cluster.call(at, Request::LeaseGrant { id: 0, ttl: 60 }), Err(Error::NoSpace));
    }
    assert_eq!(last(&cluster, leader), before);

    // The follower has not heard of the disarming when the write arrives.
    cluster.faults.isolated.insert(follower);
    disarm(&mut cluster, leader);
    cluster.faults.isolated.clear();
    assert_eq!(alarmed_members(&cluster, follower), [leader]);
    cluster.put(follower, "a", "1").unwrap();
}

#[test]
fn disarming_the_alarm_admits_no_data_before_the_reserve_is_back() {
    let (mut cluster, leader, follower) = cluster(|_| {});
    fill(&mut cluster, &Input::DatabaseSpace { has_reserve: false });
    cluster.call(follower, delete("a")).unwrap();
    for at in [leader, follower] {
        disarm(&mut cluster, leader);
        assert_eq!(cluster.put(at, "a", "1"), Err(Error::NoSpace));
        cluster.run(Duration::from_secs(3));
    }
    assert!(cluster.members[&leader].log.entries.iter().rev().take(4).all(|entry| {
        matches!(crate::command::Command::decode(&entry.data).unwrap().op, crate::command::Op::Alarm { .. })
    }));

    // A write between the disarming and the next report waits for that report.
    disarm(&mut cluster, leader);
    let waiting = cluster.send(follower, put("a", "2"));
    fill(&mut cluster, &Input::DatabaseSpace { has_reserve: true });
    cluster.run(Duration::from_secs(5));
    cluster.take_reply(waiting).unwrap().unwrap();
    assert!(alarmed_members(&cluster, leader).is_empty());
}

#[test]
fn the_log_is_released_on_a_full_disk_without_further_entries() {
    let (mut cluster, id) = TestCluster::single(|_| {});
    cluster.put(id, "a", "1").unwrap();
    for _ in 0..3 {
        cluster.input(id, Input::LogSpace { shortage: Shortage::Reserve });
        cluster.run(Duration::from_secs(1));
    }
    assert_eq!(cluster.members[&id].log.released, last(&cluster, id));
}

#[test]
fn commands_that_change_nothing_do_not_fill_the_log() {
    let by_count: fn(&mut Config) = |config| config.flush_appends_max = 10;
    for configure in [by_count, |config| config.flush_bytes_max = 1000] {
        let (mut cluster, id) = TestCluster::single(configure);
        for _ in 0..100 {
            cluster.call(id, delete(&"x".repeat(100))).unwrap();
        }
        assert!(cluster.members[&id].log.released + 25 > last(&cluster, id));
    }
}

#[test]
fn a_successful_flush_withdraws_the_report_of_a_full_disk() {
    let (mut cluster, leader, follower) = cluster(|_| {});
    cluster.stall(follower, Task::Flush);
    cluster.put(leader, "unflushed", "1").unwrap();
    cluster.run(Duration::from_secs(1));
    cluster.input(follower, Input::StorageFull);
    cluster.deliver();
    assert!(knows_of_full_disk(&cluster, leader, follower));
    let flushed = cluster.member(follower).delayed.pop().unwrap();
    cluster.input(follower, flushed);
    cluster.deliver();
    assert!(!knows_of_full_disk(&cluster, leader, follower));
}

#[test]
fn without_a_reserve_the_error_says_that_the_volume_must_grow() {
    let (mut cluster, leader, follower) = cluster(|_| {});
    cluster.others(leader).into_iter().for_each(|id| cluster.stall(id, Task::Flush));
    let compaction = cluster.send(follower, Request::Compact { revision: 2, physical: true });
    let defragmentation = cluster.send(follower, Request::Defragment);
    fill(&mut cluster, &Input::StorageFull);
    assert_eq!(cluster.take_reply(compaction), Some(Err(Error::CompactedButFull)));
    assert_eq!(cluster.take_reply(defragmentation), Some(Err(Error::VolumeFull)));
    let before = last(&cluster, leader);
    assert_eq!(cluster.call(follower, delete("a")), Err(Error::VolumeFull));
    assert_eq!(last(&cluster, leader), before);
    disarm(&mut cluster, follower);
}

#[test]
fn the_end_of_the_log_is_kept_for_restarts() {
    let (mut cluster, leader, follower) = cluster(|_| {});
    cluster.announce_features();
    // The leader has space, but no quorum has.
    for id in cluster.others(leader) {
        cluster.input(id, Input::LogSpace { shortage: Shortage::Log });
        cluster.deliver();
    }
    let before = last(&cluster, leader);
    let role = Request::Auth(AuthRequest::Change(AuthOp::RoleAdd { name: "r".into() }));
    for request in [delete("a"), role, alarm(AlarmAction::Deactivate, leader), Request::LeaseRevoke { id: 1 }]
    {
        for at in [leader, follower] {
            assert_eq!(cluster.call(at, request.clone()), Err(Error::VolumeFull));
        }
    }
    assert_eq!(last(&cluster, leader), before);
    cluster.restart(follower);
    cluster.run(Duration::from_secs(3));
    assert!(last(&cluster, leader) > before, "the member publishes its attributes");
}

#[test]
fn writes_are_refused_even_if_the_alarm_cannot_be_committed() {
    let (mut cluster, leader, _) = cluster(|_| {});
    // The members first record their identities.
    cluster.run(Duration::from_secs(5));
    let before = last(&cluster, leader);
    for id in cluster.others(leader) {
        cluster.stall(id, Task::Append);
        cluster.input(id, Input::LogSpace { shortage: Shortage::Log });
    }
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.put(leader, "a", "1"), Err(Error::NoSpace));
    assert_eq!(last(&cluster, leader), before + 1);
}

#[test]
fn a_member_whose_log_is_full_serves_after_a_restart() {
    let (mut cluster, _, follower) = cluster(|_| {});
    cluster.run(Duration::from_secs(1));
    cluster.faults.isolated.insert(follower);
    cluster.events.clear();
    cluster.restart(follower);
    let is_published = |cluster: &TestCluster| {
        cluster.events.iter().any(|(_, event)| matches!(event, NodeEvent::Published { .. }))
    };
    assert!(!is_published(&cluster));
    cluster.input(follower, Input::LogSpace { shortage: Shortage::Log });
    assert!(is_published(&cluster));
}

#[test]
fn the_attributes_of_an_earlier_run_do_not_make_a_member_ready() {
    let (mut cluster, leader, follower) = cluster(|_| {});
    cluster.run(Duration::from_secs(5));
    cluster.restart(follower);
    // The new attributes do not reach the database, so the next start applies them again.
    cluster.stall(follower, Task::Flush);
    cluster.run(Duration::from_secs(1));
    cluster.put(leader, "a", "1").unwrap();
    cluster.faults.isolated.insert(follower);
    cluster.restart(follower);
    cluster.run(Duration::from_secs(1));
    assert!(!cluster.members[&follower].node.status().published);
}

#[test]
fn a_silent_voter_does_not_count_as_having_space() {
    let (mut cluster, leader, full) = cluster(|_| {});
    cluster.input(full, Input::DatabaseSpace { has_reserve: false });
    cluster.run(Duration::from_secs(5));
    cluster.put(leader, "a", "1").unwrap();
    cluster.members.retain(|id, _| [leader, full].contains(id));
    cluster.run(Duration::from_secs(5));
    assert_eq!(alarmed_members(&cluster, leader), [FULL_DISKS]);
}

/// Returns a cluster whose alarm is due to one full disk and one silent voter, with the leader and the full member.
fn alarmed_cluster() -> (TestCluster, MemberId, MemberId) {
    let (mut cluster, leader, full) = cluster(|_| {});
    cluster.input(full, Input::DatabaseSpace { has_reserve: false });
    cluster.faults.isolated = cluster.others(leader).into_iter().filter(|id| *id != full).collect();
    cluster.run(Duration::from_secs(5));
    assert_eq!(cluster.put(leader, "a", "1"), Err(Error::NoSpace));
    (cluster, leader, full)
}

fn has_cleared_alarm(cluster: &TestCluster) -> bool {
    cluster.events.iter().any(|(_, event)| matches!(event, NodeEvent::AlarmCleared { .. }))
}

#[test]
fn the_alarm_ends_when_the_silent_voter_or_the_space_returns() {
    for voter_returns in [true, false] {
        let (mut cluster, leader, full) = alarmed_cluster();
        if voter_returns {
            cluster.faults.isolated.clear();
        } else {
            cluster.input(full, Input::DatabaseSpace { has_reserve: true });
        }
        cluster.run(Duration::from_secs(4));
        cluster.put(leader, "a", "1").unwrap();
    }
}

#[test]
fn the_alarm_of_full_disks_ends_after_a_restart_of_all_members() {
    let (mut cluster, leader, _) = alarmed_cluster();
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    cluster.introduce();
    cluster.faults.isolated = [leader].into();
    cluster.run(Duration::from_secs(10));
    cluster.put(cluster.others(leader)[0], "a", "1").unwrap();
}

#[test]
fn the_alarm_stays_through_elections_and_moments_with_space() {
    let (mut cluster, leader, full) = alarmed_cluster();
    cluster.restart(leader);
    cluster.introduce();
    cluster.run(Duration::from_secs(15));
    assert!(cluster.leader().is_some());
    for _ in 0..5 {
        cluster.input(full, Input::DatabaseSpace { has_reserve: true });
        cluster.run(Duration::from_secs(2));
        cluster.input(full, Input::DatabaseSpace { has_reserve: false });
    }
    assert!(!has_cleared_alarm(&cluster));
}

#[test]
fn other_alarms_outlast_the_alarm_of_full_disks() {
    let (mut cluster, leader, full) = alarmed_cluster();
    let mut kept = vec![MemberId::NONE, MemberId(0x1234), full];
    for id in &kept {
        cluster.call(leader, alarm(AlarmAction::Activate, *id)).unwrap();
    }
    Arc::make_mut(&mut cluster.member(leader).node.replica.config).quota_bytes = Some(10_000);
    assert_eq!(cluster.put(leader, "a", &"v".repeat(20_000)), Err(Error::NoSpace));
    kept.push(leader);
    kept.sort_unstable();
    cluster.input(full, Input::DatabaseSpace { has_reserve: true });
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(20));
    assert_eq!(alarmed_members(&cluster, leader), kept);
}

#[test]
fn a_leader_whose_full_disk_hangs_hands_over() {
    let (mut cluster, leader, full) = cluster(|_| {});
    for id in [full, leader] {
        cluster.input(id, Input::DatabaseSpace { has_reserve: false });
        cluster.run(Duration::from_secs(3));
    }
    assert_eq!(cluster.leader(), Some(leader));
    cluster.stall(leader, Task::Append);
    assert_eq!(cluster.call(full, Request::LeaseRevoke { id: 1 }), Err(Error::LeaseNotFound));
    cluster.run(Duration::from_secs(4));
    assert!(cluster.leader().is_some_and(|id| id != leader && id != full));
}

#[test]
fn a_leader_whose_disk_hangs_hands_over_to_a_full_disk() {
    let (mut cluster, leader, follower) = cluster(|_| {});
    fill(&mut cluster, &Input::DatabaseSpace { has_reserve: false });
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.leader(), Some(leader));
    cluster.stall(leader, Task::Append);
    for id in alarmed_members(&cluster, follower) {
        cluster.call(follower, alarm(AlarmAction::Deactivate, id)).unwrap();
    }
    cluster.run(Duration::from_secs(6));
    assert!(cluster.leader().is_some_and(|id| id != leader));
    assert!(!alarmed_members(&cluster, follower).is_empty());
}

#[test]
fn a_new_leader_learns_of_the_full_disk_that_made_it_leader() {
    let (mut cluster, ..) = cluster(|_| {});
    let [first, second] = [(); 2].map(|()| {
        let leader = cluster.leader().unwrap();
        cluster.input(leader, Input::DatabaseSpace { has_reserve: false });
        cluster.deliver();
        leader
    });
    assert_ne!(first, second);
    assert_eq!(alarmed_members(&cluster, first), [FULL_DISKS]);
}

#[test]
fn a_member_enforces_its_quota_on_the_writes_of_other_members() {
    let (mut cluster, leader, small) = cluster(|_| {});
    Arc::make_mut(&mut cluster.member(small).node.replica.config).quota_bytes = Some(10_000);
    cluster.put(leader, "a", &"v".repeat(20_000)).unwrap();
    cluster.run(Duration::from_secs(1));
    assert_eq!(alarmed_members(&cluster, leader), [small]);
    assert_eq!(cluster.hashes().len(), 1);
    // As in etcd, only a write raises the alarm again.
    disarm(&mut cluster, leader);
    cluster.run(Duration::from_secs(1));
    assert!(alarmed_members(&cluster, leader).is_empty());
}

/// Returns a member whose quota is used up by three values, and whose physical compaction does not finish.
fn compacting_at_the_quota(keys: [&str; 3]) -> (TestCluster, MemberId) {
    let (mut cluster, id) = TestCluster::single(|config| config.quota_bytes = Some(40_000));
    for key in keys {
        cluster.put(id, key, &"v".repeat(10_000)).unwrap();
    }
    cluster.put(id, "last", "").unwrap();
    cluster.stall(id, Task::Background);
    cluster.call(id, Request::Compact { revision: 5, physical: false }).unwrap();
    (cluster, id)
}

#[test]
fn only_the_outcome_of_a_compaction_raises_the_alarm_of_a_quota() {
    for (keys, has_room) in [(["a", "a", "a"], true), (["a", "b", "c"], false)] {
        let (mut cluster, id) = compacting_at_the_quota(keys);
        assert_eq!(cluster.put(id, "new", &"v".repeat(10_000)), Err(Error::NoSpace));
        cluster.run(Duration::from_secs(2));
        assert!(alarmed_members(&cluster, id).is_empty());
        cluster.resume(id);
        assert_eq!(cluster.put(id, "new", &"v".repeat(10_000)).is_ok(), has_room);
        assert_eq!(alarmed_members(&cluster, id).is_empty(), has_room);
    }
}

#[test]
fn writes_wait_in_order_for_the_space_of_an_unfinished_compaction() {
    let (mut cluster, id) = compacting_at_the_quota(["a", "a", "a"]);
    let sent =
        [put("new", &"v".repeat(10_000)), put("new", "small"), delete("new")].map(|it| cluster.send(id, it));
    cluster.run(Duration::from_secs(2));
    assert!(sent.iter().all(|request| cluster.take_reply(*request).is_none()));

    cluster.resume(id);
    let [large, small, deletion] = sent.map(|request| cluster.take_reply(request).unwrap().unwrap());
    assert!(matches!((large, small), (ResponseBody::Put(_), ResponseBody::Put(_))));
    assert!(matches!(deletion, ResponseBody::DeleteRange(response) if response.deleted == 1));
}

/// Writes up to 100 KB a second during a compaction of a minute. Returns the number of writes, none of which may fail.
fn writes_during_a_slow_compaction(configure: fn(&mut Config)) -> usize {
    let (mut cluster, id) = TestCluster::single(configure);
    cluster.put(id, "a", "").unwrap();
    cluster.stall(id, Task::Background);
    cluster.call(id, Request::Compact { revision: 2, physical: false }).unwrap();
    let (end, mut writes) = (cluster.now + Duration::from_secs(60), 0);
    while cluster.now < end {
        cluster.put(id, "a", &"v".repeat(1000)).unwrap();
        cluster.run(Duration::from_millis(10));
        writes += 1;
    }
    cluster.resume(id);
    let sent = cluster.send(id, put("a", &"v".repeat(1000)));
    assert!(matches!(cluster.take_reply(sent), Some(Ok(_))));
    writes
}

#[test]
fn only_writers_that_would_fill_the_quota_during_a_compaction_are_slowed() {
    assert_eq!(writes_during_a_slow_compaction(|config| config.quota_bytes = Some(100_000_000)), 6000);
    assert_eq!(writes_during_a_slow_compaction(|config| config.quota_bytes = None), 6000);
    let slowed = writes_during_a_slow_compaction(|config| config.quota_bytes = Some(1_000_000));
    assert!((500..900).contains(&slowed), "{slowed} writes");
}

#[test]
fn overlapping_compactions_do_not_defer_the_alarm_for_ever() {
    let (mut cluster, id) = compacting_at_the_quota(["a", "b", "c"]);
    let large = "v".repeat(10_000);
    assert_eq!(cluster.put(id, "new", &large), Err(Error::NoSpace));
    let delete = crate::api::DeleteRangeRequest { key: "last".into(), ..Default::default() };
    cluster.call(id, Request::DeleteRange(delete)).unwrap();
    cluster.call(id, Request::Compact { revision: 6, physical: false }).unwrap();
    cluster.run(Duration::from_secs(1));
    let first_compaction = std::mem::take(&mut cluster.member(id).delayed);
    first_compaction.into_iter().for_each(|done| cluster.input(id, done));
    assert_eq!(cluster.member(id).node.replica.state.store().compacted_revision(), 5);
    assert_eq!(cluster.put(id, "new", &large), Err(Error::NoSpace));
    assert_eq!(alarmed_members(&cluster, id), [id]);
}

#[test]
fn a_refusal_under_an_earlier_alarm_does_not_raise_the_alarm_during_a_later_compaction() {
    let (mut cluster, id) = TestCluster::single(|config| config.quota_bytes = Some(40_000));
    let large = "v".repeat(10_000);
    while cluster.put(id, "a", &large).is_ok() {}
    assert_eq!(cluster.put(id, "a", &large), Err(Error::NoSpace));
    assert_eq!(alarmed_members(&cluster, id), [id]);

    cluster.stall(id, Task::Flush);
    cluster.call(id, Request::Compact { revision: 4, physical: false }).unwrap();
    disarm(&mut cluster, id);
    assert_eq!(cluster.put(id, "a", &large), Err(Error::NoSpace));
    assert!(alarmed_members(&cluster, id).is_empty());
}

#[test]
fn the_reported_size_includes_writes_before_and_during_their_flush() {
    let (mut cluster, id) = TestCluster::single(|_| {});
    cluster.run(Duration::from_secs(3));
    cluster.stall(id, Task::Flush);
    for (count, key) in [(1, "a"), (2, "b")] {
        cluster.put(id, key, &"v".repeat(110_000)).unwrap();
        let Ok(ResponseBody::Status(status)) = cluster.call(id, Request::Status) else { panic!("no status") };
        assert_eq!([status.db_size / 100_000, status.db_size_in_use / 100_000], [count; 2]);
        cluster.run(Duration::from_secs(1));
    }
}

fn knows_of_full_disk(cluster: &TestCluster, at: MemberId, member: MemberId) -> bool {
    let node = &cluster.members[&at].node;
    node.upkeep.space.has_full_disk(&node.replica, member)
}
