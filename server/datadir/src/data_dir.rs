//! The layout of a data directory, which is etcd's, although the files have Cairn's formats.
//!
//! `DATA/member/wal/*.wal` is the WAL, and `DATA/member/snap/db` is the database.
//!
//! A writer locks the file `DATA/member/lock`, which all releases know. It also locks the directories of the WAL and
//! of the database, because another data directory can share either of them through a flag, a link or a mount.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt as _, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use cairn_core::error::Fatal;
use cairn_core::start::{Refusal, Refused};

use crate::lock::{self, Access};

/// A member's directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDir {
    root: PathBuf,
    wal: PathBuf,
    /// The directories of the database and of the WAL that this process has locked.
    pinned: [Option<FileId>; 2],
}

/// A device and an inode.
pub(crate) type FileId = (u64, u64);

/// The lock on a data directory, which is released on drop.
#[derive(Debug)]
pub struct DirLock {
    _files: Vec<File>,
}

impl DataDir {
    /// Describes the layout below `root`. `wal` overrides the WAL directory.
    pub fn new(root: &str, wal: Option<&str>) -> Self {
        let root = PathBuf::from(root);
        let wal = wal.map_or_else(|| root.join("member/wal"), PathBuf::from);
        Self { root, wal, pinned: [None; 2] }
    }

    /// Remembers the directories for [`DataDir::check_in_place`]. The lock keeps their inodes from being reused.
    #[must_use]
    pub fn pinned(self, _locked: &DirLock) -> Self {
        Self { pinned: [file_id(&self.snap()), file_id(&self.wal)], ..self }
    }

    /// Checks that the paths still lead to the pinned directories. A volume that is mounted over a running member has other
    /// files under the same names, so this check precedes each change by name.
    ///
    /// # Errors
    /// Another directory has taken the place of one.
    pub fn check_in_place(&self) -> Result<(), Fatal> {
        for (path, pinned) in [&self.snap(), &self.wal].into_iter().zip(self.pinned) {
            check_in_place(path, pinned).map_err(|error| Fatal::io(path.display(), &error))?;
        }
        Ok(())
    }

    /// Returns the top directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the WAL directory.
    pub fn wal(&self) -> &Path {
        &self.wal
    }

    /// Returns the database's directory.
    pub fn snap(&self) -> PathBuf {
        self.root.join("member/snap")
    }

    /// Returns the database's path.
    pub fn backend(&self) -> PathBuf {
        self.snap().join("db")
    }

    /// Returns the path of the file that a running member locks.
    pub(crate) fn lock_file(&self) -> PathBuf {
        self.root.join("member/lock")
    }

    /// Returns the path `db.SUFFIX` beside the database.
    pub fn backend_with_suffix(&self, suffix: &str) -> PathBuf {
        self.snap().join(format!("db.{suffix}"))
    }

    /// Returns whether a member has found damage in the database, and has not recovered from it yet.
    pub fn is_suspect(&self) -> bool {
        self.backend_with_suffix("suspect").exists()
    }

