//! The log's guarantees on a disk that loses, tears and corrupts writes. Its model test is in `proptests`.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::codec::{BATCHES_OFFSET, BatchHead, batch_len, sectors};
use super::segment::{parse_segment_name, segment_name, segment_names};
use super::*;
use crate::disk::{BLOCK, Disk, MemDisk, SECTOR};
use crate::rng::Rng;
use crate::testing::{Log as _, MemLog};

const METADATA: Metadata = Metadata { cluster_id: 0xc1, member_id: MemberId(0xa1) };

mod cut;
mod overwrite;
mod remains;
mod repair;

fn options(segment_bytes: u64) -> WalOptions {
    WalOptions { segment_bytes, block_bytes: SECTOR, fsync: true }
}

/// The default segment size, with batches that are padded as in releases before 0.3.0.
const SECTORS: WalOptions = WalOptions { segment_bytes: 16 << 20, block_bytes: SECTOR, fsync: true };

fn entry(term: u64, index: u64, data: &[u8]) -> LogEntry {
    LogEntry {
        term: Term(term),
        index: Index(index),
        kind: EntryKind::Normal,
        data: Bytes::copy_from_slice(data),
    }
}

fn entries(term: u64, indexes: std::ops::RangeInclusive<u64>, len: usize) -> Append {
    let data = |index| vec![index as u8; len];
    Append { entries: indexes.map(|index| entry(term, index, &data(index))).collect(), ..Append::default() }
}

fn hard_state(term: u64, vote: u64, commit: u64) -> Append {
    Append {
        hard_state: Some(HardState { term: Term(term), vote: MemberId(vote), commit: Index(commit) }),
        ..Append::default()
    }
}

/// Returns the contents that a log must have after these appends.
fn expected(appends: &[Append]) -> MemLog {
    let mut log = MemLog::default();
    appends.iter().for_each(|append| log.append(append).unwrap());
    log
}

fn write(disk: &MemDisk, options: WalOptions, appends: &[Append]) -> Wal<MemDisk> {
    let mut wal = Wal::create(disk.clone(), METADATA, &appends[0], options).unwrap();
    for append in &appends[1..] {
        wal.append(append).unwrap();
    }
    wal
}

fn reopen(disk: &MemDisk, options: WalOptions) -> Recovered {
    let (_, recovered) = Wal::open(disk.clone(), options).unwrap();
    assert_eq!(recovered.metadata, METADATA);
    recovered
}

/// Returns the byte range of each batch in a segment, without padding.
fn batches(bytes: &[u8]) -> Vec<Range<usize>> {
    let (mut found, mut offset) = (Vec::new(), BATCHES_OFFSET as usize);
    while let Some(head) = BatchHead::decode(&bytes[offset..]) {
        found.push(offset..offset + head.len as usize);
        offset += sectors(head.len) as usize;
    }
    found
}

#[test]
fn a_reopened_log_contains_all_appends() {
    let disk = MemDisk::new();
    let snapshot =
        Append { log_start: Some(LogStart { index: Index(20), term: Term(4) }), ..hard_state(4, 0, 20) };
    let conf = LogEntry { kind: EntryKind::ConfChange, ..entry(5, 21, b"") };
    let appends = [
        hard_state(1, 7, 0),
        entries(1, 1..=9, 100),
        entries(2, 5..=6, 3),
        hard_state(2, 0, 5),
        snapshot,
        Append { entries: vec![conf, entry(5, 22, b"x")], ..hard_state(5, 7, 21) },
    ];
    for upto in 1..=appends.len() {
        let disk = MemDisk::new();
        assert!(!Wal::exists(&disk).unwrap());
        write(&disk, WalOptions::default(), &appends[..upto]);
        assert!(Wal::exists(&disk).unwrap());
        let recovered = reopen(&disk, WalOptions::default());
        assert_eq!(recovered.tail, TailReport::Clean);
        assert!(expected(&appends[..upto]).matches(&recovered), "{upto}: {recovered:?}");
    }
    assert_eq!(Wal::open(disk, WalOptions::default()).unwrap_err(), WalError::Missing);
}

#[test]
fn create_refuses_a_directory_with_a_log() {
    let disk = MemDisk::new();
    write(&disk, WalOptions::default(), &[Append::default()]);
    let refused = Wal::create(disk, METADATA, &Append::default(), WalOptions::default()).unwrap_err();
    assert_eq!(refused, WalError::Exists { file: segment_name(1, Index(1)) });
}

