//! Salvages of a database that has lost its position in the log.

use cairn_core::api::{AlarmAction, AlarmKind, AuthOp, V2Op};
use cairn_core::v2;

use super::*;

const START: LogStart = LogStart { index: Index(2), term: Term(1) };

fn log_of(ops: Vec<Op>) -> Log {
    let mut log = Log { start: Some(START), last: START.index, ..Log::default() };
    for op in ops {
        log.last += 1;
        let data = Command { id: CommandId::default(), caller: Caller::Internal, op }.encode().into();
        log.entries.push(LogEntry { term: Term(2), index: log.last, data, ..LogEntry::default() });
    }
    log
}

/// Returns the database of a cluster that starts with the effects of `ops`.
fn database_of(ops: Vec<Op>) -> Vec<u8> {
    let (disk, log) = (MemDisk::new(), log_of(ops));
    let backend =
        Arc::new(TreeBackend::open(disk.create("db").unwrap(), backend_file::options(false)).unwrap());
    backend.commit(&cairn_core::node::cluster_batch(&Cluster::default(), START)).unwrap();
    if !log.is_empty() {
        flush(&backend, &apply_offline(log.ids, backend.clone(), &log.entries).unwrap(), START.index.0);
    }
    backend.seal().unwrap();
    disk.bytes("db").unwrap()
}

fn position_blocks(database: &[u8]) -> Vec<usize> {
    let blocks = database.chunks(BLOCK).enumerate();
    blocks.filter(|(_, block)| block.windows(6).any(|name| name == b"voters")).map(|(at, _)| at).collect()
}

fn without(database: &[u8], blocks: &[usize]) -> Damaged {
    let mut bytes = database.to_vec();
    blocks.iter().for_each(|block| bytes[block * BLOCK..][..BLOCK].fill(0));
    Damaged { bytes, unreadable: 0..0 }
}

#[test]
fn the_position_of_a_later_commit_skips_no_entries() {
    let fixture = Fixture::new();
    let (log, leaves) = (fixture.log_after(fixture.flushed - 100), position_blocks(&fixture.database));
    assert!(leaves.len() > 1);
    for blocks in leaves.into_iter().flat_map(|leaf| [[0, leaf], [1, leaf]]) {
        let (keys, findings) = run(without(&fixture.database, &blocks), log.clone());
        for key in keys.keys().chain(fixture.keys.keys()) {
            let is_named = findings.iter().any(|line| line.contains(&key.escape_ascii().to_string()));
            assert!(keys.get(key) == fixture.keys.get(key) || is_named, "{blocks:?}: {key:?}: {findings:#?}");
        }
    }
}

#[test]
fn a_transaction_before_a_gap_stays_refused_in_a_new_cluster() {
    let (result, target) = (CompareResult::Equal, CompareTarget::Mod(2));
    let refused = Op::Txn(TxnRequest {
        compare: vec![Compare { result, target, key: "a".into(), range_end: Bytes::new() }],
        success: vec![RequestOp::Put(put("a", "refused".into()))],
        failure: Vec::new(),
    });
    let write = |key| Op::Put(put(key, "kept".into()));
    let mut log = log_of(vec![write("a"), write("a"), refused, write("b"), write("c")]);
    log.entries.remove(3);
    assert_eq!(run(without(&database_of(Vec::new()), &[0, 1]), log).0[&b"a"[..]], "kept");
}

#[test]
fn the_log_does_not_replace_a_restored_lease() {
    let database = database_of(vec![Op::LeaseGrant { id: 7, ttl: 60 }]);
    let log = log_of(vec![Op::Put(PutRequest { lease: 7, ..put("a", "1".into()) })]);
    assert_eq!(run(without(&database, &position_blocks(&database)), log.clone()).0.len(), 1);
    let (_, findings) = run(without(&database, &[0, 1]), log);
    assert!(findings.iter().any(|line| line.contains("all data is from the log")), "{findings:?}");
}

#[test]
fn restored_users_are_discarded_only_on_request_and_then_with_the_logged_ones() {
    let add = |name: &str| Op::Auth(AuthOp::UserAdd { name: name.into(), password: None });
    let file = without(&database_of(vec![add(ROOT), add("restored")]), &[0, 1]);
    let salvage = |discard_auth| {
        let (remains, log) = (Remains::open(file.clone()), log_of(vec![add("logged")]));
        Salvage { remains, log, findings: Vec::new() }
            .run(&|| Ok(MemDisk::new().create("scratch").unwrap()), discard_auth)
    };
    assert!(salvage(false).is_err_and(|error| error.to_string().contains("--discard-auth")));
    assert!(salvage(true).unwrap().rows(None).all(|row| row.unwrap().0 != Table::Auth));
}

