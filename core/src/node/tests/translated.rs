//! Members that take over at different positions in etcd's log reach the same state.

use super::*;
use crate::api::{AuthOp, Member as ClusterMember, Secret, V2Op};
use crate::auth::Auth;
use crate::backend::Table;
use crate::command::{ClusterChange, Command, CommandId, MemberChange, Op};
use crate::types::{Index, Term};

use crate::node::{Replay, cluster_batch};
use crate::v2::import::new_store;
use crate::v2::{Command as V2Command, Path};
use crate::wal::EntryKind;

fn member(id: u64, is_learner: bool) -> Op {
    let peer_urls = vec![format!("http://127.0.0.1:{id}")];
    Op::Member(MemberChange::Add(ClusterMember {
        id: MemberId(id),
        peer_urls,
        is_learner,
        ..ClusterMember::default()
    }))
}

fn publish(member: u64, name: &str) -> Op {
    Op::Publish {
        member: MemberId(member),
        name: name.to_owned(),
        client_urls: vec!["http://127.0.0.1:7".to_owned()],
    }
}

fn user(name: &str) -> Op {
    Op::Auth(AuthOp::UserAdd { name: name.to_owned(), password: Some(Secret("hash".to_owned())) })
}

fn v2(command: fn(Path) -> V2Command) -> Op {
    Op::V2(V2Op { command: command(Path::new(b"/k").unwrap()), now: 5 })
}

/// Returns the log of a single-member cluster that added a learner and removed it again.
fn log() -> Vec<Op> {
    vec![
        member(1, false),
        publish(1, "a"),
        Op::Cluster(ClusterChange::Version("3.4.0".to_owned())),
        user("ann"),
        member(2, true),
        v2(|path| V2Command::Set { path, dir: false, value: "v".into(), ttl: None, refresh: false }),
        publish(2, "b"),
        Op::Auth(AuthOp::RoleAdd { name: "r".to_owned() }),
        Op::Member(MemberChange::Remove(MemberId(2))),
        publish(2, "too late"),
        v2(|path| V2Command::Delete { path, dir: false, recursive: false }),
        v2(|path| V2Command::Delete { path, dir: false, recursive: false }),
        user("bob"),
        v2(|path| V2Command::Set { path, dir: false, value: "w".into(), ttl: None, refresh: false }),
    ]
}

/// Returns the backend of a member that has imported the result of `ops`.
fn imported(cluster_id: u64, ops: &[Op]) -> Arc<MemBackend> {
    let empty = Cluster::load(cluster_id, []).unwrap();
    let mut replay = Replay::new(empty, Some(new_store())).unwrap();
    let mut auth = Auth::default();
    for op in ops {
        replay.apply(op).unwrap();
        if let Op::Auth(op) = op {
            auth.apply(op).unwrap();
        }
    }
    // An imported database does not record when a password was set.
    auth.revoke_tokens();
    let index = ops.len() as u64;
    let mut batch =
        cluster_batch(&replay.cluster, LogStart { index: Index(index), term: Term(index.min(1)) });
    let rows = replay.v2().unwrap().0.clone().into_iter().map(|(key, value)| (Table::V2, key, Some(value)));
    batch.changes.extend(rows);
    let mut features = vec![Feature::V2];
    if auth != Auth::default() {
        features.push(Feature::Auth);
        batch.changes.extend(auth.rows().into_iter().map(|(key, value)| (Table::Auth, key, value)));
    }
    let rows = features.iter().map(|feature| (Table::Features, feature.name().into(), Some(Bytes::new())));
    batch.changes.extend(rows);
    batch.changes.sort();
    let backend = Arc::new(MemBackend::new());
    backend.commit(&batch).unwrap();
    backend
}

#[test]
fn the_position_of_the_takeover_does_not_matter() {
    let ops = log();
    let states = (0..=ops.len()).map(|position| {
        let mut cluster = TestCluster::stopped(1, |config| config.name = "new name".to_owned());
        let backend = imported(cluster.membership.id(), &ops[..position]);
        let entry = |(index, op): (u64, &Op)| {
            let changes_voters = matches!(op, Op::Member(_));
            let kind = if changes_voters { EntryKind::ConfChange } else { EntryKind::Normal };
            let command = Command { id: CommandId::ETCD, caller: Caller::Internal, op: op.clone() };
            LogEntry { index: Index(index), term: Term(1), kind, data: command.encode().into() }
        };
        let entries = (position as u64 + 1..).zip(&ops[position..]).map(entry).collect();
        let start = LogStart { index: Index(position as u64), term: Term(u64::from(position > 0)) };
        let hard_state = HardState { term: Term(1), vote: MemberId(1), commit: Index(ops.len() as u64) };
        cluster.start(MemberId(1), MemLog { start, hard_state, entries, ..MemLog::default() }, backend);
        cluster.run(Duration::from_secs(5));
        assert_eq!(cluster.leader(), Some(MemberId(1)), "taken over after entry {position}");
        let node = &cluster.members[&MemberId(1)].node;
        assert_eq!(
            node.replica.state.cluster().member(MemberId(1)).unwrap().name,
            "new name",
            "the member's own name replaces the name from etcd's log"
        );
        assert_eq!(node.replica.state.cluster().version(), Some("3.7.0"), "Cairn's version replaces etcd's");
        let tables = [Table::V2, Table::Auth, Table::Features, Table::Members, Table::Removed];
        tables.map(|table| node.replica.state.store().scan(table).unwrap())
    });
    let states: Vec<_> = states.collect();
    for (position, state) in states.iter().enumerate() {
        assert_eq!(state, &states[0], "taken over after entry {position}");
    }
}

#[test]
fn applied_entries_from_etcd_are_not_offered_to_other_members() {
    // Returns the index after which the recovered log starts, if its first `translated` entries came from
    // etcd.
    let start = |translated: u64, applied: u64| {
        let entry = |index| {
            let id = if index <= translated { CommandId::ETCD } else { CommandId::default() };
            let command = Command { id, caller: Caller::Internal, op: publish(1, "a") };
            LogEntry {
                index: Index(index),
                term: Term(1),
                kind: EntryKind::Normal,
                data: command.encode().into(),
            }
        };
        let log = Recovered { entries: (1..=6).map(entry).collect(), ..Recovered::default() };
        let (log, _) =
            crate::node::recovery::recover_log(log, LogStart { index: Index(applied), term: Term(1) })
                .unwrap();
        assert_eq!(log.entries[0].index, log.log_start.index + 1);
        log.log_start.index.0
    };
    assert_eq!([start(4, 6), start(4, 2), start(0, 6)], [4, 2, 0]);
}