#[test]
fn the_first_segment_is_small_and_the_next_is_prepared_in_steps() {
    let disk = MemDisk::new();
    let mut wal = write(&disk, WalOptions::default(), &[Append::default()]);
    assert!(disk.bytes(&segment_name(1, Index(1))).unwrap().len() <= 2 << 20);
    let mut steps = 1;
    while wal.prepare_next().unwrap() {
        steps += 1;
    }
    assert_eq!(steps, 31);
    assert!(!wal.prepare_next().unwrap(), "there is nothing more to prepare");
}

#[test]
fn a_full_disk_blocks_neither_the_current_nor_the_prepared_segment() {
    let disk = MemDisk::new();
    let mut wal = write(&disk, options(64 << 10), &[Append::default()]);
    while wal.prepare_next().unwrap() {}
    disk.set_full(true);
    let mut appends: Vec<Append> = (1..=60).map(|index| entries(1, index..=index, 1000)).collect();
    for append in &appends {
        wal.append(append).unwrap();
    }
    assert_eq!(segment_names(&disk).unwrap().len(), 2, "more than one segment was needed");
    for _ in 0..2 {
        let refused = wal.prepare_next().unwrap_err();
        assert!(matches!(refused, WalError::Io { kind: io::ErrorKind::StorageFull, .. }), "{refused}");
    }
    disk.set_full(false);
    while wal.prepare_next().unwrap() {}
    appends.push(entries(1, 61..=61, 1000));
    wal.append(&appends[60]).unwrap();
    drop(wal);
    assert_eq!(reopen(&disk, options(64 << 10)).entries.len(), 61);
}

#[test]
fn an_append_that_has_room_succeeds_on_a_full_disk() {
    let disk = MemDisk::new();
    let mut wal = write(&disk, options(64 << 10), &[Append::default()]);
    while wal.prepare_next().unwrap() {}
    let mut refusals = 0;
    for index in 1..=100 {
        // Some appends are larger than a segment.
        let append = entries(1, index..=index, if index % 40 == 0 { 100_000 } else { 3000 });
        disk.set_full(true);
        if let Err(refused) = wal.make_room(&append) {
            assert!(matches!(refused, WalError::Io { kind: io::ErrorKind::StorageFull, .. }), "{refused}");
            refusals += 1;
            disk.set_full(false);
            wal.make_room(&append).unwrap();
            disk.set_full(true);
        }
        wal.append(&append).unwrap();
    }
    assert!((3..20).contains(&refusals), "{refusals}");
    disk.set_full(false);
    wal.release(Index(100)).unwrap();
    wal.remove_extra_spares().unwrap();
    assert_eq!(disk.list().unwrap().iter().filter(|name| name.ends_with(".spare")).count(), 1);
    drop(wal);
    assert_eq!(reopen(&disk, options(64 << 10)).entries.last().unwrap().index, Index(100));
}

#[test]
fn segments_are_cut_released_and_recycled() {
    let disk = MemDisk::new();
    let options = options(8192);
    let mut wal = write(&disk, options, &[Append::default()]);
    let mut appended = Vec::new();
    for index in 1..=400 {
        let append = entries(1, index..=index, 700);
        let stats = wal.append(&append).unwrap();
        assert_eq!(stats.bytes, sectors(batch_len(&append)));
        appended.push(append);
        if index % 40 == 0 {
            while wal.prepare_next().unwrap() {}
        }
        if index % 100 == 0 {
            wal.release(Index(index - 10)).unwrap();
        }
    }
    let names = disk.list().unwrap();
    let spares = names.iter().filter(|name| name.ends_with(".spare")).count();
    assert!((1..=4).contains(&spares), "{names:?}");
    assert!(names.len() <= 4 + 4, "{names:?}");
    assert!(names.iter().all(|name| disk.bytes(name).unwrap().len() as u64 <= options.segment_bytes));
    let model = MemLog { released: Index(390), ..expected(&appended) };
    let recovered = reopen(&disk, options);
    assert!(recovered.log_start.index > Index(370) && model.matches(&recovered), "{:?}", recovered.log_start);
}

#[test]
fn an_append_may_be_larger_than_a_segment() {
    let disk = MemDisk::new();
    let appends = [entries(1, 1..=3, 10), entries(1, 4..=5, 50_000), entries(1, 6..=6, 10)];
    let mut wal = write(&disk, options(4096), &appends);
    assert!(expected(&appends).matches(&reopen(&disk, options(4096))));
    wal.append(&hard_state(1, 0, 6)).unwrap();
    wal.release(Index(6)).unwrap();
    assert!(disk.list().unwrap().iter().all(|name| disk.bytes(name).unwrap().len() <= 4096));
}

