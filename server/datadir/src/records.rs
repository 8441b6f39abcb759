//! The small files in which a member leaves evidence for its next start. Earlier releases ignore those that they do not know.
//!
//! A file's existence or name is enough for each record, so a full disk or a damaged block cannot lose it.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use cairn_core::error::Fatal;
use cairn_core::identity::{DirectoryId, HistoryId, Identity};
use cairn_core::start::{Record, Refusal, Refused};
use cairn_core::types::Index;
use cairn_core::wal::{END_FILE, Metadata, Wal};

use crate::data_dir::{DataDir, private_file, sync_parent};
use crate::wal_disk::FsDisk;

/// The extension of the empty file in the WAL directory whose name is the member's [`Identity`].
const IDENTITY: &str = "identity";
/// The suffixes of the empty files that belong to a stored refusal. The first two repeat that the member may return, because a
/// full disk leaves the refusal's own file empty.
const MAY_RETURN: [(Refusal, &str); 2] = [(Refusal::Wiped, "wiped"), (Refusal::RolledBack, "rolled-back")];
const UNLISTED: &str = "unlisted";
/// Stands for an ID that is not known yet.
const UNKNOWN: &str = "none";

/// Returns whether a member would restart from a log instead of starting as a new member.
///
/// # Errors
/// The WAL directory cannot be read.
pub fn has_log(dir: &DataDir) -> Result<bool, Fatal> {
    let exists = || Ok(dir.wal().try_exists()? && Wal::exists(&FsDisk::read_only(dir.wal())?)?);
    exists().map_err(|error| Fatal::io(dir.wal().display(), &error))
}

/// Returns the stored refusal, with its evidence in words.
///
/// # Errors
/// The file cannot be read.
pub fn refusal(dir: &DataDir) -> Result<Option<(Record, String)>, Fatal> {
    let path = refusal_file(dir);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Fatal::io(path.display(), &error)),
    };
    let text = String::from_utf8_lossy(&bytes);
    let decoded =
        text.split_once('\n').and_then(|(line, detail)| Some((Record::decode(line)?, detail.trim_end())));
    Ok(Some(match decoded {
        Some((record, detail)) => (record, detail.to_owned()),
        None if let Some((refusal, _)) =
            MAY_RETURN.iter().find(|(_, name)| dir.backend_with_suffix(name).exists()) =>
        {
            let record = Record { refusal: *refusal, lacked: Some(Index::MAX), ..Record::UNREADABLE };
            (record, format!("a peer has shown that this member has lost data ({})", refusal.symptom()))
        }
        None => {
            let detail = format!(
                "this member has already been bootstrapped: {} began as a new cluster, or has lost data, and a member of \
                 its earlier cluster has shown that",
                dir.root().display()
            );
            (Record::UNREADABLE, detail)
        }
    }))
}

/// Stores a proven refusal of the member `ids`, and ignores any other refusal.
///
/// # Errors
/// The directory cannot be written.
pub fn store_refusal(dir: &DataDir, ids: Metadata, refused: &Refused) -> Result<(), Fatal> {
    if refused.refusal.stored_name().is_none() {
        return Ok(());
    }
    dir.check_in_place()?;
    // A first start stores its identity and this record before its log.
    let directory = identity(dir)?.directory;
    let log = (directory.is_some() || has_log(dir)?).then_some(directory);
    let record = Record { refusal: refused.refusal, ids: Some(ids), log, lacked: refused.lacked };
    if refusal(dir)?.is_some_and(|(stored, _)| stored == record) {
        return Ok(());
    }
    for (refusal, name) in MAY_RETURN {
        set_marker(&dir.backend_with_suffix(name), refusal == record.refusal && record.lacked.is_some())?;
    }
    change(&refusal_file(dir), |path| {
        let mut file = private_file(path)?;
        // The name is durable first, because an empty file refuses the member too.
        sync_parent(path)?;
        file.set_len(0)?;
        file.write_all(format!("{}\n{}\n", record.encode(), refused.detail).as_bytes())?;
        file.sync_all()
    })
}

/// Ends the stored refusal, if there is one.
///
/// # Errors
/// The directory cannot be written.
pub fn clear_refusal(dir: &DataDir) -> Result<(), Fatal> {
    dir.check_in_place()?;
    refusal_files(dir).try_for_each(|path| remove(&path))
}

/// Returns whether a peer has named a member that this refused member's flags lack.
pub fn has_unlisted_member(dir: &DataDir) -> bool {
    dir.backend_with_suffix(UNLISTED).exists()
}

