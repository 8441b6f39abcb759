//! The storage engine on a disk that loses, tears and corrupts writes. Its expected tests are in `proptests`.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use super::node::BLOCK;
use super::*;
use crate::disk::MemFile;
use crate::rng::Rng;

mod lost_head;
mod overlap;

type Rows = BTreeMap<(Table, Bytes), Bytes>;

const NAME: &str = "db";

fn options(cache_bytes: usize) -> TreeOptions {
    TreeOptions { cache_bytes, ..TreeOptions::default() }
}

fn create(disk: &MemDisk) -> MemFile {
    let file = disk.create(NAME).unwrap();
    disk.sync_dir().unwrap();
    file
}

fn open(disk: &MemDisk) -> Result<TreeBackend, Fatal> {
    TreeBackend::open(disk.open(NAME).unwrap(), options(0))
}

fn read_all(view: &dyn View) -> Result<Rows, Fatal> {
    let mut rows = Rows::new();
    for table in Table::ALL {
        for row in view.range(table, Bound::Unbounded, Bound::Unbounded)? {
            let (key, value) = row?;
            let last = rows.last_key_value().map(|(last, _)| last);
            assert!(last.is_none_or(|last| *last < (table, key.clone())), "rows ascend");
            rows.insert((table, key), value);
        }
    }
    Ok(rows)
}

fn change(expected: &mut Rows, batch: &Batch) {
    for (table, key, value) in &batch.changes {
        match value {
            Some(value) => expected.insert((*table, key.clone()), value.clone()),
            None => expected.remove(&(*table, key.clone())),
        };
    }
}

fn commit(backend: &TreeBackend, step: u8) {
    let mut changes = Vec::new();
    for table in Table::ALL {
        for number in 0..40_u8 {
            let key = Bytes::from(format!("{table:?}-{number:03}"));
            let value = vec![step; if number == 7 { 9000 } else { 60 }];
            changes.push((table, key, (number % 8 != step).then(|| Bytes::from(value))));
        }
    }
    backend.commit(&Batch { changes }).unwrap();
}

fn disk_with(image: &[u8]) -> MemDisk {
    let disk = MemDisk::new();
    create(&disk).write_all_at(0, image).unwrap();
    disk
}

#[test]
fn a_flipped_byte_is_never_served() {
    let disk = MemDisk::new();
    let backend = TreeBackend::open(create(&disk), options(0)).unwrap();
    for step in 0..3 {
        commit(&backend, step);
    }
    let last = read_all(&*backend.view().unwrap()).unwrap();
    let image = disk.bytes(NAME).unwrap();
    let (mut detected, mut harmless) = (0, 0);
    for at in (0..image.len()).step_by(61) {
        let damaged = disk.duplicate();
        damaged.damage(NAME, |bytes| bytes[at] ^= 1 << (at % 8));
        match open(&damaged).and_then(|backend| read_all(&*backend.view()?)) {
            Ok(rows) => {
                assert!(rows == last, "the flip at {at} changed what is read");
                harmless += 1;
            }
            Err(fatal) => {
                assert!(
                    fatal.message.contains("offset") && fatal.message.contains("snapshot"),
                    "{at}: {fatal}"
                );
                detected += 1;
            }
        }
    }
    assert!(detected > 100 && harmless > 100, "{detected} detected, {harmless} harmless");
}

/// An unreadable head is treated as a commit that never happened. If the head becomes readable again, its
/// blocks may already contain other data.
#[test]
fn a_temporarily_unreadable_head_is_never_used_again() {
    let disk = MemDisk::new();
    let backend = TreeBackend::open(create(&disk), options(0)).unwrap();
    (0..4).for_each(|step| commit(&backend, step));
    let before = read_all(&*backend.view().unwrap()).unwrap();
    commit(&backend, 4);
    let newest = lock(&backend.database().committed).head.offset();
    for changes in 0..12 {
        let disk = disk.duplicate();
        let hidden = Arc::new(AtomicU64::new(newest));
        let file = Faulty { hidden, ..Faulty::new(&disk) };
        let backend = TreeBackend::open(file, options(0)).unwrap();
        assert!(backend.damaged_head().unwrap().contains(&format!("offset {newest}")));
        assert!(read_all(&*backend.view().unwrap()).unwrap() == before);
        disk.stop_after(changes);
        let row = (Table::Meta, Bytes::from_static(b"m"), Some(Bytes::new()));
        let committed = backend.commit(&Batch { changes: vec![row] }).is_ok();
        disk.crash(&mut Rng::new(changes));
        let found = read_all(&*open(&disk).unwrap().view().unwrap()).unwrap();
        assert!(!committed || found.len() == before.len() + 1, "{changes}");
    }
}

