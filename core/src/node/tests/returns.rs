//! The return of members that were wiped or rolled back.

use super::amnesia::{is_absent, start_empty};
use super::*;
use crate::identity::Identity;
use crate::state::AuthUpdate;

/// The files of a member, and the identity that is stored with them.
struct Volume {
    log: MemLog,
    backend: Arc<dyn Backend>,
    identity: Identity,
}

/// Returns a cluster whose directories are bound, its leader and its followers.
fn bound(size: usize) -> (TestCluster, MemberId, Vec<MemberId>) {
    let (mut cluster, leader, _) = TestCluster::settled(size, |_| {});
    cluster.introduce();
    cluster.put(leader, "a", "1").unwrap();
    cluster.run(Duration::from_secs(3));
    let followers = cluster.others(leader);
    (cluster, leader, followers)
}

fn unmount(cluster: &mut TestCluster, id: MemberId) -> Volume {
    let Driver { log, backend, node, .. } = cluster.members.remove(&id).unwrap();
    Volume { log, backend, identity: node.status().identity }
}

fn mount(cluster: &mut TestCluster, id: MemberId, Volume { log, backend, identity }: Volume) {
    cluster.try_start_with(id, log.recovered(), log, backend, |config| config.identity = identity).unwrap();
    cluster.introduce();
}

fn count(cluster: &TestCluster, matches: fn(&NodeEvent) -> bool) -> usize {
    cluster.events.iter().filter(|(_, event)| matches(event)).count()
}

#[test]
fn a_wiped_member_returns_without_an_election_and_then_stands_in_for_its_leader() {
    for as_founder in [false, true] {
        let (mut cluster, leader, followers) = bound(3);
        let term = cluster.member(leader).node.status().term;
        start_empty(&mut cluster, followers[0], as_founder);
        cluster.run(Duration::from_secs(2));
        assert_eq!(count(&cluster, |event| matches!(event, NodeEvent::Returned)), 1);
        let snapshots = count(&cluster, |event| matches!(event, NodeEvent::SnapshotInstalled { .. }));
        assert_eq!(snapshots, 1, "the leader's initial state may have restored data");
        assert_eq!(cluster.member(followers[0]).node.status().term, term);

        cluster.members.remove(&leader);
        cluster.run(Duration::from_secs(5));
        cluster.put(followers[0], "b", "2").unwrap();
        assert_eq!(cluster.value(followers[0], "a").as_deref(), Some("1"));
    }
}

#[test]
fn a_wiped_member_claims_authentication_until_it_has_its_data() {
    let (mut cluster, _, followers) = bound(3);
    cluster.auth_updates.clear();
    start_empty(&mut cluster, followers[0], false);
    cluster.run(Duration::from_secs(2));
    let states = cluster.auth_updates.iter().filter_map(|(_, update)| match update {
        AuthUpdate::State { enabled, .. } => Some(*enabled),
        _ => None,
    });
    let mut states = Vec::from_iter(states);
    states.dedup();
    assert!(states.ends_with(&[true, false]), "{states:?}");
}

#[test]
fn a_wiped_quorum_waits_until_the_survivor_is_empty_too() {
    let (mut cluster, leader, wiped) = bound(3);
    wiped.iter().for_each(|id| start_empty(&mut cluster, *id, true));
    for isolated in [None, Some(leader)] {
        cluster.faults.isolated = isolated.into_iter().collect();
        cluster.run(Duration::from_secs(10));
        assert!(wiped.iter().all(|id| is_absent(&cluster, *id)));
    }
    cluster.faults.isolated.clear();
    start_empty(&mut cluster, leader, true);
    cluster.run(Duration::from_secs(6));
    wiped.iter().for_each(|id| drop(cluster.put(*id, "a", "1").unwrap()));
}

#[test]
fn the_wiped_founders_of_a_grown_cluster_wait_for_its_silent_members() {
    let (mut cluster, leader, _) = bound(3);
    let founders = cluster.ids();
    let later = cluster.add_learner(leader);
    cluster.run(Duration::from_secs(3));
    founders.iter().for_each(|id| start_empty(&mut cluster, *id, true));
    // The transport reports the connections of a member that the flags lack.
    founders.iter().for_each(|id| cluster.input(*id, Input::PeerConnected { peer: later }));
    for id in &founders {
        cluster.member(*id).node.begin_absence();
    }
    cluster.run(Duration::from_secs(2));
    assert_eq!(count(&cluster, |event| matches!(event, NodeEvent::UnlistedMember)), founders.len());
    cluster.members.remove(&later);
    founders.iter().for_each(|id| cluster.input(*id, Input::PeerUnreachable { peer: later }));
    cluster.run(Duration::from_secs(10));
    assert!(founders.iter().all(|id| is_absent(&cluster, *id)));
}

#[test]
fn a_member_that_restarts_before_its_snapshot_serves_nothing_and_cannot_be_forced() {
    let (mut cluster, _, followers) = bound(3);
    let wiped = followers[0];
    cluster.faults.failed_snapshots = usize::MAX;
    start_empty(&mut cluster, wiped, true);
    cluster.run(Duration::from_secs(2));
    assert!(!is_absent(&cluster, wiped));
    let volume = unmount(&mut cluster, wiped);
    let ids = crate::wal::Metadata { cluster_id: cluster.membership.id(), member_id: wiped };
    let forced = crate::node::force_new_cluster(ids, 1, &mut volume.log.recovered(), volume.backend.clone());
    assert!(forced.unwrap_err().message.contains("has not received its data"));

    mount(&mut cluster, wiped, volume);
    assert!(cluster.member(wiped).node.duties().serve.has(crate::node::condition::Limit::Repair));
    cluster.faults.failed_snapshots = 0;
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.value(wiped, "a").as_deref(), Some("1"));
}

