//! Logs that have lost whole blocks, and their rebuilding.

use super::*;
use crate::types::{Index, MemberId, Term};
use crate::wal::end::EndRecord;

const OPTIONS: WalOptions = WalOptions { segment_bytes: 10 * BLOCK, block_bytes: BLOCK, fsync: true };

/// Returns a log of several segments, with votes, replaced entries and batches of several blocks.
fn sample() -> (MemDisk, MemLog) {
    let with = |append: Append, term, vote, commit| Append {
        entries: append.entries,
        ..hard_state(term, vote, commit)
    };
    let mut appends =
        vec![hard_state(1, 7, 0), entries(1, 1..=9, 1500), with(entries(1, 10..=12, 10), 1, 7, 9)];
    appends.extend([hard_state(2, 8, 9), with(entries(2, 11..=11, 9000), 2, 8, 10)]);
    appends.extend((12..=22).map(|index| with(entries(2, index..=index, 50), 2, 8, index - 1)));
    appends.push(hard_state(3, 9, 21));
    let disk = MemDisk::new();
    write(&disk, OPTIONS, &appends);
    assert_eq!(segment_names(&disk).unwrap().len(), 3);
    (disk, expected(&appends))
}

/// Chooses the last run, as a member without a database does.
fn last_run(remains: &Remains) -> Option<Recovered> {
    let Run { start, entries, commit } = remains.runs.last()?.clone();
    let hard_state = HardState { commit, ..remains.hard_state };
    let log = Recovered {
        metadata: remains.metadata?,
        log_start: start,
        hard_state,
        entries,
        ..Recovered::default()
    };
    Some(Recovered { promised: log.last().unmet([Some(remains.required()?)]), ..log })
}

#[test]
fn a_run_of_lost_blocks_takes_only_its_own_entries_and_no_vote() {
    let (disk, model) = sample();
    let last = model.entries.last().unwrap().position();
    for name in segment_names(&disk).unwrap() {
        for (first, count) in (0..10).flat_map(|first| [(first, 1), (first, 3), (first, 10)]) {
            let copy = disk.duplicate();
            let lost = (first * BLOCK) as usize..((first + count).min(10) * BLOCK) as usize;
            copy.damage(&name, |bytes| bytes[lost.clone()].fill(0));
            let remains = Remains::read(&copy).unwrap();
            assert_eq!(
                (remains.hard_state, remains.end),
                (model.hard_state, LogEnd::At(last)),
                "{name} {lost:?}"
            );

            let files = segment_names(&copy)
                .unwrap()
                .iter()
                .flat_map(|name| copy.bytes(name).unwrap())
                .collect::<Vec<_>>();
            let found = remains.entries_after(LogStart::default());
            for entry in &model.entries {
                let mut encoded = Vec::new();
                codec::encode_entry(&mut encoded, entry);
                let is_left =
                    files.windows(encoded.len()).any(|bytes| bytes[0] == encoded[0] && bytes == encoded);
                assert_eq!(found.contains(entry), is_left, "{name} {lost:?}: entry {}", entry.index);
            }
        }
    }
}

#[test]
fn the_loss_of_the_last_batches_is_never_taken_for_a_crash() {
    let (disk, _) = sample();
    let name = segment_names(&disk).unwrap().pop().unwrap();
    let end = batches(&disk.bytes(&name).unwrap()).last().unwrap().end;
    for offset in (0..end).step_by(BLOCK as usize) {
        let [cut, zeroed, unrecorded] = [(); 3].map(|()| disk.duplicate());
        cut.damage(&name, |bytes| bytes.truncate(offset));
        zeroed.damage(&name, |bytes| bytes[offset..].fill(0));
        unrecorded.damage(&name, |bytes| bytes.truncate(offset));
        unrecorded.remove(END_FILE).unwrap();
        assert_eq!(Remains::read(&unrecorded).unwrap().end, LogEnd::Unknown, "a later vote may be lost");
        for copy in [cut, zeroed, unrecorded] {
            assert!(matches!(Wal::open(copy, OPTIONS), Err(WalError::Corrupt { .. })), "{offset}");
        }
    }
}