    /// Records durably whether the next start must verify the whole database. The record is an empty file, so it
    /// needs no free block.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn set_suspect(&self, suspect: bool) -> io::Result<()> {
        let path = self.backend_with_suffix("suspect");
        check_in_place(&self.snap(), self.pinned[0])?;
        if suspect {
            private_file(&path)?;
        } else if path.exists() {
            fs::remove_file(&path)?;
        }
        sync_parent(&path)
    }

    /// Returns whether a member has used this directory.
    pub fn has_member(&self) -> bool {
        self.root.join("member").exists()
    }

    /// Returns whether a process holds Cairn's lock or etcd's. The answer may be outdated at once.
    pub fn is_in_use(&self) -> bool {
        [self.lock_file(), self.backend(), self.snap(), self.wal.clone()]
            .iter()
            .any(|path| lock::is_held(path))
    }

    /// Returns whether only a proxy has used this directory.
    pub fn has_only_proxy(&self) -> bool {
        self.root.join("proxy").exists() && !self.has_member()
    }

    /// Removes the empty directories of a member that has stored nothing, so that a proxy can use the data
    /// directory.
    pub fn remove_empty_member(&self) {
        if self.check_in_place().is_err() {
            return;
        }
        let _ = fs::remove_file(self.lock_file());
        // A directory that is not empty is kept.
        for directory in [self.wal.clone(), self.snap(), self.root.join("member")] {
            let _ = fs::remove_dir(directory);
        }
    }

    /// Locks an existing member's directory, for an offline tool.
    ///
    /// # Errors
    /// The directory is not a member's, or is in use.
    pub fn open_existing(&self) -> Result<DirLock, Fatal> {
        if !self.has_member() {
            return Err(Fatal::other(format!("{} is not a member's data directory", self.root.display())));
        }
        let locked = self.lock_existing()?;
        self.check_complete()?;
        Ok(locked)
    }

    /// Creates any missing directories and takes the lock.
    ///
    /// # Errors
    /// A directory cannot be created, another process holds the lock, or a restore was interrupted.
    pub fn open(&self) -> Result<DirLock, Fatal> {
        let locked = self.lock()?;
        self.check_complete()?;
        Ok(locked)
    }

    /// Returns the database's path while a restore or a copy is writing it.
    pub(crate) fn unfinished_backend(&self) -> PathBuf {
        self.backend_with_suffix("restoring")
    }

    /// Refuses a directory in which a restore was interrupted, because a member would start there without data.
    ///
    /// # Errors
    /// A restore was interrupted.
    pub fn check_complete(&self) -> Result<(), Fatal> {
        if self.is_unfinished() { Err(self.unfinished().into()) } else { Ok(()) }
    }

    pub(crate) fn is_unfinished(&self) -> bool {
        self.unfinished_backend().exists() && !self.backend().exists()
    }

    pub(crate) fn unfinished(&self) -> Refused {
        Refusal::UnfinishedRestore.because(format!("a restore into {} has not finished", self.root.display()))
    }

    /// Refuses a directory that both a member and a proxy have used.
    ///
    /// # Errors
    /// Both directories exist. The message matches etcd's.
    pub fn check_single_role(&self) -> Result<(), Fatal> {
        if self.has_member() && self.root.join("proxy").exists() {
            return Err(Fatal::other("invalid datadir. Both member and proxy directories exist."));
        }
        Ok(())
    }

    pub(crate) fn lock(&self) -> Result<DirLock, Fatal> {
        self.check_single_role()?;
        if let Ok(root) = fs::metadata(&self.root) {
            warn_about_permissions(&self.root, root.permissions().mode());
        }
        for dir in [self.root.clone(), self.root.join("member"), self.snap(), self.wal.clone()] {
            create_dir(&dir)
                .map_err(|error| Fatal::io(format!("cannot create directory {}", dir.display()), &error))?;
        }
        self.lock_existing()
    }

    fn lock_existing(&self) -> Result<DirLock, Fatal> {
        let mut files = self.lock_directories(&[], Access::Exclusive)?;
        let path = self.lock_file();
        private_file(&path).map_err(|error| Fatal::io(format!("cannot open {}", path.display()), &error))?;
        files.push(lock::try_lock(&path, Access::Exclusive)?.ok_or_else(|| self.in_use(&path))?);
        Ok(DirLock { _files: files })
    }

    /// Keeps members and other writers out while a tool reads the directory, which may be read-only.
    pub(crate) fn lock_stopped(&self) -> Result<DirLock, Fatal> {
        match self.lock_directories(&[], Access::Shared) {
            // A member of an earlier release holds only the lock file.
            Ok(files) if !self.is_in_use() => Ok(DirLock { _files: files }),
            _ => Err(Fatal::other(format!(
                "{} is in use by another process; stop the member first",
                self.root.display()
            ))),
        }
    }

    /// Locks `others` and the directories of the database and of the WAL, as far as they exist.
    pub(crate) fn lock_directories(&self, others: &[&Path], access: Access) -> Result<Vec<File>, Fatal> {
        let snap = self.snap();
        lock::lock_directories(&[others, &[&snap, &self.wal]].concat(), access)
            .map_err(|held| self.in_use(held))
    }

    fn in_use(&self, held: &Path) -> Fatal {
        let (what, path, flag) = match held == self.wal {
            true => ("WAL", &self.wal, "--wal-dir"),
            false => ("data", &self.root, "--data-dir"),
        };
        Fatal::other(format!(
            "{what} directory {} is in use by another process; stop it, or give this member its own {flag}",
            path.display()
        ))
    }
}

/// Returns what a path leads to, if anything.
pub(crate) fn file_id(path: &Path) -> Option<FileId> {
    path.metadata().ok().map(|found| (found.dev(), found.ino()))
}

/// Fails if `path` leads to another directory than `pinned`. A missing directory fails the next change by itself.
pub(crate) fn check_in_place(path: &Path, pinned: Option<FileId>) -> io::Result<()> {
    if pinned.is_some_and(|pinned| file_id(path).is_some_and(|found| found != pinned)) {
        return Err(io::Error::other(
            "another directory was mounted or moved to this place while the member ran; start the member again to use it",
        ));
    }
    Ok(())
}

/// Creates a directory and its parents, and makes their names durable.
///
/// Each name is synced before the next is created. A process that dies here therefore leaves only the last name unsynced.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    for level in levels(dir) {
        // If an ancestor is a file, the next level has the clearer error.
        if level == dir || !level.exists() {
            DirBuilder::new().recursive(true).mode(0o700).create(level)?;
        }
        sync_parent(level)?;
    }
    Ok(())
}

/// Returns the last existing directory on the way to `dir`, followed by the missing ones.
fn levels(dir: &Path) -> Vec<&Path> {
    let named = || dir.ancestors().filter(|level| level.parent().is_some());
    let mut levels: Vec<&Path> =
        named().take(1 + named().take_while(|level| !level.exists()).count()).collect();
    levels.reverse();
    levels
}

