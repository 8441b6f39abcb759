//! Commands applied without Raft, clients or timers.

mod etcd;
mod migration;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::{Applied, AuthUpdate, Effect, Replicated, StateOptions, Step};
use crate::api::{
    AlarmAction, AlarmKind, AlarmMember, AuthOp, DeleteRangeRequest, Member, MigrationOp, Permission,
    PermissionKind, PutRequest, RequestOp, ResponseBody, Secret, TxnRequest, V2Op,
};
use crate::backend::mem::MemBackend;
use crate::backend::{Backend, Table};
use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::command::{ClusterChange, Command, CommandId, MemberChange, Op};
use crate::error::Error;
use crate::feature::Feature;
use crate::lease::LessorOptions;
use crate::time::Time;
use crate::types::{Index, KeyRange, KeyValue, MemberId, Term};
use crate::v2;
use crate::wal::LogStart;

fn options() -> StateOptions {
    StateOptions {
        cluster_id: 1,
        features: Feature::ALL.into(),
        lease_ttl_min: 2,
        lessor: LessorOptions::default(),
        apply_rows_max: 100,
        leases_checked_max: 100,
        keeps_lineage: true,
    }
}

fn bootstrapped() -> (Replicated, Arc<MemBackend>) {
    let initial =
        [("a".to_owned(), vec!["http://a:1".to_owned()]), ("b".to_owned(), vec!["http://b:1".to_owned()])];
    let cluster = Cluster::from_initial("token", &initial).unwrap();
    let backend = Arc::new(MemBackend::new());
    backend.commit(&super::bootstrap_batch(&cluster).0).unwrap();
    (Replicated::open(backend.clone(), options()).unwrap(), backend)
}

/// Applies the next command. A large command is run to completion and adopted, as the node does with a job.
fn apply_as(state: &mut Replicated, caller: &Caller, op: Op) -> Applied {
    let LogStart { index, term } = state.applied();
    let command = Command { id: CommandId::default(), caller: caller.clone(), op };
    match state.apply(LogStart { index: index + 1, term }, command, Time(0)).unwrap() {
        Step::Done(applied) => applied,
        Step::Large(command) => {
            let done = command.run().unwrap();
            assert_eq!(state.applied().index, index, "nothing is visible before it is adopted");
            state.adopt(done)
        }
    }
}

fn apply(state: &mut Replicated, op: Op) -> Applied {
    apply_as(state, &Caller::Internal, op)
}

fn flush(state: &mut Replicated, backend: &MemBackend) {
    if let Some(flush) = state.take_flush() {
        backend.commit(&flush.into_batch()).unwrap();
        state.finish_flush().unwrap();
    }
}

fn rows(backend: &MemBackend) -> Vec<(Table, Bytes, Bytes)> {
    let view = backend.view().unwrap();
    let mut rows = Vec::new();
    for table in Table::ALL {
        for row in view.range(table, Bound::Unbounded, Bound::Unbounded).unwrap() {
            let (key, value) = row.unwrap();
            rows.push((table, key, value));
        }
    }
    rows
}

fn put(key: &str, lease: i64) -> Op {
    Op::Put(PutRequest { key: key.to_owned().into(), value: "v".into(), lease, ..PutRequest::default() })
}

fn everything() -> Op {
    let (key, range_end) = (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
    Op::DeleteRange(DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() })
}

