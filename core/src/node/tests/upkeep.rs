//! Bounds on unflushed rows and on log entries in memory, also during a compaction.

use super::*;

fn compact(revision: i64) -> Request {
    Request::Compact { revision, physical: false }
}

#[test]
fn flushes_continue_during_a_compaction() {
    let (mut cluster, id) = TestCluster::single(|config| config.flush_entries_max = 20);
    for i in 0..8 {
        cluster.put(id, "a", &i.to_string()).unwrap();
    }
    cluster.stall(id, Task::Background);
    cluster.call(id, compact(5)).unwrap();
    cluster.run(Duration::from_secs(1));
    cluster.member(id).delayed.retain(|input| matches!(input, Input::Compacted { .. }));
    assert_eq!(cluster.member(id).delayed.len(), 1, "the compaction has started");
    let mut flushed_indexes = BTreeSet::new();
    for i in 0..200 {
        cluster.put(id, &format!("k{i}"), "v").unwrap();
        assert!(cluster.members[&id].node.replica.state.store().pending().entries < 30);
        flushed_indexes.insert(cluster.members[&id].node.status().flushed);
    }
    assert!(flushed_indexes.len() > 10, "flushed at {flushed_indexes:?}");
    // A second compaction waits for the first.
    cluster.call(id, compact(100)).unwrap();
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.member(id).delayed.len(), 1);
    cluster.resume(id);
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.value(id, "a").as_deref(), Some("7"));
    cluster.restart(id);
    cluster.run(Duration::from_secs(4));
    assert_eq!(cluster.value(id, "k199").as_deref(), Some("v"));
    let old = RangeRequest { key: "a".into(), revision: 50, ..RangeRequest::default() };
    assert_eq!(cluster.call(id, Request::Range(old)), Err(Error::Compacted));
}

#[test]
fn a_physical_compaction_request_does_not_time_out() {
    let (mut cluster, id) = TestCluster::single(|_| {});
    for i in 0..8 {
        cluster.put(id, "a", &i.to_string()).unwrap();
    }
    cluster.stall(id, Task::Background);
    let waiting = cluster.send(id, Request::Compact { revision: 5, physical: true });
    cluster.run(Duration::from_secs(60));
    assert!(!cluster.replies.contains_key(&waiting));
    cluster.resume(id);
    assert_eq!(cluster.take_reply(waiting), Some(Ok(ResponseBody::Compact)));
}

/// Returns the number of log entries that a member holds in memory.
fn held(cluster: &TestCluster, id: MemberId) -> u64 {
    let log = cluster.members[&id].node.replica.consensus.log();
    log.last() + 1 - log.first()
}

#[test]
fn large_entries_stay_in_memory_only_for_members_that_lack_them() {
    let mut cluster = TestCluster::new(3, |config| {
        config.log_bytes_max = 1 << 20;
        config.log_shared_bytes_max = 16 << 10;
    });
    cluster.run(Duration::from_secs(4));
    let behind = cluster.follower();
    let leader = cluster.leader().unwrap();
    let value = "v".repeat(4 << 10);
    for i in 0..20 {
        cluster.put(leader, &format!("k{i}"), &value).unwrap();
    }
    assert!(cluster.members.keys().all(|id| held(&cluster, *id) <= 6), "all members have the entries");
    cluster.faults.isolated.insert(behind);
    for i in 20..40 {
        cluster.put(leader, &format!("k{i}"), &value).unwrap();
    }
    assert!(held(&cluster, leader) >= 20, "one member lacks the entries");
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(3));
    let sent = |(_, event): &(MemberId, NodeEvent)| matches!(event, NodeEvent::SnapshotSending { .. });
    assert!(!cluster.events.iter().any(sent), "no snapshot was needed");
    assert_eq!(cluster.value(behind, "k39"), Some(value.clone()));
    assert!(held(&cluster, leader) <= 6);
    // The entries kept for a lagging member are bounded too.
    cluster.faults.isolated.insert(behind);
    for i in 40..400 {
        cluster.put(leader, &format!("k{i}"), &value).unwrap();
    }
    assert!(held(&cluster, leader) < 260);
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(5));
    assert!(cluster.events.iter().any(sent));
    assert_eq!(cluster.value(behind, "k399"), Some(value));
    assert_eq!(cluster.hashes().len(), 1);
}

#[test]
fn the_leader_keeps_the_entries_after_a_snapshot_up_to_the_size_limit() {
    for (value_bytes, snapshots) in [(10, 1), (4 << 10, 2)] {
        let (mut cluster, leader, behind) = TestCluster::settled(3, |config| {
            (config.catchup_entries, config.snapshot_count, config.log_bytes_max) = (5, 5, 256 << 10);
        });
        let write_without_follower = |cluster: &mut TestCluster, value: &str| {
            cluster.faults.isolated.insert(behind);
            for _ in 0..100 {
                cluster.put(leader, "k", value).unwrap();
            }
            cluster.faults.isolated.clear();
        };
        let sent = |cluster: &TestCluster| {
            cluster
                .events
                .iter()
                .filter(|(_, event)| matches!(event, NodeEvent::SnapshotSending { .. }))
                .count()
        };
        write_without_follower(&mut cluster, "before");
        while sent(&cluster) == 0 {
            if !cluster.deliver_next() {
                cluster.now = cluster.now + Duration::from_millis(100);
                cluster.input(leader, Input::Wakeup);
            }
        }
        // These writes arrive before the follower has acknowledged the snapshot.
        write_without_follower(&mut cluster, &"v".repeat(value_bytes));
        cluster.run(Duration::from_secs(3));
        assert_eq!(sent(&cluster), snapshots, "values of {value_bytes} bytes");
        assert_eq!(cluster.hashes().len(), 1);
        cluster.put(leader, "k", "after").unwrap();
        assert!(held(&cluster, leader) <= 10, "the follower has caught up");
    }
}