/// Makes [`has_unlisted_member`] true until the refusal ends.
///
/// # Errors
/// The directory cannot be written.
pub fn set_unlisted_member(dir: &DataDir) -> Result<(), Fatal> {
    dir.check_in_place()?;
    set_marker(&dir.backend_with_suffix(UNLISTED), true)
}

/// Returns whether the member founded its cluster alone, in an empty data directory, and has seen no other member since.
pub fn is_founder(dir: &DataDir) -> bool {
    founder_file(dir).exists()
}

/// Sets what [`is_founder`] returns.
///
/// # Errors
/// The directory cannot be written.
pub fn set_founder(dir: &DataDir, is_founder: bool) -> Result<(), Fatal> {
    dir.check_in_place()?;
    set_marker(&founder_file(dir), is_founder)
}

/// Returns the identity that is stored with the log. A copy over another directory leaves two, of which neither counts.
///
/// # Errors
/// The WAL directory cannot be read.
pub fn identity(dir: &DataDir) -> Result<Identity, Fatal> {
    let number = |text| u64::from_str_radix(text, 16).ok();
    let [path] = &identity_files(dir)?[..] else { return Ok(Identity::default()) };
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    let (directory, history) = name.split_once('-').unwrap_or_default();
    Ok(Identity { directory: number(directory).map(DirectoryId), history: number(history).map(HistoryId) })
}

/// Stores an identity with the log.
///
/// # Errors
/// The directory cannot be written.
pub fn store_identity(dir: &DataDir, identity: Identity) -> Result<(), Fatal> {
    dir.check_in_place()?;
    let text = |id: Option<u64>| id.map_or(UNKNOWN.to_owned(), |id| format!("{id:016x}"));
    let directory = text(identity.directory.map(|id| id.0));
    let history = text(identity.history.map(|id| id.0));
    let new = dir.wal().join(format!("{directory}-{history}.{IDENTITY}"));
    let old = identity_files(dir)?;
    if let [old] = &old[..] {
        return change(&new, |path| fs::rename(old, path));
    }
    // The new file comes first, so that a crash never leaves a wrong identity as the only one.
    change(&new, |path| private_file(path).map(drop))?;
    old.iter().filter(|path| **path != new).try_for_each(|path| remove(path))
}

/// Removes the identity of an earlier log, before a new log is created.
///
/// # Errors
/// The directory cannot be written.
pub fn clear_identity(dir: &DataDir) -> Result<(), Fatal> {
    dir.check_in_place()?;
    identity_files(dir)?.iter().try_for_each(|path| remove(path))
}

/// Returns the files of a refused start that has left no data.
pub(crate) fn of_refused_start(dir: &DataDir) -> Vec<PathBuf> {
    let identities = identity_files(dir).unwrap_or_default();
    identities.into_iter().chain(refusal_files(dir)).filter(|path| path.exists()).collect()
}

/// Returns the log's files, with the end record last.
pub(crate) fn log_files(dir: &DataDir) -> Vec<PathBuf> {
    let end = Some(dir.wal().join(END_FILE)).filter(|path| path.exists());
    [files(dir.wal(), "wal"), files(dir.wal(), "spare"), Vec::from_iter(end)].concat()
}

/// Returns the files in a directory that have this extension.
pub(crate) fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

fn refusal_file(dir: &DataDir) -> PathBuf {
    dir.backend_with_suffix("refused")
}

/// Returns the refusal's own file, followed by those that belong to it.
fn refusal_files(dir: &DataDir) -> impl Iterator<Item = PathBuf> {
    let others = MAY_RETURN.map(|(_, name)| name).into_iter().chain([UNLISTED]);
    [refusal_file(dir)].into_iter().chain(others.map(|name| dir.backend_with_suffix(name)))
}

fn set_marker(path: &Path, exists: bool) -> Result<(), Fatal> {
    if exists { change(path, |path| private_file(path).map(drop)) } else { remove(path) }
}

fn founder_file(dir: &DataDir) -> PathBuf {
    dir.backend_with_suffix("founded")
}

fn identity_files(dir: &DataDir) -> Result<Vec<PathBuf>, Fatal> {
    let entries = match fs::read_dir(dir.wal()).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Fatal::io(dir.wal().display(), &error)),
    };
    let is_identity = |path: &PathBuf| path.extension().is_some_and(|extension| extension == IDENTITY);
    Ok(entries.iter().map(fs::DirEntry::path).filter(is_identity).collect())
}

/// Removes a file durably, if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Fatal> {
    if path.symlink_metadata().is_ok() { change(path, |path| fs::remove_file(path)) } else { Ok(()) }
}

/// Changes a file, and makes its name durable.
fn change(path: &Path, work: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), Fatal> {
    work(path).and_then(|()| sync_parent(path)).map_err(|error| Fatal::io(path.display(), &error))
}
