//! Tests the simulated disk's guarantees and faults, and that the log and the database detect or survive all
//! damage.

use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::{Batch, Table};
use cairn_core::disk::{Disk, DiskFile};
use cairn_core::rng::Rng;
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::wal::{Append, HardState, LogEntry, Metadata, Recovered, Wal, WalOptions};

use crate::disk::{Directory, Engine, SimDisk, Store, WalDir};
use crate::fault::Fault;

const OPTIONS: WalOptions = WalOptions { segment_bytes: 8 << 10, block_bytes: 512, fsync: true };
const ENGINE: Engine = Engine::Tree { cache_bytes: 0 };

fn append(index: u64) -> Append {
    let data = vec![index as u8; 100 + (index as usize * 37) % 900];
    let entry = LogEntry { term: Term(1), index: Index(index), data: data.into(), ..LogEntry::default() };
    let hard_state = HardState { term: Term(1), vote: MemberId(2), commit: Index(index - 1) };
    Append { entries: vec![entry], hard_state: Some(hard_state), ..Append::default() }
}

fn directory(disk: &SimDisk) -> WalDir {
    WalDir::new(disk.clone(), disk.start_process())
}

fn log(disk: &SimDisk, entries: u64) -> Wal<WalDir> {
    let mut wal =
        Wal::create(directory(disk), Metadata::default(), &append(1), OPTIONS).expect("the disk is empty");
    for index in 2..=entries {
        wal.append(&append(index)).expect("the disk has no faults");
    }
    wal
}

fn open(disk: &SimDisk) -> Result<Recovered, String> {
    Wal::open(directory(disk), OPTIONS).map(|(_, found)| found).map_err(|error| error.to_string())
}

fn batch(step: u8) -> Batch {
    let row = |number: u8| {
        let key = format!("key {number:03}").into_bytes().into();
        (Table::LeaseKeys, key, Some(vec![step; 50 + usize::from(number)].into()))
    };
    Batch { changes: (0..60).map(row).collect() }
}

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

fn rows(disk: &SimDisk) -> Result<Rows, String> {
    let store = Store::open(ENGINE, disk, disk.start_process(), &MemBackend::new())?;
    let view = store.backend().view()?;
    let (from, to) = (std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);
    let rows = view.range(Table::LeaseKeys, from, to)?;
    rows.map(|row| row.map(|(key, value)| (key.to_vec(), value.to_vec())).map_err(String::from)).collect()
}

#[test]
fn acknowledged_appends_survive_a_power_loss_at_any_point() {
    let mut torn = 0;
    for seed in 0..600 {
        let mut rng = Rng::new(seed);
        let disk = SimDisk::new(Rng::derive(seed, &[1]));
        disk.allow_garbling((seed % 2 == 0).then_some(512));
        let mut wal = log(&disk, 10);
        disk.kill_after(Some(rng.below(60)));
        let mut acknowledged = 10;
        while wal.append(&append(acknowledged + 1)).is_ok() {
            acknowledged += 1;
        }
        disk.end_process();
        disk.power_off();
        let found = open(&disk).unwrap();
        let expected: Vec<LogEntry> = (1..=acknowledged).flat_map(|index| append(index).entries).collect();
        assert_eq!(found.entries[..expected.len()], expected, "seed {seed}");
        assert!(found.entries.len() <= expected.len() + 1, "seed {seed}");
        torn += u64::from(found.tail != cairn_core::wal::TailReport::Clean);
    }
    assert!(torn > 10, "only {torn} batches were torn");
}

#[test]
fn database_commits_survive_a_power_loss_at_any_point() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let disk = SimDisk::new(Rng::derive(seed, &[2]));
        Store::create(ENGINE, &disk, disk.start_process(), &MemBackend::new(), &batch(0)).unwrap();
        let store = Store::open(ENGINE, &disk, disk.start_process(), &MemBackend::new()).unwrap();
        disk.kill_after(Some(rng.below(120)));
        let mut committed = 0;
        while store.commit(&batch(committed + 1)).is_ok() {
            committed += 1;
        }
        disk.end_process();
        disk.power_off();
        let found = rows(&disk).unwrap();
        let step = found[0].1[0];
        assert!(step == committed || step == committed + 1, "seed {seed}: {step}, {committed} was committed");
        assert!(found.len() == 60 && found.iter().all(|(_, value)| value[0] == step), "seed {seed}");
    }
}

#[test]
fn a_file_name_is_durable_after_a_directory_sync() {
    let (mut kept, mut lost) = (0, 0);
    for seed in 0..40 {
        let disk = SimDisk::new(Rng::new(seed));
        let dir = directory(&disk);
        dir.create("synced").unwrap();
        dir.sync_dir().unwrap();
        dir.create("created").unwrap();
        disk.power_off();
        let names = disk.list(Directory::Wal);
        assert!(names.contains(&"synced".to_owned()));
        *if names.contains(&"created".to_owned()) { &mut kept } else { &mut lost } += 1;
    }
    assert!(kept > 5 && lost > 5, "{kept} {lost}");
}

#[test]
fn a_failed_sync_loses_its_data_although_the_next_sync_succeeds() {
    let disk = SimDisk::new(Rng::new(1));
    let dir = directory(&disk);
    let file = dir.create("f").unwrap();
    dir.sync_dir().unwrap();
    file.write_all_at(0, &[1; 2048]).unwrap();
    file.sync_data().unwrap();
    file.write_all_at(0, &[2; 2048]).unwrap();
    disk.fail_syncs(1);
    assert!(!disk.errors().io);
    file.sync_data().unwrap_err();
    assert!(disk.errors().io && !disk.errors().full);
    file.sync_data().unwrap();
    assert_eq!(disk.bytes(Directory::Wal, "f").unwrap(), [2; 2048]);
    disk.power_off();
    assert_eq!(disk.bytes(Directory::Wal, "f").unwrap(), [1; 2048]);
}

