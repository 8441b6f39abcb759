//! Cairn's database file. The offsets are those of `core/src/backend/tree/{head,node}.rs`.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::backend::{Backend as _, Batch, Table};
use cairn_core::disk::DiskFile;
use cairn_core::error::Fatal;

use super::Format;
use super::input::{damage, integer, integers, join, padded, put, split};
use super::memory_file::MemoryFile;

/// Edits for [`damage`], then the blocks of the file.
pub(super) const BLOCKS: Format = Format { seeds, run: |input| read_and_write(input).is_ok() };

const BLOCK: usize = 4096;
const POINTER: usize = 12;
/// In a head: the pointer to the map of used blocks. The roots follow it.
const MAP_OFFSET: usize = 24;
const FLAG_WIDE: usize = 0x80;
const KEYS: [&str; 5] = ["a", "c", "f", "n", "z"];

fn pointer(block: usize) -> Vec<u8> {
    integers(&[(block, 4), (1, 4), (0, 4)])
}

/// `first` is the level, with or without [`FLAG_WIDE`].
fn node(first: usize, items: &[Vec<u8>]) -> Vec<u8> {
    let (offset, head) =
        (if first & FLAG_WIDE == 0 { 2 } else { 4 }, if first & !FLAG_WIDE == 0 { 0 } else { 4 });
    let (mut at, mut slots) = (8 + items.len() * (offset + head), Vec::new());
    for item in items {
        let key = usize::from(item.get(POINTER).copied().unwrap_or(0));
        slots.extend(integers(&[(at, offset), (key << 24, head)]));
        at += item.len();
    }
    [integers(&[(first, 2), (items.len(), 2), (at, 4)]), slots, items.concat()].concat()
}

fn branch(level: usize, children: &[(u8, usize)]) -> Vec<u8> {
    node(
        level,
        &children.iter().map(|&(key, block)| [pointer(block), vec![key]].concat()).collect::<Vec<_>>(),
    )
}

/// A tree of three levels. The engine would need megabytes of rows to write one. Block n is part n + 1.
fn valid(wide: usize) -> Vec<Vec<u8>> {
    let head = |number| {
        [b"CAIRN-DB".to_vec(), integers(&[(3, 4), (number, 8), (13, 4)]), pointer(2), pointer(3)].concat()
    };
    let mut parts = vec![vec![0; 4], head(2), head(1), vec![0xff, 0x1f]];
    parts.push(branch(2 | wide, &[(0, 4), (b'm', 5)]));
    parts.push(branch(1, &[(0, 6), (b'c', 7), (b'e', 8), (b'g', 9), (b'i', 10), (b'k', 11)]));
    parts.push(branch(1, &[(b'm', 12)]));
    parts.extend(b"acegikm".map(|key| node(wide, &[vec![1, 0, key, 1], vec![1, 0, key + 1, 2]])));
    parts
}

fn seeds() -> Vec<Vec<u8>> {
    vec![join(&valid(0)), join(&valid(FLAG_WIDE))]
}

/// Sets the checksum in the pointer at `at`, after those in the subtree below it.
fn repair_pointer(file: &mut [u8], at: usize, seen: &mut BTreeSet<usize>) -> Option<()> {
    let start = integer(file.get(at..at + POINTER)?, 0, 4) * BLOCK;
    let header = file.get(start..start + 8).filter(|_| start > 0)?;
    let (first, count, len) = (usize::from(header[0]), integer(header, 2, 2), integer(header, 4, 4));
    if first & !FLAG_WIDE > 0 && seen.insert(start) {
        let width = if first & FLAG_WIDE == 0 { 2 } else { 4 };
        for slot in (start + 8..start + BLOCK - width).step_by(width + 4).take(count) {
            repair_pointer(file, start + integer(file, slot, width), seen);
        }
    }
    put(file, at + 8, &crc32fast::hash(file.get(start..start + len)?).to_le_bytes());
    Some(())
}

