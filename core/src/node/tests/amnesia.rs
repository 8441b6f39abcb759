//! Members that start with an empty data directory.

use super::*;

/// Starts a member without data, as a founder (`--initial-cluster-state=new`) or as a member that joins.
fn start_empty(cluster: &mut TestCluster, id: u64, as_founder: bool) {
    let backend = Arc::new(MemBackend::new());
    let log = if as_founder { bootstrap(&cluster.membership, &*backend).into() } else { MemLog::default() };
    cluster.messages.clear();
    cluster.start(id, log, backend);
    cluster.announce_capabilities();
    cluster.faults.allow_fatal_errors = true;
}

#[test]
fn a_wiped_member_does_not_elect_a_lagging_member() {
    for as_founder in [true, false] {
        let (mut cluster, leader, _) = TestCluster::settled(3, |_| {});
        let [wiped, lagging] = cluster.others(leader)[..] else { panic!("there are two followers") };
        cluster.faults.isolated = [lagging].into();
        cluster.put(leader, "acknowledged", "1").unwrap();
        let last = cluster.members[&leader].node.status().last;
        cluster.faults.isolated = [leader].into();
        start_empty(&mut cluster, wiped, as_founder);
        cluster.run(Duration::from_secs(10));
        assert_eq!(cluster.leader(), None);
        assert!(!cluster.members.contains_key(&wiped), "the wiped member has stopped");

        cluster.faults.isolated.clear();
        cluster.run(Duration::from_secs(5));
        assert_eq!(cluster.leader(), Some(leader));
        assert!(cluster.members[&lagging].node.status().applied > last);
    }
}

#[test]
fn a_wiped_member_stops_when_its_leader_counts_on_lost_entries() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    start_empty(&mut cluster, follower, false);
    cluster.run(Duration::from_secs(1));
    assert!(!cluster.members.contains_key(&follower));
    cluster.put(leader, "a", "1").unwrap();
}

#[test]
fn a_founder_that_starts_late_votes() {
    let mut cluster = TestCluster::new(3, |_| {});
    let late = cluster.ids()[0];
    cluster.members.remove(&late);
    cluster.run(Duration::from_secs(6));
    let first = cluster.leader().unwrap();
    cluster.put(first, "a", "1").unwrap();
    cluster.members.remove(&first);
    start_empty(&mut cluster, late, true);
    cluster.run(Duration::from_secs(6));
    cluster.put(late, "a", "2").unwrap();
}

#[test]
fn a_new_member_does_not_publish_before_its_snapshot_arrives() {
    let (mut cluster, leader, _) = TestCluster::settled(3, |_| {});
    cluster.faults.failed_snapshots = usize::MAX;
    let learner = cluster.add_learner(leader);
    cluster.announce_capabilities();
    cluster.run(Duration::from_secs(3));
    cluster.faults.failed_snapshots = 0;
    cluster.run(Duration::from_secs(3));
    assert!(cluster.members[&learner].node.status().published);
}
