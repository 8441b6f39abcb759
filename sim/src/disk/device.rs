//! A member's disk, with one directory for the log and one for the database.
//!
//! Reads see every write at once, as they do through the page cache. A power loss discards any subset of the
//! unsynced state: sectors, file lengths and directory entries. A file handle belongs to the process that
//! opened it, and fails after that process has ended.
//!
//! **Invariant:** synced data survives every power loss, unless a fault damages it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_core::disk::SECTOR;
use cairn_core::rng::Rng;
use cairn_core::wal::END_FILE;

use super::bytes::FileBytes;
use super::end_record::{Batch, Record};
use crate::coverage::{Coverage, Point};

/// A subdirectory of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Directory {
    /// Contains the log's segments.
    Wal,
    /// Contains the database.
    Snap,
}

/// A simulated disk. Clones refer to the same disk.
#[derive(Clone, Debug)]
pub struct SimDisk(Arc<Mutex<State>>);

/// A unit of the page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Page {
    /// A row, by its table and the checksum of its key.
    Row(u8, u32),
    /// A read of a file, by its ID and the offset.
    Bytes(u64, u64),
}

#[derive(Clone, Debug, Default)]
struct Names {
    now: BTreeMap<String, u64>,
    durable: BTreeMap<String, u64>,
    changes: Vec<Change>,
}

#[derive(Clone, Debug)]
enum Change {
    Create(String, u64),
    Rename(String, String),
    Remove(String),
}

#[derive(Clone, Debug)]
pub(super) struct State {
    directories: [Names; 2],
    pub(super) files: BTreeMap<u64, FileBytes>,
    next_id: u64,
    generation: u64,
    power_losses: u64,
    /// Whether the log is damaged, so that a power loss must not take the end record as well.
    pub(super) keeps_end_record: bool,
    pub(super) record: Record,
    /// The log's last synced batch, that batch at the last sync of the end record, and the writes since the last sync.
    pub(super) last_batch: Batch,
    pub(super) recorded_batch: Batch,
    unsynced: Option<Batch>,
    pub(super) rng: Rng,
    /// The number of modifications that succeed before the process dies, or `None` for no limit.
    changes_left: Option<u64>,
    syncs_to_fail: u64,
    reads_to_misdirect: u64,
    /// The percentage of reads that miss the page cache.
    misses: u64,
    /// The pages that have been read, while the cache evicts nothing.
    kept: Option<BTreeSet<Page>>,
    capacity: Option<u64>,
    /// The size of the unit that a power loss may garble.
    garble: Option<u64>,
    /// The kinds of errors that the current process has received.
    pub(super) errors: Errors,
    pub(super) coverage: Coverage,
}

/// The kinds of errors that the disk has returned to a process. They justify its exit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Errors {
    /// A sync or a read failed, or a read returned data from the wrong offset.
    pub io: bool,
    /// The disk was full.
    pub full: bool,
}

impl Change {
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            Self::Create(name, id) => {
                names.insert(name.clone(), *id);
            }
            Self::Rename(from, to) => {
                if let Some(id) = names.remove(from) {
                    names.insert(to.clone(), id);
                }
            }
            Self::Remove(name) => {
                names.remove(name);
            }
        }
    }
}

impl State {
    fn names(&mut self, directory: Directory) -> &mut Names {
        &mut self.directories[directory as usize]
    }

