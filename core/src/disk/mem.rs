//! An in-memory [`Disk`] that loses unsynced data in a simulated crash.
//!
//! Reads see every write immediately, as through the page cache. [`MemDisk::crash`] keeps a random subset of
//! the unsynced sectors, length changes and directory changes. Each sector is either old or new, never a
//! mixture. A failed sync keeps the cached data but marks it clean, so the next sync succeeds without writing
//! it, as on ext4, XFS and Btrfs (ATC'20).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Disk, DiskFile, SECTOR};
use crate::rng::Rng;

/// An in-memory directory. Clones refer to the same directory.
#[derive(Clone, Debug, Default)]
pub struct MemDisk(Arc<Mutex<State>>);

/// A file of a [`MemDisk`].
#[derive(Clone, Debug)]
pub struct MemFile {
    disk: MemDisk,
    id: u64,
}

#[derive(Debug, Default)]
struct State {
    names: BTreeMap<String, u64>,
    names_durable: BTreeMap<String, u64>,
    renames: Vec<NameChange>,
    files: BTreeMap<u64, Data>,
    next_id: u64,
    /// The number of changes that still succeed; `None` for no limit.
    changes_left: Option<u64>,
    syncs_to_fail: u64,
    syncs: u64,
    written: u64,
    crashes: u64,
    /// Whether the disk is full, so that writes cannot extend a file.
    full: bool,
}

#[derive(Clone, Debug)]
enum NameChange {
    Create(String, u64),
    Rename(String, String),
    Remove(String),
}

#[derive(Clone, Default)]
struct Data {
    cached: Vec<u8>,
    durable: Vec<u8>,
    dirty: BTreeSet<u64>,
    /// The sectors whose reads fail, until they are written again.
    unreadable: BTreeSet<u64>,
}

impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cached, durable) = (self.cached.len(), self.durable.len());
        write!(f, "{cached} bytes, {durable} on the disk, {} sectors dirty", self.dirty.len())
    }
}

