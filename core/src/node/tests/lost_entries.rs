//! Members whose log has lost entries that they had acknowledged.

use super::*;
use crate::disk::{BLOCK, Disk as _, MemDisk};
use crate::node::recovery::{open_log, recover_log};
use crate::wal::{Append, HardState, LogEntry, LogStart, Metadata, Wal, WalOptions};

/// Restarts a member as a rebuilt log leaves it: without its unflushed entries, and in the next term.
fn lose_entries(cluster: &mut TestCluster, id: MemberId, promises: bool) {
    let Driver { mut log, backend, .. } = cluster.members.remove(&id).unwrap();
    let applied = crate::state::stored_position(backend.clone()).unwrap();
    let last = log.recovered().last();
    assert!(applied.is_behind(last));
    log.entries.retain(|entry| entry.index <= applied.index);
    log.hard_state.commit = applied.index;
    if promises {
        (log.hard_state.term, log.hard_state.vote, log.promised) =
            (log.hard_state.term.next(), MemberId::NONE, Some(last));
    }
    cluster.messages.clear();
    cluster.start(id, log, backend);
}

#[test]
fn a_member_without_its_acknowledged_entries_elects_no_lagging_member() {
    let (mut cluster, leader, damaged) = TestCluster::settled(3, |_| {});
    cluster.run(Duration::from_secs(1));
    let lagging = cluster.others(leader).into_iter().find(|id| *id != damaged).unwrap();
    cluster.faults.isolated = [lagging].into();
    cluster.put(leader, "acknowledged", "1").unwrap();
    cluster.faults.isolated = [leader].into();
    lose_entries(&mut cluster, damaged, true);
    cluster.run(Duration::from_secs(10));
    cluster.restart(damaged);
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.leader(), None);
    assert!(cluster.events.iter().any(|(_, event)| matches!(event, NodeEvent::LogIncomplete { .. })));

    // The damaged member's vote is enough for the member that has the write.
    cluster.faults.isolated = [lagging].into();
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.value(damaged, "acknowledged").as_deref(), Some("1"));
    assert_eq!(cluster.members[&damaged].log.promised, None);
    assert_eq!(cluster.call(leader, Request::MoveLeader { target: damaged }), Ok(ResponseBody::MoveLeader));
}

/// A member in a transition may fetch no lost entries, but it may need a snapshot like any other follower.
#[test]
fn a_rebuilt_log_that_lacks_nothing_opens_after_an_interrupted_snapshot() {
    let (disk, options) = (MemDisk::new(), WalOptions::default());
    let hard_state = Some(HardState { term: Term(1), ..HardState::default() });
    let first = Append { hard_state, ..Append::default() };
    let mut wal = Wal::create(disk.clone(), Metadata::default(), &first, options).unwrap();
    for index in 1..=9 {
        let entry = LogEntry { term: Term(1), index: Index(index), ..LogEntry::default() };
        wal.append(&Append { entries: vec![entry], ..Append::default() }).unwrap();
    }
    let segment = disk.list().unwrap().into_iter().find(|name| name.ends_with(".wal")).unwrap();
    disk.make_unreadable(&segment, 4 * BLOCK..5 * BLOCK);
    let open = || open_log(disk.clone(), options, || None, false);
    let (mut wal, log) = open().unwrap();
    assert!(wal.superseded().is_some() && log.promised.is_none());

    let promised = Some(LogStart { index: Index(100), term: Term(1) });
    wal.append(&Append { promised, ..Append::default() }).unwrap();
    assert_eq!(open().unwrap().1.promised, promised);
}

#[test]
fn a_member_that_returns_in_the_next_term_costs_no_election_timeout() {
    for size in [3, 5] {
        let (mut cluster, leader, damaged) = TestCluster::settled(size, |_| {});
        cluster.run(Duration::from_secs(1));
        cluster.put(leader, "acknowledged", "1").unwrap();
        let term = cluster.members[&leader].node.status().term;
        lose_entries(&mut cluster, damaged, true);
        cluster.run(Duration::from_millis(300));
        assert_eq!(cluster.leader(), Some(leader));
        assert_eq!(cluster.members[&leader].node.status().term, term.next().next());
        assert_eq!(cluster.members[&damaged].log.promised, None);
    }
}

#[test]
fn a_rolled_back_member_withdraws_when_its_leader_counts_on_lost_entries() {
    let (mut cluster, leader, follower) = TestCluster::settled(3, |_| {});
    lose_entries(&mut cluster, follower, false);
    cluster.faults.allow_fatal_errors = true;
    cluster.run(Duration::from_secs(1));
    assert!(cluster.members[&follower].node.returns.is_absent());
    cluster.put(leader, "a", "1").unwrap();
}

#[test]
fn only_a_promise_explains_a_database_that_is_ahead_of_the_log() {
    let applied = LogStart { index: Index(50), term: Term(7) };
    let log = |promised| Recovered { promised, records_snapshots: true, ..Recovered::default() };
    for promised in [None, Some(LogStart { index: Index(49), term: Term(7) })] {
        let text = recover_log(log(promised), applied).unwrap_err().message;
        assert!(text.contains("no snapshot explains") && text.contains("cairnctl salvage"), "{text}");
    }
    let (found, _) = recover_log(log(Some(applied)), applied).unwrap();
    assert_eq!((found.log_start, found.promised), (applied, None));
}

#[test]
fn a_snapshot_is_installed_only_after_the_log_has_recorded_its_position() {
    let (mut cluster, leader, behind) =
        TestCluster::settled(3, |config| (config.snapshot_count, config.catchup_entries) = (10, 5));
    cluster.faults.isolated.insert(behind);
    (0..40).for_each(|number| drop(cluster.put(leader, "key", &number.to_string()).unwrap()));
    cluster.stall(behind, Task::Append);
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(1));
    let log = cluster.members[&behind].log.clone();
    assert!(log.promised.is_some() && !cluster.installed_snapshot(behind));
    // Only the promise becomes durable.
    let promised = cluster.member(behind).delayed.pop().unwrap();
    cluster.input(behind, promised);
    assert!(cluster.installed_snapshot(behind));

    // The process exits after the swap, before the log has its new start.
    cluster.member(behind).log = log;
    cluster.restart(behind);
    cluster.run(Duration::from_secs(1));
    assert_eq!(
        cluster.members[&behind].node.status().applied,
        cluster.members[&leader].node.status().applied
    );
}