    pub(super) fn id(&self, directory: Directory, name: &str) -> io::Result<u64> {
        self.directories[directory as usize]
            .now
            .get(name)
            .copied()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn list(&self, directory: Directory) -> Vec<String> {
        self.directories[directory as usize].now.keys().cloned().collect()
    }

    fn record_read(&mut self, page: Page) {
        if let Some(kept) = self.kept.as_mut().filter(|_| self.misses > 0) {
            kept.insert(page);
        }
    }

    /// Returns a file's name, if it is a segment of the log.
    fn segment(&self, id: u64) -> Option<String> {
        let mut names = self.directories[Directory::Wal as usize].now.iter();
        names.find(|(name, file)| **file == id && name.ends_with(".wal")).map(|(name, _)| name.clone())
    }

    fn file(&mut self, id: u64) -> &mut FileBytes {
        self.files.entry(id).or_default()
    }

    fn change_name(&mut self, directory: Directory, change: Change) {
        let names = self.names(directory);
        change.apply(&mut names.now);
        names.changes.push(change);
    }

    /// Renames or removes a file durably, as damage does.
    pub(super) fn damage_name(&mut self, directory: Directory, from: &str, to: Option<&str>) {
        let names = self.names(directory);
        let change = match to {
            Some(to) => Change::Rename(from.to_owned(), to.to_owned()),
            None => Change::Remove(from.to_owned()),
        };
        change.apply(&mut names.now);
        change.apply(&mut names.durable);
    }

    fn check_alive(&self, generation: u64) -> io::Result<()> {
        if generation == self.generation { Ok(()) } else { Err(io::Error::other("the process has ended")) }
    }

    /// Counts a modification. Fails if the process has died.
    fn change(&mut self, generation: u64) -> io::Result<()> {
        self.check_alive(generation)?;
        match &mut self.changes_left {
            Some(0) => Err(io::Error::other("the process has ended")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Returns the total size of the files that have a name. Unlinked files are not counted.
    fn used(&self) -> u64 {
        let named = self.directories.iter().flat_map(|names| names.now.values());
        named.filter_map(|id| self.files.get(id)).map(FileBytes::len).sum()
    }

    fn reserve_space(&mut self, growth: u64) -> io::Result<()> {
        let Some(capacity) = self.capacity.filter(|_| growth > 0) else { return Ok(()) };
        if self.used() + growth > capacity {
            self.errors.full = true;
            self.coverage.hit(Point::DiskFull);
            return Err(io::Error::new(io::ErrorKind::StorageFull, "no space left on device"));
        }
        Ok(())
    }
}

impl SimDisk {
    /// Returns an empty disk that draws its faults from `rng`.
    pub fn new(rng: Rng) -> Self {
        Self(Arc::new(Mutex::new(State {
            directories: Default::default(),
            files: BTreeMap::new(),
            next_id: 0,
            generation: 0,
            rng,
            changes_left: None,
            syncs_to_fail: 0,
            reads_to_misdirect: 0,
            misses: 0,
            kept: None,
            capacity: None,
            garble: None,
            power_losses: 0,
            keeps_end_record: false,
            record: Record::Exact,
            last_batch: Batch::default(),
            recorded_batch: Batch::default(),
            unsynced: None,
            errors: Errors::default(),
            coverage: Coverage::default(),
        })))
    }

    pub(crate) fn set_cache_misses(&self, percent: u64) {
        self.state().misses = percent;
    }

    /// Keeps the pages that are read from now on in the cache, until [`SimDisk::evict_pages`].
    pub(crate) fn keep_pages(&self) {
        self.state().kept.get_or_insert_default();
    }

    pub(crate) fn evict_pages(&self) {
        self.state().kept = None;
    }

    /// Draws whether a read finds its page in memory. Even a page that was just read may be gone, unless it is kept.
    pub(super) fn is_cached(&self, page: Page) -> bool {
        let State { misses, kept, rng, .. } = &mut *self.state();
        *misses == 0 || kept.as_ref().is_some_and(|kept| kept.contains(&page)) || !rng.chance(*misses, 100)
    }

    pub(super) fn record_read(&self, page: Page) {
        self.state().record_read(page);
    }

    pub(crate) fn replace_rng(&self, rng: Rng) {
        self.state().rng = rng;
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a process, and returns the generation that its file handles must carry.
    pub fn start_process(&self) -> u64 {
        let mut state = self.state();
        state.generation += 1;
        state.changes_left = None;
        state.errors = Errors::default();
        state.generation
    }

    /// Ends the current process, which invalidates its file handles.
    pub fn end_process(&self) {
        let mut state = self.state();
        state.generation += 1;
        state.changes_left = None;
        state.reads_to_misdirect = 0;
        state.syncs_to_fail = 0;
        state.unsynced = None;
        let State { directories, files, .. } = &mut *state;
        let named = |id: &u64| {
            directories.iter().any(|names| {
                let later =
                    names.changes.iter().any(|change| matches!(change, Change::Create(_, new) if new == id));
                later || names.now.values().chain(names.durable.values()).any(|there| there == id)
            })
        };
        files.retain(|id, _| named(id));
    }

    /// Kills the process after this many more writes, syncs and directory changes. `None` cancels that.
    pub fn kill_after(&self, changes: Option<u64>) {
        self.state().changes_left = changes;
    }

    /// Returns whether the process has reached the limit of [`SimDisk::kill_after`].
    pub fn is_dead(&self) -> bool {
        self.state().changes_left == Some(0)
    }

    /// Discards a random subset of the unsynced state.
    pub fn power_off(&self) {
        let mut state = self.state();
        state.power_losses += 1;
        let record_id = state.id(Directory::Wal, END_FILE).ok();
        let kept = record_id.filter(|_| state.keeps_end_record);
        if let Some(record) = kept.and_then(|id| state.files.get_mut(&id)) {
            record.persist();
        }
        let (written, mut is_garbled) = (state.record_bytes(), false);
        let State { directories, files, rng, garble, coverage, .. } = &mut *state;
        for names in &mut *directories {
            let mut durable = std::mem::take(&mut names.durable);
            for change in std::mem::take(&mut names.changes) {
                if rng.chance(1, 2) {
                    change.apply(&mut durable);
                } else {
                    coverage.hit(Point::NameLost);
                }
            }
            names.now.clone_from(&durable);
            names.durable = durable;
        }
        let live: BTreeSet<u64> = directories.iter().flat_map(|names| names.now.values().copied()).collect();
        files.retain(|id, _| live.contains(id));
        for (id, file) in files {
            let (lost, garbled) = file.power_off(rng, *garble);
            coverage.add(Point::WriteNotSynced, lost);
            coverage.add(Point::SectorGarbled, garbled);
            is_garbled |= garbled > 0 && Some(*id) == record_id;
        }
        let record = Record::after_power_loss(written, state.record_bytes().filter(|_| !is_garbled));
        state.record = state.record.max(record);
    }

    /// Returns the number of power losses so far.
    pub fn power_losses(&self) -> u64 {
        self.state().power_losses
    }

    /// Lets a power loss garble the whole physical sector, of `sector_bytes`, that is being written.
    pub fn allow_garbling(&self, sector_bytes: Option<u64>) {
        self.state().garble = sector_bytes;
    }

    /// Makes the next `syncs` file syncs fail.
    pub fn fail_syncs(&self, syncs: u64) {
        self.state().syncs_to_fail = syncs;
    }

    /// Makes the next `reads` reads of the database return data from a wrong offset.
    pub fn misdirect_reads(&self, reads: u64) {
        self.state().reads_to_misdirect = reads;
    }

    /// Cancels pending sync failures, misdirected reads and a pending kill.
    pub fn clear_faults(&self) {
        let mut state = self.state();
        state.syncs_to_fail = 0;
        state.reads_to_misdirect = 0;
        state.changes_left = None;
    }

    /// Advances the disk's random generator by one step.
    pub fn advance_rng(&self) {
        self.state().rng.next_u64();
    }

    /// Limits the free space to `bytes`. `None` removes the limit.
    pub fn limit_free_space(&self, bytes: Option<u64>) {
        let mut state = self.state();
        state.capacity = bytes.map(|bytes| state.used() + bytes);
    }

    /// Returns the kinds of errors that the current process has received.
    pub fn errors(&self) -> Errors {
        self.state().errors
    }

    /// Returns the coverage points that this disk has reached.
    pub fn coverage(&self) -> Coverage {
        self.state().coverage.clone()
    }

    /// Returns the names of the files in a directory.
    pub fn list(&self, directory: Directory) -> Vec<String> {
        self.state().list(directory)
    }

    /// Returns a file's contents as a read would see them.
    pub fn bytes(&self, directory: Directory, name: &str) -> Option<Vec<u8>> {
        let state = self.state();
        let id = state.id(directory, name).ok()?;
        state.files.get(&id).map(FileBytes::cached)
    }

    /// Returns an independent copy of the disk.
    pub fn duplicate(&self) -> Self {
        Self(Arc::new(Mutex::new(self.state().clone())))
    }

    /// Opens a file for the process of `generation`.
    pub(super) fn open(&self, directory: Directory, name: &str, generation: u64) -> io::Result<Handle> {
        let state = self.state();
        state.check_alive(generation)?;
        let id = state.id(directory, name)?;
        drop(state);
        Ok(Handle { disk: self.clone(), directory, id, generation })
    }

    /// Creates a file, or empties an existing one.
    pub(super) fn create(&self, directory: Directory, name: &str, generation: u64) -> io::Result<Handle> {
        let mut state = self.state();
        state.change(generation)?;
        let id = state.next_id;
        state.next_id += 1;
        state.files.insert(id, FileBytes::default());
        state.change_name(directory, Change::Create(name.to_owned(), id));
        drop(state);
        Ok(Handle { disk: self.clone(), directory, id, generation })
    }

    pub(super) fn rename(
        &self,
        directory: Directory,
        from: &str,
        to: &str,
        generation: u64,
    ) -> io::Result<()> {
        let mut state = self.state();
        state.change(generation)?;
        state.id(directory, from)?;
        state.change_name(directory, Change::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    pub(super) fn remove(&self, directory: Directory, name: &str, generation: u64) -> io::Result<()> {
        let mut state = self.state();
        state.change(generation)?;
        state.id(directory, name)?;
        state.change_name(directory, Change::Remove(name.to_owned()));
        Ok(())
    }

    pub(super) fn sync_directory(&self, directory: Directory, generation: u64) -> io::Result<()> {
        let mut state = self.state();
        state.change(generation)?;
        let names = state.names(directory);
        names.changes.clear();
        names.durable.clone_from(&names.now);
        Ok(())
    }
}

/// An open file of one process.
#[derive(Clone, Debug)]
pub(super) struct Handle {
    disk: SimDisk,
    directory: Directory,
    id: u64,
    generation: u64,
}

impl Handle {
    pub(super) fn len(&self) -> io::Result<u64> {
        let mut state = self.disk.state();
        state.check_alive(self.generation)?;
        Ok(state.file(self.id).len())
    }

    pub(super) fn is_cached(&self, offset: u64) -> bool {
        self.disk.is_cached(Page::Bytes(self.id, offset))
    }

    /// Reads up to the end of the file, and returns the number of bytes.
    pub(super) fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        let mut state = self.disk.state();
        state.check_alive(self.generation)?;
        state.record_read(Page::Bytes(self.id, offset));
        let mut from = offset;
        // Log reads are never misdirected: the log is read once at startup, and wrong data would look like
        // its end.
        if self.directory == Directory::Snap && state.reads_to_misdirect > 0 && out.len() as u64 >= SECTOR {
            let State { files, rng, .. } = &mut *state;
            let places =
                files.get(&self.id).map_or(0, |file| file.len().saturating_sub(out.len() as u64)) / SECTOR;
            let place = rng.below(places + 1) * SECTOR;
            let file = state.file(self.id);
            let mut elsewhere = vec![0; out.len()];
            let here = file.read(offset, out)?;
            if file.read(place, &mut elsewhere)? == here && elsewhere != out {
                from = place;
                state.reads_to_misdirect -= 1;
                state.errors.io = true;
                state.coverage.hit(Point::ReadMisdirected);
            }
        }
        let read = state.file(self.id).read(from, out);
        if read.is_err() {
            state.errors.io = true;
            state.coverage.hit(Point::ReadFailed);
        }
        read
    }

    pub(super) fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        state.check_alive(self.generation)?;
        let growth = state.file(self.id).growth(offset, data.len());
        state.reserve_space(growth)?;
        let allowed = state.change(self.generation);
        // The write during which the process dies still reaches the page cache.
        state.file(self.id).write(offset, data);
        if let Some(segment) = state.segment(self.id) {
            let batch = state.unsynced.get_or_insert(Batch { segment, bytes: offset..offset });
            batch.bytes.end = batch.bytes.end.max(offset + data.len() as u64);
        }
        allowed
    }

    pub(super) fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.change(self.generation)?;
        let growth = len.saturating_sub(state.file(self.id).len());
        state.reserve_space(growth)?;
        state.file(self.id).set_len(len);
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.change(self.generation)?;
        if state.syncs_to_fail > 0 {
            state.syncs_to_fail -= 1;
            state.errors.io = true;
            state.coverage.hit(Point::SyncFailed);
            state.file(self.id).fail_sync();
            return Err(io::Error::other("input/output error: the sync failed"));
        }
        state.file(self.id).sync();
        if state.id(Directory::Wal, END_FILE).is_ok_and(|id| id == self.id) {
            state.recorded_batch = state.last_batch.clone();
        } else if state.segment(self.id).is_some()
            && let Some(batch) = state.unsynced.take()
        {
            state.last_batch = batch;
        }
        Ok(())
    }
}
