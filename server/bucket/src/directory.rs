//! The objects of an archive as files. All calls block.
//!
//! **Invariants:**
//! - A file gets its name only when it is complete and durable, and a name is never replaced.
//! - Whatever another user creates in a cluster's directory, such as root's receipt, stays accessible to the members.

use std::fs::{self, DirBuilder, DirEntry, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::IntoRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cairn_archive::Entry;
use cairn_archive::format::micros;
use rustix::fs::{AtFlags, Mode, OFlags, linkat, mkdirat, openat, unlinkat};
use rustix::io::Errno;

/// A deletion removes empty directories, which may be the ones that a creation has just made.
const CREATE_ATTEMPTS: u32 = 3;
/// No object's name has more parts. The limit ends a cycle of symbolic links.
const DEPTH_MAX: usize = 6;

/// The directory that an archive's URL names.
#[derive(Clone, Debug)]
pub(crate) struct Directory(pub(crate) PathBuf);

impl Directory {
    /// Creates a file by way of a temporary one, whose name ends with `#` and `random`.
    pub(crate) fn create(&self, name: &str, data: &[u8], random: u64) -> io::Result<()> {
        let (parent, name) = name.rsplit_once('/').unwrap_or(("", name));
        let attempt = || publish(&self.open_parent(parent)?, name, data, random);
        for _ in 1..CREATE_ATTEMPTS {
            match attempt() {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                result => return result,
            }
        }
        attempt()
    }

    pub(crate) fn get(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.0.join(name))
    }

    /// Deletes a file, and the directories that this leaves empty.
    pub(crate) fn delete(&self, name: &str) -> io::Result<()> {
        let path = self.0.join(name);
        let deleted = fs::remove_file(&path);
        for directory in path.ancestors().skip(1).take_while(|directory| *directory != self.0) {
            if fs::remove_dir(directory).is_err() {
                break;
            }
        }
        deleted
    }

    pub(crate) fn objects(&self, directory: &str) -> io::Result<Vec<Entry>> {
        let mut objects = Vec::new();
        let mut pending = vec![String::new()];
        while let Some(prefix) = pending.pop() {
            for (name, entry) in entries(&self.0.join(directory).join(&prefix))? {
                let Some(metadata) = metadata(&entry)? else { continue };
                if metadata.is_file() && !is_temporary(&name) {
                    let age = metadata.modified()?.duration_since(SystemTime::UNIX_EPOCH);
                    objects.push(Entry {
                        name: format!("{prefix}{name}"),
                        created: micros(age.unwrap_or_default()),
                    });
                } else if metadata.is_dir() && prefix.matches('/').count() < DEPTH_MAX {
                    pending.push(format!("{prefix}{name}/"));
                }
            }
        }
        Ok(objects)
    }

    pub(crate) fn directories(&self, directory: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for (name, entry) in entries(&self.0.join(directory))? {
            if metadata(&entry)?.is_some_and(|metadata| metadata.is_dir()) {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Opens the directory of a new object, and creates what is missing.
    fn open_parent(&self, parent: &str) -> io::Result<File> {
        let mut parts = parent.split('/');
        let cluster = self.0.join(parts.next().unwrap_or_default());
        if !cluster.is_dir() {
            // This error must not pass for an existing object.
            let in_the_way = |error: io::Error| match error.kind() {
                ErrorKind::AlreadyExists => ErrorKind::NotADirectory.into(),
                _ => error,
            };
            DirBuilder::new().recursive(true).mode(0o700).create(&cluster).map_err(in_the_way)?;
        }
        parts.try_fold(File::open(cluster)?, |parent, name| open_child(&parent, name))
    }
}

/// Works relative to the open parent, so that no symbolic link can redirect a change of the owner.
fn open_child(parent: &File, name: &str) -> io::Result<File> {
    let is_new = match mkdirat(parent, name, Mode::from_raw_mode(0o777)) {
        Ok(()) => true,
        Err(Errno::EXIST) => false,
        Err(error) => return Err(error.into()),
    };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let Ok(child) = openat(parent, name, flags | OFlags::NOFOLLOW, Mode::empty()).map(File::from) else {
        return Ok(openat(parent, name, flags, Mode::empty())?.into());
    };
    // An existing directory may be left from an interrupted call, or from release 0.3.0.
    inherit_access(parent, &child, 0o7777)?;
    if is_new {
        parent.sync_all()?;
    }
    Ok(child)
}

fn publish(parent: &File, name: &str, data: &[u8], random: u64) -> io::Result<()> {
    let temporary = format!("{name}#{random}");
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(parent, &temporary, flags, Mode::from_raw_mode(0o666))?);
    let write = || -> io::Result<()> {
        inherit_access(parent, &file, 0o666)?;
        file.write_all(data)?;
        file.sync_all()?;
        // Some network file systems report a failed write only here.
        nix::unistd::close(file.into_raw_fd())?;
        // Unlike a rename, a link fails if the name exists.
        Ok(linkat(parent, &temporary, parent, name, AtFlags::empty())?)
    };
    let written = write();
    let _ = unlinkat(parent, &temporary, AtFlags::empty());
    written?;
    parent.sync_all()
}

/// If this user owns `child` but not `parent`, gives the child the parent's owner, group and the `bits` of its mode.
fn inherit_access(parent: &File, child: &File, bits: u32) -> io::Result<()> {
    let model = parent.metadata()?;
    let owner = child.metadata()?.uid();
    if owner == model.uid() || owner != rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    // Only root may change an owner, and some file systems have neither owners nor modes.
    let _ = child.set_permissions(Permissions::from_mode(model.mode() & bits));
    let _ = fchown(child, None, Some(model.gid()));
    let _ = fchown(child, Some(model.uid()), None);
    Ok(())
}

/// Returns the entries of a directory, except those whose names are not UTF-8 and therefore not the archive's.
fn entries(directory: &Path) -> io::Result<Vec<(String, DirEntry)>> {
    match fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(all) => Ok(all
            .into_iter()
            .filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry)))
            .collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Follows a symbolic link. Returns `None` for a broken link, and for an entry that was deleted meanwhile.
fn metadata(entry: &DirEntry) -> io::Result<Option<Metadata>> {
    match entry.metadata() {
        Ok(metadata) if metadata.is_symlink() => Ok(fs::metadata(entry.path()).ok()),
        Ok(metadata) => Ok(Some(metadata)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn is_temporary(name: &str) -> bool {
    name.split_once('#').is_some_and(|(_, suffix)| suffix.parse::<u64>().is_ok())
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    use std::os::unix::fs::symlink;

    use super::*;

    fn names(directory: &Directory, below: &str) -> Vec<String> {
        directory.objects(below).unwrap().into_iter().map(|entry| entry.name).collect()
    }

    #[test]
    fn an_object_is_created_once_and_leaves_nothing_behind() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory(root.path().join("archive"));
        directory.create("c/t/log/1", b"first", 1).unwrap();
        assert_eq!(directory.create("c/t/log/1", b"second", 2).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(directory.get("c/t/log/1").unwrap(), b"first");
        assert_eq!(fs::metadata(directory.0.join("c")).unwrap().mode() & 0o777, 0o700);
        directory.delete("c/t/log/1").unwrap();
        assert_eq!(fs::read_dir(&directory.0).unwrap().count(), 0);

        fs::write(directory.0.join("c"), "").unwrap();
        assert_eq!(directory.create("c/probe", b"", 3).unwrap_err().kind(), ErrorKind::NotADirectory);
    }

    #[test]
    fn foreign_and_unfinished_files_do_not_disturb_a_listing() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory(root.path().to_owned());
        directory.create("c/log/1", b"", 1).unwrap();
        for place in [root.path().to_owned(), root.path().join("c/log")] {
            // Some file systems refuse such a name themselves.
            let _ = fs::write(place.join(OsStr::from_bytes(b"b\xfcro.db")), "");
            fs::write(place.join("2#7"), "").unwrap();
            symlink("gone", place.join("broken")).unwrap();
            symlink("cycle", place.join("cycle")).unwrap();
        }
        fs::write(root.path().join("snapshot.db\r"), "").unwrap();
        assert_eq!(directory.directories("").unwrap(), ["c"]);
        assert_eq!(names(&directory, "c"), ["log/1"]);
        assert!(names(&directory, "missing").is_empty());
    }
}
