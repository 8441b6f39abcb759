//! `--force-new-cluster`: the last member of a lost cluster continues alone.

use super::*;
use crate::command::{Command, CommandId, MemberChange, Op};
use crate::node::force_new_cluster;
use crate::types::Index;
use crate::wal::EntryKind;

impl TestCluster {
    /// Restarts a member as a cluster of its own. Returns the number of entries that this appended to its log.
    fn force(&mut self, id: MemberId) -> Result<usize, Fatal> {
        let Driver { mut log, backend, .. } = self.members.remove(&id).unwrap();
        let ids = Metadata { cluster_id: self.membership.id(), member_id: id };
        let mut recovered = log.recovered();
        let append = force_new_cluster(ids, self.now.0, &mut recovered, backend.clone())?;
        log.append(&append)?;
        assert_eq!(log.recovered(), recovered, "the node starts from the same state as the log");
        self.start(id, log, backend);
        Ok(append.entries.len())
    }
}

fn ids(cluster: &TestCluster, at: MemberId) -> Vec<MemberId> {
    cluster.members[&at].node.status().members.iter().map(|member| member.id).collect()
}

fn write_keys(cluster: &mut TestCluster) {
    cluster.run(Duration::from_secs(4));
    let leader = cluster.leader().unwrap();
    for i in 0..20 {
        cluster.put(leader, &format!("k{i}"), "v").unwrap();
    }
}

/// Destroys every other member, including its disk.
fn lose_all_but(cluster: &mut TestCluster, survivor: MemberId) {
    cluster.members.retain(|id, _| *id == survivor);
    cluster.messages.clear();
}

#[test]
fn the_last_member_continues_with_all_data() {
    // The data is flushed or only in the log, and the survivor is the leader or a follower.
    for (idle_seconds, leads) in [(0, true), (0, false), (12, true), (12, false)] {
        let mut cluster = TestCluster::new(3, |_| {});
        write_keys(&mut cluster);
        cluster.run(Duration::from_secs(idle_seconds));
        let survivor = if leads { cluster.leader().unwrap() } else { cluster.follower() };
        let lost: Vec<MemberId> = ids(&cluster, survivor).into_iter().filter(|id| *id != survivor).collect();
        lose_all_but(&mut cluster, survivor);

        assert_eq!(cluster.force(survivor).unwrap(), 3);
        cluster.run(Duration::from_secs(3));
        assert_eq!(cluster.leader(), Some(survivor));
        assert_eq!(ids(&cluster, survivor), [survivor]);
        assert_eq!(cluster.members[&survivor].node.status().removed_members, lost);
        assert_eq!(cluster.value(survivor, "k19").as_deref(), Some("v"));
        cluster.put(survivor, "after", "v").unwrap();

        // The flag may stay in a systemd unit file: a second forced start only renames the history.
        let history = cluster.members[&survivor].node.status().identity.history;
        assert_eq!(cluster.force(survivor).unwrap(), 1);
        cluster.run(Duration::from_secs(3));
        assert_ne!(cluster.members[&survivor].node.status().identity.history, history);
        assert_eq!(cluster.value(survivor, "after").as_deref(), Some("v"));
        cluster.restart(survivor);
        cluster.run(Duration::from_secs(3));
        assert_eq!(ids(&cluster, survivor), [survivor]);
        assert_eq!(cluster.value(survivor, "after").as_deref(), Some("v"));
    }
}

#[test]
fn an_acknowledged_write_is_kept_before_its_commit_index_is_durable() {
    let mut cluster = TestCluster::new(3, |_| {});
    write_keys(&mut cluster);
    let leader = cluster.leader().unwrap();
    cluster.put(leader, "last", "v").unwrap();
    let log = &cluster.members[&leader].log;
    assert!(log.hard_state.commit < log.start.index + log.entries.len() as u64, "as after a kill -9");
    lose_all_but(&mut cluster, leader);
    cluster.force(leader).unwrap();
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.value(leader, "last").as_deref(), Some("v"));
}

#[test]
fn a_learner_becomes_a_voter() {
    let mut cluster = TestCluster::new(1, |_| {});
    cluster.run(Duration::from_secs(6));
    let first = cluster.leader().unwrap();
    cluster.put(first, "a", "1").unwrap();
    let learner = cluster.add_learner(first);
    cluster.run(Duration::from_secs(3));
    lose_all_but(&mut cluster, learner);
    assert_eq!(cluster.force(learner).unwrap(), 3);
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.value(learner, "a").as_deref(), Some("1"));
    let members = cluster.members[&learner].node.status().members;
    assert!(members.len() == 1 && !members[0].is_learner, "{members:?}");
}

#[test]
fn a_member_that_was_removed_is_refused() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.run(Duration::from_secs(6));
    let removed = cluster.follower();
    let leader = cluster.leader().unwrap();
    cluster.call(leader, Request::MemberRemove { id: removed }).unwrap();
    // A follower learns from the next message that its removal is committed.
    cluster.run(Duration::from_secs(1));
    assert!(cluster.members[&removed].node.modes.is_removed());
    let error = cluster.force(removed).unwrap_err();
    assert!(error.message.contains("was removed from it"), "{error}");
}

#[test]
fn an_uncommitted_removal_of_the_survivor_is_dropped() {
    let mut cluster = TestCluster::new(3, |_| {});
    write_keys(&mut cluster);
    let survivor = cluster.follower();
    lose_all_but(&mut cluster, survivor);
    let log = &mut cluster.member(survivor).log;
    let last = log.entries.last().unwrap().clone();
    for (index, change) in
        last.index.next().through(Index::MAX).zip([Some(MemberChange::Remove(survivor)), None])
    {
        let op = change.map_or(Op::LeaseRevoke { id: 1 }, Op::Member);
        let data = Command { id: CommandId::default(), caller: Caller::Internal, op }.encode().into();
        log.entries.push(LogEntry { index, term: last.term, kind: EntryKind::ConfChange, data });
    }
    assert_eq!(cluster.force(survivor).unwrap(), 3);
    cluster.run(Duration::from_secs(3));
    assert_eq!(ids(&cluster, survivor), [survivor]);
    assert_eq!(cluster.value(survivor, "k19").as_deref(), Some("v"));
}