#[test]
fn release_after_a_replaced_tail_keeps_the_right_start() {
    let disk = MemDisk::new();
    let mut appends = vec![entries(1, 1..=4, 700), entries(1, 5..=8, 500), entries(1, 9..=9, 3000)];
    appends.push(entries(2, 7..=7, 10));
    appends.push(hard_state(2, 0, 7));
    let mut wal = write(&disk, options(6144), &appends);
    let before = segment_names(&disk).unwrap().len();
    wal.release(Index(6)).unwrap();
    assert!(segment_names(&disk).unwrap().len() < before);
    let recovered = reopen(&disk, options(6144));
    assert_eq!(recovered.log_start, LogStart { index: Index(6), term: Term(1) });
    assert_eq!(recovered.entries, appends[3].entries);
}

#[test]
fn the_error_for_a_deleted_segment_does_not_blame_the_free_space() {
    let disk = MemDisk::new();
    let appends = [entries(1, 1..=3, 2000), entries(1, 4..=6, 2000), entries(1, 7..=9, 2000)];
    let mut wal = write(&disk, options(6144), &appends);
    disk.remove(&segment_names(&disk).unwrap()[0]).unwrap();
    let message = wal.release(Index(6)).unwrap_err().to_string();
    assert!(message.contains(LOST_LOG_ADVICE) && !message.contains("free space"), "{message}");
}

#[test]
fn a_failed_sync_poisons_the_log_and_is_not_trusted_after_a_restart() {
    let disk = MemDisk::new();
    let appends = [entries(1, 1..=3, 10), entries(1, 4..=4, 2000)];
    let mut wal = write(&disk, WalOptions::default(), &appends[..1]);
    disk.fail_syncs(1);
    let failed = wal.append(&appends[1]).unwrap_err();
    assert!(matches!(&failed, WalError::Io { op: "sync", .. }), "{failed:?}");
    let poisoned = WalError::Poisoned { cause: failed.to_string() };
    assert_eq!(wal.append(&appends[1]).unwrap_err(), poisoned);
    assert_eq!(wal.seal().unwrap_err(), poisoned);
    assert_eq!(wal.release(Index(1)).unwrap_err(), poisoned);
    assert_eq!(wal.prepare_next().unwrap_err(), poisoned);
    drop(wal);

    // The page cache still contains the batch and considers it clean, so opening the log must write it again.
    let lost = disk.duplicate();
    lost.crash(&mut Rng::new(1));
    assert!(expected(&appends[..1]).matches(&reopen(&lost, WalOptions::default())));
    assert!(expected(&appends).matches(&reopen(&disk, WalOptions::default())));
    disk.crash(&mut Rng::new(1));
    assert!(expected(&appends).matches(&reopen(&disk, WalOptions::default())));
}

#[test]
fn corruption_of_a_synced_batch_is_reported_and_not_truncated() {
    let disk = MemDisk::new();
    write(&disk, SECTORS, &[entries(3, 1..=4, 900)]);
    let name = segment_name(1, Index(1));
    let corrupt =
        |disk: &MemDisk| disk.damage(&name, |bytes| bytes[BATCHES_OFFSET as usize + 96 + 932 + 500] ^= 1);

    let unrecorded = disk.duplicate();
    unrecorded.remove(END_FILE).unwrap();
    corrupt(&unrecorded);
    let recovered = reopen(&unrecorded, WalOptions::default());
    assert_eq!(recovered.entries, []);
    assert!(matches!(recovered.tail, TailReport::Torn { offset: BATCHES_OFFSET, .. }));
    assert_eq!(
        reopen(&unrecorded, WalOptions::default()).tail,
        TailReport::Clean,
        "the truncation is permanent"
    );

    corrupt(&disk);
    let recovered = reopen(&disk, WalOptions::default());
    assert_eq!((recovered.entries.len(), recovered.damaged.len(), recovered.tail), (4, 1, TailReport::Clean));
    let damaged = &recovered.damaged[0];
    assert_eq!((damaged.id, damaged.data_len), (EntryId { term: Term(3), index: Index(2) }, 900));
    assert_eq!((&damaged.file, damaged.offset), (&name, BATCHES_OFFSET + 96 + 932));
    let text = damaged.error().to_string();
    assert!(
        text.contains(&name) && text.contains("index 2, term 3") && text.contains("remove this member"),
        "{text}"
    );
    assert_eq!(
        reopen(&disk, WalOptions::default()).damaged,
        recovered.damaged,
        "the damage is reported until it is repaired"
    );
}