/// Cairn 0.1.0 reads format 2 and would drop the rows of tables that it does not know.
#[test]
fn no_head_in_format_2_is_left_when_a_new_table_gets_its_first_row() {
    let formats = |disk: &MemDisk| {
        let image = disk.bytes(NAME).unwrap();
        [0, BLOCK / 2, BLOCK, BLOCK * 3 / 2].map(|head| image[head + 8])
    };
    let disk = MemDisk::new();
    let backend = TreeBackend::open(create(&disk), options(0)).unwrap();
    let row = |table| Batch { changes: vec![(table, Bytes::from_static(b"k"), Some(Bytes::new()))] };
    for table in Table::ALL.into_iter().filter(|table| !table.requires_new_format()) {
        backend.commit(&row(table)).unwrap();
    }
    assert_eq!(formats(&disk), [2; 4]);
    let mut committed = 0;
    for changes in 0..20 {
        let disk = disk.duplicate();
        let backend = open(&disk).unwrap();
        disk.stop_after(changes);
        let done = backend.commit(&row(Table::Features)).is_ok();
        disk.crash(&mut Rng::new(changes));
        // This is checked before the database is opened, because opening repairs both heads.
        assert!(!done || formats(&disk) == [3; 4], "{changes}");
        let found = open(&disk).unwrap().view().unwrap().get(Table::Features, b"k").unwrap().is_some();
        assert!(found || !done);
        if found {
            assert_eq!(formats(&disk), [3; 4]);
            committed += 1;
        }
    }
    assert!((1..20).contains(&committed), "{committed}");
}

/// An interrupted commit overwrites blocks that the older head refers to.
#[test]
fn a_start_after_an_interrupted_commit_repairs_both_heads() {
    for changes in 0..12 {
        let disk = MemDisk::new();
        let backend = TreeBackend::open(create(&disk), options(0)).unwrap();
        (0..6).for_each(|step| commit(&backend, step));
        disk.stop_after(changes);
        let rows =
            (0..200_u8).map(|key| (Table::Meta, Bytes::from(vec![key]), Some(Bytes::from(vec![key; 99]))));
        let _ = backend.commit(&Batch { changes: rows.collect() });
        drop(backend);
        disk.crash(&mut Rng::new(changes));
        let backend = open(&disk).unwrap();
        let expected = read_all(&*backend.view().unwrap()).unwrap();
        let newest = usize::try_from(lock(&backend.database().committed).head.offset()).unwrap();
        let mut image = disk.bytes(NAME).unwrap();
        image[newest..newest + BLOCK].fill(0);
        let found = open(&disk_with(&image)).and_then(|backend| read_all(&*backend.view()?));
        assert!(found.unwrap() == expected, "stopped after {changes} changes");
    }
}

#[test]
fn lost_and_misdirected_writes_are_detected() {
    let disk = MemDisk::new();
    let backend = TreeBackend::open(create(&disk), options(0)).unwrap();
    (0..6).for_each(|step| commit(&backend, step));
    let older = disk.bytes(NAME).unwrap();
    (0..6).for_each(|step| commit(&backend, step));
    let expected = read_all(&*backend.view().unwrap()).unwrap();
    let image = disk.bytes(NAME).unwrap();
    let mut detected = 0;
    for block in 2..older.len() / BLOCK {
        let place = block * BLOCK..(block + 1) * BLOCK;
        if image[place.clone()] == older[place.clone()] {
            continue;
        }
        let mut lost = image.clone();
        lost[place.clone()].copy_from_slice(&older[place.clone()]);
        let mut misdirected = image.clone();
        misdirected.copy_within(place, 2 * BLOCK);
        for damaged in [lost, misdirected] {
            match open(&disk_with(&damaged)).and_then(|backend| read_all(&*backend.view()?)) {
                Ok(rows) => assert!(rows == expected, "block {block}"),
                Err(fatal) => {
                    assert!(fatal.message.contains("damaged: its checksum is"), "{fatal}");
                    detected += 1;
                }
            }
        }
    }
    assert!(detected > 10, "{detected}");
}

