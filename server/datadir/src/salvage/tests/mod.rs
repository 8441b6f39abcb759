//! Salvages of a small database after each kind of damage to each block.

use std::io;
use std::ops::Range;

use cairn_core::api::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use cairn_core::caller::Caller;
use cairn_core::cluster::Cluster;
use cairn_core::command::{Command, CommandId, Op};
use cairn_core::mvcc::{Compaction, RangeOutcome};
use cairn_core::node::{apply_offline, bootstrap_batch};
use cairn_core::rng::Rng;
use cairn_core::types::Term;
use cairn_core::wal::{LogEntry, LogStart};

use super::*;

mod outcomes;
mod position;

const BLOCK: usize = 4096;

type Keys = BTreeMap<Bytes, Bytes>;

/// A member's files after some flushes and compactions, with entries that are only in the log.
struct Fixture {
    database: Vec<u8>,
    /// The database after the first flush.
    old_database: Vec<u8>,
    log: Log,
    /// The last entry in the database.
    flushed: u64,
    keys: Keys,
}

fn put(key: &str, value: String) -> PutRequest {
    PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), value: value.into(), ..PutRequest::default() }
}

fn keys_of(view: &StoreView) -> Vec<cairn_core::types::KeyValue> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let RangeOutcome::Done(response) = view.range(&all, None).unwrap().unwrap() else { panic!("no bound") };
    response.kvs
}

fn values_of(view: &StoreView) -> Keys {
    keys_of(view).into_iter().map(|kv| (kv.key, kv.value)).collect()
}

impl Fixture {
    fn new() -> Self {
        Self::with_values(|_| "v".repeat(100))
    }

    /// `filler` returns the text after the mark of a value.
    fn with_values(filler: fn(&str) -> String) -> Self {
        let cluster = Cluster::from_initial("", &[("a".to_owned(), vec!["http://a:1".to_owned()])]).unwrap();
        let ((batch, start), disk, mut rng) = (bootstrap_batch(&cluster), MemDisk::new(), Rng::new(7));
        let backend =
            Arc::new(TreeBackend::open(disk.create("db").unwrap(), backend_file::options(false)).unwrap());
        backend.commit(&batch).unwrap();
        let mut log = Log { start: Some(start), last: start.index, ..Log::default() };
        let (mut flushed, mut compacted, mut old_database) = (start.index, 0, Vec::new());
        let mut view = apply_offline(log.ids, backend.clone(), &[]).unwrap();
        for round in 0..5 {
            let first = log.entries.len();
            let mut revisions: BTreeMap<_, _> =
                keys_of(&view).into_iter().map(|kv| (kv.key, kv.mod_revision)).collect();
            let mut ops: Vec<_> =
                (round == 2).then(|| Op::Compact { revision: view.revision() }).into_iter().collect();
            for step in 0..if round == 4 { 10 } else { 70 } {
                let key = format!("{:03}{}", rng.below(120), "k".repeat(60));
                let mark = format!("{round}.{step:02}");
                let request = put(&key, format!("<{mark}>{}", filler(&mark)));
                let key = request.key.clone();
                ops.push(match (rng.below(5), revisions.remove(&key)) {
                    (0, Some(_)) => {
                        Op::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
                    }
                    (1 | 2, Some(revision)) if round < 4 => {
                        let (result, target) = (CompareResult::Equal, CompareTarget::Mod(revision));
                        let compare = vec![Compare { result, target, key, range_end: Bytes::new() }];
                        Op::Txn(TxnRequest {
                            compare,
                            success: vec![RequestOp::Put(request)],
                            failure: Vec::new(),
                        })
                    }
                    _ => Op::Put(request),
                });
            }
            for op in ops {
                log.last += 1;
                let data = Command { id: CommandId::default(), caller: Caller::Internal, op }.encode().into();
                log.entries.push(LogEntry { term: Term(2), index: log.last, data, ..LogEntry::default() });
            }
            view = apply_offline(log.ids, backend.clone(), &log.entries[first..]).unwrap();
            if round < 4 {
                flushed = log.last;
                flush(&backend, &view, flushed.0);
                let to = view.compact_revision();
                if to > compacted {
                    Compaction { from: std::mem::replace(&mut compacted, to), to }
                        .run(&*backend, 1000)
                        .unwrap();
                }
                view = apply_offline(log.ids, backend.clone(), &[]).unwrap();
            }
            if round == 0 {
                old_database = disk.bytes("db").unwrap();
            }
        }
        Self {
            database: disk.bytes("db").unwrap(),
            old_database,
            log,
            flushed: flushed.0,
            keys: values_of(&view),
        }
    }

    /// Returns the log without the entries up to index `released`.
    fn log_after(&self, released: u64) -> Log {
        let mut log =
            Log { start: Some(LogStart { index: Index(released), term: Term(2) }), ..self.log.clone() };
        log.entries.retain(|entry| entry.index > Index(released));
        log
    }