#[test]
fn writes_that_may_have_been_denied_are_named() {
    let root = Op::Auth(AuthOp::UserAdd { name: ROOT.into(), password: None });
    let remains = Remains::open(without(&database_of(vec![root]), &[0, 1]));
    let delete =
        DeleteRangeRequest { key: "a".into(), range_end: "b".into(), ..DeleteRangeRequest::default() };
    let dependent = Op::Put(PutRequest { ignore_value: true, ..put("a", String::new()) });
    let mut log = log_of(vec![Op::DeleteRange(delete), Op::Put(put("c", String::new())), dependent]);
    for (entry, user) in log.entries.iter_mut().zip(["reader", ROOT, ROOT]) {
        let command = Command { caller: Caller::user(user, 1), ..Command::decode(&entry.data).unwrap() };
        entry.data = command.encode().into();
    }
    let mut salvage = Salvage { remains, log, findings: Vec::new() };
    salvage.run(&|| Ok(MemDisk::new().create("scratch").unwrap()), true).unwrap();
    salvage.findings.retain(|line| line.contains("denied"));
    let [denied, dependent] = &salvage.findings[..] else { panic!("{:?}", salvage.findings) };
    assert!(denied.contains(r#"from "a" to "b" by user "reader""#), "{denied}");
    assert!(dependent.contains(r#"key "a" by user "root" may have another result"#), "{dependent}");
}

#[test]
fn a_denied_alarm_or_compaction_costs_no_write() {
    let alarm = |alarm| Op::Alarm { action: AlarmAction::Activate, member_id: Default::default(), alarm };
    for denied in [alarm(AlarmKind::NoSpace), alarm(AlarmKind::Corrupt), Op::Compact { revision: 2 }] {
        let root = Op::Auth(AuthOp::UserAdd { name: ROOT.into(), password: None });
        let remains = Remains::open(without(&database_of(vec![root]), &[0, 1]));
        let write = |key| Op::Put(put(key, String::new()));
        let mut log = log_of(vec![write("a"), denied, write("b")]);
        let data = &mut log.entries[1].data;
        *data = Command { caller: Caller::Anonymous, ..Command::decode(data).unwrap() }.encode().into();

        let mut salvage = Salvage { remains, log, findings: Vec::new() };
        let view = salvage.run(&|| Ok(MemDisk::new().create("scratch").unwrap()), true).unwrap();
        assert!(view.revision() == 3 && view.compact_revision() < 2, "{:?}", salvage.findings);
        assert!(salvage.findings.iter().any(|line| line.contains("is skipped")), "{:?}", salvage.findings);
    }
}

#[test]
fn every_write_after_a_doubtful_alarm_is_named() {
    for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
        let alarm = Op::Alarm { action, member_id: Default::default(), alarm: AlarmKind::Corrupt };
        let write = |key| Op::Put(put(key, String::new()));
        let mut log = log_of(vec![write("before"), alarm, write("after")]);
        for (entry, user) in log.entries.iter_mut().zip([ROOT, "admin", ROOT]) {
            let command = Command { caller: Caller::user(user, 1), ..Command::decode(&entry.data).unwrap() };
            entry.data = command.encode().into();
        }
        let findings = String::from_iter(crate::salvage::unchecked::review(&mut log.entries));
        assert!(findings.contains(r#"key "after""#) && !findings.contains(r#"key "before""#), "{findings}");
    }
}

fn v2_create(key: &str) -> Op {
    let path = v2::Path::new(key.as_bytes()).unwrap();
    Op::V2(V2Op { command: v2::Command::Create { path, dir: false, value: "1".into(), ttl: None }, now: 0 })
}

#[test]
fn a_deleted_v2_key_does_not_prevent_a_rebuild_but_a_restored_one_does() {
    let path = v2::Path::new(b"/gone").unwrap();
    let delete = Op::V2(V2Op { command: v2::Command::Delete { path, dir: false, recursive: false }, now: 0 });
    let log = log_of(vec![v2_create("/gone"), delete]);
    let is_rebuilt = |stored| {
        let database = database_of(vec![v2_create(stored)]);
        let remains = Remains::open(without(&database, &position_blocks(&database)));
        replay::from_start(&remains, None, &log, &mut Vec::new()).is_some()
    };
    assert_eq!(["/gone", "/restored"].map(is_rebuilt), [true, false]);
}

#[test]
fn an_unreadable_v2_store_is_reported_although_the_keys_agree_with_the_log() {
    let write = || Op::Put(put("a", "1".into()));
    let file = without(&database_of(vec![v2_create("/restored"), write()]), &[0, 1]);
    let mut findings = Vec::new();
    assert!(replay::from_start(&Remains::open(file), None, &log_of(vec![write()]), &mut findings).is_some());
    assert!(findings.iter().any(|line| line.contains("v2 key of that data")), "{findings:?}");
}