#[test]
fn a_full_disk_rejects_growth_until_space_is_freed() {
    let disk = SimDisk::new(Rng::new(1));
    let file = directory(&disk).create("f").unwrap();
    file.write_all_at(0, &[0; 1000]).unwrap();
    disk.limit_free_space(Some(500));
    file.write_all_at(500, &[0; 1000]).unwrap();
    let error = file.write_all_at(1500, &[0; 1]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    assert!(disk.errors().full && !disk.errors().io);
    disk.limit_free_space(None);
    file.write_all_at(1500, &[0; 1]).unwrap();
}

#[test]
fn writing_an_unreadable_sector_repairs_it() {
    let disk = SimDisk::new(Rng::new(3));
    let dir = directory(&disk);
    let file = dir.create("0000000000000001-0000000000000001.wal").unwrap();
    file.write_all_at(0, &[7; 512]).unwrap();
    file.sync_data().unwrap();
    disk.damage(Fault::ReadFails, Directory::Wal).unwrap();
    let mut bytes = [0; 512];
    assert!(file.read_at(0, &mut bytes).is_err() && file.read_at(0, &mut bytes).is_err());
    file.write_all_at(0, &[8; 512]).unwrap();
    assert_eq!(file.read_at(0, &mut bytes).unwrap(), 512);
    assert_eq!(bytes, [8; 512]);
}

#[test]
fn the_handles_of_an_ended_process_fail() {
    let disk = SimDisk::new(Rng::new(1));
    let dir = directory(&disk);
    let file = dir.create("f").unwrap();
    disk.end_process();
    assert!(file.write_all_at(0, &[1]).is_err() && file.len().is_err());
    assert!(dir.create("g").is_err() && dir.rename("f", "h").is_err());
}

/// The log must fail to open, report the damaged entries, or return all entries intact.
#[test]
fn the_log_detects_all_damage() {
    let kinds: Vec<Fault> = Fault::ALL.into_iter().filter(|fault| fault.damages()).collect();
    let mut detected = 0;
    for fault in kinds {
        for seed in 0..25 {
            let disk = SimDisk::new(Rng::derive(seed, &[4, fault as u64]));
            let mut wal = log(&disk, 40);
            wal.seal().unwrap();
            drop(wal);
            disk.end_process();
            if fault == Fault::Wipe {
                disk.wipe();
            } else if disk.damage(fault, Directory::Wal).is_none() {
                continue;
            }
            match open(&disk) {
                Err(text) => {
                    assert!(text.starts_with("write-ahead log: "), "{fault:?} {seed}: {text}");
                    detected += 1;
                }
                Ok(found) => {
                    let expected: Vec<LogEntry> = (1..=40).flat_map(|index| append(index).entries).collect();
                    // Only a comparison with the database can detect missing segments at the front.
                    let start = found.log_start.index.0 as usize;
                    assert_eq!(found.entries.len(), expected[start..].len(), "{fault:?} {seed}");
                    for (entry, expected) in found.entries.iter().zip(&expected[start..]) {
                        let damaged = found.damaged.iter().any(|damaged| damaged.id.index == expected.index);
                        assert!(damaged || entry == expected, "{fault:?} {seed}: entry {}", expected.index);
                    }
                    detected += usize::from(!found.damaged.is_empty());
                }
            }
        }
    }
    assert!(detected > 60, "{detected}");
}

#[test]
fn the_engine_detects_all_damage() {
    let mut detected = 0;
    for fault in Fault::ALL.into_iter().filter(|fault| fault.damages()) {
        for seed in 0..25 {
            let disk = SimDisk::new(Rng::derive(seed, &[5, fault as u64]));
            Store::create(ENGINE, &disk, disk.start_process(), &MemBackend::new(), &batch(0)).unwrap();
            let store = Store::open(ENGINE, &disk, disk.start_process(), &MemBackend::new()).unwrap();
            let older = disk.duplicate();
            for step in 1..=5 {
                store.commit(&batch(step)).unwrap();
            }
            disk.end_process();
            drop(store);
            let done = match fault {
                Fault::Wipe => {
                    disk.wipe();
                    true
                }
                Fault::Rollback => disk.roll_back(&older),
                _ => disk.damage(fault, Directory::Snap).is_some(),
            };
            match rows(&disk) {
                Err(text) => {
                    assert!(done, "{text}");
                    assert!(text.contains("snap/db") || text.contains("state database"), "{fault:?}: {text}");
                    detected += 1;
                }
                // A file of zero bytes is a new database. The node finds that it is behind the log.
                Ok(found) if found.is_empty() => assert_eq!(fault, Fault::FileTruncated),
                Ok(found) => {
                    // A rollback, or the loss of the last write, leaves a valid older state.
                    let step = found[0].1[0];
                    let whole = found.len() == 60 && found.iter().all(|(_, value)| value[0] == step);
                    let older = matches!(fault, Fault::Rollback | Fault::WriteLost | Fault::WriteMisdirected);
                    // Without the block of its newer head, the engine uses the other one, and the log has the difference.
                    let bytes = disk.bytes(Directory::Snap, crate::disk::DB).unwrap();
                    let lacks_head = bytes.chunks(4096).take(2).any(|block| block == [0; 4096]);
                    assert!(
                        whole && (step == 5 || step == 4 && lacks_head || older),
                        "{fault:?} {seed}: {step} of 5 commits"
                    );
                }
            }
        }
    }
    assert!(detected > 60, "{detected}");
}
