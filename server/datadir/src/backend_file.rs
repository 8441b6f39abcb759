//! The database file: positioned reads, writes and syncs for the storage engine.
//!
//! The file takes no lock, because the data directory's lock keeps other members out. A tool that copies a
//! running member holds a shared lock on the file, and the engine then preserves the blocks that the tool reads.
//!
//! Large operations run in small steps, so that they do not delay the WAL. A copy is synced while it is
//! written, and a replaced file is truncated gradually.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_core::backend::tree::TreeOptions;
use cairn_core::disk::DiskFile;
use cairn_core::error::{Fatal, FatalKind};

use crate::data_dir::private_file;
use crate::page_cache::PageCache;
use crate::reserve::quota_as_full;

/// A file's I/O status, shared between the file and the storage thread.
#[derive(Clone, Debug, Default)]
pub struct FileState {
    busy_nanoseconds: Arc<AtomicU64>,
    abandoned: Arc<AtomicBool>,
    replaced: Arc<AtomicBool>,
}

impl FileState {
    /// Returns the total time spent in writes and syncs.
    pub fn busy(&self) -> Duration {
        Duration::from_nanos(self.busy_nanoseconds.load(Ordering::Relaxed))
    }

    /// Makes every further change to the file fail, which aborts a copy in progress.
    pub fn abandon(&self) {
        self.abandoned.store(true, Ordering::Relaxed);
    }

    /// Records that another file has replaced this one, so that its space can be reclaimed after its last
    /// use.
    pub fn replaced(&self) {
        self.replaced.store(true, Ordering::Relaxed);
    }
}

/// A copy is synced after this many bytes. More would delay concurrent WAL writes, and with less, the latency of the
/// syncs would limit the copy's speed.
const AHEAD_BYTES: u64 = 1 << 20;
/// How much of a replaced file is truncated at once. The kernel does not yield the CPU while it drops the
/// cached pages, which takes 5 to 12 ms for 16 MiB.
const SHRINK_BYTES: u64 = 256 << 10;

/// Returns the error of a defragmentation whose copy has failed. A full disk gets its own advice.
pub fn copy_failed(error: Fatal) -> Fatal {
    const NO_SPACE: &str = "no space left on device for a copy of the database: compact the history first; if the \
                            current keys alone are too large, the volume must grow";
    if error.kind == FatalKind::Full { Fatal::new(error.kind, NO_SPACE) } else { error }
}

/// Returns the engine options that a member uses.
pub fn options(fsync: bool) -> TreeOptions {
    TreeOptions { fsync, pause: cairn_platform::background::pause, ..TreeOptions::default() }
}

/// An open database file.
#[derive(Debug)]
pub struct BackendFile {
    file: Arc<File>,
    state: FileState,
    cache: PageCache,
    /// For a copy: the bytes written since the last sync.
    ahead: Option<AtomicU64>,
}

impl BackendFile {
    /// Opens or creates the file, readable by its owner only.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn open(path: &Path) -> io::Result<(Self, FileState)> {
        let state = FileState::default();
        let file = Arc::new(private_file(path)?);
        Ok((Self { file, state: state.clone(), cache: PageCache::default(), ahead: None }, state))
    }

    /// Opens an existing file for reading. While the file is open, a running member does not overwrite the blocks of
    /// its last commit.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn read_only(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        // Without the lock, an overwritten block is still detected by its checksum.
        let _ = file.try_lock_shared();
        Ok(Self {
            file: Arc::new(file),
            state: FileState::default(),
            cache: PageCache::default(),
            ahead: None,
        })
    }

    /// Creates or truncates the file for a copy of a database. The copy is synced as it grows, so that it
    /// does not stall the WAL.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn for_copy(path: &Path) -> io::Result<(Self, FileState)> {
        let (mut file, state) = Self::open(path)?;
        file.file.set_len(0)?;
        file.ahead = Some(AtomicU64::new(0));
        Ok((file, state))
    }

    fn hand_to_disk(&self, len: u64) -> io::Result<()> {
        let Some(ahead) = &self.ahead else { return Ok(()) };
        if ahead.fetch_add(len, Ordering::Relaxed) + len < AHEAD_BYTES {
            return Ok(());
        }
        ahead.store(0, Ordering::Relaxed);
        self.change(File::sync_data)
    }

    fn change(&self, change: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        if self.state.abandoned.load(Ordering::Relaxed) {
            return Err(io::Error::other("the file was abandoned"));
        }
        let started = Instant::now();
        let changed = change(&self.file).map_err(quota_as_full);
        let took = u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.state.busy_nanoseconds.fetch_add(took, Ordering::Relaxed);
        changed
    }
}

impl DiskFile for BackendFile {
    fn len(&self) -> io::Result<u64> {
        Ok(retry_once(|| self.file.metadata())?.len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        cairn_platform::background::pause();
        retry_once(|| self.cache.read(&self.file, offset, buf))
    }

    fn read_cached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<Option<usize>> {
        retry_once(|| self.cache.read_cached(&self.file, offset, buf))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(|file| file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.change(File::sync_data)
    }

    fn write_all_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        cairn_platform::background::pause();
        self.change(|file| file.write_all_at(buf, offset))?;
        self.hand_to_disk(buf.len() as u64)
    }

    fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        cairn_platform::background::pause();
        cairn_platform::punch_hole(&self.file, offset, len)
    }

