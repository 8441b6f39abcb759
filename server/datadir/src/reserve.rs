//! Disk space that a member holds back, so that it can still flush, compact and defragment on a full disk.
//!
//! The space is allocated beyond the end of the empty file `db.reserve`. The file therefore holds no data, and a copy of
//! the directory leaves the space out. A file system that cannot allocate space ahead has no reserve.
//!
//! Invariant: the reserve grows only while half of its full size stays free for the host's other programs. That free
//! space counts towards the reserve, so the member stops storing data before it would use that space itself.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use cairn_core::error::{Fatal, FatalKind};
use rustix::fs::statvfs;

use crate::data_dir::{DataDir, private_file};

/// The reserve is this part of the volume, up to [`BYTES_MAX`].
const VOLUME_PARTS: u64 = 8;
const BYTES_MAX: u64 = 128 << 20;
/// While [`PLENTY_BYTES`] are free, the reserve stays this small.
const IDLE_BYTES_MAX: u64 = 16 << 20;
const PLENTY_BYTES: u64 = 1 << 30;
/// This much stays free when the reserve takes back what it has lent. Some file systems need space to overwrite data.
const SLACK_BYTES: u64 = 1 << 20;
/// The reserve has room for this many flushes.
const FLUSHES: u64 = 8;
/// The interval at which a start without space tries again.
const START_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the size of the reserve on a nearly full volume.
pub(crate) fn bytes_max(volume_bytes: u64) -> u64 {
    (volume_bytes / VOLUME_PARTS).min(BYTES_MAX)
}

/// Runs `open`, which opens the files of a restarting member. If the disk is full, it gets the reserve, and then waits for space.
///
/// # Errors
/// Any other error of `open`.
pub fn open_with_space<T>(dir: &DataDir, open: impl Fn() -> Result<T, Fatal>) -> Result<T, Fatal> {
    let mut is_reported = false;
    loop {
        let error = match open() {
            Err(error) if error.kind == FatalKind::Full => error.message,
            result => return result,
        };
        if Reserve::new(dir).release() {
            continue;
        }
        if !std::mem::replace(&mut is_reported, true) {
            let advice = "remove other files, or the volume must grow";
            tracing::error!(error, advice, "no space left on device; the start waits for space");
        }
        thread::sleep(START_RETRY_INTERVAL);
    }
}

/// The reserve on the volume of a member's database.
#[derive(Debug)]
pub struct Reserve {
    path: PathBuf,
    dir: DataDir,
    /// The size of the volume; 0 if it is unknown.
    volume_bytes: u64,
    /// The system call, which a test replaces.
    allocate_ahead: fn(&File, u64) -> io::Result<()>,
    /// False once the file system has refused to allocate space ahead.
    is_supported: bool,
    /// The space that the reserve held after its last refill, and may take back after a release.
    claimed_bytes: u64,
}

impl Reserve {
    /// Describes the reserve of a directory, without allocating anything.
    pub fn new(dir: &DataDir) -> Self {
        let volume = statvfs(dir.snap()).map(|volume| volume.f_blocks.saturating_mul(volume.f_frsize));
        Self::for_volume(dir, volume.unwrap_or(0))
    }

    /// Like [`Reserve::new`], for a volume of the given size.
    pub fn for_volume(dir: &DataDir, volume_bytes: u64) -> Self {
        let path = Self::path(dir);
        let allocate_ahead = cairn_platform::allocate_ahead;
        Self { path, dir: dir.clone(), volume_bytes, allocate_ahead, is_supported: true, claimed_bytes: 0 }
    }

    pub(crate) fn path(dir: &DataDir) -> PathBuf {
        dir.backend_with_suffix("reserve")
    }

    /// Returns the size of a flush that is small enough for the volume. The reserve must have room for the changes
    /// that are not flushed when the disk becomes full.
    pub fn flush_bytes_max(&self) -> u64 {
        if self.volume_bytes == 0 { u64::MAX } else { self.volume_bytes / VOLUME_PARTS / FLUSHES }
    }

    /// Returns the space that this process can use besides the reserve; `u64::MAX` if the volume does not report it.
    pub fn free_bytes(&self) -> u64 {
        let Ok(volume) = statvfs(self.dir.snap()) else { return u64::MAX };
        let blocks = if rustix::process::geteuid().is_root() { volume.f_bfree } else { volume.f_bavail };
        if volume.f_blocks == 0 { u64::MAX } else { blocks.saturating_mul(volume.f_frsize) }
    }

    /// Returns the space that the reserve holds. Another thread may have released it.
    pub fn held_bytes(&self) -> u64 {
        self.path.metadata().map_or(0, |file| file.blocks() * 512)
    }

    /// Returns the free space and the reserve together.
    pub fn usable_bytes(&self) -> u64 {
        self.free_bytes().saturating_add(self.held_bytes())
    }

