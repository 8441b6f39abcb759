//! Replaces etcd's files with the new files.
//!
//! | | `DATA/member` | `DATA/member.takeover` |
//! |---|---|---|
//! | while the new files are built | etcd's | `member`: Cairn's, incomplete |
//! | after the exchange | Cairn's | `member`: etcd's |
//! | at the end | Cairn's | gone; etcd's files are in `DATA/member.etcd-3.4` |
//!
//! Linux can exchange two directories atomically, but not on every file system. Otherwise etcd's directory is
//! first moved to `DATA/member.takeover/etcd`. `DATA/member` is then briefly missing, and after a crash the
//! next start resumes from that state.
//!
//! The same steps replace the database of a member whose files are replaced individually (see `layout`).
//! A WAL that does not move with `member` is exchanged before the table's last row. Each segment's format
//! shows whether etcd or Cairn wrote it, so that step can be repeated.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::layout::{Layout, kept_name, move_files, rename, set_aside, unused_path, used_paths};
use crate::data_dir::{DataDir, create_dir, sync_dir};
use crate::etcd::{self, log::is_segment};

/// The name under which new files are built.
const STAGING: &str = "takeover";
/// The name of kept files to which no undo may return.
const OUTDATED: &str = "outdated";

/// The directory in which the new files are built.
pub(super) struct StagingDir {
    layout: Layout,
    path: PathBuf,
}

impl StagingDir {
    pub(super) fn new(layout: Layout) -> Self {
        Self { path: layout.beside(STAGING), layout }
    }

    pub(super) fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Returns the path that will replace [`Layout::live`].
    fn built_path(&self) -> PathBuf {
        self.path.join(if self.layout.by_file { "member/snap/db" } else { "member" })
    }

    /// Returns the location of etcd's files after a two-step exchange.
    fn aside_path(&self) -> PathBuf {
        self.path.join("etcd")
    }

    /// Returns the location of etcd's files if an exchange is in progress.
    pub(super) fn find_displaced(&self) -> io::Result<Option<PathBuf>> {
        if self.layout.database(&self.aside_path()).exists() {
            return Ok(Some(self.aside_path()));
        }
        let staged = DataDir::new(&self.path.to_string_lossy(), None);
        Ok(etcd::is_etcd_data(&staged)?.then(|| self.built_path()))
    }

    /// Completes an exchange that has started, and returns where the old files are kept. Otherwise removes
    /// the new files.
    pub(super) fn finish(&self) -> io::Result<Option<PathBuf>> {
        if !self.exists() {
            return Ok(None);
        }
        let kept = self.find_displaced()?.map(|old| self.complete(&old)).transpose()?;
        self.discard();
        Ok(kept)
    }

    /// Creates an empty directory for the new files.
    pub(super) fn prepare(&self) -> io::Result<DataDir> {
        self.discard();
        create_dir(&self.path)?;
        let log = self.layout.log.as_ref().map(|log| log.join(STAGING).to_string_lossy().into_owned());
        Ok(DataDir::new(&self.path.to_string_lossy(), log.as_deref()))
    }

    /// Removes incomplete new files.
    pub(super) fn discard(&self) {
        if let Some(log) = &self.layout.log {
            let _ = fs::remove_dir_all(log.join(STAGING));
        }
        let _ = fs::remove_dir_all(&self.path);
    }

    /// Performs the commit point, after which the takeover can only be completed by [`StagingDir::finish`]. On
    /// error, nothing has changed.
    pub(super) fn commit(&self) -> io::Result<()> {
        let (live, mut aside) = (self.layout.live(), self.aside_path());
        if self.layout.by_file {
            create_dir(&aside)?;
            aside = self.layout.database(&aside);
        }
        renameat_with(CWD, self.built_path(), CWD, &live, RenameFlags::EXCHANGE)
            .or_else(|_| fs::rename(&live, aside))
    }

