//! Replaces Cairn's files with etcd's. The new files are built in the subdirectories `revert` of the database's and the
//! log's directory, so no file leaves its volume.
//!
//! | Step | `member/snap/db` | The log's directory | After a crash |
//! |---|---|---|---|
//! | 1. The files are built. | Cairn's | Cairn's segments | Cairn starts. |
//! | 2. The logs change places. | Cairn's | etcd's segment, and some of Cairn's | Cairn moves its files back, and starts. |
//! | 3. The databases change places. | etcd's | etcd's segment | etcd starts. |
//! | 4. The subdirectories become `cairn`. | etcd's | etcd's segment | etcd starts. |
//!
//! Invariant: the database is the commit point. etcd opens it first, and exits while it has Cairn's format.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use cairn_core::mvcc::Store;
use cairn_core::node::applied_position;
use cairn_core::types::Index;
use cairn_core::wal::LogStart;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::data_dir::{DataDir, create_dir, new_private_file, sync_dir};
use crate::etcd::write::FIRST_SEGMENT;
use crate::etcd::{self, snap};
use crate::read_only::open_database;
use crate::snapshot::is_cairn_database;
use crate::takeover::exchange::outdate_kept;
use crate::takeover::layout::{move_files, rename, set_aside};

const STAGING: &str = "revert";
/// The name of Cairn's files after a revert.
const RETIRED: &str = "cairn";

/// Returns whether a revert has left the files of a transition that was not provisional, and etcd's database has not advanced
/// since. `applied` is that database's position.
pub(in crate::takeover) fn has_retired_swap(dir: &DataDir, applied: Index) -> bool {
    let is_current = |database: PathBuf| {
        let position =
            open_database(&database).and_then(|backend| applied_position(&Store::open(backend)?.view()));
        position.is_ok_and(|position| position.index == applied)
    };
    let entries = fs::read_dir(dir.snap()).into_iter().flatten().flatten();
    let retired = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(RETIRED));
    retired.map(|entry| entry.path()).any(|path| {
        path.join("db.shadow").exists()
            && !path.join("db.provisional").exists()
            && ["db", "db.cairn"].into_iter().any(|name| is_current(path.join(name)))
    })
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
        self.exists() && is_cairn_database(&self.dir.backend())
    }

    /// Ends a revert at any step: completes it after the commit, and undoes it before. Returns the directories with
    /// outdated files.
    pub(in crate::takeover) fn settle(&self) -> io::Result<Vec<PathBuf>> {
        if self.needs_rollback() {
            self.roll_back()?;
        } else if self.exists() && etcd::is_database(&self.dir.backend())? {
            return self.retire();
        }
        Ok(Vec::new())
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
        renameat_with(CWD, &built, CWD, &live, RenameFlags::EXCHANGE).or_else(|_| {
            // The database must never be missing, so only a link can keep Cairn's.
            let _ = fs::hard_link(&live, self.snap.join("db.cairn"));
            fs::rename(&built, &live)
        })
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

    fn retire(&self) -> io::Result<Vec<PathBuf>> {
        // The commit is durable before the steps that depend on it. It may come from a process that crashed.
        sync_dir(&self.dir.snap())?;
        // The next takeover would add its segments to those of an earlier one, and an undo must find only the new ones.
        let mut retired = outdate_kept(&self.dir)?;
        let is_record =
            |path: &Path| path.file_stem().is_some_and(|stem| stem == "db") && path.extension().is_some();
        move_files(&self.dir.snap(), &self.snap, |path| Ok(is_record(path)))?;
        // The next takeover must create a new lock file, which dates the directory.
        if self.dir.lock_file().exists() {
            fs::remove_file(self.dir.lock_file())?;
        }
        retired.extend(set_aside(&self.log, &self.dir.wal().join(RETIRED))?);
        retired.extend(set_aside(&self.snap, &self.dir.snap().join(RETIRED))?);
        Ok(retired)
    }
}
