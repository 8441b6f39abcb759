//! Writes logs in etcd's format, damages them, and reads them back.

use cairn_core::bolt::message::{put_bytes, put_int};

use super::*;

/// Writes a segment.
struct Writer {
    bytes: Vec<u8>,
    sum: u32,
}

impl Writer {
    fn new(sum: u32) -> Self {
        let mut writer = Self { bytes: Vec::new(), sum };
        writer.frame(KIND_CRC, sum, &[]);
        writer.record(KIND_METADATA, &numbers_of(&[11, 22]));
        writer
    }

    fn frame(&mut self, kind: i64, crc: u32, data: &[u8]) {
        let mut record = Vec::new();
        put_int(&mut record, 1, kind);
        // etcd writes this field even if it is zero.
        record.push(0x10);
        let mut number = Vec::new();
        put_int(&mut number, 0, i64::from(crc));
        record.extend_from_slice(if crc == 0 { &[0] } else { &number[1..] });
        put_bytes(&mut record, 3, data);
        let padding = (8 - record.len() % 8) % 8;
        let top = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        self.bytes.extend_from_slice(&(record.len() as u64 | top << 56).to_le_bytes());
        self.bytes.extend_from_slice(&record);
        self.bytes.resize(self.bytes.len() + padding, 0);
    }

    fn record(&mut self, kind: i64, data: &[u8]) {
        self.sum = crc32c::crc32c_append(self.sum, data);
        self.frame(kind, self.sum, data);
    }

    fn entry(&mut self, term: i64, index: i64, data: &[u8]) {
        let mut entry = Vec::new();
        put_int(&mut entry, 2, term);
        put_int(&mut entry, 3, index);
        put_bytes(&mut entry, 4, data);
        self.record(KIND_ENTRY, &entry);
    }
}

fn numbers_of(numbers: &[i64]) -> Vec<u8> {
    let mut out = Vec::new();
    (1..).zip(numbers).for_each(|(field, number)| put_int(&mut out, field, *number));
    out
}

/// Writes two segments: entries 1 to 4, a snapshot at 2, replacements for 3 and 4, and entry 5.
fn write(dir: &Path) -> (PathBuf, PathBuf) {
    let mut first = Writer::new(0);
    first.record(KIND_SNAPSHOT, &[]);
    (1..=4).for_each(|index| first.entry(1, index, format!("old {index}").as_bytes()));
    first.record(KIND_SNAPSHOT, &numbers_of(&[2, 1]));
    first.entry(2, 3, b"new 3");
    let mut second = Writer::new(first.sum);
    second.record(KIND_STATE, &numbers_of(&[2, 11, 3]));
    second.entry(2, 4, &[7; 2000]);
    second.entry(2, 5, b"new 5");
    let mut bytes = second.bytes;
    bytes.resize(bytes.len() + 4096, 0);
    let names = (
        dir.join("0000000000000000-0000000000000000.wal"),
        dir.join("0000000000000001-0000000000000004.wal"),
    );
    fs::write(&names.0, first.bytes).unwrap();
    fs::write(&names.1, bytes).unwrap();
    names
}

#[test]
fn later_entries_replace_earlier_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (first, _) = write(dir.path());
    assert!(is_segment(&first).unwrap());
    let log = EtcdLog::open(dir.path()).unwrap();
    assert_eq!(log.metadata, Metadata { member_id: MemberId(11), cluster_id: 22 });
    assert_eq!(log.hard_state, HardState { term: Term(2), vote: MemberId(11), commit: Index(3) });
    assert_eq!(log.snapshots, [LogStart::default(), LogStart { index: Index(2), term: Term(1) }]);
    assert_eq!((log.first(), log.last(), log.torn.as_deref()), (Index(1), Index(5), None));
    assert_eq!(
        [log.term(Index(2)), log.term(Index(3)), log.term(Index(6))],
        [Some(Term(1)), Some(Term(2)), None]
    );
    let data = |index| log.entry(index).unwrap().data;
    assert_eq!([data(Index(2)), data(Index(3)), data(Index(5))], ["old 2", "new 3", "new 5"]);
    assert!(log.entry(Index(6)).is_err());
}

#[test]
fn a_torn_write_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let (_, second) = write(dir.path());
    let bytes = fs::read(&second).unwrap();
    // Tear the large entry at a sector boundary.
    let mut cut = bytes.clone();
    cut[1024..].fill(0);
    fs::write(&second, &cut).unwrap();
    let log = EtcdLog::open(dir.path()).unwrap();
    assert_eq!(log.last(), Index(3));
    assert!(log.torn.is_some_and(|torn| torn.contains("0000000000000001-")));
    fs::write(&second, &bytes[..1000]).unwrap();
    assert_eq!(EtcdLog::open(dir.path()).unwrap().last(), Index(3));
}

#[test]
fn damage_is_reported_instead_of_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let (first, second) = write(dir.path());
    let refusal = |path: &Path, what: &str| {
        let error = EtcdLog::open(dir.path()).unwrap_err();
        assert!(error.contains(&path.display().to_string()) && error.contains(what), "{error}");
    };
    let good = [fs::read(&first).unwrap(), fs::read(&second).unwrap()];
    for (path, good) in [(&first, &good[0]), (&second, &good[1])] {
        let mut bad = good.clone();
        let place = bad.windows(5).position(|part| [&b"new 3"[..], &b"new 5"[..]].contains(&part)).unwrap();
        bad[place] ^= 1;
        fs::write(path, bad).unwrap();
        refusal(path, "does not match its checksum");
        fs::write(path, good).unwrap();
    }
    fs::write(&first, &good[0][..good[0].len() - 20]).unwrap();
    refusal(&first, "reaches beyond the end");
    fs::write(&first, &good[0]).unwrap();
    fs::rename(&second, dir.path().join("0000000000000002-0000000000000004.wal")).unwrap();
    refusal(&dir.path().join("0000000000000002-0000000000000004.wal"), "is missing");
}

#[test]
fn a_received_snapshot_voids_the_entries_that_it_contradicts() {
    // Returns the terms of entries 2 to 4, after a snapshot at 3 and optionally a new entry 4.
    let terms = |term: i64, continued: bool| {
        let mut writer = Writer::new(0);
        (1..=5).for_each(|index| writer.entry(1, index, b"old"));
        writer.record(KIND_SNAPSHOT, &numbers_of(&[3, term]));
        if continued {
            writer.entry(term, 4, b"new");
        }
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("0-0.wal"), writer.bytes).unwrap();
        let mut log = EtcdLog::open(dir.path()).unwrap();
        log.discard_through(log.snapshots[0]);
        ([2, 3, 4].map(|index| log.term(Index(index)).map(|term| term.0)), log.last().0)
    };
    assert_eq!(terms(1, false), ([None, Some(1), Some(1)], 5), "the member's own snapshot");
    assert_eq!(terms(2, false), ([None, Some(2), None], 3));
    assert_eq!(terms(2, true), ([None, Some(2), Some(2)], 4));
}
