//! The target of a migration ends up with the source's data, whatever the source's history and despite
//! restarts of the target.

use super::*;
use crate::api::{MigrationOp, MigrationStatus, SourceAuth, SourceChange};
use crate::auth::User;
use crate::mvcc::{HistoryRow, StoreView};
use crate::rng::Rng;
use crate::types::Revision;

const SOURCE: u64 = 77;

fn migrate(state: &mut Replicated, op: MigrationOp) -> Result<MigrationStatus, Error> {
    match apply(state, Op::Migrate(op)).result {
        Ok(ResponseBody::Migration(status)) => Ok(status),
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(error),
    }
}

fn begin(state: &mut Replicated) -> Result<MigrationStatus, Error> {
    migrate(state, MigrationOp::Begin { source: SOURCE })
}

/// Runs the physical compaction, as the storage thread does.
fn compact(state: &mut Replicated, backend: &MemBackend) {
    flush(state, backend);
    let Some(due) = state.store().compaction_due() else { return };
    state.compaction_started();
    due.run(backend, 10).unwrap();
    state.finish_compaction(due.to).unwrap();
}

fn history(view: &StoreView) -> Vec<HistoryRow> {
    view.history()
}

fn changes(view: &StoreView, after: Revision) -> Vec<SourceChange> {
    let rows = history(view).into_iter().filter(|row| row.revision > after);
    rows.map(|row| SourceChange { sub: row.revision.sub, deleted: row.tombstone, kv: row.kv }).collect()
}

fn random_op(rng: &mut Rng, revision: i64) -> Op {
    let key = |rng: &mut Rng| Bytes::from(format!("k{}", rng.below(12)));
    let put = |rng: &mut Rng| PutRequest {
        key: key(rng),
        value: format!("{}", rng.below(1000)).into(),
        lease: if rng.chance(1, 3) { 1 + rng.below(3) as i64 } else { 0 },
        ..PutRequest::default()
    };
    match rng.below(10) {
        0..5 => Op::Put(put(rng)),
        5 => Op::DeleteRange(DeleteRangeRequest { key: key(rng), ..DeleteRangeRequest::default() }),
        6 => {
            let (key, range_end) = (key(rng), Bytes::from_static(b"k5"));
            Op::DeleteRange(DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() })
        }
        7 => {
            let mut puts: Vec<PutRequest> = (0..rng.below(5)).map(|_| put(rng)).collect();
            puts.sort_by(|a, b| a.key.cmp(&b.key));
            puts.dedup_by(|a, b| a.key == b.key);
            Op::Txn(TxnRequest {
                success: puts.into_iter().map(RequestOp::Put).collect(),
                ..Default::default()
            })
        }
        8 if rng.chance(1, 3) => Op::Compact { revision: rng.below(revision as u64 + 1) as i64 },
        8 => Op::LeaseRevoke { id: 1 + rng.below(3) as i64 },
        _ => Op::LeaseGrant { id: 1 + rng.below(3) as i64, ttl: 60 },
    }
}

/// Copies the changes that the target lacks, in chunks of random size, with repeated commands and restarts.
fn copy(rng: &mut Rng, source: &Replicated, target: &mut Replicated, backend: &Arc<MemBackend>) {
    let view = source.store().view();
    let mut last = target.migration_status().unwrap().last;
    let mut left = changes(&view, last);
    while !left.is_empty() {
        let rest = left.split_off(left.len().min(1 + rng.below(7) as usize));
        let main = left[left.len() - 1].revision().main;
        let whole = rest.first().is_none_or(|next| next.revision().main > main);
        let complete =
            left.iter().map(|change| change.revision().main).filter(|at| whole || *at < main).max();
        let before = target.store().revision();
        let op =
            MigrationOp::Copy { after: last, revision: complete.unwrap_or(0), changes: left, compacted: -1 };
        let status = migrate(target, op.clone()).unwrap();
        assert!(target.store().revision() == before || whole || target.store().revision() < main);
        if rng.chance(1, 4) {
            assert_eq!(migrate(target, op), Ok(status), "the command is idempotent");
        }
        if rng.chance(1, 4) {
            flush(target, backend);
            *target = Replicated::open(backend.clone(), options()).unwrap();
            assert_eq!(target.migration_status(), Ok(status));
        }
        (last, left) = (status.last, rest);
    }
    let (revision, compacted) = (view.revision(), view.compact_revision());
    let end = MigrationOp::Copy { after: last, changes: Vec::new(), revision, compacted };
    assert_eq!(migrate(target, end).unwrap().revision, revision);
}