/// A torn write can leave any of its blocks unreadable, and the end record does not cover it yet.
#[test]
fn a_write_that_is_torn_on_large_sectors_costs_no_earlier_append() {
    for (block, is_unreadable) in (0..3).flat_map(|block| [(block, false), (block, true)]) {
        let disk = MemDisk::new();
        let appends = [entries(1, 1..=1, 10), entries(1, 2..=2, 10)];
        let mut wal = write(&disk, OPTIONS, &appends);
        let record = disk.bytes(END_FILE).unwrap();
        wal.append(&entries(1, 3..=3, 9000)).unwrap();
        disk.damage(END_FILE, |bytes| bytes.clone_from(&record));
        let (name, torn) = (segment_name(1, Index(1)), (3 + block) * BLOCK..(4 + block) * BLOCK);
        disk.damage(&name, |bytes| bytes[torn.start as usize..torn.end as usize].fill(0x5a));
        if is_unreadable {
            disk.make_unreadable(&name, torn);
        }
        let (_, recovered) = Wal::open_or_rebuild(disk.clone(), OPTIONS, |_| false, last_run).unwrap();
        assert!(expected(&appends).matches(&recovered), "{block} {is_unreadable}");
        assert_eq!(Remains::read(&disk).unwrap().end, LogEnd::At(recovered.last()));
    }
}

#[test]
fn a_log_with_a_lost_tail_is_rebuilt_wherever_a_crash_interrupts_a_rotation() {
    let cuts = [None, Some(0), Some(SECTOR as usize)];
    for (run, cut) in (0..1280_u16).flat_map(|run| cuts.map(|cut| (run, cut))) {
        let changes = (run % 80).into();
        let disk = MemDisk::new();
        let mut wal = write(&disk, OPTIONS, &[hard_state(1, 7, 0)]);
        disk.stop_after(changes);
        let is_busy = run >= 640;
        let stored = (1..=3)
            .take_while(|index| {
                wal.append(&entries(1, *index..=*index, 20_000)).is_ok() && (is_busy || wal.seal().is_ok())
            })
            .count();
        disk.crash(&mut Rng::new((run / 80).into()));
        let name = segment_names(&disk).unwrap().pop().unwrap();
        let len = disk.bytes(&name).unwrap().len() as u64;
        if name != segment_name(1, Index(1)) && EndRecord::read(&disk).is_some() {
            if let Some(len) = cut {
                disk.damage(&name, |bytes| bytes.truncate(len));
            } else {
                disk.make_unreadable(&name, len - SECTOR..len);
            }
        }
        let (_, recovered) = Wal::open_or_rebuild(disk, OPTIONS, |_| false, last_run).unwrap();
        let promised = recovered.promised.filter(|_| cut.is_some()).unwrap_or(recovered.last());
        assert!(promised.index >= Index(stored as u64), "after {changes} changes");
    }
}

#[test]
fn a_log_does_not_open_beside_an_intact_record_that_it_cannot_update() {
    let (disk, model) = sample();
    // Overwriting this record needs space, as every write does on a copy-on-write file system.
    disk.damage(END_FILE, |bytes| bytes.truncate(SECTOR as usize));
    disk.set_full(true);
    let error = Wal::open(disk.clone(), OPTIONS).map(drop).unwrap_err();
    assert!(matches!(error, WalError::Io { kind: std::io::ErrorKind::StorageFull, .. }), "{error}");

    disk.remove(END_FILE).unwrap();
    assert!(model.matches(&reopen(&disk, OPTIONS)));
}

#[test]
fn a_record_from_before_a_rotation_hides_no_loss() {
    let disk = MemDisk::new();
    let mut wal = write(&disk, OPTIONS, &[hard_state(1, 7, 0)]);
    let mut records = Vec::new();
    while segment_names(&disk).unwrap().len() == 1 {
        records.push(disk.bytes(END_FILE).unwrap());
        let index = records.len() as u64;
        wal.append(&entries(1, index..=index, 10)).unwrap();
    }
    let name = segment_names(&disk).unwrap().pop().unwrap();
    for (record, lost_from) in records.iter().flat_map(|record| [(record, 0), (record, BLOCK)]) {
        let copy = disk.duplicate();
        copy.damage(END_FILE, |bytes| bytes.clone_from(record));
        copy.make_unreadable(&name, lost_from..OPTIONS.segment_bytes);
        let required = Remains::read(&copy).unwrap().required();
        assert!(required.is_none_or(|end| end.index >= Index(records.len() as u64)), "{required:?}");
    }
}

