//! A full file system that needs free space for every change.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::*;
use crate::disk::{DiskFile, MemFile};

const OPTIONS: WalOptions = WalOptions { segment_bytes: 256 << 10, block_bytes: BLOCK, fsync: true };
const PLENTY: u64 = u64::MAX / 2;

/// A disk or a file. No overwritten block is ever freed, as below a snapshot of the file system.
#[derive(Clone, Debug)]
struct Copying<T> {
    inner: T,
    free: Arc<AtomicU64>,
}

impl<T> Copying<T> {
    /// Takes as many of `bytes` as are free, and returns their number.
    fn take(&self, bytes: u64) -> u64 {
        let taken = bytes.min(self.free.load(Relaxed));
        self.free.fetch_sub(taken, Relaxed);
        taken
    }

    fn wrap(&self, inner: MemFile) -> Copying<MemFile> {
        Copying { inner, free: self.free.clone() }
    }
}

impl Disk for Copying<MemDisk> {
    type File = Copying<MemFile>;

    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        self.inner.open(name).map(|file| self.wrap(file))
    }

    fn create(&self, name: &str) -> io::Result<Self::File> {
        self.inner.create(name).map(|file| self.wrap(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if self.take(BLOCK) < BLOCK {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            self.inner.rename(from, to)
        }
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.inner.sync_dir()
    }

    fn cache_id(&self) -> u64 {
        self.inner.cache_id()
    }
}

impl DiskFile for Copying<MemFile> {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.inner.read_at(offset, buf)
    }

    fn write_all_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        let len = self.take(buf.len() as u64) as usize;
        if len > 0 {
            self.inner.write_all_at(offset, &buf[..len])?;
        }
        if len < buf.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.free.fetch_add(self.len()?.saturating_sub(len), Relaxed);
        self.inner.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()
    }
}

/// Frees more space at each wait.
struct Operator {
    free: Arc<AtomicU64>,
    waits: Arc<AtomicU64>,
}

impl SpaceWaiter for Operator {
    fn wait(&mut self) -> bool {
        let waits = self.waits.fetch_add(1, Relaxed) + 1;
        self.free.store(waits * BLOCK, Relaxed);
        true
    }
}

/// Returns a log with `count` entries and a complete spare, on a disk that is full.
fn full_log(count: u64) -> (Copying<MemDisk>, Wal<Copying<MemDisk>>) {
    let disk = Copying { inner: MemDisk::new(), free: Arc::new(PLENTY.into()) };
    let mut wal = Wal::create(disk.clone(), METADATA, &hard_state(1, 7, 0), OPTIONS).unwrap();
    for index in 1..=count {
        wal.append(&entries(1, index..=index, 10)).unwrap();
    }
    while wal.prepare_next().unwrap() {}
    disk.free.store(0, Relaxed);
    (disk, wal)
}

/// Appends entries until that fails, and returns the last index that is durable.
fn append_all(wal: &mut Wal<Copying<MemDisk>>, after: u64) -> u64 {
    let mut append = |index: &u64| {
        let append = entries(1, *index..=*index, 5000);
        wal.make_room(&append).and_then(|()| wal.append(&append)).is_ok()
    };
    (after + 1..).find(|index| !append(index)).unwrap() - 1
}

fn assert_has_entries(recovered: &Recovered, count: u64) {
    let is_intact = |(entry, index): (&LogEntry, u64)| entry.data.iter().all(|byte| *byte == index as u8);
    assert!(recovered.last().index >= Index(count) && recovered.damaged.is_empty(), "{count}");
    assert!(recovered.entries.iter().zip(1..).all(is_intact));
}

#[test]
fn the_room_of_a_log_pays_for_its_appends_and_rotations() {
    let mut rotations = 0;
    for count in [1, 30, 44, 46] {
        let (disk, mut wal) = full_log(count);
        let room = wal.room();
        let last = append_all(&mut wal, count);
        // An append takes two blocks of the room, and pays for those, for the end record and for refused attempts.
        assert!(last - count >= room / BLOCK / 10, "{last} after {count}");
        rotations += segment_names(&disk).unwrap().len() - 1;
        assert_has_entries(&reopen(&disk.inner, OPTIONS), last);
    }
    assert!(rotations > 0);
}

#[test]
fn a_power_loss_at_any_step_keeps_the_appends_that_have_returned() {
    for changes in 0..300 {
        let (disk, mut wal) = full_log(44);
        disk.inner.stop_after(changes);
        let last = append_all(&mut wal, 44);
        disk.inner.crash(&mut Rng::new(changes));
        assert_has_entries(&reopen(&disk.inner, OPTIONS), last);
    }
}

#[test]
fn a_log_opens_and_closes_on_a_full_disk() {
    for changes in 0..8 {
        let (disk, mut wal) = full_log(10);
        disk.free.store(PLENTY, Relaxed);
        disk.inner.stop_after(changes);
        let last = append_all(&mut wal, 10);
        disk.inner.crash(&mut Rng::new(changes));

        disk.free.store(0, Relaxed);
        let (wal, recovered) = Wal::open(disk.clone(), OPTIONS).unwrap();
        assert_has_entries(&recovered, last);
        disk.free.store(0, Relaxed);
        wal.close().unwrap();
    }
}

#[test]
fn a_lent_file_pays_before_the_active_segment() {
    let (disk, mut wal) = full_log(1);
    wal.append(&entries(1, 2..=2, 10)).unwrap();
    let lent = wal.lend_spare().unwrap().expect("the append has shortened the spare");
    let (name, room) = (segment_name(1, Index(1)), wal.room());
    let spare = disk.list().unwrap().into_iter().find(|name| name.ends_with(".spare")).unwrap();
    for index in 3..10 {
        wal.append(&entries(1, index..=index, 10)).unwrap();
    }
    assert_eq!(disk.inner.bytes(&name).unwrap().len() as u64, OPTIONS.segment_bytes);
    wal.return_spare(lent).unwrap();
    assert_eq!(wal.room(), room - 7 * BLOCK + disk.inner.bytes(&spare).unwrap().len() as u64);
}

#[test]
fn a_log_without_room_waits_for_space() {
    let (disk, mut wal) = full_log(1);
    let waits = Arc::new(AtomicU64::new(0));
    wal.set_space_waiter(Operator { free: disk.free.clone(), waits: waits.clone() });
    // The first attempts of so large an append use up all room.
    let large = entries(1, 2..=2, 200 << 10);
    wal.make_room(&large).unwrap();
    wal.append(&large).unwrap();
    assert!(waits.load(Relaxed) > 0);
    assert_has_entries(&reopen(&disk.inner, OPTIONS), 2);
}