/// Returns at least one command of each kind, including some that are rejected.
fn commands() -> Vec<(Caller, Op)> {
    let learner = Member {
        id: MemberId(9),
        peer_urls: vec!["http://c:1".to_owned()],
        is_learner: true,
        ..Member::default()
    };
    let alarm = |action| Op::Alarm { action, member_id: MemberId(7), alarm: AlarmKind::NoSpace };
    let v2 = |path: &[u8], ttl| {
        let path = v2::Path::new(path).unwrap();
        let command = v2::Command::Set { path, dir: false, value: "v".into(), ttl, refresh: false };
        Op::V2(V2Op { command, now: 1_000_000_000 })
    };
    let publish =
        |name: &str| Op::Publish { member: MemberId(9), name: name.to_owned(), client_urls: Vec::new() };
    let range = KeyRange::new("a".into(), "b".into());
    let permission = Permission { kind: PermissionKind::ReadWrite, range: range.clone() };
    let (user, role) = ("ann".to_owned(), "r".to_owned());
    let password = Some(Secret("hash".to_owned()));
    let txn = TxnRequest {
        success: vec![
            RequestOp::Put(PutRequest { key: "t".into(), lease: 5, ..PutRequest::default() }),
            RequestOp::DeleteRange(DeleteRangeRequest { key: "a1".into(), ..DeleteRangeRequest::default() }),
        ],
        ..TxnRequest::default()
    };
    let members = vec![
        Op::LeaseGrant { id: 5, ttl: 60 },
        Op::LeaseGrant { id: 5, ttl: 60 },
        Op::LeaseGrant { id: 6, ttl: 1 },
        put("a1", 5),
        put("a2", 6),
        put("a3", 77),
        Op::LeaseCheckpoint(vec![(5, 30), (77, 1)]),
        Op::Txn(txn),
        Op::Compact { revision: 3 },
        Op::Compact { revision: 3 },
        alarm(AlarmAction::Activate),
        put("full", 0),
        alarm(AlarmAction::Deactivate),
        Op::LeaseRevoke { id: 6 },
        Op::LeaseRevoke { id: 6 },
        Op::Member(MemberChange::Add(learner.clone())),
        Op::Member(MemberChange::Add(learner)),
        publish("c"),
        Op::Member(MemberChange::Promote(MemberId(9))),
        Op::Member(MemberChange::Update(MemberId(9), vec!["http://c:2".to_owned()])),
        Op::Member(MemberChange::Remove(MemberId(9))),
        publish("gone"),
        Op::Cluster(ClusterChange::Version("3.7.0".to_owned())),
        Op::Cluster(ClusterChange::Downgrade("3.6".to_owned())),
        Op::Cluster(ClusterChange::Downgrade("3.6".to_owned())),
        Op::Cluster(ClusterChange::CancelDowngrade),
        Op::EnableFeature(Feature::V2),
        Op::Migrate(MigrationOp::Begin { source: 5 }),
        Op::Migrate(MigrationOp::Clear { rows_max: 5 }),
        Op::Prefix(crate::api::PrefixOp::Limit { prefix: "a".into(), change: Default::default() }),
        Op::Prefix(crate::api::PrefixOp::Hold(crate::api::Hold { prefix: "held/".into(), id: 1, target: 2 })),
        put("held/1", 0),
        Op::Cluster(ClusterChange::Downgrade("3.6".to_owned())),
        v2(b"/x/y", Some(1)),
        v2(b"/x", None),
        Op::V2(V2Op { command: v2::Command::Expire { max: 9 }, now: 9_000_000_000 }),
        Op::Auth(AuthOp::UserAdd { name: "root".to_owned(), password: password.clone() }),
        Op::Auth(AuthOp::RoleAdd { name: "root".to_owned() }),
        Op::Auth(AuthOp::UserGrantRole { user: "root".to_owned(), role: "root".to_owned() }),
        Op::Auth(AuthOp::UserAdd { name: user.clone(), password }),
        Op::Auth(AuthOp::RoleAdd { name: role.clone() }),
        Op::Auth(AuthOp::RoleGrantPermission { role: role.clone(), permission }),
        Op::Auth(AuthOp::UserGrantRole { user: user.clone(), role: role.clone() }),
        Op::Auth(AuthOp::Enable),
        Op::Auth(AuthOp::IssueToken { user, prefix: Secret("p".to_owned()), checked: 99 }),
    ];
    let ann = Caller::user("ann", 99);
    let users = vec![put("a4", 0), put("b", 0), everything(), Op::Compact { revision: 4 }];
    let members = members.into_iter().map(|op| (Caller::Internal, op));
    let mut all: Vec<_> = members.chain(users.into_iter().map(|op| (ann.clone(), op))).collect();
    all.push((Caller::Internal, Op::Auth(AuthOp::RoleRevokePermission { role, range })));
    all.push((ann, put("a5", 0)));
    all.push((Caller::Internal, everything()));
    all
}

/// State that is kept in memory but not stored would show up here as a different response or row.
#[test]
fn a_member_that_restarts_before_each_command_reaches_the_same_state() {
    let (mut running, backend) = bootstrapped();
    let (mut restarting, other) = bootstrapped();
    for (at, (caller, op)) in commands().into_iter().enumerate() {
        restarting = {
            flush(&mut restarting, &other);
            Replicated::open(other.clone(), options()).unwrap()
        };
        let what = format!("{at}: {op:?}");
        let applied = apply_as(&mut running, &caller, op.clone());
        assert_eq!(applied, apply_as(&mut restarting, &caller, op), "{what}");
    }
    flush(&mut running, &backend);
    flush(&mut restarting, &other);
    assert_eq!(rows(&backend), rows(&other));
}

#[test]
fn a_put_returns_its_response_and_its_change() {
    let (mut state, _) = bootstrapped();
    let Applied { result, changes, events, effects } = apply(&mut state, put("a", 0));
    assert!(matches!(result, Ok(ResponseBody::Put(_))), "{result:?}");
    assert_eq!(changes.iter().map(|change| change.kv.key.as_ref()).collect::<Vec<_>>(), [b"a"]);
    assert!(events.is_empty() && effects.is_empty(), "a put has no other effects");
    assert_eq!((state.applied().index, state.store().revision()), (Index(3), 2));
}

