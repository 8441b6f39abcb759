//! Replaces Cairn's files with etcd's. The new files are built in the subdirectories `revert` of the database's and the
//! log's directory, so no file leaves its volume.
//!
//! | Step | `member/snap/db` | The log's directory | After a crash |
//! |---|---|---|---|
//! | 1. The files are built. | Cairn's | Cairn's segments | Cairn starts. |
//! | 2. The logs change places. | Cairn's | etcd's segment, and some of Cairn's | Cairn moves its files back, and starts. |
//! | 3. The databases change places. | etcd's | etcd's segment | etcd starts. |
//! | 4. The subdirectories are deleted. | etcd's | etcd's segment | etcd starts. |
//!
//! Invariant: the database is the commit point. etcd opens it first, and exits while it has Cairn's format.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use cairn_core::wal::LogStart;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::data_dir::{DataDir, create_dir, new_private_file, sync_dir};
use crate::etcd::write::FIRST_SEGMENT;
use crate::etcd::{self, snap};
use crate::snapshot::is_cairn_database;
use crate::takeover::exchange::{delete_outdated, outdate_kept};
use crate::takeover::layout::{move_files, rename};

const STAGING: &str = "revert";

/// Returns false also for a missing file.
fn is_etcd_database(path: &Path) -> io::Result<bool> {
    Ok(path.try_exists()? && etcd::is_database(path)?)
}

/// The directories in which etcd's files are built, and Cairn's are collected.
pub(in crate::takeover) struct Staging {
    dir: DataDir,
    pub(super) snap: PathBuf,
    pub(super) log: PathBuf,
}

impl Staging {
    pub(in crate::takeover) fn new(dir: &DataDir) -> Self {
        Self { dir: dir.clone(), snap: dir.snap().join(STAGING), log: dir.wal().join(STAGING) }
    }

    /// Returns whether a revert was interrupted before its commit.
    pub(in crate::takeover) fn needs_rollback(&self) -> bool {
        self.exists() && (is_cairn_database(&self.dir.backend()) || self.is_uncommitted_without_database())
    }

    /// Without a readable database, the other files tell: etcd's database is still staged, or step 2 has not begun.
    fn is_uncommitted_without_database(&self) -> bool {
        let has_segment = self.dir.wal().join(FIRST_SEGMENT).exists();
        is_etcd_database(&self.dir.backend()).is_ok_and(|is_etcd| !is_etcd)
            && (is_etcd_database(&self.snap.join("db")).is_ok_and(|is_etcd| is_etcd)
                || !has_segment && etcd::is_etcd_data(&self.dir).is_ok_and(|is_etcd| !is_etcd))
    }

    /// Ends a revert at any step: completes it after the commit, and undoes it before.
    pub(in crate::takeover) fn settle(&self) -> io::Result<()> {
        if self.needs_rollback() {
            self.roll_back()?;
        } else if self.exists() && is_etcd_database(&self.dir.backend())? {
            self.retire()?;
        }
        Ok(())
    }

    /// Refuses the arrangements in which files cannot be exchanged.
    pub(super) fn check_layout(&self) -> Result<(), String> {
        let (snap, log) = (self.dir.snap().canonicalize(), self.dir.wal().canonicalize());
        if snap.is_ok_and(|snap| log.is_ok_and(|log| log == snap)) {
            return Err(
                "the log is in the database's directory; move it to a directory of its own".to_owned()
            );
        }
        if crate::takeover::layout::is_volume(&self.dir.backend()) {
            return Err(format!(
                "{} is a link or a mount point, so it cannot be replaced; link or mount its directory instead",
                self.dir.backend().display()
            ));
        }
        Ok(())
    }

    pub(super) fn prepare(&self) -> io::Result<()> {
        [&self.snap, &self.log]
            .into_iter()
            .try_for_each(|dir| create_dir(dir).and_then(|()| self.give_to_owner(dir)))
    }

    pub(super) fn create_file(&self, path: &Path) -> io::Result<File> {
        let file = new_private_file(path)?;
        self.give_to_owner(path)?;
        Ok(file)
    }

    /// Performs steps 2 and 3. `start` is the position of the snapshot file. On error, the commit has not happened.
    pub(super) fn commit(&self, start: LogStart) -> io::Result<()> {
        // etcd's segment comes first. It makes every release and tool of Cairn refuse the incomplete log.
        rename(&self.log.join(FIRST_SEGMENT), &self.dir.wal().join(FIRST_SEGMENT))?;
        move_files(self.dir.wal(), &self.log, |path| Ok(!path.ends_with(FIRST_SEGMENT)))?;
        let name = snap::file_name(start);
        move_files(&self.snap, &self.dir.snap(), |path| Ok(path.ends_with(&name)))?;
        let (built, live) = (self.snap.join("db"), self.dir.backend());
        renameat_with(CWD, &built, CWD, &live, RenameFlags::EXCHANGE).or_else(|_| fs::rename(&built, &live))
    }

    fn exists(&self) -> bool {
        self.snap.exists() || self.log.exists()
    }

    /// etcd must be able to use the files, also if another user runs the tool.
    fn give_to_owner(&self, path: &Path) -> io::Result<()> {
        let owner = fs::metadata(self.dir.backend())?;
        if fs::metadata(path)?.uid() == owner.uid() {
            return Ok(());
        }
        chown(path, Some(owner.uid()), Some(owner.gid()))
    }

    fn roll_back(&self) -> io::Result<()> {
        let segment = self.dir.wal().join(FIRST_SEGMENT);
        if self.log.exists() {
            // Without etcd's segment, the exchange has not begun, or Cairn's files are back.
            if segment.exists() {
                move_files(&self.log, self.dir.wal(), |_| Ok(true))?;
                fs::remove_file(segment)?;
            }
            // The removal is durable first, because no later start would repeat it without this directory.
            sync_dir(self.dir.wal())?;
            fs::remove_dir_all(&self.log)?;
            sync_dir(self.dir.wal())?;
        }
        if self.snap.exists() {
            move_files(&self.dir.snap(), &self.snap, |path| {
                Ok(path.extension().is_some_and(|it| it == "snap"))
            })?;
            fs::remove_dir_all(&self.snap)?;
            sync_dir(&self.dir.snap())?;
        }
        Ok(())
    }

    fn retire(&self) -> io::Result<()> {
        // The commit is durable before the steps that depend on it. It may come from a process that crashed.
        sync_dir(&self.dir.snap())?;
        // The next takeover would add its segments to those of an earlier one, and an undo must find only the new ones.
        outdate_kept(&self.dir)?;
        delete_outdated(&self.dir)?;
        let is_record =
            |path: &Path| path.file_stem().is_some_and(|stem| stem == "db") && path.extension().is_some();
        move_files(&self.dir.snap(), &self.snap, |path| Ok(is_record(path)))?;
        // The next takeover must create a new lock file, which dates the directory.
        if self.dir.lock_file().exists() {
            fs::remove_file(self.dir.lock_file())?;
        }
        for (staging, parent) in [(&self.log, self.dir.wal()), (&self.snap, &self.dir.snap())] {
            if staging.exists() {
                fs::remove_dir_all(staging)?;
                sync_dir(parent)?;
            }
        }
        Ok(())
    }
}