    fn complete(&self, old: &Path) -> io::Result<PathBuf> {
        let (base, live) = (&self.layout.base, self.layout.live());
        // The commit's rename is durable before the steps that depend on it. It may come from a process that crashed.
        [old, &self.path, base].into_iter().try_for_each(sync_dir)?;
        let aside = self.aside_path();
        if self.layout.by_file && old != aside {
            // etcd's other files leave before its database, which shows that this step is open.
            move_files(base, &aside, |path| Ok(path != live))?;
            rename(old, &self.layout.database(&aside))?;
            return self.complete(&aside);
        }
        if old == aside && self.built_path().exists() {
            if live.exists() {
                // An etcd that was started between the two steps has created this path.
                rename(&live, &unused_path(&self.layout.beside("stray")))?;
            }
            if self.layout.by_file {
                move_files(base, old, |_| Ok(true))?;
            }
            rename(&self.built_path(), &live)?;
        }
        if self.layout.by_file {
            // The marker of a transition follows the database, because the steps above would take it for a file of etcd.
            move_files(&self.path.join("member/snap"), base, |_| Ok(true))?;
        }
        let name = kept_name(&version_of(&self.layout.database(old)));
        if let Some(log) = &self.layout.log {
            exchange_log(log, &name)?;
        }
        let kept = unused_path(&self.layout.beside(&name));
        // This rename comes last, because `find_displaced` resumes the steps above only while `old` exists.
        rename(old, &kept)?;
        Ok(kept)
    }
}

/// Replaces the old WAL with the new one, resuming if that was interrupted.
fn exchange_log(log: &Path, kept: &str) -> io::Result<()> {
    let new = log.join(STAGING);
    if !new.exists() {
        return Ok(());
    }
    let is_prepared = |path: &Path| path.extension().is_some_and(|extension| extension == "tmp");
    move_files(log, &log.join(kept), |path| Ok(is_prepared(path) || is_segment(path)?))?;
    // The old segments have left first, because the new ones may have the same names.
    move_files(&new, log, |_| Ok(true))?;
    fs::remove_dir(&new)
}

/// Renames the files that takeovers have kept, so that no undo finds them. Returns whether there were any.
pub(super) fn outdate_kept(dir: &DataDir) -> io::Result<bool> {
    let mut has_any = false;
    for layout in Layout::both(dir) {
        for kept in layout.kept_directories() {
            // The log comes first, because its name follows from the kept database.
            if let Some(log) = &layout.log {
                set_aside(&kept_log(&layout, &kept), &log.join(OUTDATED))?;
            }
            set_aside(&kept, &layout.beside(OUTDATED))?;
            has_any = true;
        }
    }
    Ok(has_any)
}

/// Deletes the files on which no member may start again, and returns the number of their directories.
///
/// # Errors
/// A file cannot be deleted.
pub fn delete_outdated(dir: &DataDir) -> io::Result<usize> {
    let mut count = 0;
    for layout in Layout::both(dir) {
        let logs = layout.log.iter().map(|log| log.join(OUTDATED));
        for path in logs.chain([layout.beside(OUTDATED)]).flat_map(|first| used_paths(&first)) {
            fs::remove_dir_all(path)?;
            count += 1;
        }
    }
    Ok(count)
}

/// Returns the directory of the WAL that belongs to the kept files.
pub(super) fn kept_log(layout: &Layout, kept: &Path) -> PathBuf {
    match &layout.log {
        Some(log) => log.join(kept_name(&version_of(&layout.database(kept)))),
        None => kept.join("wal"),
    }
}