#[test]
fn a_rebuild_is_atomic_and_keeps_the_damaged_segments_until_the_promise_is_met() {
    let (disk, model) = sample();
    Wal::open(disk.clone(), OPTIONS).unwrap().0.close().unwrap();
    let names = segment_names(&disk).unwrap();
    disk.damage(&names[2], |bytes| bytes[2 * BLOCK as usize..].fill(0));
    let last = model.entries.last().unwrap().position();
    for (changes, seed) in (0..12).flat_map(|changes| (0..8).map(move |seed| (changes, seed))) {
        let copy = disk.duplicate();
        copy.stop_after(changes);
        let _ = Wal::open_or_rebuild(copy.clone(), OPTIONS, |_| false, last_run);
        copy.crash(&mut Rng::new(seed));
        Wal::open_or_rebuild(copy.clone(), OPTIONS, |_| false, last_run).unwrap();

        let (mut wal, found) = Wal::open(copy.clone(), OPTIONS).unwrap();
        assert_eq!(
            (found.promised, found.hard_state.term, found.hard_state.vote),
            (Some(last), Term(3), MemberId(9))
        );
        wal.release(found.last().index).unwrap();
        assert!(segment_names(&copy).unwrap().starts_with(&names));
        wal.append(&Append {
            entries: model.entries[found.entries.len()..].to_vec(),
            ..hard_state(3, 9, 21)
        })
        .unwrap();
        wal.release(Index::ZERO).unwrap();
        assert!(segment_names(&copy).unwrap().iter().all(|name| !names.contains(name)));
        assert!(model.matches(&reopen(&copy, OPTIONS)));
    }
}

#[test]
fn a_promise_outlives_its_segment_and_the_end_record() {
    let disk = MemDisk::new();
    let promised = Some(LogStart { index: Index(99), term: Term(1) });
    let mut wal = write(&disk, OPTIONS, &[Append { promised, ..Append::default() }]);
    for index in 1..=30 {
        wal.append(&entries(1, index..=index, 3904)).unwrap();
    }
    wal.release(Index(30)).unwrap();
    disk.remove(END_FILE).unwrap();
    let found = reopen(&disk, OPTIONS);
    assert!(found.log_start.index > Index(20) && found.promised == promised, "{found:?}");
}

#[test]
fn after_a_power_loss_only_a_closed_log_knows_how_much_of_its_end_is_lost() {
    for is_closed in [false, true] {
        let disk = MemDisk::new();
        let mut wal = write(&disk, OPTIONS, &[Append::default(), hard_state(4, 9, 0), entries(4, 1..=3, 10)]);
        if is_closed {
            wal.close().unwrap();
        } else {
            wal.append(&entries(4, 4..=4, 10)).unwrap();
        }
        for seed in 0..10 {
            let copy = disk.duplicate();
            copy.crash(&mut Rng::new(seed));
            copy.damage(&segment_name(1, Index(1)), |bytes| bytes.truncate(2 * BLOCK as usize));
            let Remains { hard_state, end, .. } = Remains::read(&copy).unwrap();
            let expected = if is_closed {
                LogEnd::At(LogStart { index: Index(3), term: Term(4) })
            } else {
                LogEnd::InTerm
            };
            assert_eq!((hard_state.term, hard_state.vote, end), (Term(4), MemberId(9), expected));
        }
    }
}