impl NameChange {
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
    /// Counts a change, and fails once the simulated power failure has happened.
    fn change(&mut self) -> io::Result<()> {
        match &mut self.changes_left {
            Some(0) => Err(io::Error::other("simulated power failure")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.renames.push(change);
    }

    fn id(&self, name: &str) -> io::Result<u64> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn data(&mut self, id: u64) -> &mut Data {
        self.files.entry(id).or_default()
    }
}

/// Appends zeros up to a length. Without optimisation, `resize` would write one byte at a time.
fn grow(bytes: &mut Vec<u8>, len: usize) {
    bytes.append(&mut vec![0; len.saturating_sub(bytes.len())]);
}

impl Data {
    fn write(&mut self, offset: u64, bytes: &[u8]) {
        let end = offset as usize + bytes.len();
        grow(&mut self.cached, end);
        self.cached[offset as usize..end].copy_from_slice(bytes);
        let sectors = offset / SECTOR..(end as u64).div_ceil(SECTOR);
        self.unreadable.retain(|sector| !sectors.contains(sector));
        self.dirty.extend(sectors);
    }

    /// Writes one sector through to the disk.
    fn flush(&mut self, sector: u64) {
        let start = (sector * SECTOR) as usize;
        let end = (start + SECTOR as usize).min(self.cached.len());
        if start >= end {
            return;
        }
        grow(&mut self.durable, end);
        self.durable[start..end].copy_from_slice(&self.cached[start..end]);
    }

    fn sync(&mut self) {
        for sector in std::mem::take(&mut self.dirty) {
            self.flush(sector);
        }
        self.durable.resize(self.cached.len(), 0);
    }

    fn crash(&mut self, rng: &mut Rng) {
        // The crash comes at the start, the middle or the end of the write-back.
        let kept_of_eight = [0, 1, 4, 7, 8][rng.below(5) as usize];
        for sector in std::mem::take(&mut self.dirty) {
            if rng.chance(kept_of_eight, 8) {
                self.flush(sector);
            }
        }
        if rng.chance(1, 2) {
            self.durable.resize(self.cached.len(), 0);
        }
        self.cached.clone_from(&self.durable);
    }
}

impl MemDisk {
    /// Creates an empty directory.
    pub fn new() -> Self {
        Self::default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drops a random part of the unsynced data, and lets every operation succeed again.
    pub fn crash(&self, rng: &mut Rng) {
        let mut state = self.state();
        let mut names = std::mem::take(&mut state.names_durable);
        for change in std::mem::take(&mut state.renames) {
            if rng.chance(1, 2) {
                change.apply(&mut names);
            }
        }
        state.names.clone_from(&names);
        let live: BTreeSet<u64> = names.values().copied().collect();
        state.names_durable = names;
        state.files.retain(|id, _| live.contains(id));
        for data in state.files.values_mut() {
            data.crash(rng);
        }
        state.changes_left = None;
        state.crashes += 1;
        state.syncs_to_fail = 0;
    }

    /// Lets `changes` more writes, syncs and directory changes succeed. All later changes fail until the next
    /// [`MemDisk::crash`].
    pub fn stop_after(&self, changes: u64) {
        self.state().changes_left = Some(changes);
    }

    /// Makes the next `syncs` file syncs fail.
    pub fn fail_syncs(&self, syncs: u64) {
        self.state().syncs_to_fail = syncs;
    }

    /// Sets whether the disk is full.
    pub fn set_full(&self, full: bool) {
        self.state().full = full;
    }

    /// Returns the number of bytes that were written to all files.
    pub fn written(&self) -> u64 {
        self.state().written
    }

    /// Returns the number of successful file syncs.
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// Returns a file's contents, including unsynced writes.
    pub fn bytes(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.state();
        state.names.get(name).and_then(|id| state.files.get(id)).map(|data| data.cached.clone())
    }

    /// Corrupts a file by applying `change` to both its cached and its durable contents.
    pub fn damage(&self, name: &str, change: impl Fn(&mut Vec<u8>)) {
        let mut state = self.state();
        if let Some(id) = state.names.get(name).copied() {
            let data = state.data(id);
            change(&mut data.cached);
            change(&mut data.durable);
        }
    }

    /// Makes reads of a file's bytes fail, as a bad sector does.
    pub fn make_unreadable(&self, name: &str, bytes: Range<u64>) {
        let mut state = self.state();
        if let Some(id) = state.names.get(name).copied() {
            state.data(id).unreadable.extend(bytes.start / SECTOR..bytes.end.div_ceil(SECTOR));
        }
    }

    /// Returns an independent copy of the directory.
    pub fn duplicate(&self) -> Self {
        let state = self.state();
        Self(Arc::new(Mutex::new(State {
            names: state.names.clone(),
            names_durable: state.names_durable.clone(),
            renames: state.renames.clone(),
            files: state.files.clone(),
            next_id: state.next_id,
            changes_left: state.changes_left,
            syncs_to_fail: state.syncs_to_fail,
            syncs: state.syncs,
            written: state.written,
            crashes: state.crashes,
            full: state.full,
        })))
    }
}

impl Disk for MemDisk {
    type File = MemFile;

    fn cache_id(&self) -> u64 {
        self.state().crashes + 1
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.state().names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<MemFile> {
        Ok(MemFile { disk: self.clone(), id: self.state().id(name)? })
    }

    fn create(&self, name: &str) -> io::Result<MemFile> {
        let mut state = self.state();
        state.change()?;
        let id = state.next_id;
        state.next_id += 1;
        state.files.insert(id, Data::default());
        state.change_names(NameChange::Create(name.to_owned(), id));
        Ok(MemFile { disk: self.clone(), id })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        state.change()?;
        state.id(from)?;
        state.change_names(NameChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.change()?;
        state.id(name)?;
        state.change_names(NameChange::Remove(name.to_owned()));
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.state();
        state.change()?;
        state.renames.clear();
        state.names_durable = state.names.clone();
        Ok(())
    }
}

impl DiskFile for MemFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.state().data(self.id).cached.len() as u64)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut state = self.disk.state();
        let Data { cached: bytes, unreadable, .. } = &*state.data(self.id);
        let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..)).unwrap_or_default();
        let len = rest.len().min(buf.len());
        if len > 0
            && unreadable.range(offset / SECTOR..(offset + len as u64).div_ceil(SECTOR)).next().is_some()
        {
            return Err(io::Error::other("input/output error"));
        }
        buf[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn write_all_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        if state.full && state.data(self.id).cached.len() < offset as usize + buf.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let allowed = state.change();
        state.written += buf.len() as u64;
        // The write during which the power fails still reaches the cache, so the crash can tear it.
        state.data(self.id).write(offset, buf);
        allowed
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.change()?;
        let cached = &mut state.data(self.id).cached;
        cached.truncate(len as usize);
        grow(cached, len as usize);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.change()?;
        if state.syncs_to_fail > 0 {
            state.syncs_to_fail -= 1;
            state.data(self.id).dirty.clear();
            return Err(io::Error::other("input/output error"));
        }
        state.syncs += 1;
        state.data(self.id).sync();
        Ok(())
    }
}