#[test]
fn damage_under_an_open_database_names_the_table_and_the_key() {
    let disk = MemDisk::new();
    let backend = TreeBackend::open(create(&disk), options(0)).unwrap();
    commit(&backend, 1);
    let view = backend.view().unwrap();
    let image = disk.bytes(NAME).unwrap();
    let row = (0..image.len() - 9).find(|at| image[*at..].starts_with(b"Index-012")).unwrap();
    disk.damage(NAME, |bytes| bytes[row + 3] ^= 0x20);
    let fatal = view.get(Table::Index, b"Index-012").unwrap_err();
    assert!(
        fatal.message.contains("table Index, key Index-012:") && fatal.message.contains("at offset"),
        "{fatal}"
    );
    let rows = view.range(Table::Index, Bound::Unbounded, Bound::Unbounded);
    let fatal = rows.and_then(|rows| rows.collect::<Result<Vec<_>, _>>()).unwrap_err();
    assert!(fatal.message.contains("table Index, ") && fatal.message.contains("at offset"), "{fatal}");
    let changes = vec![(Table::Index, Bytes::from_static(b"Index-012"), None)];
    let fatal = backend.commit(&Batch { changes }).unwrap_err();
    assert!(fatal.message.contains("committing") && fatal.message.contains("at offset"), "{fatal}");
}

#[test]
fn foreign_truncated_and_unsupported_files_are_rejected() {
    // Zeros are rejected too: a faulty read that returns zeros must not start a new database (simulator seed
    // 337).
    for (byte, shown) in [(0x5a, "ZZZZ"), (0, "\\x00\\x00")] {
        let fatal = open(&disk_with(&[byte; 3 * BLOCK])).unwrap_err();
        let expected = format!("magic number is \"{shown}");
        assert!(fatal.message.contains("while opening") && fatal.message.contains(&expected), "{fatal}");
    }
    let disk = MemDisk::new();
    let backend = TreeBackend::open(create(&disk), options(0)).unwrap();
    (0..3).for_each(|step| commit(&backend, step));
    let image = disk.bytes(NAME).unwrap();
    for blocks in 1..image.len() / BLOCK {
        let fatal = open(&disk_with(&image[..blocks * BLOCK])).unwrap_err();
        assert!(fatal.message.contains("truncated"), "{blocks}: {fatal}");
    }
    // Bytes after the last block belong to no commit and are ignored.
    let longer = [&image[..], &[7; 5000]].concat();
    assert_eq!(
        read_all(&*open(&disk_with(&longer)).unwrap().view().unwrap()).unwrap().len(),
        Table::ALL.len() * 35
    );
    let mut other = image;
    (0..4).for_each(|copy| other[copy * BLOCK / 2 + 8] = 1);
    let fatal = open(&disk_with(&other)).unwrap_err();
    assert!(fatal.message.contains("unsupported format 1 at offset 8 (supported: 2, 3, 4)"), "{fatal}");
}

/// A file with faults that a test can switch on and off.
#[derive(Debug)]
struct Faulty {
    file: MemFile,
    /// Writes beyond this offset fail with a full disk.
    full_from: Arc<AtomicU64>,
    /// Whether the write of a head reports a full disk, although it reaches the device.
    refuses_heads: Arc<AtomicBool>,
    /// The block at this offset cannot be read.
    hidden: Arc<AtomicU64>,
    reads: Arc<AtomicU64>,
}

impl Faulty {
    fn new(disk: &MemDisk) -> Self {
        let never = || Arc::new(AtomicU64::new(u64::MAX));
        Self {
            file: disk.open(NAME).unwrap(),
            full_from: never(),
            refuses_heads: Arc::default(),
            hidden: never(),
            reads: Arc::default(),
        }
    }
}

