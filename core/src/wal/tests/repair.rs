//! Corruption of the redundant copies in a batch, singly and in combination.

use super::*;
use crate::types::{Index, Term};

/// Returns a log with one segment, the segment's name, the expected contents, and the byte range of a
/// batch of three entries that lies between other batches.
fn sample() -> (MemDisk, String, MemLog, Range<usize>) {
    let appends = [
        hard_state(1, 7, 0),
        entries(1, 1..=2, 40),
        Append { entries: entries(2, 3..=5, 1200).entries, ..hard_state(2, 9, 2) },
        Append { entries: entries(2, 6..=6, 40).entries, ..hard_state(3, 8, 5) },
    ];
    let disk = MemDisk::new();
    write(&disk, SECTORS, &appends);
    let name = segment_name(1, Index(1));
    let batch = batches(&disk.bytes(&name).unwrap())[2].clone();
    (disk, name, expected(&appends), batch)
}

/// Repairs every damaged entry, reopens the log and checks its contents. Returns the number of repairs.
fn repair(disk: &MemDisk, model: &MemLog) -> Result<usize, WalError> {
    let (mut wal, recovered) = Wal::open(disk.clone(), SECTORS)?;
    let entry = |damaged: &Damaged| model.entries.iter().find(|entry| damaged.is(entry)).unwrap().clone();
    let repairs: Vec<_> = recovered.damaged.iter().map(|damaged| (damaged.clone(), entry(damaged))).collect();
    wal.repair(&repairs)?;
    let again = reopen(disk, SECTORS);
    assert!(model.matches(&again) && again.damaged.is_empty(), "{again:?}");
    Ok(repairs.len())
}

#[test]
fn one_copy_of_an_identity_is_enough() {
    let (disk, name, model, batch) = sample();
    let (head, trailer) = (batch.start..batch.start + 96, batch.end - 36 - 3 * 28..batch.end);
    let data = batch.start + 96 + 32 + 1200 + 32 + 100;
    // The second entry's identity is stored twice: before the entry and in the trailer.
    let before = batch.start + 96 + 32 + 1200..batch.start + 96 + 32 + 1200 + 32;
    let row = trailer.start + 28..trailer.start + 56;
    let byte = |at: usize| at..at + 1;
    for (damage, expected) in [
        (vec![head.clone()], Some(0)),
        (vec![trailer.clone()], Some(0)),
        (vec![row.clone()], Some(0)),
        (vec![before.clone()], Some(1)),
        (vec![byte(data)], Some(1)),
        (vec![byte(data), byte(data - 1200), byte(data + 1200)], Some(3)),
        (vec![head.clone(), byte(data)], Some(1)),
        (vec![head.clone(), before.clone()], Some(1)),
        // The trailer's hard state and checksum are damaged, but its identities are not.
        (vec![byte(data), trailer.end - 36..trailer.end], Some(1)),
        // The damaged identity belongs to another entry, which is intact.
        (vec![byte(data), trailer.start..trailer.start + 28], Some(1)),
        // Both copies are damaged.
        (vec![byte(data), row.clone()], None),
        (vec![before, row], None),
        (vec![head, trailer], None),
    ] {
        let copy = disk.duplicate();
        for range in &damage {
            copy.damage(&name, |bytes| bytes[range.clone()].iter_mut().for_each(|byte| *byte ^= 0x5a));
        }
        match (repair(&copy, &model), expected) {
            (Ok(count), Some(expected)) => assert_eq!(count, expected, "{damage:?}"),
            (Err(WalError::Corrupt { offset, .. }), None) => assert_eq!(offset, batch.start as u64),
            (other, _) => panic!("{damage:?}: {other:?}"),
        }
    }
}

