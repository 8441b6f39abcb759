//! The substitutes for Linux's calls.
//!
//! With these substitutes, a member keeps no reserve for a full disk, and frees the database's space only by a
//! defragmentation. It recognizes cold reads only by their duration, has no metrics from `/proc`, and may take a slow
//! reader for a stalled one.
//!
//! Invariant: a hint is ignored, and a call whose effect matters to the caller fails with [`ErrorKind::Unsupported`]. No
//! substitute changes the caller's file.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::num::NonZeroU64;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::SocketAddr;
use std::path::PathBuf;

use rustix::fs::{Mode, OFlags};
use rustix::process::Rlimit;

/// The smallest `PIPE_BUF` that POSIX allows, which is that of macOS.
pub const PIPE_BYTES: usize = 512;
/// The `OPEN_MAX` of macOS. Its hard limit is usually unlimited, but it refuses or ignores such a soft limit.
const OPEN_FILES_MAX: u64 = 10_240;

/// Does not allocate space beyond the end of a file.
///
/// # Errors
/// Always.
pub fn allocate_ahead(_file: &File, _len: u64) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Does not free a range of a file.
///
/// # Errors
/// Always.
pub fn punch_hole(_file: &File, _offset: u64, _len: u64) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Does not create a file in memory.
///
/// # Errors
/// Always.
pub fn inherited_file(_content: &[u8]) -> io::Result<PathBuf> {
    Err(ErrorKind::Unsupported.into())
}

/// Does not tell whether a page is cached.
///
/// # Errors
/// Always.
pub fn read_cached(_file: &File, _offset: u64, _buf: &mut [u8]) -> io::Result<usize> {
    Err(ErrorKind::Unsupported.into())
}

/// Leaves the pages to the next sync.
pub fn start_writing(_file: &File, _offset: u64) {}

/// Leaves the cached pages as they are.
pub fn reload_pages(_file: &File, _offset: u64, _len: NonZeroU64) {}

/// Leaves the pages to their next reader.
pub fn load_pages(_file: &File, _offset: u64, _len: NonZeroU64) {}

/// Leaves the timers as they are.
///
/// # Errors
/// Never.
pub fn reduce_timer_slack() -> io::Result<()> {
    Ok(())
}

/// Leaves the socket's send buffer as the only limit.
pub fn limit_unsent(_socket: BorrowedFd<'_>, _bytes_max: u32) {}

/// Refuses the address of a Unix socket that has no file.
///
/// # Errors
/// Always.
pub fn abstract_address(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(ErrorKind::Unsupported.into())
}

/// Locks a name until the result is dropped or the process ends. The lock is an empty file in the temporary directory, of
/// which macOS has one for each user.
///
/// # Errors
/// The lock is held, or the file cannot be opened or locked.
pub fn try_lock_name(name: &str) -> Result<OwnedFd, TryLockError> {
    // The directory may be shared, so a link is not followed. The file is never removed, because two processes could then
    // lock different files.
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = rustix::fs::open(lock_path(name), flags, Mode::RUSR | Mode::WUSR);
    let file = File::from(opened.map_err(|error| TryLockError::Error(error.into()))?);
    file.try_lock()?;
    Ok(file.into())
}

pub(crate) fn lock_path(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("{name}.lock"))
}

/// Returns a value to which a process can raise its soft limit on open files; `None` is unlimited.
pub fn open_files_max(limit: Rlimit) -> Option<u64> {
    let raised = limit.maximum.map_or(OPEN_FILES_MAX, |maximum| maximum.min(OPEN_FILES_MAX));
    limit.current.map(|current| current.max(raised))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_call_changes_a_file_or_pretends_to() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, [7; 8192]).unwrap();
        assert_eq!(allocate_ahead(file.as_file(), 1 << 20).unwrap_err().kind(), ErrorKind::Unsupported);
        assert_eq!(punch_hole(file.as_file(), 0, 4096).unwrap_err().kind(), ErrorKind::Unsupported);
        assert_eq!(read_cached(file.as_file(), 0, &mut [0]).unwrap_err().kind(), ErrorKind::Unsupported);
        start_writing(file.as_file(), 0);
        assert_eq!(std::fs::read(&file).unwrap(), [7; 8192]);
    }

    #[test]
    fn an_abstract_address_is_refused() {
        assert_eq!(abstract_address(b"name").unwrap_err().kind(), ErrorKind::Unsupported);
    }

    #[test]
    fn a_lock_does_not_follow_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let (name, target) =
            (format!("cairn-platform-{}-link", std::process::id()), dir.path().join("target"));
        std::os::unix::fs::symlink(&target, lock_path(&name)).unwrap();
        let locked = try_lock_name(&name);
        std::fs::remove_file(lock_path(&name)).unwrap();
        assert!(matches!(locked, Err(TryLockError::Error(_))) && !target.exists());
    }

    #[test]
    fn the_limit_on_open_files_rises_to_a_bound_and_never_falls() {
        for (current, maximum, expected) in [
            (Some(256), None, Some(OPEN_FILES_MAX)),
            (Some(256), Some(1 << 20), Some(OPEN_FILES_MAX)),
            (Some(256), Some(1024), Some(1024)),
            (Some(65_536), None, Some(65_536)),
            (None, None, None),
        ] {
            assert_eq!(open_files_max(Rlimit { current, maximum }), expected, "{current:?} of {maximum:?}");
        }
    }
}