#[test]
fn missing_and_foreign_segments_are_refused() {
    let disk = MemDisk::new();
    let appends: Vec<Append> = (1..=12).map(|index| entries(1, index..=index, 1500)).collect();
    write(&disk, options(4096), &appends);
    let names = segment_names(&disk).unwrap();
    assert!(names.len() >= 4);
    for gone in &names[1..] {
        let copy = disk.duplicate();
        copy.remove(gone).unwrap();
        let refused = Wal::open(copy, options(4096)).unwrap_err();
        assert!(matches!(refused, WalError::Corrupt { .. }), "{gone}: {refused:?}");
    }
    // Without the first segment the log just starts later. The caller checks that start against its applied
    // index.
    let copy = disk.duplicate();
    copy.remove(&names[0]).unwrap();
    let (_, first) = parse_segment_name(&names[1]).unwrap();
    assert_eq!(reopen(&copy, options(4096)).log_start.index + 1, first);

    let copy = disk.duplicate();
    copy.rename(&names[3], &segment_name(9, Index(1))).unwrap();
    assert!(matches!(Wal::open(copy, options(4096)).unwrap_err(), WalError::Corrupt { offset: 0, .. }));

    let other = MemDisk::new();
    let foreign = Metadata { member_id: MemberId(0xb2), ..METADATA };
    let mut wal = Wal::create(other.clone(), foreign, &appends[0], options(4096)).unwrap();
    for append in &appends[1..] {
        wal.append(append).unwrap();
    }
    let bytes = other.bytes(&names[2]).unwrap();
    disk.damage(&names[2], |old| old.clone_from(&bytes));
    let refused = Wal::open(disk, options(4096)).unwrap_err();
    assert_eq!(
        refused,
        WalError::MetadataMismatch { file: names[2].clone(), expected: METADATA, found: foreign }
    );
}

#[test]
fn one_copy_of_a_header_is_enough_and_the_other_is_restored() {
    let disk = MemDisk::new();
    let appends = [entries(1, 1..=3, 10)];
    write(&disk, WalOptions::default(), &appends);
    let name = segment_name(1, Index(1));
    for start in [0, 512] {
        disk.damage(&name, |bytes| bytes[start..start + 512].fill(0xff));
        assert!(expected(&appends).matches(&reopen(&disk, WalOptions::default())));
    }
    disk.damage(&name, |bytes| bytes[..1024].fill(0));
    let refused = Wal::open(disk, WalOptions::default()).unwrap_err();
    assert!(matches!(refused, WalError::Corrupt { offset: 0, .. }));
}

/// Changing these bytes changes the format. That needs a new version number, and code that still reads the
/// old format.
#[test]
fn the_format_is_pinned() {
    let disk = MemDisk::new();
    let conf = LogEntry { kind: EntryKind::ConfChange, ..entry(2, 6, b"conf") };
    let first =
        Append { log_start: Some(LogStart { index: Index(5), term: Term(1) }), ..hard_state(1, 0xa1, 5) };
    let second = Append { entries: vec![conf, entry(2, 7, b"")], ..hard_state(2, 0xb2, 6) };
    write(&disk, SECTORS, &[first, second, Append::default()]);
    assert_eq!(disk.list().unwrap(), ["0000000000000001-0000000000000001.wal", "log.end"]);
    let bytes = disk.bytes(&segment_name(1, Index(1))).unwrap();
    let hex = |range: Range<usize>| bytes[range].iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let parts = [0..92, 512..604, 1024..1156, 1536..1792, 2048..2180];
    let found: Vec<String> = parts.iter().map(|part| hex(part.clone())).collect();
    assert_eq!(found, GOLDEN);
    let rest = (0..bytes.len()).filter(|at| !parts.iter().any(|part| part.contains(at)));
    assert!(rest.into_iter().all(|at| bytes[at] == 0));
}

#[test]
fn the_formats_of_padding_and_of_the_end_record_are_pinned() {
    let disk = MemDisk::new();
    let promised = Some(LogStart { index: Index(9), term: Term(3) });
    write(
        &disk,
        WalOptions::default(),
        &[Append { entries: vec![entry(2, 1, b"")], promised, ..hard_state(3, 0xb2, 1) }],
    );
    let hex = |name: &str, range: Range<usize>| -> String {
        disk.bytes(name).unwrap()[range].iter().map(|byte| format!("{byte:02x}")).collect()
    };
    assert_eq!([hex(&segment_name(1, Index(1)), 7680..7812), hex(END_FILE, 0..116)], GOLDEN_ADDITIONS);
}

