//! etcd's write-ahead log, the translation of its entries, and its snapshot files with the v2 store.

use std::fs;

use cairn_core::bolt::message::{Field, fields};
use cairn_core::command::Command;
use cairn_core::types::{Index, Term};
use cairn_core::v2::import::read_store;
use cairn_core::wal::LogStart;
use cairn_datadir::etcd::log::EtcdLog;
use cairn_datadir::etcd::snap::EtcdSnap;
use cairn_net::peer::etcd_log::{self, EntryPosition};
use serde_json::{Value, json};

use super::Format;
use super::input::{damage, integers, join, message, padded, split};

/// Edits for [`damage`], then records, each prefixed with its kind. A checksum record starts a segment.
pub(super) const SEGMENTS: Format = Format { seeds: segment_seeds, run: open };
/// The data of one entry.
pub(super) const ENTRY: Format = Format { seeds: entry_seeds, run: translate };
/// Edits for [`damage`], the snapshot's metadata, and the v2 store.
pub(super) const SNAPSHOT: Format = Format { seeds: snapshot_seeds, run: read_snapshot };

const KIND_METADATA: u8 = 1;
const KIND_ENTRY: u8 = 2;
const KIND_STATE: u8 = 3;
const KIND_CRC: u8 = 4;
const KIND_SNAPSHOT: u8 = 5;

fn record(kind: u8, numbers: &[i64]) -> Vec<u8> {
    [vec![kind], message(&(1..).zip(numbers.iter().copied()).collect::<Vec<_>>(), &[])].concat()
}

fn log(records: &[Vec<u8>]) -> Vec<u8> {
    join(&[&[vec![0; 4], vec![KIND_CRC], record(KIND_METADATA, &[1, 2])], records].concat())
}

fn segment_seeds() -> Vec<Vec<u8>> {
    let entry = |term, index| [record(KIND_ENTRY, &[0, term, index]), message(&[], &[(4, b"data")])].concat();
    vec![log(&[
        record(KIND_SNAPSHOT, &[]),
        entry(1, 1),
        entry(1, 2),
        entry(2, 2),
        record(KIND_STATE, &[2, 1, 2]),
        vec![KIND_CRC],
        record(KIND_METADATA, &[1, 2]),
        record(KIND_SNAPSHOT, &[8, 2]),
        entry(2, 9),
        record(KIND_STATE, &[2, 1, 9]),
    ])]
}

/// Every entry of an accepted log must be readable.
fn open(input: &[u8]) -> bool {
    let parts = split(input);
    let (mut files, mut sum) = (Vec::new(), 0);
    for (&kind, data) in parts[1..].iter().filter_map(|part| part.split_first()) {
        if files.is_empty() || kind == KIND_CRC && files.len() < 4 {
            files.push(Vec::new());
        }
        sum = crc32c::crc32c_append(sum, data);
        let record = message(&[(1, kind.into()), (2, sum.into())], &[(3, data)]);
        let body = padded(&record, 8);
        let frame = integers(&[(record.len(), 7), (0x80 | (body.len() - record.len()), 1)]);
        files.last_mut().unwrap().extend_from_slice(&[frame, body].concat());
    }
    if let Some(last) = files.last_mut() {
        *last = padded(last, 1024);
    }
    damage(&mut files, parts[0]);
    let dir = tempfile::tempdir().unwrap();
    for (number, file) in files.iter().enumerate() {
        fs::write(dir.path().join(format!("{number:016x}-{:016x}.wal", 0)), file).unwrap();
    }
    let Ok(mut log) = EtcdLog::open(dir.path()) else { return false };
    if let Some(&snapshot) = log.snapshots.iter().rfind(|snapshot| snapshot.index <= log.hard_state.commit) {
        log.discard_through(snapshot);
    }
    for index in log.first().through(log.last()) {
        let entry = log.entry(index).unwrap();
        assert_eq!((entry.index, Some(entry.term)), (index, log.term(index)));
    }
    true
}

