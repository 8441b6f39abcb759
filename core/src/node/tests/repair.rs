//! Repair of log entries that were corrupted on disk.

use super::*;
use crate::types::Index;

const MEMBERS: usize = 3;
const ENTRIES: usize = 4;

/// Returns the complete logs of three members, and the indexes of the last four puts.
fn written() -> (BTreeMap<MemberId, MemLog>, Vec<Index>) {
    let mut cluster = TestCluster::new(MEMBERS, |_| {});
    cluster.run(Duration::from_secs(4));
    let leader = cluster.leader().unwrap();
    for i in 0..ENTRIES {
        cluster.put(leader, &format!("k{i}"), "value").unwrap();
    }
    cluster.run(Duration::from_millis(200));
    let logs: BTreeMap<MemberId, MemLog> =
        cluster.members.iter().map(|(id, member)| (*id, member.log.clone())).collect();
    let last = logs[&leader].entries.last().unwrap().index;
    (logs, (last + 1 - ENTRIES as u64).through(last).collect())
}

/// Starts a cluster from these logs, with nothing flushed.
fn started(logs: &BTreeMap<MemberId, MemLog>) -> TestCluster {
    let mut cluster = TestCluster::stopped(MEMBERS, |_| {});
    for (id, log) in logs {
        cluster.start(*id, log.clone(), cluster.initial_backend());
    }
    cluster
}

fn events(cluster: &TestCluster, wanted: impl Fn(&NodeEvent) -> bool) -> usize {
    cluster.events.iter().filter(|(_, event)| wanted(event)).count()
}

fn is_repaired(event: &NodeEvent) -> bool {
    matches!(event, NodeEvent::LogRepaired { .. })
}

#[test]
fn only_the_corrupt_entry_is_fetched_and_without_delay() {
    let (mut logs, at) = written();
    let (&damaged, log) = logs.iter_mut().next().unwrap();
    log.corrupt(at[1]);
    let mut cluster = started(&logs);
    cluster.deliver();
    assert!(cluster.members[&damaged].log.damaged.is_empty(), "before any time has passed");
    assert_eq!(events(&cluster, |event| matches!(event, NodeEvent::LogRepaired { entries: 1, .. })), 1);
    assert!(
        cluster.bytes_received[&damaged] < 500,
        "{} bytes were received",
        cluster.bytes_received[&damaged]
    );
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.value(damaged, "k1").as_deref(), Some("value"));
    assert_eq!(cluster.hashes().len(), 1);
}

/// Simulator seed 200488 (60 s run).
#[test]
fn a_corrupt_entry_is_requested_even_from_peers_that_seem_unreachable() {
    let (mut logs, at) = written();
    let (&damaged, log) = logs.iter_mut().next().unwrap();
    log.corrupt(at[1]);
    let peers: Vec<MemberId> = logs.keys().copied().filter(|id| *id != damaged).collect();
    let mut cluster = started(&logs);
    cluster.messages.clear();
    for peer in peers {
        cluster.input(damaged, Input::PeerUnreachable { peer });
    }
    // Only the damaged member is woken, so its peers send nothing on their own.
    cluster.now = cluster.now + Duration::from_millis(100);
    cluster.input(damaged, Input::Wakeup);
    cluster.deliver();
    assert_eq!(events(&cluster, is_repaired), 1);
}

#[test]
fn a_single_member_with_a_corrupt_entry_fails_to_start() {
    let mut cluster = TestCluster::new(1, |_| {});
    cluster.run(Duration::from_millis(100));
    let id = cluster.leader().unwrap();
    cluster.put(id, "a", "1").unwrap();
    let Driver { mut log, .. } = cluster.members.remove(&id).unwrap();
    let last = log.entries.last().unwrap().index;
    log.corrupt(last);
    let backend = cluster.initial_backend();
    let config = Config::new(id, cluster.membership.id(), 9, 7);
    let error = Node::start(config, log.recovered(), backend, cluster.now).unwrap_err();
    assert!(
        error.message.contains(&format!("index {last}")) && error.message.contains("is damaged at offset"),
        "{error}"
    );
}