#[test]
fn a_member_that_has_skipped_a_return_records_the_later_directory() {
    let (mut cluster, _, followers) = bound(3);
    let mut volume = unmount(&mut cluster, followers[0]);
    let later = volume.identity.directory.unwrap().successor();
    volume.identity.directory = Some(later);
    mount(&mut cluster, followers[0], volume);
    cluster.run(Duration::from_secs(3));
    for member in cluster.members.values() {
        assert_eq!(member.node.replica.state.lineage().directory(followers[0]), Some(later));
    }
}

#[test]
fn a_volume_that_was_only_unmounted_restores_the_quorum() {
    let (mut cluster, leader, followers) = bound(3);
    cluster.members.remove(&followers[1]);
    let volume = unmount(&mut cluster, followers[0]);
    start_empty(&mut cluster, followers[0], false);
    cluster.run(Duration::from_secs(5));
    assert!(is_absent(&cluster, followers[0]));
    mount(&mut cluster, followers[0], volume);
    cluster.run(Duration::from_secs(5));
    cluster.put(leader, "b", "2").unwrap();
}

#[test]
fn the_volume_from_before_a_return_elects_no_member_that_has_only_logged_the_return() {
    let (mut cluster, leader, followers) = bound(3);
    let [wiped, lagging] = followers[..] else { panic!("there are two followers") };
    let volume = unmount(&mut cluster, wiped);
    start_empty(&mut cluster, wiped, false);
    let has_logged = |cluster: &TestCluster| {
        cluster.members[&lagging].node.replica.consensus.log().unapplied_return(wiped).is_some()
    };
    while !has_logged(&cluster) {
        if !cluster.deliver_next() {
            cluster.now = cluster.now + Duration::from_millis(10);
            cluster.ids().into_iter().for_each(|id| cluster.input(id, Input::Wakeup));
        }
    }
    cluster.faults.cut = [(leader, lagging), (wiped, lagging)].into();
    cluster.run(Duration::from_millis(700));
    cluster.put(leader, "acknowledged", "1").unwrap();
    assert!(has_logged(&cluster));

    cluster.faults.cut.clear();
    cluster.faults.isolated = [leader].into();
    mount(&mut cluster, wiped, volume);
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.leader(), None);

    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.value(wiped, "acknowledged").as_deref(), Some("1"));
}

#[test]
fn a_member_that_has_missed_a_return_votes_for_the_returned_member() {
    let (mut cluster, leader, followers) = bound(5);
    let [wiped, lagging, behind, other] = followers[..] else { panic!("there are four followers") };
    cluster.faults.isolated = [lagging].into();
    start_empty(&mut cluster, wiped, false);
    cluster.run(Duration::from_secs(2));
    cluster.faults.isolated.insert(behind);
    cluster.put(leader, "b", "2").unwrap();
    cluster.faults.isolated = [leader, other].into();
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.leader(), Some(wiped));
}

#[test]
fn a_host_that_gets_no_answers_retires_no_directory() {
    let (mut cluster, leader, followers) = bound(3);
    let volume = unmount(&mut cluster, followers[0]);
    cluster.faults.cut = [(leader, followers[0]), (followers[1], followers[0])].into();
    let log = MemLog::default();
    let backend = Arc::new(MemBackend::new());
    cluster
        .try_start_with(followers[0], log.recovered(), log, backend, |config| config.has_lost_data = true)
        .unwrap();
    cluster.introduce();
    cluster.input(followers[0], Input::PeerConnected { peer: leader });
    cluster.run(Duration::from_secs(3));
    cluster.faults.cut.clear();
    mount(&mut cluster, followers[0], volume);
    cluster.run(Duration::from_secs(3));
    assert_eq!(count(&cluster, |event| matches!(event, NodeEvent::Withdrawn(_))), 0);
}

/// The two followers may have elected another leader, and may have acknowledged writes that the first leader lacks.
#[test]
fn rolled_back_members_return_only_through_a_quorum_of_the_others() {
    for rolled_back in [1, 2] {
        let (mut cluster, leader, followers) = bound(3);
        let followers = &followers[..rolled_back];
        let copy = |id: &MemberId| Volume {
            log: cluster.members[id].log.clone(),
            backend: cluster.initial_backend(),
            identity: cluster.members[id].node.status().identity,
        };
        let copies = Vec::from_iter(followers.iter().map(copy));
        cluster.put(leader, "b", "2").unwrap();
        followers.iter().zip(copies).for_each(|(id, copy)| mount(&mut cluster, *id, copy));
        cluster.run(Duration::from_secs(10));
        assert_eq!(count(&cluster, |event| matches!(event, NodeEvent::Withdrawn(_))), rolled_back);
        if rolled_back == 1 {
            assert_eq!(cluster.value(followers[0], "b").as_deref(), Some("2"));
        } else {
            assert!(followers.iter().all(|id| is_absent(&cluster, *id)));
        }
    }
}