const GOLDEN_ADDITIONS: [&str; 2] = [
    "434241541616552801000000000000000d00000000000000ed5525248d3ea0d104000000000000008400000000000000\
     0900000000000000030000000000000002000000000000000300000000000000b2000000000000000100000000000000\
     0300000000000000b20000000000000001000000000000000000000043454e44538e4dd9",
    "434149524e454e4401000000c100000000000000a10000000000000001000000000000000e00000000000000538e4dd9\
     0300000000000000b2000000000000000100000000000000010000000000000002000000000000000900000000000000\
     03000000000000000100000000000000e923c9f2",
];

#[test]
fn an_append_costs_one_sync_and_shares_no_block() {
    let disk = MemDisk::new();
    let mut wal = write(&disk, WalOptions::default(), &[Append::default()]);
    let syncs = disk.syncs();
    for (index, len) in (1..).zip([0, 3900, 3904, 3905, 9000]) {
        let before = disk.bytes(&segment_name(1, Index(1))).unwrap();
        wal.append(&entries(1, index..=index, len)).unwrap();
        let after = disk.bytes(&segment_name(1, Index(1))).unwrap();
        let changed =
            before.chunks(BLOCK as usize).zip(after.chunks(BLOCK as usize)).filter(|(old, new)| old != new);
        assert!(changed.map(|(old, _)| old).all(|old| old == [0; BLOCK as usize]), "{len}");
    }
    wal.seal().unwrap();
    wal.seal().unwrap();
    assert_eq!(disk.syncs(), syncs + 5 + 1, "sealing twice syncs once");
}

const GOLDEN: [&str; 5] = [
    "434149524e57414c010000000100000000000000c100000000000000a100000000000000000000000000000000000000\
     000000000000000000000000000000000000000000000000000000000000000000000000000000008d3ea0d1",
    "434149524e57414c010000000100000000000000c100000000000000a100000000000000000000000000000000000000\
     000000000000000000000000000000000000000000000000000000000000000000000000000000008d3ea0d1",
    "4342415470e7186a010000000000000000000000000000008d3ea0d18d3ea0d101000000000000008400000000000000\
     0500000000000000010000000000000001000000000000000100000000000000a1000000000000000500000000000000\
     0100000000000000a10000000000000005000000000000000000000043454e447006e313",
    "43424154e2fe5ba2010000000000000001000000000000007006e3138d3ea0d100000000020000000001000000000000\
     0000000000000000000000000000000001000000000000000200000000000000b2000000000000000600000000000000\
     020000000000000006000000000000000400000000000000010000004510debc636f6e66020000000000000007000000\
     00000000000000000000000000000000402b5f620200000000000000060000000000000060000000000000004510debc\
     020000000000000007000000000000008400000000000000402b5f620200000000000000b20000000000000006000000\
     000000000200000043454e44d682d204",
    "43424154d3bede3c01000000000000000200000000000000d682d2048d3ea0d100000000000000008400000000000000\
     0000000000000000000000000000000002000000000000000200000000000000b2000000000000000600000000000000\
     0200000000000000b20000000000000006000000000000000000000043454e444781b64f",
];