/// Returns the etcd version that wrote a database, or an empty string.
fn version_of(database: &Path) -> String {
    let file = crate::snapshot::SnapshotFile::open(database);
    let version =
        file.and_then(|file| Ok(crate::import::Source::open(&file)?.version()?.unwrap_or_default()));
    version.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a directory in an intermediate state of a takeover.
    fn between(new: &str, old: &str) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let mut magic = vec![0; 20];
        magic[16..].copy_from_slice(&0xED0C_DAED_u32.to_le_bytes());
        for (member, bytes) in [(new, &b"new"[..]), (old, &magic)] {
            fs::create_dir_all(root.path().join(member).join("snap")).unwrap();
            fs::write(root.path().join(member).join("snap/db"), bytes).unwrap();
        }
        root
    }

    #[test]
    fn an_interrupted_exchange_is_completed() {
        for (new, old) in [
            ("member", "member.takeover/member"),
            ("member.takeover/member", "member.takeover/etcd"),
            ("member", "member.takeover/etcd"),
        ] {
            let root = between(new, old);
            let dir = DataDir::new(root.path().to_str().unwrap(), None);
            StagingDir::new(Layout::of(&dir)).finish().unwrap();
            let read = |member: &str| fs::read(root.path().join(member).join("snap/db")).unwrap();
            assert_eq!(read("member"), b"new", "{new} {old}");
            assert_eq!(read("member.etcd").len(), 20, "{new} {old}");
            assert!(!root.path().join("member.takeover").exists());
        }
    }

    #[test]
    fn a_separate_wal_directory_is_exchanged_too() {
        let root = between("member", "member.takeover/member");
        let log = tempfile::tempdir().unwrap();
        let segment = [&[4, 0, 0, 0, 0, 0, 0, 0x84, 8, 4, 0x10, 0][..], &[0; 20]].concat();
        fs::create_dir(log.path().join(STAGING)).unwrap();
        // One of the new segments has already been moved.
        for (name, bytes) in
            [("0-0.wal", &segment[..]), ("1.tmp", b""), ("1-1.wal", b"new"), ("takeover/2-2.wal", b"new")]
        {
            fs::write(log.path().join(name), bytes).unwrap();
        }
        let dir = DataDir::new(root.path().to_str().unwrap(), log.path().to_str());
        StagingDir::new(Layout::of(&dir)).finish().unwrap();
        let names = |dir: &Path| {
            let mut names: Vec<_> =
                fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            names.sort();
            names
        };
        assert_eq!(names(log.path()), ["1-1.wal", "2-2.wal", "etcd"]);
        assert_eq!(names(&log.path().join("etcd")), ["0-0.wal", "1.tmp"]);
        assert!(root.path().join("member.etcd").exists());
    }

    #[test]
    fn an_exchange_on_a_volume_is_completed_from_the_volume_alone() {
        let volume = between("snap/takeover/member", "");
        for name in ["snap/takeover/member/snap/db.shadow", "snap/1.snap"] {
            fs::write(volume.path().join(name), "").unwrap();
        }
        let staging = || {
            let root = tempfile::tempdir().unwrap();
            std::os::unix::fs::symlink(volume.path(), root.path().join("member")).unwrap();
            (StagingDir::new(Layout::of(&DataDir::new(root.path().to_str().unwrap(), None))), root)
        };
        staging().0.commit().unwrap();
        staging().0.finish().unwrap();
        assert!(["snap/db.shadow", "snap/etcd/1.snap"].iter().all(|name| volume.path().join(name).exists()));
        assert_eq!(fs::read(volume.path().join("snap/db")).unwrap(), b"new");
        assert_eq!(fs::read(volume.path().join("snap/etcd/db")).unwrap().len(), 20);
    }

    #[test]
    fn a_takeover_in_progress_is_not_cleaned_up_by_another_process() {
        let root = between("member.takeover/member", "member");
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        let _first = crate::takeover::layout::lock(&dir).unwrap();
        let options = crate::takeover::Options { translate: |_, _| Ok(None), learners_max: 1 };
        assert!(crate::takeover::begin(&dir, options).unwrap_err().contains("in use by another process"));
        assert!(root.path().join("member.takeover/member/snap/db").exists());
    }

    #[test]
    fn files_that_were_not_exchanged_are_discarded() {
        let root = between("member.takeover/member", "member");
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        StagingDir::new(Layout::of(&dir)).finish().unwrap();
        assert!(etcd::is_etcd_data(&dir).unwrap());
        assert!(!root.path().join("member.takeover").exists());
    }

    #[test]
    fn directories_are_exchanged_and_names_are_not_used_twice() {
        let root = between("member.takeover/member", "member");
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        fs::create_dir(root.path().join("member.etcd")).unwrap();
        let staging = StagingDir::new(Layout::of(&dir));
        staging.commit().unwrap();
        let kept = staging.finish().unwrap().unwrap();
        assert_eq!(kept, root.path().join("member.etcd.2"));
        assert!(!etcd::is_etcd_data(&dir).unwrap());
    }
}
