//! Repair of a damaged database.

use super::*;
use crate::api::DeleteRangeRequest;
use crate::node::Damage;
use crate::node::condition::Database;
use crate::node::peer_message::PeerMessage;

/// Returns a cluster in which only the leader and a lagging, isolated follower are up. The leader has restarted
/// without its database and its membership, with the log that `edit` leaves. Also returns the leader's ID.
fn damaged_beside_lagging_peer(edit: fn(&mut Recovered)) -> (TestCluster, MemberId) {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.run(Duration::from_secs(4));
    let (id, lagging) = (cluster.leader().unwrap(), cluster.follower());
    cluster.faults.isolated.insert(lagging);
    for key in ["a", "b", "c"] {
        cluster.put(id, key, "deleted by a large command").unwrap();
    }
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "d".into(), prev_kv: false };
    cluster.call(id, Request::DeleteRange(delete)).unwrap();
    cluster.put(id, "key", "older").unwrap();
    cluster.put(id, "key", "value").unwrap();
    let log = cluster.members.remove(&id).unwrap().log;
    cluster.members.retain(|id, _| *id == lagging);

    let mut recovered = log.recovered();
    edit(&mut recovered);
    let mut config = Config::new(id, cluster.membership.id(), 1000, cluster.seed);
    config.apply_rows_max = 1;
    config.damage = Some(Damage::Lost { members: Vec::new(), removed: BTreeSet::new() });
    let driver = Driver::start(config, recovered, log, Arc::new(MemBackend::new()), cluster.now);
    cluster.members.insert(id, driver.unwrap());
    cluster.drain(id);
    (cluster, id)
}

/// The lagging member cannot get the acknowledged writes without the damaged member.
#[test]
fn a_state_from_a_lagging_peer_is_completed_from_the_log() {
    let (mut cluster, id) = damaged_beside_lagging_peer(|_| {});
    let before = cluster.members[&id].log.recovered().hard_state;
    cluster.run(Duration::from_secs(5));
    let read = RangeRequest { key: "key".into(), serializable: true, ..RangeRequest::default() };
    assert_eq!(cluster.call(id, Request::Range(read)), Err(Error::Repairing));
    assert_eq!(cluster.members[&id].log.recovered().hard_state, before);

    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(10));
    for id in cluster.ids() {
        assert_eq!(cluster.value(id, "key").as_deref(), Some("value"));
    }
    assert_eq!(cluster.hashes().len(), 1);
}

#[test]
fn a_repaired_member_applies_its_committed_entries_before_it_leads() {
    let (mut cluster, id) = damaged_beside_lagging_peer(|_| {});
    cluster.stall(id, Task::Background);
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(10));
    assert!(!cluster.members[&id].node.is_repairing());
    assert_eq!(cluster.leader(), None);
    cluster.resume(id);
    cluster.run(Duration::from_secs(5));
    assert_eq!(cluster.leader(), Some(id));
}

#[test]
fn a_state_that_the_log_does_not_continue_is_not_fetched() {
    let (mut cluster, id) = damaged_beside_lagging_peer(|log| {
        let last = log.entries.pop().unwrap();
        let released = log.entries.pop().unwrap();
        (log.log_start, log.entries) = (LogStart { index: released.index, term: released.term }, vec![last]);
    });
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(10));
    assert!(cluster.members[&id].node.is_repairing());
    assert!(cluster.events.iter().any(|(_, event)| matches!(event, NodeEvent::StateUnavailable { .. })));
    assert!(!cluster.events.iter().any(|(_, event)| matches!(event, NodeEvent::SnapshotSending { .. })));
}

/// After `--force-new-cluster`, a removed member may return with a longer history that lacks the newer writes.
#[test]
fn the_state_of_a_removed_member_is_not_fetched() {
    let (mut cluster, id) = damaged_beside_lagging_peer(|_| {});
    let log = cluster.members.remove(&id).unwrap().log;
    let mut config = Config::new(id, cluster.membership.id(), 1001, cluster.seed);
    config.damage = Some(Damage::Lost { members: Vec::new(), removed: cluster.ids().into_iter().collect() });
    let driver = Driver::start(config, log.recovered(), log, Arc::new(MemBackend::new()), cluster.now);
    cluster.members.insert(id, driver.unwrap());
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.members[&id].node.condition().database, Database::Lost);
}