/// Flips one bit in every byte of a log with two segments and no end record, one byte at a time. Releases before 0.3.0
/// seal an idle log with an empty batch.
#[test]
fn no_flipped_bit_goes_unnoticed() {
    let appends = [
        Append { entries: entries(1, 1..=3, 120).entries, ..hard_state(1, 7, 0) },
        entries(1, 4..=4, 900),
        hard_state(2, 9, 3),
        entries(2, 4..=5, 700),
        Append { entries: entries(2, 6..=7, 30).entries, ..hard_state(3, 0, 5) },
    ];
    for sealed in [false, true] {
        let disk = MemDisk::new();
        let mut wal = write(&disk, options(5120), &appends);
        if sealed {
            wal.append(&Append::default()).unwrap();
        }
        disk.remove(END_FILE).unwrap();
        let names = segment_names(&disk).unwrap();
        assert_eq!(names.len(), 2);
        let (all, but_last) = (expected(&appends), expected(&appends[..appends.len() - 1]));
        let (mut repaired, mut redundant, mut cut, mut harmless) = (0, 0, 0, 0);
        for name in &names {
            let bytes = disk.bytes(name).unwrap();
            let mut needed = batches(&bytes);
            let end = sectors(needed.last().unwrap().end as u64) as usize;
            if sealed || name == &names[0] {
                needed.pop().expect("the seal or the end marker");
            }
            let last_batch = needed.last().unwrap().start;
            for (at, byte) in bytes.iter().enumerate().take(end) {
                let copy = disk.duplicate();
                copy.damage(name, |bytes| bytes[at] ^= 1 << (at % 8));
                let is_needed = needed.iter().any(|batch| batch.contains(&at));
                let (mut wal, recovered) =
                    Wal::open(copy.clone(), options(5120)).unwrap_or_else(|error| panic!("{at}: {error}"));
                match recovered.damaged.first() {
                    Some(damaged) => {
                        assert!(is_needed, "{name} {at}: nothing was damaged");
                        let entry = all.entries.iter().find(|entry| damaged.is(entry)).unwrap();
                        wal.repair(&[(damaged.clone(), entry.clone())]).unwrap();
                        assert!(all.matches(&reopen(&copy, options(5120))), "{name} {at}");
                        assert_eq!(copy.bytes(name).unwrap()[at], *byte, "{name} {at}");
                        repaired += 1;
                    }
                    // A redundant copy was intact, or the entry was overwritten later.
                    None if all.matches(&recovered) && is_needed => redundant += 1,
                    None if all.matches(&recovered) => harmless += 1,
                    None => {
                        assert!(
                            !sealed && name == &names[1] && at >= last_batch,
                            "{name} {at}: durable data was truncated"
                        );
                        assert!(but_last.matches(&recovered), "{name} {at}: {recovered:?}");
                        assert_ne!(recovered.tail, TailReport::Clean, "{name} {at}");
                        cut += 1;
                    }
                }
            }
        }
        let counts = format!("{repaired} {redundant} {cut} {harmless}");
        assert!(repaired > 1500 && redundant > 1000 && harmless > 2048 && (cut > 0) != sealed, "{counts}");
    }
}

/// The power fails at each step of creating a log.
#[test]
fn a_log_is_created_atomically() {
    let first = Append { entries: entries(1, 1..=5, 400).entries, ..hard_state(1, 7, 0) };
    let mut outcomes = BTreeSet::new();
    for changes in 0..16 {
        for seed in 0..40 {
            let disk = MemDisk::new();
            disk.stop_after(changes);
            let created = Wal::create(disk.clone(), METADATA, &first, options(8192)).is_ok();
            disk.crash(&mut Rng::derive(seed, &[changes]));
            let exists = Wal::exists(&disk).unwrap();
            assert!(exists || !created);
            if exists {
                assert!(expected(std::slice::from_ref(&first)).matches(&reopen(&disk, options(8192))));
            } else {
                write(&disk, options(8192), std::slice::from_ref(&first));
            }
            outcomes.insert((created, exists));
        }
    }
    assert_eq!(outcomes.len(), 3, "not created, created despite the error, created");
}

#[test]
#[should_panic(expected = "must not leave a gap")]
fn a_gap_is_refused() {
    let mut wal = write(&MemDisk::new(), WalOptions::default(), &[entries(1, 1..=3, 1)]);
    let _ = wal.append(&entries(1, 5..=5, 1));
}

#[test]
#[should_panic(expected = "the hard state would go back")]
fn a_second_vote_in_a_term_is_refused() {
    let mut wal = write(&MemDisk::new(), WalOptions::default(), &[hard_state(2, 7, 0)]);
    let _ = wal.append(&hard_state(2, 8, 0));
}

#[test]
fn creating_a_log_removes_old_spare_segments() {
    let disk = MemDisk::new();
    disk.create("left.spare").unwrap();
    write(&disk, WalOptions::default(), &[Append::default()]);
    assert_eq!(disk.list().unwrap(), [&segment_name(1, Index(1)), END_FILE]);
}

#[test]
fn a_segment_under_another_name_is_refused() {
    let disk = MemDisk::new();
    write(&disk, WalOptions::default(), &[entries(1, 1..=3, 10)]);
    for name in [segment_name(1, Index(2)), segment_name(2, Index(1))] {
        let copy = disk.duplicate();
        copy.rename(&segment_name(1, Index(1)), &name).unwrap();
        let refused = Wal::open(copy, WalOptions::default()).unwrap_err().to_string();
        assert!(refused.contains("the header belongs to segment 1, which starts after index 0"), "{refused}");
    }
}
