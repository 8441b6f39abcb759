//! Where a takeover builds the new files and keeps the old ones. No file ever leaves its volume.
//!
//! | | Plain directories | A link or mount at `member`, `member/snap` or `member/wal` |
//! |---|---|---|
//! | what is replaced | the directory `member` | the files in `member/snap` |
//! | new files are built in | `member.takeover` | `member/snap/takeover` |
//! | etcd's files are kept in | `member.etcd-3.4` | `member/snap/etcd-3.4` |
//!
//! If the WAL directory is not renamed with `member`, its files are replaced one by one. New files are built
//! in its subdirectory `takeover`, and etcd's files move to `etcd-3.4`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::data_dir::{DataDir, create_dir, sync_dir};
use crate::lock::{Access, try_lock};

/// One of the two layouts in the module's table.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    /// The directory in which entries are renamed.
    pub(super) base: PathBuf,
    /// Whether individual files are replaced, instead of the directory `member`.
    pub(super) by_file: bool,
    /// The log's directory, unless it moves with `member`.
    pub(super) log: Option<PathBuf>,
}

impl Layout {
    /// Returns both layouts, to search for the files of an earlier takeover.
    pub(super) fn both(dir: &DataDir) -> [Self; 2] {
        let log = dir.wal().to_owned();
        let is_usual = resolve(&log) == resolve(&dir.root().join("member/wal"));
        [
            Self { base: dir.root().to_owned(), by_file: false, log: (!is_usual).then(|| log.clone()) },
            Self { base: dir.snap(), by_file: true, log: Some(log) },
        ]
    }

    /// Chooses the layout for a new takeover.
    pub(super) fn of(dir: &DataDir) -> Self {
        let [plain, by_file] = Self::both(dir);
        let member = dir.root().join("member");
        let log_inside = plain
            .log
            .as_ref()
            .is_some_and(|log| log.ancestors().any(|above| resolve(above).starts_with(resolve(&member))));
        if log_inside || [member.join("wal"), dir.snap(), member].iter().any(|path| is_volume(path)) {
            by_file
        } else {
            plain
        }
    }

    /// Returns the path that is replaced: the directory `member`, or the database.
    pub(super) fn live(&self) -> PathBuf {
        self.base.join(if self.by_file { "db" } else { "member" })
    }

    /// Returns a sibling path of [`Layout::live`].
    pub(super) fn beside(&self, name: &str) -> PathBuf {
        self.base.join(if self.by_file { name.to_owned() } else { format!("member.{name}") })
    }

    /// Returns the database's path in a directory of kept files.
    pub(super) fn database(&self, kept: &Path) -> PathBuf {
        kept.join(if self.by_file { "db" } else { "snap/db" })
    }

    /// Returns the directories in which takeovers have kept etcd's files.
    pub(super) fn kept_directories(&self) -> Vec<PathBuf> {
        let prefix = if self.by_file { "etcd" } else { "member.etcd" };
        let entries = fs::read_dir(&self.base).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
            .map(|entry| entry.path())
            .collect()
    }
}

/// Locks a data directory against members, other takeovers and undos, until the result is dropped.
pub(super) fn lock(dir: &DataDir) -> Result<Vec<File>, String> {
    Ok(dir.lock_directories(&[dir.root()], Access::Exclusive)?)
}

/// Like [`lock`], for a tool. A member of an earlier release holds only the lock file.
pub(super) fn lock_stopped(dir: &DataDir) -> Result<Vec<File>, String> {
    let mut locks = Vec::new();
    if dir.lock_file().exists() {
        locks.push(try_lock(&dir.lock_file(), Access::Exclusive)?.ok_or_else(|| {
            format!(
                "data directory {} is in use by another process: stop the member first",
                dir.root().display()
            )
        })?);
    }
    locks.extend(lock(dir)?);
    Ok(locks)
}

/// Returns the directory name for the kept files of an etcd version.
pub(super) fn kept_name(version: &str) -> String {
    if version.is_empty() { "etcd".to_owned() } else { format!("etcd-{version}") }
}

/// Returns the path, with a number appended if it already exists.
pub(super) fn unused_path(path: &Path) -> PathBuf {
    let numbered = (2..).map(|number| PathBuf::from(format!("{}.{number}", path.display())));
    let mut names = std::iter::once(path.to_owned()).chain(numbered);
    names.find(|path| path.symlink_metadata().is_err()).expect("the sequence is infinite")
}

/// Returns the directories that [`unused_path`] has named after `path`.
pub(super) fn used_paths(path: &Path) -> Vec<PathBuf> {
    let is_numbered = |other: &Path| {
        other.with_extension("") == path
            && other.extension().and_then(|it| it.to_str()?.parse::<u32>().ok()).is_some()
    };
    let entries = path.parent().and_then(|parent| fs::read_dir(parent).ok()).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|other| (other == path || is_numbered(other)) && other.is_dir())
        .collect()
}

/// Renames `from` to an unused form of `to` if it exists.
pub(super) fn set_aside(from: &Path, to: &Path) -> io::Result<()> {
    if from.exists() { rename(from, &unused_path(to)) } else { Ok(()) }
}

/// Durably moves the regular files of a directory that `wanted` selects.
pub(super) fn move_files(
    from: &Path,
    to: &Path,
    wanted: impl Fn(&Path) -> io::Result<bool>,
) -> io::Result<()> {
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        if entry.path().is_file() && wanted(&entry.path())? {
            if !to.exists() {
                create_dir(to)?;
            }
            rename(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Renames durably, so that the steps of an exchange reach the disk in order.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    // The new name is synced first, so that a crash cannot leave the entry without a name.
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync_dir)
}

/// Returns whether a path is a symbolic link or a mount point.
pub(super) fn is_volume(path: &Path) -> bool {
    let Ok(found) = path.symlink_metadata() else { return false };
    let parent = path.parent().and_then(|parent| parent.metadata().ok());
    // On an overlay file system a regular file may report the device of its layer.
    if found.is_symlink() || found.is_dir() && parent.is_some_and(|parent| parent.dev() != found.dev()) {
        return true;
    }
    // A bind mount may be on the device of its parent.
    let escape = |name: String, byte: u8| name.replace(char::from(byte), &format!("\\{byte:03o}"));
    let name = b"\\ \t\n".iter().copied().fold(resolve(path).display().to_string(), escape);
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    String::from_utf8_lossy(&mounts).lines().any(|line| line.split(' ').nth(4) == Some(&name))
}

/// Returns the canonical form of a path whose last components may be missing.
fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => resolve(parent).join(name),
        _ => std::env::current_dir().unwrap_or_default().join(path),
    })
}