#[test]
fn whole_sectors_are_repaired_or_refused_and_never_truncated() {
    let (disk, name, model, _) = sample();
    let end = batches(&disk.bytes(&name).unwrap()).last().unwrap().end.div_ceil(SECTOR as usize);
    let (mut whole, mut refused) = (0, 0);
    for fill in [0, 0xff] {
        // Overwrites one sector or two adjacent sectors.
        for (first, len) in (0..end).flat_map(|first| [(first, 1), (first, 2)]) {
            let copy = disk.duplicate();
            let range = first * SECTOR as usize..(first + len).min(end) * SECTOR as usize;
            copy.damage(&name, |bytes| bytes[range.clone()].fill(fill));
            match repair(&copy, &model) {
                Ok(_) => whole += 1,
                Err(WalError::Corrupt { .. }) => refused += 1,
                Err(other) => panic!("{other}"),
            }
        }
    }
    // The headers and the large batch's sectors are recoverable. A small batch loses both copies with a
    // single sector.
    assert!(whole >= 24 && refused > 0, "{whole} whole, {refused} refused");
}

#[test]
fn damage_to_an_entry_that_was_replaced_is_ignored() {
    let disk = MemDisk::new();
    let appends = [entries(1, 1..=4, 900), entries(2, 3..=3, 10)];
    write(&disk, SECTORS, &appends);
    let at = |entry: usize| BATCHES_OFFSET as usize + 96 + entry * 932 + 500;
    disk.damage(&segment_name(1, Index(1)), |bytes| bytes[at(3)] ^= 1);
    let recovered = reopen(&disk, SECTORS);
    assert!(expected(&appends).matches(&recovered) && recovered.damaged.is_empty());
    disk.damage(&segment_name(1, Index(1)), |bytes| bytes[at(1)] ^= 1);
    assert_eq!(reopen(&disk, SECTORS).damaged[0].id, EntryId { term: Term(1), index: Index(2) });
}

#[test]
fn only_an_identical_entry_can_repair_a_damaged_entry() {
    let (disk, name, model, batch) = sample();
    disk.damage(&name, |bytes| bytes[batch.start + 96 + 32 + 5] ^= 1);
    let damaged = reopen(&disk, SECTORS).damaged.remove(0);
    let right = model.entries[2].clone();
    assert!(damaged.is(&right));
    assert!(!damaged.is(&LogEntry { term: Term(3), ..right.clone() }));
    assert!(!damaged.is(&LogEntry { kind: EntryKind::ConfChange, ..right.clone() }));
    assert!(!damaged.is(&LogEntry { data: Bytes::from(vec![3; 1199]), ..right.clone() }));
    assert!(!damaged.is(&LogEntry { data: Bytes::from(vec![4; 1200]), ..right }));
}

#[test]
fn damage_to_entries_that_a_snapshot_replaced_is_ignored() {
    let disk = MemDisk::new();
    let start = Some(LogStart { index: Index(20), term: Term(2) });
    let appends = [entries(1, 1..=4, 900), Append { log_start: start, ..hard_state(2, 0, 20) }];
    write(&disk, SECTORS, &appends);
    disk.damage(&segment_name(1, Index(1)), |bytes| bytes[BATCHES_OFFSET as usize + 96 + 932 + 500] ^= 1);
    let recovered = reopen(&disk, SECTORS);
    assert!(expected(&appends).matches(&recovered) && recovered.damaged.is_empty());
}

/// After a partly lost write, the disk may still contain a valid entry of an earlier batch at the same
/// offset.
#[test]
fn a_valid_entry_from_another_batch_counts_as_damage() {
    let [disk, other] = [1, 2].map(|byte| {
        let disk = MemDisk::new();
        let entries = (1..=3).map(|index| entry(1, index, &[byte; 900])).collect();
        write(&disk, SECTORS, &[Append { entries, ..Append::default() }]);
        disk
    });
    let name = segment_name(1, Index(1));
    let second = BATCHES_OFFSET as usize + 96 + 932..BATCHES_OFFSET as usize + 96 + 2 * 932;
    let bytes = other.bytes(&name).unwrap()[second.clone()].to_vec();
    disk.damage(&name, |old| old[second.clone()].copy_from_slice(&bytes));
    let recovered = reopen(&disk, SECTORS);
    assert_eq!(recovered.damaged.iter().map(|damaged| damaged.id.index).collect::<Vec<_>>(), [Index(2)]);
}