/// Restarts a member with its log, but without its database.
pub(super) fn lose_database(cluster: &mut TestCluster, id: MemberId) {
    let founder_wait = cluster.members[&id].node.replica.config.founder_wait;
    let log = cluster.members.remove(&id).unwrap().log;
    let mut config = Config { founder_wait, ..Config::new(id, cluster.membership.id(), 1000, cluster.seed) };
    let members = cluster.membership.members().cloned().collect();
    config.damage = Some(Damage::Lost { members, removed: BTreeSet::new() });
    let driver = Driver::start(config, log.recovered(), log, Arc::new(MemBackend::new()), cluster.now);
    cluster.members.insert(id, driver.unwrap());
    cluster.drain(id);
}

fn senders_of_states(cluster: &TestCluster) -> Vec<MemberId> {
    let sent = cluster.events.iter().filter(|(_, event)| matches!(event, NodeEvent::SnapshotSending { .. }));
    sent.map(|(id, _)| *id).collect()
}

/// In a restored cluster, the initial state has data that no log entry repeats.
#[test]
fn the_initial_state_of_a_wiped_peer_is_neither_offered_nor_installed() {
    let (mut cluster, intact, damaged) = TestCluster::settled(3, |_| {});
    let wiped = cluster.others(intact).into_iter().find(|id| *id != damaged).unwrap();
    cluster.faults.isolated = [intact].into();
    cluster.messages.clear();
    let backend = Arc::new(MemBackend::new());
    cluster.start(wiped, bootstrap(&cluster.membership, &*backend).into(), backend);
    lose_database(&mut cluster, damaged);
    cluster.run(Duration::from_secs(10));
    assert!(senders_of_states(&cluster).is_empty());

    // An older release offers that state, and then gets this request.
    let message = PeerMessage::RepairState { index: Index(1) }.encode();
    cluster.input(wiped, Input::Peer { from: damaged, message });
    assert_eq!(senders_of_states(&cluster), [wiped]);
    assert_eq!(cluster.members[&damaged].node.condition().database, Database::Lost);

    cluster.members.remove(&wiped);
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(10));
    cluster.put(damaged, "a", "1").unwrap();
}

#[test]
fn failed_transfers_back_off_and_try_every_peer() {
    let (mut cluster, _, damaged) = TestCluster::settled(5, |_| {});
    cluster.faults.failed_snapshots = usize::MAX;
    lose_database(&mut cluster, damaged);
    // Each new connection causes a request. A transfer takes no time here, so each would start a transfer.
    cluster.messages.clear();
    cluster.run(Duration::from_secs(25));
    let mut senders = senders_of_states(&cluster);
    senders.sort_unstable();
    assert_eq!(senders, cluster.others(damaged));

    cluster.faults.failed_snapshots = 0;
    cluster.run(Duration::from_secs(10));
    cluster.put(damaged, "a", "1").unwrap();
}

#[test]
fn a_peer_that_offers_but_never_sends_is_passed_over() {
    let (mut cluster, _, damaged) = TestCluster::settled(3, |_| {});
    cluster.faults.drop_messages =
        Some(|message| matches!(PeerMessage::decode(message), Some(PeerMessage::RepairState { .. })));
    let [first, second] = cluster.others(damaged)[..] else { panic!("there are two peers") };
    cluster.faults.cut = [(damaged, second)].into();
    lose_database(&mut cluster, damaged);
    cluster.run(Duration::from_secs(1));
    cluster.faults.cut.clear();
    // The first peer takes every request for a repetition.
    let (now, message) = (cluster.now, PeerMessage::RepairState { index: Index(1) }.encode());
    cluster.member(first).node.handle(now, Input::Peer { from: damaged, message });
    while cluster.member(first).node.poll().is_some() {}
    cluster.faults.drop_messages = None;
    cluster.run(Duration::from_secs(12));
    assert_eq!(senders_of_states(&cluster), [second]);
}
