//! The WAL directory on a real file system.
//!
//! This module maps [`Disk`] directly to system calls: positioned reads and writes, `fdatasync`, and a sync
//! of the directory, without which a crash may undo a rename (PACE, OSDI'16). It retries nothing,
//! and its only interpretation of an error is that an exceeded quota is a full disk.

use std::cell::Cell;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, Instant};

use cairn_core::disk::{Disk, DiskFile};

use crate::data_dir::{FileId, check_in_place, file_id};
use crate::reserve::quota_as_full;

/// An open WAL directory.
#[derive(Debug)]
pub struct FsDisk {
    path: PathBuf,
    /// Kept open, because the directory is synced after each change of a name.
    directory: File,
    id: Option<FileId>,
    writable: bool,
}

/// An open WAL file.
#[derive(Debug)]
pub struct FsFile {
    file: File,
}

thread_local! {
    static SYNC_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Returns the total time that this thread has waited for syncs of WAL files.
pub fn sync_time() -> Duration {
    SYNC_TIME.get()
}

fn timed<T>(sync: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let result = sync();
    SYNC_TIME.set(SYNC_TIME.get() + started.elapsed());
    result
}

impl FsDisk {
    /// Opens the directory at `path`, and creates it with mode 0700 if necessary. Its parent must exist.
    ///
    /// # Errors
    /// The directory cannot be created or opened.
    pub fn open(path: &Path) -> io::Result<Self> {
        match DirBuilder::new().mode(0o700).create(path) {
            Ok(()) => {
                if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
                    File::open(parent)?.sync_all()?;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        Ok(Self { writable: true, ..Self::read_only(path)? })
    }

    /// Opens an existing directory whose files are only read.
    ///
    /// # Errors
    /// The directory cannot be opened.
    pub fn read_only(path: &Path) -> io::Result<Self> {
        let directory = File::open(path)?;
        Ok(Self { path: path.to_owned(), directory, id: file_id(path), writable: false })
    }

    /// Returns a file's path, unless a volume was mounted over the directory.
    fn path_of(&self, name: &str) -> io::Result<PathBuf> {
        check_in_place(&self.path, self.id)?;
        Ok(self.path.join(name))
    }
}

impl Disk for FsDisk {
    type File = FsFile;

    /// The page cache lasts as long as the kernel's boot ID. Without that ID, each process counts as a new boot.
    fn cache_id(&self) -> u64 {
        static ID: LazyLock<u64> = LazyLock::new(|| {
            let boot =
                fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().replace('-', "");
            let id = boot.get(..16).and_then(|digits| u64::from_str_radix(digits, 16).ok());
            id.unwrap_or_else(|| RandomState::new().hash_one(0)) | 1
        });
        *ID
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            // WAL file names are ASCII, so a name that is not UTF-8 belongs to another file.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<FsFile> {
        OpenOptions::new()
            .read(true)
            .write(self.writable)
            .open(self.path_of(name)?)
            .map(|file| FsFile { file })
    }

    fn create(&self, name: &str) -> io::Result<FsFile> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(0o600);
        options.open(self.path_of(name)?).map(|file| FsFile { file }).map_err(quota_as_full)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path_of(from)?, self.path.join(to)).map_err(quota_as_full)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path_of(name)?).map_err(quota_as_full)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.directory.sync_all()
    }

    /// Uses a thread for each further file, so that a slow disk's latency counts once.
    fn sync_together(&self, files: &[&FsFile]) -> io::Result<()> {
        let [first, others @ ..] = files else { return Ok(()) };
        if others.is_empty() {
            return first.sync_data();
        }
        thread::scope(|scope| {
            let sync = thread::Builder::new().name("log-sync".to_owned());
            let sync = sync.spawn_scoped(scope, || first.sync_data());
            self.sync_together(others)?;
            match sync {
                Ok(sync) => timed(|| sync.join()).expect("a sync does not panic"),
                Err(_) => first.sync_data(),
            }
        })
    }
}

impl DiskFile for FsFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn write_all_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.file.write_all_at(buf, offset).map_err(quota_as_full)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len).map_err(quota_as_full)
    }

    fn sync_data(&self) -> io::Result<()> {
        timed(|| self.file.sync_data()).map_err(quota_as_full)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use cairn_core::types::{Index, MemberId, Term};
    use cairn_core::wal::{Append, HardState, LogEntry, Metadata, Wal, WalOptions};

    use super::*;

    fn append(index: u64) -> Append {
        let entry = LogEntry {
            term: Term(1),
            index: Index(index),
            data: vec![index as u8; 1000].into(),
            ..LogEntry::default()
        };
        let hard_state = HardState { term: Term(1), vote: MemberId(2), commit: Index(index - 1) };
        Append { entries: vec![entry], hard_state: Some(hard_state), ..Append::default() }
    }

    #[test]
    fn a_log_on_files_is_written_recycled_and_read_back() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("wal");
        let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() };
        let metadata = Metadata { cluster_id: 3, member_id: MemberId(4) };
        let mut wal = Wal::create(FsDisk::open(&path).unwrap(), metadata, &append(1), options).unwrap();
        for index in 2..=200 {
            wal.append(&append(index)).unwrap();
            if index == 100 {
                while wal.prepare_next().unwrap() {}
                wal.release(Index(99)).unwrap();
            }
        }
        wal.seal().unwrap();
        drop(wal);

        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path), 0o700);
        let files: Vec<PathBuf> = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert!(files.len() >= 3 && files.iter().all(|file| mode(file) == 0o600), "{files:?}");

        let (mut wal, recovered) = Wal::open(FsDisk::open(&path).unwrap(), options).unwrap();
        assert_eq!(recovered.metadata, metadata);
        assert_eq!(recovered.hard_state, HardState { term: Term(1), vote: MemberId(2), commit: Index(199) });
        assert!((1..=99).contains(&recovered.log_start.index.0));
        let expected = (recovered.log_start.index.0 + 1..=200).map(|index| append(index).entries.remove(0));
        assert!(recovered.entries.into_iter().eq(expected));
        wal.append(&append(201)).unwrap();
    }
}
