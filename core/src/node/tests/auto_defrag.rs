//! Automatic defragmentation, and the clearing of NOSPACE.

use super::*;
use crate::backend::Size;
use crate::node::AutoDefrag;

const MIB: u64 = 1 << 20;

fn cluster() -> (TestCluster, MemberId, MemberId) {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |config| {
        config.auto_defrag = Some(AutoDefrag::default());
        config.quota_bytes = Some(1000 * MIB);
    });
    cluster.introduce();
    cluster.run(Duration::from_secs(1));
    (cluster, leader, follower)
}

/// Overrides a member's size until its next flush, because the in-memory backend has no free space.
fn set_size(cluster: &mut TestCluster, id: MemberId, total_mib: u64, in_use_mib: u64) {
    cluster.member(id).node.upkeep.space.size =
        Size { total: total_mib * MIB, in_use: in_use_mib * MIB, saved: 0 };
}

fn started(cluster: &TestCluster) -> Vec<MemberId> {
    let events = cluster.events.iter();
    events
        .filter(|(_, event)| matches!(event, NodeEvent::AutoDefragStarted { .. }))
        .map(|(id, _)| *id)
        .collect()
}

fn raise_no_space(cluster: &mut TestCluster, at: MemberId, member_id: MemberId) {
    let (action, alarm) = (AlarmAction::Activate, Some(AlarmKind::NoSpace));
    cluster.call(at, Request::Alarm(AlarmRequest { action, member_id, alarm })).unwrap();
    cluster.run(Duration::from_secs(1));
}

#[test]
fn members_defragment_one_at_a_time() {
    let (mut cluster, ..) = cluster();
    cluster.faults.duplicate_messages = true;
    for id in cluster.ids() {
        set_size(&mut cluster, id, 100, 10);
        cluster.stall(id, Task::Background);
    }
    for count in 1..=3 {
        cluster.run(Duration::from_secs(20));
        let started = started(&cluster);
        assert_eq!(started.len(), count);
        cluster.resume(started[count - 1]);
    }
    assert_eq!(BTreeSet::from_iter(started(&cluster)).len(), 3);
}

#[test]
fn a_member_defragments_only_if_it_is_worthwhile_and_not_too_often() {
    let (mut cluster, _, follower) = cluster();
    for (total, in_use, count) in [(100, 51, 0), (16, 1, 0), (100, 50, 1), (100, 1, 1)] {
        set_size(&mut cluster, follower, total, in_use);
        cluster.run(Duration::from_secs(20));
        assert_eq!(started(&cluster).len(), count, "{in_use} of {total} MiB in use");
    }
}

#[test]
fn no_member_defragments_while_another_is_unreachable() {
    let (mut cluster, leader, follower) = cluster();
    cluster.faults.isolated.insert(follower);
    set_size(&mut cluster, leader, 100, 10);
    cluster.run(Duration::from_secs(20));
    assert!(started(&cluster).is_empty());
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(3));
    assert_eq!(started(&cluster), [leader]);
}

#[test]
fn nospace_is_cleared_when_the_last_member_has_room() {
    let (mut cluster, leader, follower) = cluster();
    raise_no_space(&mut cluster, leader, leader);
    set_size(&mut cluster, follower, 1000, 950);
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.members[&leader].node.status().alarms.len(), 1);
    set_size(&mut cluster, follower, 1000, 850);
    cluster.run(Duration::from_secs(3));
    cluster.put(leader, "a", "1").unwrap();
}

#[test]
fn the_fence_of_a_migration_is_not_cleared() {
    let (mut cluster, leader, _) = cluster();
    raise_no_space(&mut cluster, leader, MemberId(0x1234));
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.put(leader, "a", "1"), Err(Error::NoSpace));
}

#[test]
fn the_reports_of_a_member_count_after_a_restart_with_a_lower_boot_number() {
    let (mut cluster, leader, follower) = cluster();
    cluster.restart(follower);
    Arc::make_mut(&mut cluster.member(follower).node.replica.config).boot = 0;
    cluster.introduce();
    cluster.run(Duration::from_secs(10));
    let node = &cluster.members[&leader].node;
    assert!(node.upkeep.reports.of_peer(&node.replica, follower).is_some_and(|report| report.has_room));
}
