//! The change from one segment to the next, and the syncs that accompany an append.

use super::*;
use crate::wal::end::EndRecord;

const OPTIONS: WalOptions = WalOptions { segment_bytes: 256 << 10, ..SECTORS };

/// Appends until the second segment has an entry, and returns that entry's index.
fn fill_first_segment(disk: &MemDisk, member: u64, is_prepared: bool) -> u64 {
    let metadata = Metadata { member_id: MemberId(member), ..METADATA };
    let mut wal = Wal::create(disk.clone(), metadata, &Append::default(), OPTIONS).unwrap();
    while is_prepared && wal.prepare_next().unwrap() {}
    let cuts = |index: &u64| {
        wal.append(&entries(1, *index..=*index, 10)).unwrap();
        segment_names(disk).unwrap().len() == 2
    };
    (1..1000).find(cuts).unwrap()
}

#[test]
fn members_cut_at_different_entries_unless_the_next_file_is_missing() {
    let cuts = |is_prepared| -> BTreeSet<u64> {
        (1..=3).map(|member| fill_first_segment(&MemDisk::new(), member, is_prepared)).collect()
    };
    let (early, late) = (cuts(true), cuts(false));
    assert_eq!((early.len(), late.len()), (3, 1));
    let last = *late.first().unwrap();
    assert!(early.iter().all(|cut| (last * 3 / 4 - 1..=last).contains(cut)), "{early:?} of {last}");
}

#[test]
fn the_first_append_of_a_segment_makes_both_records_of_the_cut_durable() {
    let written = MemDisk::new();
    let index = fill_first_segment(&written, METADATA.member_id.0, true);
    for seed in 0..30 {
        let disk = written.duplicate();
        disk.crash(&mut Rng::new(seed));
        assert_eq!(reopen(&disk.duplicate(), OPTIONS).last().index, Index(index));
        // A later write of the record may be torn.
        assert!(EndRecord::read(&disk).is_none_or(|record| record.place.seq == 2), "seed {seed}");
        disk.remove(END_FILE).and_then(|()| disk.remove(&segment_name(2, Index(index)))).unwrap();
        assert!(matches!(Wal::open(disk, OPTIONS), Err(WalError::Corrupt { .. })), "seed {seed}");
    }
}

#[test]
fn the_append_after_a_vote_makes_its_end_record_durable() {
    let written = MemDisk::new();
    write(
        &written,
        OPTIONS,
        &[Append::default(), hard_state(1, 7, 0), hard_state(2, 8, 0), entries(2, 1..=1, 10)],
    );
    for seed in 0..30 {
        let disk = written.duplicate();
        disk.crash(&mut Rng::new(seed));
        assert!(
            EndRecord::read(&disk).is_none_or(|record| record.hard_state.vote == MemberId(8)),
            "seed {seed}"
        );
    }
}