fn assert_equal(source: &Replicated, target: &Replicated, what: &str) {
    let (ours, theirs) = (target.store().view(), source.store().view());
    assert_eq!(ours.revision(), theirs.revision(), "{what}");
    for revision in theirs.compact_revision().max(1)..=theirs.revision() {
        assert_eq!(ours.hash_kv(revision), theirs.hash_kv(revision), "{what}, revision {revision}");
    }
    for lease in 1..=3 {
        assert_eq!(ours.lease_keys(lease, None), theirs.lease_keys(lease, None), "{what}, lease {lease}");
    }
    assert_eq!(target.store().counts().keys, source.store().counts().keys, "{what}");
}

#[test]
fn a_copied_history_equals_the_original() {
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let (mut source, there) = bootstrapped();
        let (mut target, here) = bootstrapped();
        begin(&mut target).unwrap();
        for round in 0..4 {
            for _ in 0..rng.below(40) {
                let op = random_op(&mut rng, source.store().revision());
                // The source may compact before the first copy, which starts from a snapshot, but not while
                // it is being followed.
                if round == 0 || !matches!(op, Op::Compact { .. }) {
                    drop(apply(&mut source, op));
                }
            }
            if round == 0 && rng.chance(1, 2) {
                compact(&mut source, &there);
            }
            copy(&mut rng, &source, &mut target, &here);
            assert_equal(&source, &target, &format!("seed {seed}, round {round}"));
        }
        let now = source.store().revision();
        drop(apply(&mut source, Op::Compact { revision: 1 + rng.below(now as u64) as i64 }));
        copy(&mut rng, &source, &mut target, &here);
        compact(&mut source, &there);
        compact(&mut target, &here);
        assert_equal(&source, &target, &format!("seed {seed}, compacted"));
        assert_eq!(history(&target.store().view()), history(&source.store().view()), "seed {seed}");

        if rng.chance(1, 2) {
            while !migrate(&mut target, MigrationOp::Clear { rows_max: 7 }).unwrap().is_empty {}
            assert_eq!(target.store().counts().keys, 0);
            copy(&mut rng, &source, &mut target, &here);
            assert_equal(&source, &target, &format!("seed {seed}, after a clear"));
        }
        let leases = source.lessor().leases();
        let copied = leases.iter().map(|id| (*id, source.lessor().lease(*id).unwrap().ttl)).collect();
        migrate(&mut target, MigrationOp::Leases { first: true, leases: copied }).unwrap();
        migrate(&mut target, MigrationOp::Open { revision: now, auth: None }).unwrap();
        for _ in 0..20 {
            let op = random_op(&mut rng, now);
            let (there, here) = (apply(&mut source, op.clone()), apply(&mut target, op));
            assert_eq!((there.result, there.changes), (here.result, here.changes), "seed {seed}");
        }
        assert_equal(&source, &target, &format!("seed {seed}, in use"));
    }
}