/// Simulator seed 442582: the record was one batch behind, and that batch was unreadable.
#[test]
fn after_a_power_loss_an_unreadable_last_batch_may_have_been_acknowledged() {
    let disk = MemDisk::new();
    let mut wal = write(&disk, OPTIONS, &[hard_state(1, 7, 0), entries(1, 1..=1, 10)]);
    let outdated = disk.bytes(END_FILE).unwrap();
    wal.append(&entries(1, 2..=2, 9000)).unwrap();
    disk.crash(&mut Rng::new(0));
    disk.damage(END_FILE, |bytes| bytes.clone_from(&outdated));
    // The batch takes the blocks 3 to 5.
    let last = LogEnd::At(LogStart { index: Index(2), term: Term(1) });
    for (block, expected) in [(3, LogEnd::InTerm), (5, LogEnd::InTerm), (6, LogEnd::InTerm), (8, last)] {
        let copy = disk.duplicate();
        copy.make_unreadable(&segment_name(1, Index(1)), block * BLOCK..(block + 1) * BLOCK);
        assert_eq!(Remains::read(&copy).unwrap().end, expected, "block {block}");
    }
}

#[test]
fn a_file_that_is_cut_short_is_damage_whatever_its_end_record_says() {
    let disk = MemDisk::new();
    let mut wal = write(&disk, OPTIONS, &[hard_state(1, 7, 0), entries(1, 1..=1, 10)]);
    // An earlier release leaves such a record behind.
    let outdated = disk.bytes(END_FILE).unwrap();
    for index in 2..=3 {
        wal.append(&entries(1, index..=index, 5000)).unwrap();
    }
    let cases = [(outdated, LogEnd::InTerm), (vec![0x5a; 100], LogEnd::Unknown), (vec![], LogEnd::Unknown)];
    for (record, expected) in cases {
        for blocks in 5..=7 {
            let copy = disk.duplicate();
            copy.damage(&segment_name(1, Index(1)), |bytes| bytes.truncate(blocks * BLOCK as usize));
            copy.damage(END_FILE, |bytes| bytes.clone_from(&record));
            assert_eq!(Remains::read(&copy).unwrap().end, expected, "{blocks} blocks");
            assert!(matches!(Wal::open(copy, OPTIONS), Err(WalError::Corrupt { .. })), "{blocks} blocks");
        }
    }
}

#[test]
fn a_cut_beyond_the_size_of_a_segment_is_damage_too() {
    for block_bytes in [SECTOR, BLOCK] {
        let (disk, options) = (MemDisk::new(), WalOptions { block_bytes, ..OPTIONS });
        let mut wal = write(&disk, options, &[hard_state(1, 7, 0)]);
        wal.append(&entries(1, 1..=1, 60_000)).unwrap();
        let segment = segment_names(&disk).unwrap().pop().unwrap();
        // A power loss can leave the record as it was before the last append.
        let earlier = MemDisk::new();
        write(&earlier, options, &[hard_state(1, 7, 0)]);
        let outdated = earlier.bytes(END_FILE).unwrap();
        // Without padding, only the record shows which release wrote the segment.
        for record in [Some(outdated), (block_bytes == BLOCK).then(Vec::new)].into_iter().flatten() {
            let copy = disk.duplicate();
            copy.damage(&segment, |bytes| bytes.truncate(12 * BLOCK as usize));
            copy.damage(END_FILE, |bytes| bytes.clone_from(&record));
            assert!(matches!(Wal::open(copy, options), Err(WalError::Corrupt { .. })), "{block_bytes}");
        }
    }
}

#[test]
fn a_first_segment_that_release_0_1_0_has_filled_exactly_is_intact() {
    let (disk, options) = (MemDisk::new(), WalOptions { block_bytes: SECTOR, ..WalOptions::default() });
    let appends: Vec<_> = (1..=2049).map(|index| entries(1, index..=index, 10)).collect();
    write(&disk, options, &appends);
    disk.remove(END_FILE).unwrap();
    for (sectors, is_intact) in [(2050, false), (2051, true)] {
        let copy = disk.duplicate();
        copy.damage(&segment_name(1, Index(1)), |bytes| bytes.truncate(sectors * SECTOR as usize));
        // The first start writes an end record.
        for _ in 0..2 {
            assert_eq!(Wal::open(copy.clone(), options).is_ok(), is_intact);
        }
    }
}