    fn has_external_reader(&self) -> bool {
        let locked = self.file.try_lock().map(|()| self.file.unlock());
        matches!(locked, Err(std::fs::TryLockError::WouldBlock))
    }
}

impl Drop for BackendFile {
    /// Reclaims the space of a replaced file that has no links left. The link count alone is not enough,
    /// because some network file systems report 0 for every file. Being replaced is not enough either,
    /// because the file may have another link.
    fn drop(&mut self) {
        let replaced = self.state.replaced.load(Ordering::Relaxed);
        if replaced && self.file.metadata().is_ok_and(|meta| meta.nlink() == 0) && !self.has_external_reader()
        {
            let file = self.file.clone();
            // If the thread cannot start, closing the file frees the space in one step.
            let _ = cairn_platform::background::spawn("reclaim", move || shrink(&file));
        }
    }
}

/// Repeats a failed read, because the engine takes every error for damage, and the member then restarts. A network disk
/// can fail one request while it changes its path. A failed write or sync must never be repeated.
fn retry_once<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    read().or_else(|error| {
        tracing::warn!(%error, "cannot read the database; trying again");
        read()
    })
}

/// Truncates a file in steps, and syncs after each step.
fn shrink(file: &File) {
    let mut len = file.metadata().map_or(0, |meta| meta.len());
    while len > 0 {
        len = len.saturating_sub(SHRINK_BYTES);
        if file.set_len(len).and_then(|()| file.sync_all()).is_err() {
            return;
        }
        cairn_platform::background::pause();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replaced_and_unlinked_file_is_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        for (replaced, unlinked) in [(false, false), (true, false), (false, true), (true, true)] {
            let (file, state) = BackendFile::for_copy(&path).unwrap();
            file.write_all_at(0, &vec![7; 3 * SHRINK_BYTES as usize]).unwrap();
            let (len, handle) = (file.len().unwrap(), file.file.clone());
            if replaced {
                state.replaced();
            }
            if unlinked {
                std::fs::remove_file(&path).unwrap();
            }
            drop(file);
            if replaced && unlinked {
                let deadline = Instant::now() + Duration::from_secs(30);
                while handle.metadata().unwrap().len() > 0 {
                    assert!(Instant::now() < deadline, "the file was not truncated");
                    std::thread::yield_now();
                }
            } else {
                // A reclaiming thread would hold another reference.
                assert_eq!((handle.metadata().unwrap().len(), Arc::strong_count(&handle)), (len, 1));
            }
        }
    }

    #[test]
    fn an_external_reader_keeps_its_blocks_and_the_file_stops_growing() {
        use cairn_core::backend::tree::TreeBackend;
        use cairn_core::backend::{Backend as _, Batch, Table};

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let writer = TreeBackend::open(BackendFile::open(&path).unwrap().0, options(false)).unwrap();
        let commit = |byte: u8| {
            let row = |key: u8| (Table::Index, vec![key].into(), Some(vec![byte; 1000].into()));
            writer.commit(&Batch { changes: (0..200).map(row).collect() }).unwrap();
        };
        commit(0);
        let size = writer.size().total;
        let reader = crate::read_only::open_database(&path).unwrap();
        (1..40).for_each(commit);
        let view = reader.view().unwrap();
        for key in 0..200 {
            assert_eq!(view.get(Table::Index, &[key]).unwrap().unwrap(), vec![0; 1000]);
        }
        assert!(writer.size().total < 5 * size);
    }

    #[test]
    fn trimming_frees_only_the_blocks_that_no_view_and_no_head_needs() {
        use cairn_core::backend::tree::TreeBackend;
        use cairn_core::backend::{Backend as _, Batch, Table};

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let open = || TreeBackend::open(BackendFile::open(&path).unwrap().0, options(false)).unwrap();
        let backend = open();
        let commit = |len: usize| {
            let row = |key: u8| (Table::Index, vec![key].into(), Some(vec![7; len].into()));
            backend.commit(&Batch { changes: (0..200).map(row).collect() }).unwrap();
        };
        commit(10_000);
        let view = backend.view().unwrap();
        commit(1);
        backend.trim().unwrap();
        assert!((0..200).all(|key| view.get(Table::Index, &[key]).unwrap().unwrap().len() == 10_000));
        drop(view);
        commit(10_000);
        commit(2);
        backend.trim().unwrap();
        assert!(path.metadata().unwrap().blocks() * 512 < 100_000);

        let trimmed = std::fs::read(&path).unwrap();
        for head in [0..4096, 4096..8192] {
            let mut bytes = trimmed.clone();
            bytes[head].fill(0);
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(open().view().unwrap().get(Table::Index, &[0]).unwrap().unwrap().len(), 2);
        }
    }

    #[test]
    fn an_abandoned_copy_rejects_writes() {
        let dir = tempfile::tempdir().unwrap();
        let (file, state) = BackendFile::for_copy(&dir.path().join("copy")).unwrap();
        file.write_all_at(0, b"x").unwrap();
        state.abandon();
        assert!(file.write_all_at(1, b"x").is_err() && file.sync_data().is_err());
        assert_eq!(file.len().unwrap(), 1);
    }
}