#[test]
fn a_target_serves_no_clients_before_it_is_open() {
    let (mut state, _) = bootstrapped();
    begin(&mut state).unwrap();
    assert_eq!(begin(&mut state).map(|status| status.source), Ok(SOURCE), "the command is idempotent");
    let other = MigrationOp::Begin { source: 78 };
    assert_eq!(migrate(&mut state, other), Err(Error::MigrationOfAnother));
    let grant = Op::LeaseGrant { id: 5, ttl: 60 };
    let add = Op::Auth(AuthOp::RoleAdd { name: "r".to_owned() });
    for op in [put("a", 0), everything(), grant, Op::Compact { revision: 1 }, add.clone()] {
        assert_eq!(apply(&mut state, op).result, Err(Error::Migrating));
    }
    let leases = vec![(5, 60), (6, 90)];
    migrate(&mut state, MigrationOp::Leases { first: true, leases }).unwrap();
    let leases = vec![(5, 60)];
    migrate(&mut state, MigrationOp::Leases { first: true, leases }).unwrap();
    assert_eq!(migrate(&mut state, MigrationOp::Open { revision: 9, auth: None }), Err(Error::MigrationGap));

    let root = User { password: None, roles: BTreeSet::from(["root".to_owned()]), since: 0 };
    let users = vec![("root".to_owned(), root)];
    let auth = Some(SourceAuth { enabled: true, revision: 40, users, roles: Vec::new() });
    let opened = apply(&mut state, Op::Migrate(MigrationOp::Open { revision: 0, auth }));
    assert!(opened.result.is_ok(), "{opened:?}");
    let auth_changed = Effect::Auth(AuthUpdate::State { enabled: true, revision: 40 });
    let ended = Effect::MigrationEnded { revision: 0 };
    assert_eq!(opened.effects, [auth_changed, ended]);
    assert_eq!(state.lessor().leases(), [5]);
    assert!(apply(&mut state, put("a", 5)).result.is_ok());
    let copy = MigrationOp::Copy { after: Revision::default(), changes: vec![], revision: 9, compacted: -1 };
    assert_eq!(migrate(&mut state, copy), Err(Error::NoMigration));
    let anonymous = apply_as(&mut state, &Caller::Anonymous, Op::Migrate(MigrationOp::Begin { source: 1 }));
    assert_eq!(anonymous.result, Err(Error::UserEmpty), "a migration needs root");
}

#[test]
fn a_cluster_that_has_been_written_to_cannot_be_a_target() {
    let (mut state, _) = bootstrapped();
    apply(&mut state, put("a", 0));
    apply(&mut state, everything());
    assert_eq!(begin(&mut state), Err(Error::MigrationIntoKeys));
    assert!(apply(&mut state, put("a", 0)).result.is_ok(), "the cluster keeps serving");
    let (mut state, _) = bootstrapped();
    apply(&mut state, Op::LeaseGrant { id: 5, ttl: 60 });
    assert_eq!(begin(&mut state), Err(Error::MigrationIntoKeys));
}

#[test]
fn invalid_changes_are_rejected_without_effect() {
    let (mut state, _) = bootstrapped();
    begin(&mut state).unwrap();
    let kv = |key: &'static str, at| KeyValue {
        key: key.into(),
        create_revision: at,
        mod_revision: at,
        version: 1,
        ..KeyValue::default()
    };
    let change = |sub, kv| SourceChange { sub, deleted: false, kv };
    let copy = |after, changes| MigrationOp::Copy { after, changes, revision: 5, compacted: -1 };
    for changes in [
        vec![change(0, kv("", 2))],
        vec![change(0, KeyValue { version: 0, ..kv("a", 2) })],
        vec![change(0, KeyValue { create_revision: 3, ..kv("a", 2) })],
        vec![change(1, kv("a", 2)), change(1, kv("b", 2))],
        vec![change(-1, kv("a", 2))],
    ] {
        assert_eq!(migrate(&mut state, copy(Revision::default(), changes)), Err(Error::MigrationInvalid));
    }
    let late = copy(Revision::new(4, 0), vec![change(0, kv("a", 5))]);
    assert_eq!(migrate(&mut state, late), Err(Error::MigrationGap));
    assert!(state.store().is_empty().unwrap() && state.store().revision() == 1);
}