#[test]
fn a_refused_command_is_applied_and_changes_nothing() {
    let (mut state, _) = bootstrapped();
    let alarm = AlarmMember { member_id: MemberId(7), alarm: AlarmKind::NoSpace };
    let raise =
        Op::Alarm { action: AlarmAction::Activate, member_id: MemberId(7), alarm: AlarmKind::NoSpace };
    assert_eq!(apply(&mut state, raise.clone()).effects, [Effect::Alarm { alarm, active: true }]);
    let again = apply(&mut state, raise);
    assert_eq!((again.result, again.effects), (Ok(ResponseBody::Alarm { alarms: vec![alarm] }), vec![]));
    let before = state.store().revision();
    assert_eq!(apply(&mut state, put("a", 0)).result, Err(Error::NoSpace));
    assert_eq!((state.applied().index, state.store().revision()), (Index(5), before));
    assert!(apply(&mut state, everything()).result.is_ok(), "a deletion is allowed");
}

#[test]
fn revoking_a_lease_deletes_its_keys() {
    let (mut state, _) = bootstrapped();
    apply(&mut state, Op::LeaseGrant { id: 5, ttl: 60 });
    apply(&mut state, put("a", 5));
    apply(&mut state, put("b", 0));
    let revoked = apply(&mut state, Op::LeaseRevoke { id: 5 });
    assert_eq!(revoked.effects, [Effect::LeaseRevoked { id: 5 }]);
    assert_eq!(revoked.changes.len(), 1);
    assert!(!state.lessor().contains(5));
    let again = apply(&mut state, Op::LeaseRevoke { id: 5 });
    assert_eq!(again.result, Err(Error::LeaseNotFound));
    assert_eq!(
        again.effects,
        [Effect::LeaseRevoked { id: 5 }],
        "the proposing leader can stop tracking the revocation"
    );
}

#[test]
fn a_missing_lease_is_not_found_even_if_many_keys_refer_to_it() {
    let (mut state, _) = bootstrapped();
    apply(&mut state, Op::LeaseGrant { id: 5, ttl: 60 });
    (0..200).for_each(|key| drop(apply(&mut state, put(&format!("a{key}"), 5))));
    // An imported database can contain keys whose lease no longer exists.
    state.lessor.revoke(5).unwrap();
    let applied = apply(&mut state, Op::LeaseRevoke { id: 5 });
    assert_eq!((applied.result, applied.changes), (Err(Error::LeaseNotFound), Vec::new()));
}

/// Each member decides for itself whether a command is large, so that decision must not affect the result.
#[test]
fn a_command_has_the_same_result_inline_and_as_a_job() {
    let (mut inline, backend) = bootstrapped();
    let (mut background, other) = bootstrapped();
    inline.options.apply_rows_max = usize::MAX;
    background.options.apply_rows_max = 10;
    for state in [&mut inline, &mut background] {
        apply(state, Op::LeaseGrant { id: 5, ttl: 60 });
        (0..50).for_each(|key| drop(apply(state, put(&format!("a{key}"), 5 * (key % 2)))));
    }
    for (op, changes) in [(Op::LeaseRevoke { id: 5 }, 25), (everything(), 25), (everything(), 0)] {
        let (a, b) = (apply(&mut inline, op.clone()), apply(&mut background, op));
        assert_eq!(a.changes.len(), changes);
        assert_eq!(a, b);
    }
    flush(&mut inline, &backend);
    flush(&mut background, &other);
    assert_eq!(rows(&backend), rows(&other));
}

#[test]
fn the_first_command_of_a_feature_enables_the_feature() {
    let (mut state, _) = bootstrapped();
    let add = |name: &str| Op::Auth(AuthOp::RoleAdd { name: name.to_owned() });
    let first = apply(&mut state, add("r"));
    let changed = Effect::AuthChanged { users_at_risk: BTreeSet::new() };
    assert_eq!(first.effects, [Effect::FeatureEnabled(Feature::Auth), changed]);
    assert_eq!(apply(&mut state, add("s")).effects.len(), 1);
    assert!(state.uses(Feature::Auth) && !state.uses(Feature::V2));

    let mut older = bootstrapped().0;
    older.options.features = BTreeSet::new();
    let command = Command { id: CommandId::default(), caller: Caller::Internal, op: add("r") };
    let at = LogStart { index: Index(3), term: Term(1) };
    assert!(older.apply(at, command, Time(0)).unwrap_err().to_string().contains("\"auth\""));
}

#[test]
fn a_missing_lease_of_many_imported_keys_is_not_found() {
    let (mut state, _) = bootstrapped();
    for key in 0..=options().apply_rows_max {
        let put = PutRequest { key: key.to_string().into(), lease: 7, ..PutRequest::default() };
        state.store.put(&put, &|_| true).unwrap();
    }
    assert_eq!(apply(&mut state, Op::LeaseRevoke { id: 7 }).result, Err(Error::LeaseNotFound));
}