#[test]
fn a_flushed_entry_needs_no_repair() {
    let mut cluster = TestCluster::new(MEMBERS, |_| {});
    cluster.run(Duration::from_secs(4));
    let leader = cluster.leader().unwrap();
    cluster.put(leader, "a", "1").unwrap();
    cluster.run(Duration::from_secs(2));
    let member = cluster.member(leader);
    let flushed = member.node.status().flushed;
    member.log.corrupt(flushed - 1);
    cluster.members.retain(|id, _| *id == leader);
    cluster.restart(leader);
    assert_eq!(cluster.members[&leader].node.status().first, flushed);
    assert_eq!(events(&cluster, |event| matches!(event, NodeEvent::LogEntryDamaged(_))), 0);
}

/// Returns logs in which one member has a corrupt entry that the others never received, that member's ID, and
/// the entry's index.
fn written_with_unreplicated_entry(commit: bool) -> (BTreeMap<MemberId, MemLog>, MemberId, Index) {
    add_unreplicated_entry(written().0, commit)
}

fn add_unreplicated_entry(
    mut logs: BTreeMap<MemberId, MemLog>,
    commit: bool,
) -> (BTreeMap<MemberId, MemLog>, MemberId, Index) {
    let (&alone, log) = logs.iter_mut().next().unwrap();
    let index = log.start.index + log.entries.len() as u64 + 1;
    log.entries.push(LogEntry { term: log.hard_state.term, index, ..LogEntry::default() });
    log.hard_state.commit = if commit { index } else { index - 1 };
    log.corrupt(index);
    (logs, alone, index)
}

#[test]
fn an_entry_that_was_never_committed_is_discarded() {
    let (logs, alone, index) = written_with_unreplicated_entry(false);
    let mut cluster = started(&logs);
    cluster.deliver();
    assert_eq!(events(&cluster, is_repaired), 0, "a leader of the same term may still rely on the entry");
    cluster.run(Duration::from_secs(4));
    assert_eq!(events(&cluster, |event| matches!(event, NodeEvent::LogEntryDiscarded { .. })), 1);
    let leader = cluster.leader().unwrap();
    assert_ne!(leader, alone);
    cluster.put(leader, "after", "1").unwrap();
    assert_eq!(cluster.value(alone, "after").as_deref(), Some("1"));
    assert_eq!(cluster.hashes().len(), 1);
    let log = &cluster.members[&alone].log;
    assert!(log.damaged.is_empty(), "entry {index} was replaced");
}

/// Simulator seed 320091 (60 s run): the log file kept a discarded entry. After a restart the entry counted
/// as damaged again, and one of the members that had confirmed its absence had lost its disk.
#[test]
fn a_discarded_entry_does_not_reappear_after_a_restart() {
    let empty =
        TestCluster::new(MEMBERS, |_| {}).members.into_iter().map(|(id, member)| (id, member.log)).collect();
    for logs in [written().0, empty] {
        let (mut logs, alone, index) = add_unreplicated_entry(logs, false);
        for (_, log) in logs.iter_mut().filter(|(id, _)| **id != alone) {
            log.hard_state =
                HardState { term: log.hard_state.term.next(), vote: MemberId::NONE, ..log.hard_state };
            log.entries.push(LogEntry { term: log.hard_state.term, index, ..LogEntry::default() });
        }
        let mut cluster = started(&logs);
        cluster.deliver();
        assert_eq!(events(&cluster, is_repaired), 1, "before any time has passed");
        let log = &cluster.members[&alone].log;
        assert_eq!(log.start.index + log.entries.len() as u64, index - 1);
        let gone = *logs.keys().find(|id| **id != alone).unwrap();
        cluster.members.remove(&gone);
        cluster.restart(alone);
        assert_eq!(events(&cluster, |event| matches!(event, NodeEvent::LogEntryDamaged(_))), 1);
        cluster.run(Duration::from_secs(4));
        assert!(cluster.leader().is_some());
    }
}