fn entry_seeds() -> Vec<Vec<u8>> {
    let pair = message(&[], &[(1, b"a"), (2, b"b")]);
    let numbers = message(&[(1, 1), (2, 1), (3, 1)], &[]);
    let request =
        |field, body: &[u8]| message(&[], &[(100, &message(&[(3, 1)], &[(2, b"user")])), (field, body)]);
    let txn = message(&[], &[(1, &message(&[], &[(3, b"a")])), (2, &message(&[], &[(2, &pair)]))]);
    let mut seeds = vec![
        request(6, &message(&[], &[(3, &message(&[], &[(4, &txn)]))])),
        request(11, &message(&[], &[(1, &numbers)])),
        request(1100, &message(&[], &[(1, b"user"), (4, b"aGFzaA==")])),
        request(1203, &message(&[], &[(1, b"role"), (2, &message(&[(1, 2)], &[(2, b"a")]))])),
        message(&[(9, 1)], &[(2, b"PUT"), (3, b"/1/key"), (4, b"value")]),
        message(&[], &[(2, b"DELETE"), (3, b"/2/users/a")]),
        message(&[], &[(2, b"PUT"), (3, b"/0/members/1/attributes"), (4, br#"{"name":"a"}"#)]),
        message(&[(3, 1)], &[(4, br#"{"id":1,"peerURLs":["http://a:2380"],"isPromote":false}"#)]),
    ];
    seeds.extend([4, 5, 1000, 1104, 1200, 1204, 1300].map(|field| request(field, &pair)));
    seeds.extend([7, 8, 9, 10].map(|field| request(field, &numbers)));
    seeds
}

/// Whether the entry sets a password without a hash. bcrypt would take nearly all of the fuzzer's time.
fn needs_bcrypt(entry: &[u8]) -> bool {
    let mut found = false;
    let _ = fields(entry, |field, value| {
        if let (1100 | 1103, Field::Bytes(request)) = (field, value) {
            let mut hashed = false;
            let _ = fields(request, |inner, value| {
                if matches!((field, inner), (1100, 4) | (1103, 3)) {
                    hashed = value != Field::Bytes(b"");
                }
            });
            found |= !hashed;
        }
    });
    found
}

/// A translated command must be unchanged after encoding and decoding.
fn translate(entry: &[u8]) -> bool {
    if needs_bcrypt(entry) {
        return false;
    }
    let request = etcd_log::request(EntryPosition { cluster_id: 1, term: Term(1), index: Index(1) }, entry);
    let commands = [request.ok().flatten(), etcd_log::conf_change(entry).ok()];
    for command in commands.iter().flatten() {
        assert_eq!(Command::decode(&command.encode()).unwrap().op, command.op);
    }
    commands.iter().any(Option::is_some)
}

/// A v2 store whose times are in this time zone.
pub(super) fn v2_store(zone: &str) -> String {
    let time = format!("2030-01-02T03:04:05.6{zone}");
    let node = |path: &str, value: &str, children: Value| {
        json!({"Path": path, "CreatedIndex": 1, "ModifiedIndex": 2, "ExpireTime": time, "Value": value,
            "Children": children})
    };
    let urls = node("", r#"{"peerURLs":["http://a:2380"]}"#, Value::Null);
    let members = node("", "", json!({"1": node("", "", json!({"raftAttributes": urls}))}));
    let keys = node("/1", "", json!({"k": node("/1/k", "v", Value::Null)}));
    let root = node("/", "", json!({"0": node("/0", "", json!({"members": members})), "1": keys}));
    let event = json!({"action": "set", "node": {"key": "/1/k", "expiration": time, "modifiedIndex": 2}});
    let hub = json!({"EventHistory": {"Queue": {"Events": [event]}}});
    json!({"Root": root, "CurrentIndex": 2, "Stats": {"setsSuccess": 1}, "WatcherHub": hub}).to_string()
}

fn snapshot_seeds() -> Vec<Vec<u8>> {
    vec![join(&[vec![0; 4], message(&[(2, 1), (3, 1)], &[(1, &[8, 1])]), v2_store("+01:00").into_bytes()])]
}

fn read_snapshot(input: &[u8]) -> bool {
    let [edits, metadata, store] = split(input)[..] else { return false };
    let snapshot = message(&[], &[(1, store), (2, metadata)]);
    let mut files = [message(&[(1, crc32c::crc32c(&snapshot).into())], &[(2, &snapshot)])];
    damage(&mut files, edits);
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(format!("{0:016x}-{0:016x}.snap", 1)), &files[0]).unwrap();
    let found = EtcdSnap::newest(dir.path(), &[LogStart { index: Index(1), term: Term(1) }], Index(1));
    matches!(found, Ok(Some(snapshot)) if read_store(&snapshot.store).is_ok())
}

#[test]
fn extreme_numbers_do_not_overflow() {
    let entry = |index| record(KIND_ENTRY, &[0, 1, index]);
    assert!(!open(&log(&[entry(-1)])));
    assert!(!open(&log(&[record(KIND_SNAPSHOT, &[-1, 1]), entry(1), entry(5)])));
    assert!(translate(&message(&[(9, i64::MIN)], &[(2, b"PUT"), (3, b"/1/key")])));
    assert!(read_store(v2_store("+9223372036854775807:00").as_bytes()).is_err());
    let dir = tempfile::tempdir().unwrap();
    for name in ["ffffffffffffffff-0.wal", "ffffffffffffffff-1.wal"] {
        fs::write(dir.path().join(name), "").unwrap();
    }
    assert!(EtcdLog::open(dir.path()).is_err());
}