impl DiskFile for Faulty {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let blocks = offset / BLOCK as u64 * BLOCK as u64..offset + buf.len() as u64;
        if blocks.contains(&self.hidden.load(Ordering::Relaxed)) {
            return Err(io::Error::other("input/output error"));
        }
        self.file.read_at(offset, buf)
    }

    fn write_all_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        if offset + buf.len() as u64 > self.full_from.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write_all_at(offset, buf)?;
        if offset < 2 * BLOCK as u64 && self.refuses_heads.load(Ordering::Relaxed) {
            return self.file.sync_data().and(Err(io::ErrorKind::StorageFull.into()));
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

#[test]
fn a_commit_can_be_retried_after_a_full_disk() {
    let disk = MemDisk::new();
    create(&disk);
    let file = Faulty::new(&disk);
    let limit = file.full_from.clone();
    limit.store(30 * BLOCK as u64, Ordering::Relaxed);
    let backend = TreeBackend::open(file, options(1 << 20)).unwrap();
    let changes = |step: u8| {
        let key = |number: u32| Bytes::from(number.to_be_bytes().to_vec());
        let value = || Some(Bytes::from(vec![step; 100]));
        Batch { changes: (0..600).map(|number| (Table::Index, key(number), value())).collect() }
    };
    backend.commit(&changes(1)).unwrap();
    let view = backend.view().unwrap();
    for _ in 0..3 {
        backend.commit(&changes(2)).unwrap_err();
        assert!(read_all(&*backend.view().unwrap()).unwrap().values().all(|value| value[0] == 1));
    }
    limit.store(u64::MAX, Ordering::Relaxed);
    backend.commit(&changes(2)).unwrap();
    assert!(read_all(&*backend.view().unwrap()).unwrap().values().all(|value| value[0] == 2));
    assert!(read_all(&*view).unwrap().values().all(|value| value[0] == 1), "the old view is unchanged");
    backend.invariants();
}

/// A file system that copies on write can store a commit's nodes, and then refuse its head.
#[test]
fn a_commit_whose_head_finds_no_space_can_be_repeated() {
    let batch = |value: u8| {
        let row = |key: u8| (Table::Index, Bytes::from(vec![key]), Some(Bytes::from(vec![value; 300])));
        Batch { changes: (0..50).map(row).collect() }
    };
    let values = |backend: &TreeBackend| {
        let rows = read_all(&*backend.view().unwrap()).unwrap();
        std::collections::BTreeSet::from_iter(rows.values().map(|value| value[0]))
    };
    for changes in 0..12 {
        let disk = MemDisk::new();
        create(&disk);
        let file = Faulty::new(&disk);
        let refuses_heads = file.refuses_heads.clone();
        let backend = TreeBackend::open(file, options(1 << 20)).unwrap();
        backend.commit(&batch(1)).unwrap();
        refuses_heads.store(true, Ordering::Relaxed);
        for _ in 0..2 {
            assert_eq!(backend.commit(&batch(2)).unwrap_err().kind, crate::error::FatalKind::Full);
            assert_eq!(values(&backend), [1].into());
        }
        refuses_heads.store(false, Ordering::Relaxed);

        // The next commit reuses the blocks to which the refused head points.
        disk.stop_after(changes);
        let is_committed = backend.commit(&batch(3)).is_ok();
        if is_committed {
            backend.invariants();
        }
        disk.crash(&mut Rng::new(changes));
        let found = values(&open(&disk).unwrap());
        assert!(found == [3].into() || !is_committed && found.len() == 1, "{found:?}");
        assert!(is_committed || changes < 11);
    }
}

/// A head whose write or sync failed may or may not be durable, so the blocks of both states must be
/// preserved.
#[test]
fn nothing_is_written_after_a_commit_in_doubt() {
    let (mut in_doubt, mut changes) = (0, 0);
    loop {
        let disk = MemDisk::new();
        let backend = TreeBackend::open(create(&disk), options(0)).unwrap();
        commit(&backend, 1);
        disk.stop_after(changes);
        let row = (Table::Meta, Bytes::from_static(b"m"), Some(Bytes::new()));
        let batch = Batch { changes: vec![row] };
        if backend.commit(&batch).is_ok() {
            break;
        }
        disk.stop_after(u64::MAX);
        let before = disk.bytes(NAME).unwrap();
        if let Err(fatal) = backend.commit(&batch) {
            assert!(fatal.message.contains("its outcome is unknown"), "{fatal}");
            assert_eq!(disk.bytes(NAME).unwrap(), before);
            in_doubt += 1;
        }
        changes += 1;
    }
    assert_eq!((in_doubt, changes > 3), (2, true));
}

#[test]
fn a_copy_replaces_the_database_under_live_views() {
    let backend = TreeBackend::in_memory(TreeOptions::default()).unwrap();
    let key = |step: usize, number: usize| Bytes::from(format!("{step:02}{number:04}"));
    for step in 0..20 {
        let value = Some(Bytes::from(vec![step as u8; 2000]));
        let changes = (0..500).map(|number| (Table::History, key(step, number), value.clone()));
        backend.commit(&Batch { changes: changes.collect() }).unwrap();
    }
    let gone = (0..19).flat_map(|step| (0..500).map(move |number| (step, number)));
    let gone = gone.map(|(step, number)| (Table::History, key(step, number), None));
    backend.commit(&Batch { changes: gone.collect() }).unwrap();
    let old = backend.view().unwrap();
    let (expected, size) = (read_all(&*old).unwrap(), backend.size());
    let disk = MemDisk::new();
    backend.replace(backend.copy_to(create(&disk), TreeOptions::default()).unwrap());
    assert!(backend.size().total < size.total / 4, "{:?} {size:?}", backend.size());
    // Each head alone must lead to the complete copy.
    for slot in [0, BLOCK] {
        let copy = disk.duplicate();
        copy.damage(NAME, |bytes| bytes[slot..slot + BLOCK].fill(1));
        assert!(read_all(&*open(&copy).unwrap().view().unwrap()).unwrap() == expected);
    }
    let after = vec![(Table::Meta, Bytes::from_static(b"after"), Some(Bytes::new()))];
    backend.commit(&Batch { changes: after }).unwrap();
    assert!(read_all(&*old).unwrap() == expected);
    assert_eq!(read_all(&*backend.view().unwrap()).unwrap().len(), expected.len() + 1);
}

#[test]
fn a_views_blocks_are_reused_after_it_is_dropped() {
    let disk = MemDisk::new();
    let backend = TreeBackend::open(create(&disk), options(0)).unwrap();
    let rounds = |count: u8| {
        for round in 0..count {
            let view = backend.view().unwrap();
            commit(&backend, round % 8);
            drop(view);
        }
        backend.size().total
    };
    let before = rounds(16);
    assert_eq!(rounds(160), before);
}

#[test]
fn a_large_scan_reads_adjacent_leaves_together_and_names_an_unreadable_leaf() {
    let disk = MemDisk::new();
    create(&disk);
    let file = Faulty::new(&disk);
    let (reads, hidden) = (file.reads.clone(), file.hidden.clone());
    let backend = TreeBackend::open(file, options(0)).unwrap();
    let row = |number: u32| {
        (Table::History, number.to_be_bytes().to_vec().into(), Some(vec![number as u8; 1000].into()))
    };
    let (batch, mut expected) = (Batch { changes: (0..2000).map(row).collect() }, Rows::new());
    backend.commit(&batch).unwrap();
    change(&mut expected, &batch);
    let view = backend.view().unwrap();
    reads.store(0, Ordering::Relaxed);
    assert!(read_all(&*view).unwrap() == expected);
    assert!(reads.load(Ordering::Relaxed) < 60, "{reads:?} reads of 500 leaves");
    for offset in [100 * BLOCK as u64, 101 * BLOCK as u64] {
        hidden.store(offset, Ordering::Relaxed);
        let error = read_all(&*view).map(drop).unwrap_err();
        assert!(error.message.contains(&format!("at offset {offset}:")), "{error}");
    }
}

/// Each flip is either found by a pass in small steps, or harmless. A salvage accounts for every row.
#[test]
fn a_scrub_finds_the_damage_that_the_cache_hides() {
    let (disk, mut found) = (MemDisk::new(), 0);
    let backend = TreeBackend::open(create(&disk), options(1 << 24)).unwrap();
    commit(&backend, 1);
    let rows = read_all(&*backend.view().unwrap()).unwrap();
    let blocks = usize::try_from(backend.size().total).unwrap() / BLOCK;
    for offset in (2..blocks).map(|block| block * BLOCK + 9) {
        disk.damage(NAME, |bytes| bytes[offset] ^= 4);
        let mut pass = Scrub::default();
        let mut result = Ok(());
        while result.is_ok() && !pass.is_done() {
            result = backend.scrub(&mut pass, 1);
        }
        let reread = open(&disk).and_then(|reopened| read_all(&*reopened.view()?));
        assert_eq!(result.is_ok(), reread.is_ok(), "at offset {offset}");
        found += usize::from(result.is_err());

        let remains = Remains::open(disk.open(NAME).unwrap());
        for table in Table::ALL {
            let mut read = Rows::new();
            let mut keep = |key, value| {
                read.insert((table, key), value);
                Ok(())
            };
            let gaps = remains.rows(table, &mut keep).unwrap();
            let mut expected = rows.clone();
            expected.retain(|(of, key), _| *of == table && !gaps.iter().any(|gap| gap.contains(key)));
            assert_eq!(read, expected, "at offset {offset}");
        }
        disk.damage(NAME, |bytes| bytes[offset] ^= 4);
    }
    assert!(found > 3 * Table::ALL.len() && backend.damage().is_some(), "{found}");
}

#[test]
fn a_scrub_rewrites_damaged_heads() {
    let disk = MemDisk::new();
    let backend = TreeBackend::open(create(&disk), options(0)).unwrap();
    commit(&backend, 1);
    disk.damage(NAME, |bytes| bytes[..2 * BLOCK].fill(0));
    backend.verify().unwrap();
    assert_eq!(read_all(&*open(&disk).unwrap().view().unwrap()), read_all(&*backend.view().unwrap()));
}