    /// Returns each block as zeros, as old data and as unreadable, and each longer loss.
    fn damaged_files(&self) -> Vec<(String, Damaged)> {
        let mut files = Vec::new();
        let mut add = |what: String, unreadable: Range<usize>, change: &dyn Fn(&mut Vec<u8>)| {
            let mut bytes = self.database.clone();
            change(&mut bytes);
            if bytes != self.database {
                files.push((what, Damaged { bytes, unreadable }));
            }
        };
        for at in (0..self.database.len()).step_by(BLOCK) {
            let (block, run) = (at..at + BLOCK, at..self.database.len().min(at + 4 * BLOCK));
            add(format!("zeros at {at}"), 0..0, &|bytes| bytes[block.clone()].fill(0));
            add(format!("errors from {at}"), run.clone(), &|bytes| bytes[run.clone()].fill(0));
            if let Some(old) = self.old_database.get(block.clone()) {
                add(format!("old data at {at}"), 0..0, &|bytes| bytes[block.clone()].copy_from_slice(old));
            }
            if at % (4 * BLOCK) == 0 {
                add(format!("cut at {at}"), 0..0, &|bytes| bytes.truncate(at));
            }
        }
        let empty = MemDisk::new();
        TreeBackend::open(empty.create("db").unwrap(), backend_file::options(false)).unwrap();
        add("emptied".to_owned(), 0..0, &|bytes| *bytes = empty.bytes("db").unwrap());
        add("no heads".to_owned(), 0..0, &|bytes| bytes[..2 * BLOCK].fill(0));
        files
    }
}

/// Commits the rows in which a view differs from its backend.
fn flush(backend: &TreeBackend, view: &StoreView, index: u64) {
    let stored = backend.view().unwrap();
    let mut rows: BTreeMap<_, _> =
        view.rows(None).map(Result::unwrap).map(|(t, key, row)| ((t, key), Some(row))).collect();
    let position =
        cairn_core::node::cluster_batch(&Cluster::default(), LogStart { index: Index(index), term: Term(2) })
            .changes;
    rows.extend(
        position.into_iter().filter(|row| row.1 == "applied").map(|(table, key, row)| ((table, key), row)),
    );
    rows.retain(|(table, key), row| stored.get(*table, key).unwrap() != *row);
    backend
        .commit(&Batch { changes: rows.into_iter().map(|((table, key), row)| (table, key, row)).collect() })
        .unwrap();
}

#[derive(Clone, Debug)]
struct Damaged {
    bytes: Vec<u8>,
    unreadable: Range<usize>,
}

impl DiskFile for Damaged {
    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes.len() as u64)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let at = usize::try_from(offset).unwrap();
        if at < self.unreadable.end && self.unreadable.start < at + buf.len() {
            return Err(io::Error::from_raw_os_error(5));
        }
        io::Read::read(&mut self.bytes.get(at..).unwrap_or_default(), buf)
    }

    fn write_all_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        panic!("the source is never changed")
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        panic!("the source is never changed")
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}

fn run(file: Damaged, log: Log) -> (Keys, Vec<String>) {
    let mut salvage = Salvage { remains: Remains::open(file), log, findings: Vec::new() };
    let view = salvage.run(&|| Ok(MemDisk::new().create("scratch").unwrap()), true).unwrap();
    (values_of(&view), salvage.findings)
}

/// Checks that a key is lost only with all of its copies, and that no wrong value goes unreported.
fn check_each_damage(fixture: &Fixture, log: &Log) {
    let marks = |bytes: &[u8]| -> Vec<Vec<u8>> {
        bytes.split(|byte| *byte == b'<').filter_map(|rest| Some(rest.get(..6)?.to_vec())).collect()
    };
    let logged: Vec<_> = log.entries.iter().flat_map(|entry| marks(&entry.data)).collect();
    for (what, file) in fixture.damaged_files() {
        let stored = marks(&file.bytes);
        let (keys, findings) = run(file, log.clone());
        let is_named = |key: &Bytes| {
            findings.iter().any(|line| line.contains(&format!("key \"{}\"", key.escape_ascii())))
        };
        for (key, value) in &keys {
            assert!(
                fixture.keys.get(key) == Some(value) || is_named(key),
                "{what}: {key:?} is wrong: {findings:#?}"
            );
        }
        for (key, value) in fixture.keys.iter().filter(|(key, value)| keys.get(*key) != Some(value)) {
            let mark = value[1..7].to_vec();
            assert!(!stored.contains(&mark), "{what}: {key:?} is in the database: {findings:#?}");
            assert!(!logged.contains(&mark) || is_named(key), "{what}: {key:?} is in the log: {findings:#?}");
            assert!(
                is_named(key) || findings.iter().any(|line| line.contains("may be missing")),
                "{what}: {key:?}"
            );
        }
    }
}

