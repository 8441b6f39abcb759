//! Creates a member's files in an empty data directory, for a restore or a copy.
//!
//! Every file is written in its final directory and no directory is renamed. Each directory may therefore be
//! a mount point or a symbolic link, and its parent may be read-only.
//!
//! Invariant: the database gets its name last. Until then a member refuses to start
//! (`DataDir::check_complete`).

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use cairn_core::error::Fatal;
use cairn_core::wal::{Append, Metadata, Wal};

use crate::backend_file::BackendFile;
use crate::data_dir::{DataDir, DirLock, private_file, sync_dir};
use crate::read_only::read_log;
use crate::records::{self, files, log_files};
use crate::unused;
use crate::wal_disk::FsDisk;

/// A locked directory that is being filled. Dropping it before [`NewMember::finish`] removes what was created.
pub(crate) struct NewMember {
    dir: DataDir,
    /// The directories that did not exist, children first.
    created: Vec<PathBuf>,
    finished: bool,
    _locked: DirLock,
}

impl NewMember {
    /// Locks the directory and creates the empty database file. `not_empty` formats the error for a non-empty
    /// directory.
    pub(crate) fn create(
        dir: &DataDir,
        not_empty: fn(&Path) -> String,
    ) -> Result<(Self, BackendFile), Fatal> {
        leftovers(dir).map_err(|path| Fatal::other(not_empty(&path)))?;
        let missing = |path: &&Path| !path.as_os_str().is_empty() && path.symlink_metadata().is_err();
        let mut created: Vec<_> =
            dir.snap().ancestors().chain(dir.wal().ancestors()).filter(missing).map(Path::to_owned).collect();
        created.sort_by(|left, right| right.cmp(left));
        let locked = dir.lock().inspect_err(|_| remove_empty(&created))?;
        // Another process may have filled the directory before the lock was taken.
        for path in leftovers(dir).map_err(|path| Fatal::other(not_empty(&path)))? {
            fs::remove_file(&path).map_err(failed(&path))?;
        }
        let member = Self { dir: dir.clone(), created, finished: false, _locked: locked };
        let path = dir.unfinished_backend();
        let (file, _) = private_file(&path)
            .and_then(|file| file.set_len(0))
            .and_then(|()| BackendFile::open(&path))
            .map_err(failed(&path))?;
        // This name marks the directory as unfinished, so it is durable before the log exists.
        sync_dir(&dir.snap()).map_err(failed(&path))?;
        Ok((member, file))
    }

    /// Syncs the database, creates the log and completes the directory.
    pub(crate) fn finish(mut self, ids: Metadata, first: &Append) -> Result<(), Fatal> {
        let (dir, database) = (&self.dir, self.dir.unfinished_backend());
        File::open(&database).and_then(|file| file.sync_all()).map_err(failed(&database))?;
        let disk = FsDisk::open(dir.wal()).map_err(failed(dir.wal()))?;
        Wal::create(disk, ids, first, crate::miniature::wal_options())?;
        // The rename allows a member to start, so the database and the log are durable before it.
        fs::rename(&database, dir.backend()).map_err(failed(&database))?;
        self.finished = true;
        // Root may restore into a directory that was prepared for the service user. Other users cannot change owners.
        let owner = fs::metadata(dir.root()).map_err(failed(dir.root()))?;
        if owner.uid() != 0 {
            for path in log_files(dir).iter().chain(&[dir.backend(), lock_file(dir)]).chain(&self.created) {
                let _ = lchown(path, Some(owner.uid()), Some(owner.gid()));
            }
        }
        sync_dir(&dir.snap()).map_err(failed(&dir.snap()))
    }
}

impl Drop for NewMember {
    fn drop(&mut self) {
        if !self.finished {
            for path in
                log_files(&self.dir).iter().chain(&[self.dir.unfinished_backend(), lock_file(&self.dir)])
            {
                let _ = fs::remove_file(path);
            }
            remove_empty(&self.created);
        }
    }
}

/// Returns the files that a refused start or an interrupted attempt has left. The error is a directory with
/// other contents.
fn leftovers(dir: &DataDir) -> Result<Vec<PathBuf>, PathBuf> {
    let mut leftovers = if unused::awaits_data(dir) { unused::files(dir) } else { Vec::new() };
    // The record goes after the files that it marks as unused.
    leftovers.extend(records::of_refused_start(dir));
    if dir.unfinished_backend().exists() {
        leftovers.extend(files(&dir.snap(), "tmp"));
        // A log with entries belongs to a member that has run.
        if files(dir.wal(), "wal").is_empty()
            || read_log(dir).is_ok_and(|log| log.entries.is_empty() && log.promised.is_none())
        {
            leftovers.extend(log_files(dir));
        }
    }
    let directories = [dir.root().to_owned(), dir.root().join("member"), dir.snap(), dir.wal().to_owned()];
    let own = [dir.unfinished_backend(), lock_file(dir)];
    let expected: Vec<_> = directories
        .iter()
        .chain(&own)
        .chain(&leftovers)
        .filter_map(|path| path.canonicalize().ok())
        .collect();
    let is_expected = |entry: fs::DirEntry| {
        entry.file_name() == "lost+found"
            || entry.path().canonicalize().is_ok_and(|path| expected.iter().any(|own| own.starts_with(&path)))
    };
    for directory in &directories {
        let is_empty = match fs::read_dir(directory) {
            Ok(mut entries) => entries.all(|entry| entry.is_ok_and(is_expected)),
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        if !is_empty {
            return Err(if directory.starts_with(dir.root()) { dir.root() } else { directory }.to_owned());
        }
    }
    Ok(leftovers)
}

fn lock_file(dir: &DataDir) -> PathBuf {
    dir.root().join("member/lock")
}

fn remove_empty(directories: &[PathBuf]) {
    for directory in directories {
        let _ = fs::remove_dir(directory);
    }
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Fatal {
    move |error| Fatal::io(path.display(), &error)
}