/// The only other running member has committed a different entry at that index, and its state proves this.
#[test]
fn the_state_of_one_member_shows_that_an_entry_was_never_committed() {
    let (mut logs, alone, _) = written_with_unreplicated_entry(false);
    let damaged = logs.remove(&alone).unwrap();
    let mut cluster = started(&logs);
    cluster.run(Duration::from_secs(4));
    let leader = cluster.leader().unwrap();
    cluster.put(leader, "after", "1").unwrap();
    cluster.members.retain(|id, _| *id == leader);
    let backend = cluster.initial_backend();
    cluster.start(alone, damaged, backend);
    cluster.run(Duration::from_secs(4));
    assert_eq!(events(&cluster, is_repaired), 1);
    assert!(cluster.leader().is_some());
    assert_eq!(cluster.value(alone, "after").as_deref(), Some("1"));
}

#[test]
fn a_corrupt_entry_is_kept_until_a_quorum_confirms_its_absence() {
    let (logs, alone, _) = written_with_unreplicated_entry(false);
    let mut cluster = started(&logs);
    let gone = *logs.keys().find(|id| **id != alone).unwrap();
    cluster.members.remove(&gone);
    cluster.run(Duration::from_secs(9));
    let early = events(&cluster, |event| matches!(event, NodeEvent::LogEntryUnavailable(_)));
    assert_eq!(early, 0, "a peer may only be late, as in the simulator's seed 442053");
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.leader(), None, "the damaged member must not vote");
    assert!(events(&cluster, |event| matches!(event, NodeEvent::LogEntryUnavailable(_))) >= 1);
    assert_eq!(events(&cluster, is_repaired), 0);
}

/// The entry may be committed, and the peer that shared it has lost its log.
#[test]
fn a_peer_of_another_history_does_not_confirm_an_absence() {
    let blank: fn(&mut MemLog) = |log| (log.entries, log.hard_state.commit) = (Vec::new(), log.start.index);
    let other_commands: fn(&mut MemLog) = |log| log.entries.iter_mut().for_each(|entry| entry.data.clear());
    let shorter: fn(&mut MemLog) = |log| {
        log.entries.truncate(1);
        log.hard_state.commit = log.start.index;
    };
    for replace in [blank, other_commands, shorter] {
        let (mut logs, alone, _) = written_with_unreplicated_entry(false);
        for (_, log) in logs.iter_mut().filter(|(id, _)| **id != alone) {
            log.hard_state =
                HardState { term: log.hard_state.term.next(), vote: MemberId::NONE, ..log.hard_state };
        }
        replace(logs.values_mut().next_back().unwrap());
        let mut cluster = started(&logs);
        cluster.deliver();
        assert!(cluster.members[&alone].node.is_repairing());
    }
}

#[test]
fn a_committed_entry_is_never_discarded() {
    let (mut logs, alone, index) = written_with_unreplicated_entry(true);
    // The other members append their attributes. A state beyond this member's commit index would repair its log.
    let log = logs.get_mut(&alone).unwrap();
    let (term, commit) = (log.hard_state.term, index + 10);
    log.entries.extend((index + 1).through(commit).map(|index| LogEntry {
        term,
        index,
        ..LogEntry::default()
    }));
    log.hard_state.commit = commit;
    let mut cluster = started(&logs);
    cluster.run(Duration::from_secs(12));
    assert_eq!(events(&cluster, is_repaired), 0);
    assert!(cluster.leader().is_some_and(|leader| leader != alone), "the other members continue");
    assert_eq!(cluster.members[&alone].node.status().role, Role::Follower);
}

/// Returns a cluster of three members that have all dropped the first entries from memory, and its leader.
fn compacted() -> (TestCluster, MemberId) {
    let mut cluster = TestCluster::new(MEMBERS, |config| {
        (config.catchup_entries, config.snapshot_count) = (2, 2);
    });
    cluster.run(Duration::from_secs(4));
    let leader = cluster.leader().unwrap();
    for i in 0..20 {
        cluster.put(leader, &format!("k{i}"), "value").unwrap();
    }
    (cluster, leader)
}