#[test]
fn the_database_alone_loses_only_keys_without_a_copy() {
    let fixture = Fixture::new();
    check_each_damage(&fixture, &fixture.log_after(fixture.flushed));
}

#[test]
fn a_leaf_of_several_blocks_loses_only_the_rows_in_the_damaged_blocks() {
    let fixture =
        Fixture::with_values(|mark| mark.repeat(if mark.ends_with(['0', '5']) { 1100 } else { 560 }));
    let (log, mut saved) = (fixture.log_after(fixture.flushed), 0);
    let places = |bytes: &[u8], value: &[u8]| -> Vec<usize> {
        (0..bytes.len()).filter(|at| bytes[*at] == b'<' && bytes[*at..].starts_with(value)).collect()
    };
    let copies: Vec<_> = fixture.keys.values().map(|value| places(&fixture.database, value)).collect();
    for (what, file) in fixture.damaged_files() {
        let bytes = file.bytes.clone();
        let (keys, findings) = run(file, log.clone());
        saved += findings.iter().filter(|line| line.contains("whose checksum is lost")).count();
        for value in keys.values() {
            assert!(value[6..].chunks(4).all(|part| *part == value[1..5]), "{what}: {value:?}");
        }
        // Without its index row, a value has no known length.
        if findings.iter().any(|line| line.contains("may be missing")) {
            continue;
        }
        for ((key, value), copies) in fixture.keys.iter().zip(&copies) {
            let row = |at: &usize| at - key.len() - 32..at + value.len();
            let is_intact = |row: Range<usize>| bytes.get(row.clone()) == Some(&fixture.database[row]);
            let has_copy = copies.iter().map(row).any(is_intact);
            assert!(keys.get(key) == Some(value) || !has_copy, "{what}: {key:?}: {findings:#?}");
        }
    }
    assert!(saved > 20, "{saved}");
}

#[test]
fn a_part_of_the_log_supplies_its_values() {
    let fixture = Fixture::new();
    check_each_damage(&fixture, &fixture.log_after(fixture.flushed - 100));
}

#[test]
fn the_whole_log_makes_up_for_any_damage() {
    let fixture = Fixture::new();
    for (what, file) in fixture.damaged_files().into_iter().step_by(3) {
        let (keys, findings) = run(file, fixture.log.clone());
        let is_harmless =
            |line: &String| line.starts_with(UNREADABLE) || line.contains("all data is from the log");
        assert!(keys == fixture.keys && findings.iter().all(is_harmless), "{what}: {findings:#?}");
    }
}

#[test]
fn a_log_that_continues_a_snapshot_does_not_replace_the_database() {
    let fixture = Fixture::new();
    let mut log = fixture.log.clone();
    log.entries[..70].iter_mut().for_each(|entry| entry.data.clear());
    let mut file = Damaged { bytes: fixture.database.clone(), unreadable: 0..0 };
    file.bytes[..2 * BLOCK].fill(0);
    assert_eq!(run(file, log).0, fixture.keys);
}

#[test]
fn a_leaf_from_before_an_import_does_not_hide_the_imported_keys() {
    let mut fixture = Fixture::new();
    let imported = Damaged { bytes: fixture.database.clone(), unreadable: 0..0 };
    let mut source = Salvage { remains: Remains::open(imported), log: fixture.log, findings: Vec::new() };
    let view = source.run(&|| Ok(MemDisk::new().create("scratch").unwrap()), true).unwrap();

    let (disk, start) = (MemDisk::new(), LogStart { index: Index(2), term: Term(2) });
    let backend = TreeBackend::open(disk.create("db").unwrap(), backend_file::options(false)).unwrap();
    backend.commit(&cairn_core::node::cluster_batch(&Cluster::default(), start)).unwrap();
    flush(&backend, &view, start.index.0);
    backend.seal().unwrap();
    fixture.database = disk.bytes("db").unwrap();
    fixture.old_database.clear();
    let entry = LogEntry { term: start.term, index: start.index + 1, ..LogEntry::default() };
    fixture.log = Log { start: Some(start), last: entry.index, entries: vec![entry], ..Log::default() };
    check_each_damage(&fixture, &fixture.log);
}

#[test]
fn intact_entries_are_applied_around_lost_ones() {
    let fixture = Fixture::new();
    let file = Damaged { bytes: fixture.database.clone(), unreadable: 0..0 };
    let mut log = fixture.log.clone();
    log.entries.drain(10..20);
    assert_eq!(run(file.clone(), log.clone()), (fixture.keys.clone(), Vec::new()));

    let lost = log.entries.remove(log.entries.len() - 5).index;
    let (keys, findings) = run(file, log);
    assert!(fixture.keys.iter().filter(|(key, value)| keys.get(*key) != Some(value)).count() <= 1);
    assert!(
        findings[0].starts_with(&format!("lost: the writes in log entries {lost} to {lost}")),
        "{findings:?}"
    );
    assert!(findings[1].starts_with("doubtful: 4 log entries"), "{findings:?}");
}