/// The directory may belong to another user, or its file system may not support directory syncs.
fn is_sync_unsupported(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::PermissionDenied
            | ErrorKind::InvalidInput
            | ErrorKind::Unsupported
            | ErrorKind::ReadOnlyFilesystem
    )
}

/// Logs etcd's warning if the data directory's mode is not 0700.
fn warn_about_permissions(dir: &Path, mode: u32) {
    if mode & 0o777 != 0o700 {
        let error = format!(
            "directory {dir:?} exist, but the permission is \"{}\". The recommended permission is \"-rwx------\" \
             to prevent possible unprivileged access to the data.",
            mode_text(mode)
        );
        tracing::warn!(error, "check file permission");
    }
}

/// Formats a directory's mode as Go does.
fn mode_text(mode: u32) -> String {
    let special = [(0o4000, 'u'), (0o2000, 'g'), (0o1000, 't')].into_iter();
    let special = special.filter(|(bit, _)| mode & bit != 0).map(|(_, letter)| letter);
    let access = "rwxrwxrwx".chars().zip((0..9).rev());
    let access = access.map(|(letter, bit)| if mode >> bit & 1 == 1 { letter } else { '-' });
    std::iter::once('d').chain(special).chain(access).collect()
}

/// Opens or creates a file that only its owner can read.
pub fn private_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Creates an empty file that only its owner can read. An existing file is replaced, because it may have another mode.
pub fn new_private_file(path: &Path) -> io::Result<File> {
    let _ = fs::remove_file(path);
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)
}

/// Makes the name of a file durable, if the directory supports that.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync_dir(parent.unwrap_or(Path::new(".")))
        .or_else(|error| if is_sync_unsupported(&error) { Ok(()) } else { Err(error) })
}

/// Makes names in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_new_name_is_made_durable() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let (a, b) = (root.join("a"), root.join("a/b"));
        assert_eq!(levels(&b), [root, &a, &b]);
        assert_eq!(levels(root), [root]);
        assert_eq!(levels(Path::new("no-such-directory")), [Path::new("no-such-directory")]);
        create_dir(&b.join("c")).unwrap();
        assert!(b.join("c").is_dir());
    }

    #[test]
    fn the_lock_covers_each_directory_that_another_member_can_share() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name).to_str().unwrap().to_owned();
        let dir = |root: &str, wal: &str| DataDir::new(&path(root), Some(&path(wal)));
        let locked = dir("first", "wal").open().unwrap();
        assert_eq!(fs::read_dir(path("wal")).unwrap().count(), 0, "a restore needs an empty directory");

        let second = dir("second", "wal");
        assert!(second.is_in_use() && second.open().unwrap_err().message.contains("its own --wal-dir"));
        let options = crate::takeover::Options { translate: |_, _| Ok(None), learners_max: 1 };
        assert!(crate::takeover::begin(&second, options).unwrap_err().contains("its own --wal-dir"));
        fs::create_dir_all(path("third/member")).unwrap();
        std::os::unix::fs::symlink(path("first/member/snap"), path("third/member/snap")).unwrap();
        assert!(dir("third", "other").open().unwrap_err().message.contains("its own --data-dir"));

        drop(locked);
        second.open().unwrap();
        dir("fourth", "fourth/member/snap").open().unwrap();
    }

    #[test]
    fn a_directory_that_replaces_a_pinned_one_is_not_changed() {
        use cairn_core::disk::Disk as _;

        for replaced in ["member/snap", "member/wal"] {
            let top = tempfile::tempdir().unwrap();
            let dir = DataDir::new(top.path().to_str().unwrap(), None);
            let locked = dir.open().unwrap();
            let dir = dir.pinned(&locked);
            let disk = crate::wal_disk::FsDisk::open(dir.wal()).unwrap();
            dir.check_in_place().unwrap();

            fs::rename(top.path().join(replaced), top.path().join("hidden")).unwrap();
            fs::create_dir(top.path().join(replaced)).unwrap();
            let kept = [dir.backend(), dir.wal().join("0.wal")];
            kept.iter().for_each(|path| fs::write(path, "data").unwrap());
            assert!(crate::unused::remove(&dir).unwrap_err().message.contains("was mounted"));
            assert!(crate::records::store_identity(&dir, Default::default()).is_err());
            if replaced == "member/wal" {
                assert!(disk.create("0.wal").is_err() && disk.rename("0.wal", "1").is_err());
                assert!(disk.remove("0.wal").is_err() && disk.open("0.wal").is_err());
            }
            assert!(kept.iter().all(|path| fs::read(path).unwrap() == b"data"));
        }
    }

    #[test]
    fn modes_are_printed_as_etcd_does() {
        let cases = [(0o40755, "drwxr-xr-x"), (0o42750, "dgrwxr-x---"), (0o41777, "dtrwxrwxrwx")];
        for (mode, text) in cases {
            assert_eq!(mode_text(mode), text);
        }
    }
}