/// Restarts a member with nothing flushed and with a corrupt log entry at `index`.
fn restart_with_corrupt_entry(cluster: &mut TestCluster, id: MemberId, index: Index) {
    let Driver { mut log, .. } = cluster.members.remove(&id).unwrap();
    cluster.messages.clear();
    log.corrupt(index);
    let backend = cluster.initial_backend();
    cluster.start(id, log, backend);
}

#[test]
fn an_entry_that_all_others_have_compacted_is_repaired_by_a_snapshot() {
    let (mut cluster, leader) = compacted();
    let damaged = cluster.follower();
    let index = cluster.members[&damaged].log.entries[5].index;
    cluster.faults.isolated.insert(damaged);
    cluster.put(leader, "later", "value").unwrap();
    cluster.faults.isolated.clear();
    restart_with_corrupt_entry(&mut cluster, damaged, index);
    cluster.deliver();
    assert_eq!(events(&cluster, is_repaired), 1, "before any time has passed");
    assert_eq!(events(&cluster, |event| matches!(event, NodeEvent::LogEntryUnavailable(_))), 0);
    let log = &cluster.members[&damaged].log;
    assert!(log.start.index > index && log.damaged.is_empty(), "the log starts at the snapshot");
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.value(damaged, "k1").as_deref(), Some("value"));
    assert_eq!(cluster.value(damaged, "later").as_deref(), Some("value"));
    assert_eq!(cluster.hashes().len(), 1);
}

#[test]
fn entries_after_the_repair_snapshot_are_kept() {
    let (mut cluster, leader) = compacted();
    let index = cluster.members[&leader].log.entries[5].index;
    let others = cluster.others(leader);
    cluster.faults.isolated.extend(others);
    for i in 0..3 {
        cluster.send(leader, put(&format!("tail{i}"), "value"));
    }
    cluster.faults.isolated.clear();
    let before = cluster.members[&leader].log.clone();
    restart_with_corrupt_entry(&mut cluster, leader, index);
    cluster.deliver();
    assert_eq!(events(&cluster, |event| matches!(event, NodeEvent::LogRepaired { entries: 0, .. })), 1);
    for _ in 0..2 {
        let member = &cluster.members[&leader];
        let status = member.node.status();
        assert_eq!(status.last, before.entries.last().unwrap().index);
        assert!(status.applied < status.last && !member.node.is_repairing());
        let tail = |log: &MemLog| log.entries[log.entries.len() - 3..].to_vec();
        assert_eq!(tail(&member.log), tail(&before), "acknowledged entries are kept");
        assert_eq!(member.log.hard_state, before.hard_state);
        // The backend now covers the damaged entry, so a restart needs no repair.
        cluster.restart(leader);
    }
    cluster.run(Duration::from_secs(4));
    assert_eq!(cluster.value(leader, "k1").as_deref(), Some("value"));
    assert_eq!(cluster.hashes().len(), 1);
}

#[test]
fn entries_that_conflict_with_the_repair_snapshot_are_discarded() {
    let (mut cluster, leader) = compacted();
    let index = cluster.members[&leader].log.entries[5].index;
    let others = cluster.others(leader);
    cluster.faults.isolated.extend(others);
    for i in 0..9 {
        cluster.send(leader, put(&format!("tail{i}"), "value"));
    }
    cluster.faults.isolated = BTreeSet::from([leader]);
    cluster.run(Duration::from_secs(4));
    let next = cluster.leader().unwrap();
    cluster.put(next, "other", "value").unwrap();
    let applied = cluster.members[&next].node.status().applied;
    assert!(cluster.members[&leader].log.entries.last().unwrap().index > applied);
    cluster.faults.isolated.clear();
    restart_with_corrupt_entry(&mut cluster, leader, index);
    cluster.deliver();
    assert_eq!(cluster.members[&leader].node.status().last, applied);
    cluster.run(Duration::from_secs(4));
    assert_eq!(cluster.value(leader, "other").as_deref(), Some("value"));
    assert_eq!(cluster.value(leader, "tail0"), None);
    assert_eq!(cluster.hashes().len(), 1);
}