fn file(input: &[u8]) -> impl DiskFile + use<> {
    let parts = split(input);
    let mut file = parts[1..].iter().map(|part| padded(part, BLOCK)).collect::<Vec<_>>().concat();
    let mut seen = BTreeSet::new();
    for head in (0..file.len()).step_by(BLOCK).take(2) {
        for table in 1..=Table::ALL.len() {
            repair_pointer(&mut file, head + MAP_OFFSET + table * POINTER, &mut seen);
        }
        let [start, len] = [0, 4].map(|at| integer(&file, head + MAP_OFFSET + at, 4) * BLOCK);
        let sum = crc32fast::hash(file.get(start..start + len).unwrap_or_default());
        put(&mut file, head + MAP_OFFSET + 8, &sum.to_le_bytes());
        let sum = crc32fast::hash(&file[head..head + 508]);
        put(&mut file, head + 508, &sum.to_le_bytes());
        file.copy_within(head..head + 512, head + BLOCK / 2);
    }
    damage(std::slice::from_mut(&mut file), parts[0]);
    MemoryFile::new(file)
}

/// Runs every operation even if an earlier one failed, and returns the first error.
fn read_and_write(input: &[u8]) -> Result<(), Fatal> {
    let options = TreeOptions { cache_bytes: 64 << 10, fsync: false, ..TreeOptions::default() };
    let backend = TreeBackend::open(file(input), options)?;
    let (table, mut result) = (Table::History, Ok(()));
    for value in [Some(Bytes::from_static(&[7; 1500])), None] {
        let view = backend.view()?;
        let all =
            view.scan(table, Bound::Unbounded, Bound::Unbounded, &mut |_, _| Ok(ControlFlow::Continue(())));
        let some = view.range(table, Bound::Excluded(b"b"), Bound::Included(b"m"));
        result = result.and(all).and(some.and_then(|mut rows| rows.try_for_each(|row| row.map(drop))));
        for key in KEYS {
            result = result.and(view.get(table, key.as_bytes()).map(drop));
        }
        let changes = KEYS.map(|key| (table, key.into(), value.clone())).into();
        result = result.and(backend.commit(&Batch { changes }));
    }
    result
}

#[test]
fn invalid_databases_with_valid_checksums_are_refused() {
    // Block, offset, new bytes, expected error.
    let cases: [(usize, usize, &[u8], &str); 14] = [
        (0, MAP_OFFSET + 4, &[0xff; 4], "block pointer is out of bounds"),
        (0, MAP_OFFSET + POINTER + 4, &[0], "block pointer is out of bounds"),
        (2, 0, &[0xfc], "does not fit the file"),
        (2, 2, &[0xff], "does not fit the file"),
        (3, 1, &[9], "item is out of bounds"),
        (3, 0, &branch(2, &[(0, 3)]), "level does not match"),
        (3, 0, &branch(2, &[(0, 6)]), "level does not match"),
        (4, 0, &branch(1, &[(0, 6), (b'c', 7), (b'e', 7)]), "keys are out of order"),
        (4, 0, &branch(1, &[(0, 6), (b'c', 6)]), "referenced twice"),
        (4, 0, &branch(1, &[(0, 6), (b'c', 0xffff_ffff), (b'e', 8)]), "truncated"),
        (
            4,
            0,
            &[&branch(1, &[(0, 6), (b'c', 7)])[..19], b"x", &pointer(6), b"\0", &pointer(7), b"c"].concat(),
            "parent node's keys",
        ),
        (6, 2, &[0], "item is out of bounds"),
        (6, 10, &[0xff; 2], "item is out of bounds"),
        (6, 12, &[0xff; 2], "item is out of bounds"),
    ];
    for (block, at, bytes, expected) in cases {
        let mut parts = valid(0);
        parts[block + 1].resize(BLOCK, 0);
        put(&mut parts[block + 1], at, bytes);
        let error = read_and_write(&join(&parts)).expect_err(expected).message;
        assert!(error.contains(expected), "block {block}, offset {at}: {error}");
    }
    let mut parts = valid(0);
    put(&mut parts[2], 12, &[0xff; 8]);
    let backend = TreeBackend::open(file(&join(&parts)), TreeOptions::default()).unwrap();
    assert!(backend.damaged_head().unwrap().contains("out of range"));
}
