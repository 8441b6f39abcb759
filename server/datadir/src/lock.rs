//! Advisory locks on files and directories, which distinguish a lock that is held from a lock that fails.
//!
//! NFS emulates `flock` on a file with a byte-range lock, so an exclusive lock needs a descriptor that is open for
//! writing, and a shared lock needs one that is open for reading. It keeps a directory's lock on the local host.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use cairn_core::error::Fatal;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

/// The kind of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Keeps writers out.
    Shared,
    /// Keeps all other processes out.
    Exclusive,
}

/// Locks an existing file or directory until the result is dropped. Returns `None` if another process holds the lock.
///
/// # Errors
/// The path cannot be opened, or its file system refuses the lock.
pub(crate) fn try_lock(path: &Path, access: Access) -> Result<Option<File>, Fatal> {
    // A directory or a read-only file cannot be opened for writing. A local file system locks it nevertheless.
    let file = OpenOptions::new().read(true).write(access == Access::Exclusive).open(path);
    let file = file
        .or_else(|_| File::open(path))
        .map_err(|error| Fatal::io(format!("cannot open {}", path.display()), &error))?;
    let locked = match access {
        Access::Shared => file.try_lock_shared(),
        Access::Exclusive => file.try_lock(),
    };
    match locked {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(Fatal::io(format!("cannot lock {}", path.display()), &error)),
    }
}

/// Locks the database of a stopped etcd. A running etcd holds the same lock.
///
/// # Errors
/// The lock is held or fails.
pub(crate) fn lock_database(path: &Path) -> Result<File, Fatal> {
    try_lock(path, Access::Exclusive)?
        .ok_or_else(|| Fatal::other(format!("{} is in use by another process", path.display())))
}

/// Locks directories themselves, which adds no file to them. A directory that is missing or cannot be locked is
/// skipped, and two names of one directory take one lock.
///
/// # Errors
/// The first directory that another process has locked.
pub(crate) fn lock_directories<'a>(paths: &[&'a Path], access: Access) -> Result<Vec<File>, &'a Path> {
    let (mut seen, mut locks) = (BTreeSet::new(), Vec::new());
    for path in paths {
        if path.metadata().is_ok_and(|found| seen.insert((found.dev(), found.ino())))
            && let Ok(locked) = try_lock(path, access)
        {
            locks.push(locked.ok_or(*path)?);
        }
    }
    Ok(locks)
}

/// Returns whether a process holds an exclusive lock on the path.
pub(crate) fn is_held(path: &Path) -> bool {
    matches!(try_lock(path, Access::Shared), Ok(None))
}

/// Returns whether a process holds a byte-range lock on the file, as etcd does on the segments of its WAL.
pub(crate) fn is_range_held(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| {
        matches!(fcntl_lock(&file, FlockOperation::NonBlockingLockShared), Err(Errno::AGAIN | Errno::ACCESS))
    })
}

#[cfg(test)]
mod tests {
    use rustix::fs::{OFlags, fcntl_getfl};

    use super::*;

    #[test]
    fn a_lock_has_the_descriptor_that_nfs_needs_and_a_failure_is_not_a_holder() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("db");
        assert!(lock_database(&path).unwrap_err().message.contains("cannot open") && !is_held(&path));
        File::create(&path).unwrap();
        let reader = try_lock(&path, Access::Shared).unwrap().unwrap();
        assert!(!is_held(&path), "the probe must be a shared lock");
        drop(reader);
        let locked = lock_database(&path).unwrap();
        assert!(fcntl_getfl(&locked).unwrap().contains(OFlags::RDWR));
        assert!(lock_database(&path).unwrap_err().message.contains("in use") && is_held(&path));
    }
}
