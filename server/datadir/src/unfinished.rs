//! A file that gets its name only when it is complete.
//!
//! Invariant: jobs that write the same file never share a temporary name, so each job can publish only its own bytes.
//! That does not depend on locks, which some network file systems lack. A lock only tells the file of a running job from
//! the leftover of a killed job, which the next job deletes.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use crate::data_dir::sync_parent;

/// The number of hexadecimal digits in `NAME.DIGITS.part`.
const DIGITS: usize = 8;

/// A temporary file beside its target, which only its owner can read. Dropping it before [`Unfinished::finish`] deletes it.
#[derive(Debug)]
pub struct Unfinished {
    file: File,
    path: PathBuf,
    target: PathBuf,
}

impl Unfinished {
    /// Creates an empty file for `target`, and deletes the leftovers of earlier jobs for that target.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn create(target: &Path) -> io::Result<Self> {
        remove_leftovers(target);
        loop {
            let random = RandomState::new().hash_one(std::process::id()) as u32;
            let mut path = target.as_os_str().to_owned();
            path.push(format!(".{random:0DIGITS$x}.part"));
            let path = PathBuf::from(path);
            let file =
                match OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path) {
                    Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
                    file => file?,
                };
            // Until the lock is taken, another job may take the file for a leftover.
            if !matches!(file.try_lock(), Err(TryLockError::WouldBlock)) && path.try_exists()? {
                return Ok(Self { file, path, target: target.to_owned() });
            }
        }
    }

    /// Returns the open file. On SMB, its lock blocks reads through any other descriptor.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the temporary name.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the target durably.
    ///
    /// # Errors
    /// The file cannot be synced or renamed.
    pub fn finish(self) -> io::Result<()> {
        // The contents are durable before the rename, which may replace an older file.
        self.file.sync_all()?;
        fs::rename(&self.path, &self.target)?;
        sync_parent(&self.target)
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns whether `name` is a temporary name for a target that `is_target` accepts. etcd and releases up to 0.3.0
/// use `NAME.part`.
pub(crate) fn is_temporary_name(name: &OsStr, is_target: impl Fn(&OsStr) -> bool) -> bool {
    let Some(stem) = name.as_bytes().strip_suffix(b".part") else { return false };
    let (target, random) = stem.split_at(stem.len().saturating_sub(DIGITS + 1));
    let is_random = random.strip_prefix(b".").is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    is_target(OsStr::from_bytes(stem)) || (is_random && is_target(OsStr::from_bytes(target)))
}

fn remove_leftovers(target: &Path) {
    let directory = target.parent().filter(|parent| !parent.as_os_str().is_empty());
    for entry in fs::read_dir(directory.unwrap_or(Path::new("."))).into_iter().flatten().flatten() {
        if is_temporary_name(&entry.file_name(), |name| Some(name) == target.file_name())
            && entry.file_type().is_ok_and(|kind| kind.is_file())
            // NFS grants an exclusive lock only to a writer.
            && let Ok(file) = OpenOptions::new().write(true).open(entry.path())
            && file.try_lock().is_ok()
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn each_of_overlapping_jobs_publishes_its_own_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("a.db");
        let [first, second, failed] = ["first", "second", "failed"].map(|text| {
            let job = Unfinished::create(&target).unwrap();
            job.file().write_all(text.as_bytes()).unwrap();
            job
        });
        first.finish().unwrap();
        drop(failed);
        assert_eq!(fs::read(&target).unwrap(), b"first");
        second.finish().unwrap();
        assert_eq!(fs::read(&target).unwrap(), b"second");
        assert_eq!(names(directory.path()), ["a.db"]);
    }

    #[test]
    fn only_the_leftovers_of_the_same_target_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let others = ["a.db.0123abcd", "a.db.old.part", "a.db.previous.part", "b.db.0123abcd.part"];
        for name in others.into_iter().chain(["a.db.part", "a.db.0123abcd.part"]) {
            fs::write(directory.path().join(name), name).unwrap();
        }
        drop(Unfinished::create(&directory.path().join("a.db")).unwrap());
        assert_eq!(names(directory.path()), others);
    }
}