    /// Allocates as much of the reserve as the volume can spare, and returns whether the reserve is complete.
    pub fn refill(&mut self) -> bool {
        self.refill_from(self.free_bytes())
    }

    /// Records that the released space is used up. Space that becomes free later is not the reserve's to take back.
    pub fn record_used_up(&mut self) {
        self.claimed_bytes = 0;
    }

    fn refill_from(&mut self, free: u64) -> bool {
        let mut held = self.held_bytes();
        let wanted =
            bytes_max(self.volume_bytes).min(if free < PLENTY_BYTES { u64::MAX } else { IDLE_BYTES_MAX });
        let available = held.saturating_add(free.saturating_sub(SLACK_BYTES));
        let spare = available.saturating_sub(wanted / 2);
        let len = spare.max(self.claimed_bytes).min(available).min(wanted);
        if len > held && self.is_supported {
            match self.allocate(len).map_err(quota_as_full) {
                Ok(()) => held = len,
                Err(error) if error.kind() == ErrorKind::StorageFull => {}
                Err(error) => {
                    tracing::warn!(path = %self.path.display(), %error, "cannot reserve space for a full disk");
                    self.is_supported = false;
                }
            }
        }
        self.claimed_bytes = held;
        // Only a failed allocation shows that a quota of the file system is exceeded.
        held >= len && available >= wanted || !self.is_supported
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.dir.check_in_place().map_err(|fatal| io::Error::other(fatal.message))?;
        (self.allocate_ahead)(&private_file(&self.path)?, len)
    }

    /// Returns the reserve to the file system. Returns false if nothing was reserved.
    pub fn release(&self) -> bool {
        if self.dir.check_in_place().is_err() {
            return false;
        }
        // Some file systems free the blocks of a removed file only later.
        let _ = File::options().write(true).truncate(true).open(&self.path);
        fs::remove_file(&self.path).is_ok()
    }
}

/// Reports an exceeded file system quota (EDQUOT) as a full disk, so that no caller has to know both errors.
pub(crate) fn quota_as_full(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::QuotaExceeded {
        io::Error::new(ErrorKind::StorageFull, error)
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_an_empty_file_that_outlives_the_process() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        drop(dir.open().unwrap());
        assert!(Reserve::for_volume(&dir, 8 << 20).refill());
        let reserve = Reserve::for_volume(&dir, 8 << 20);
        assert!(reserve.held_bytes() >= 1 << 20 && reserve.path.metadata().unwrap().len() == 0);
        assert!(reserve.release() && !reserve.release());
    }

    #[test]
    fn the_reserve_leaves_the_last_free_space_to_the_host() {
        const MIB: u64 = 1 << 20;
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        drop(dir.open().unwrap());
        let refill =
            |reserve: &mut Reserve, free| (reserve.refill_from(free * MIB), reserve.held_bytes() / MIB);
        let reserve = &mut Reserve::for_volume(&dir, 64 * MIB);
        assert_eq!(refill(reserve, 5), (false, 0));
        assert_eq!(refill(reserve, 7), (false, 2));
        assert_eq!(refill(reserve, 5), (false, 2));
        assert_eq!(refill(reserve, 7), (true, 4), "the free space completes the reserve");
        assert_eq!(refill(reserve, 20), (true, 8));
        assert_eq!(refill(reserve, 0), (true, 8));

        reserve.release();
        assert_eq!(refill(reserve, 7), (false, 6), "the reserve takes back what a flush has left of it");
        reserve.release();
        reserve.record_used_up();
        assert_eq!(refill(reserve, 5), (false, 0));
    }

    #[test]
    fn a_system_that_cannot_allocate_ahead_needs_no_reserve() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        drop(dir.open().unwrap());
        let mut reserve = Reserve::for_volume(&dir, 8 << 20);
        reserve.allocate_ahead = cairn_platform::fallback::allocate_ahead;
        assert!(reserve.refill_from(4 << 20) && reserve.refill_from(0), "the member accepts writes");
        assert_eq!(reserve.held_bytes(), 0);
    }

    #[test]
    fn a_volume_that_cannot_be_queried_counts_as_unlimited() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        drop(dir.open().unwrap());
        let mut reserve = Reserve::for_volume(&dir, 8 << 20);
        assert!(reserve.refill() && reserve.held_bytes() > 0);
        reserve.dir = DataDir::new(root.path().join("missing").to_str().unwrap(), None);
        assert_eq!(reserve.usable_bytes(), u64::MAX);
    }

    #[test]
    fn an_exceeded_quota_is_a_full_disk() {
        let error = quota_as_full(rustix::io::Errno::DQUOT.into());
        assert!(error.kind() == ErrorKind::StorageFull && error.to_string().contains("quota"), "{error}");
    }
}
