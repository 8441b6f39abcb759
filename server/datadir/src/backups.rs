//! A directory of backups: snapshot files named by their time, such as `backup-20261218T021500Z.db`.
//!
//! Names give the order, but a name does not prove that a backup replaces the older ones: the cluster may
//! have lost its data in between, or a clock may have been wrong.
//!
//! Invariant: a backup is never deleted in favour of one with an earlier [`Position`]. It gets a marker file
//! `NAME.keep`, which still protects it when the cluster has reached that position again.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_core::auth::Auth;
use cairn_core::backend::Table;
use cairn_core::bolt::rows::parse_revision_key;
use cairn_core::error::{Fatal, FatalKind};
use cairn_core::export::v2;
use cairn_core::mvcc::StoreView;
use cairn_core::node::applied_position;
use cairn_core::types::Revision;

use crate::data_dir::{private_file, sync_parent};
use crate::import::Source;
use crate::snapshot::{SnapshotFile, SnapshotStatus};
use crate::unfinished::is_temporary_name;

/// An unfinished file of this age was left by a process that has exited.
const UNFINISHED_AGE: Duration = Duration::from_secs(24 * 60 * 60);

/// A backup file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backup {
    /// The file's name.
    pub name: String,
    /// The file's path.
    pub path: PathBuf,
    /// The file's size.
    pub bytes: u64,
}

impl Backup {
    /// Returns whether a marker file excludes the backup from the rotation.
    pub fn is_protected(&self) -> bool {
        self.marker().exists()
    }

    fn marker(&self) -> PathBuf {
        self.path.with_added_extension("keep")
    }
}

/// The counters of a backup, which decrease only when a cluster loses data or is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The revision of the keys.
    pub revision: i64,
    auth_revision: u64,
    v2_index: u64,
}

impl Position {
    /// Reads the position from a few pages of a backup.
    ///
    /// # Errors
    /// These pages cannot be read.
    pub fn of(path: &Path) -> Result<Self, Fatal> {
        let file = SnapshotFile::open(path)?;
        let (source, reader) = (Source::open(&file)?, file.reader()?);
        let last = reader.last_key("key").map_err(|error| file.describe(error))?;
        let last = last.and_then(|key| parse_revision_key(&key)).map_or(1, |(revision, _)| revision.main);
        let v2 = v2::Header::read(&reader).map_err(|error| file.describe(error))?;
        Ok(Self {
            revision: last.max(source.compacted()?),
            auth_revision: source.auth()?.revision(),
            v2_index: v2.map_or(0, |header| header.index),
        })
    }

    /// Returns the position that a backup of a view would have.
    fn of_view(view: &StoreView) -> Result<Self, Fatal> {
        let mut auth = Vec::new();
        for row in view.rows(Some((Table::Auth, Default::default()))) {
            let (Table::Auth, key, value) = row? else { break };
            auth.push((key, value));
        }
        Ok(Self {
            revision: view.revision(),
            auth_revision: Auth::load(auth).map_err(Fatal::corrupt)?.revision(),
            v2_index: cairn_core::v2::index(view.tables())?,
        })
    }

    /// Returns whether this backup has changes that `other` cannot have.
    pub fn is_ahead_of(self, other: Self) -> bool {
        self.revision > other.revision
            || self.auth_revision > other.auth_revision
            || self.v2_index > other.v2_index
    }

    /// Returns whether no client has ever written a key or a user.
    pub fn is_empty(self) -> bool {
        !self.is_ahead_of(Self { revision: 1, auth_revision: 1, v2_index: 0 })
    }
}

/// Returns the file name for a backup taken at `time`, which has the form `2026-12-18T02:15:00Z`.
pub fn name(time: &str) -> String {
    let name = format!("backup-{}.db", time.replace(['-', ':'], ""));
    assert!(is_name(&name), "{time} is not a time in UTC with whole seconds");
    name
}

fn is_name(name: &str) -> bool {
    let time = name.strip_prefix("backup-").and_then(|rest| rest.strip_suffix("Z.db"));
    time.and_then(|time| time.split_once('T')).is_some_and(|(date, time)| {
        let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        date.len() == 8 && time.len() == 6 && digits(date) && digits(time)
    })
}

/// Lists the backups in a directory, oldest first.
///
/// # Errors
/// The directory cannot be read.
pub fn list(directory: &Path) -> Result<Vec<Backup>, Fatal> {
    let failed = |error: io::Error| Fatal::io(format!("cannot read {}", directory.display()), &error);
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        // Another process may delete the file at this moment.
        if is_name(&name)
            && let Ok(metadata) = entry.metadata()
        {
            found.push(Backup { name, path: entry.path(), bytes: metadata.len() });
        }
    }
    found.sort();
    Ok(found)
}

/// Reads a backup and checks its digest, pages and rows.
///
/// # Errors
/// The backup is unreadable or damaged.
pub fn verify(path: &Path) -> Result<SnapshotStatus, Fatal> {
    let file = SnapshotFile::open(path)?;
    file.verify()?;
    file.status()
}

/// Protects the backups that are ahead of the new backup `newest`, and those that cannot be read although no damage is
/// evident. Returns the names of the backups that are ahead and were unprotected.
///
/// # Errors
/// The new backup cannot be read, or a marker cannot be written.
pub fn protect(directory: &Path, newest: &str) -> Result<Vec<String>, Fatal> {
    let position = Position::of(&directory.join(newest))?;
    protect_lost(list(directory)?, |old| Ok(old.is_ahead_of(position)))
}

/// Like [`protect`], for the state of the running cluster, which also shows a loss behind a bumped revision. The backups
/// must have been listed at the member's start.
///
/// # Errors
/// The view cannot be read, or a marker cannot be written.
pub fn protect_ahead_of(view: &StoreView, backups: Vec<Backup>) -> Result<Vec<String>, Fatal> {
    let position = Position::of_view(view)?;
    // A restore starts the log again, and each entry adds at most one revision.
    let restored = position.revision.saturating_sub_unsigned(applied_position(view)?.index.0);
    // Such a backup was restored without a bump, or an earlier start has compared the others. Compactions may since have
    // removed the restored changes.
    let is_current = |old: Position| old.revision >= restored && !old.is_ahead_of(position);
    let is_settled = backups.iter().rev().any(|backup| Position::of(&backup.path).is_ok_and(is_current));
    protect_lost(backups, |old| {
        Ok(old.is_ahead_of(position) || !is_settled && may_have_skipped(view, old.revision, restored)?)
    })
}

/// Returns whether a restore has taken the cluster past a revision, and no restored change shows that it had reached it.
fn may_have_skipped(view: &StoreView, revision: i64, restored: i64) -> Result<bool, Fatal> {
    if revision <= 1 || revision >= restored {
        return Ok(false);
    }
    let before = Revision::new(revision - 1, i64::MAX).to_bytes().to_vec();
    let next = view.rows(Some((Table::History, before.into()))).next().transpose()?;
    let Some((Table::History, key, _)) = next else { return Ok(true) };
    Ok(Revision::from_bytes(&key).is_none_or(|next| next.main > restored))
}

fn protect_lost(
    backups: Vec<Backup>,
    is_lost: impl Fn(Position) -> Result<bool, Fatal>,
) -> Result<Vec<String>, Fatal> {
    let mut ahead = Vec::new();
    for backup in backups.into_iter().filter(|backup| !backup.is_protected()) {
        match Position::of(&backup.path) {
            Ok(old) if is_lost(old)? => ahead.push(backup.name.clone()),
            // The file may be intact and ahead, unless another member's rotation has just deleted it.
            Err(error) if error.kind != FatalKind::Corrupt && backup.path.symlink_metadata().is_ok() => {
                tracing::warn!(
                    name = backup.name,
                    error = error.message,
                    "keeping a backup that cannot be read"
                );
            }
            _ => continue,
        }
        let marker = backup.marker();
        // The marker is durable before `prune` runs, because a later backup may no longer show the loss.
        let written = private_file(&marker).and_then(|_| sync_parent(&marker));
        written.map_err(|error| Fatal::io(format!("cannot write {}", marker.display()), &error))?;
    }
    Ok(ahead)
}

/// Deletes all but the last `keep` unprotected backups up to `newest`, and the leftovers of interrupted
/// backups. Returns the names of the deleted backups.
///
/// # Errors
/// A backup cannot be deleted.
pub fn prune(directory: &Path, newest: &str, keep: usize) -> Result<Vec<String>, Fatal> {
    let mut all = list(directory)?;
    all.retain(|backup| backup.name.as_str() <= newest && !backup.is_protected());
    let old = &all[..all.len().saturating_sub(keep.max(1))];
    for backup in old {
        fs::remove_file(&backup.path)
            .map_err(|error| Fatal::io(format!("cannot delete {}", backup.path.display()), &error))?;
    }
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let is_unfinished = is_temporary_name(&entry.file_name(), |name| name.to_str().is_some_and(is_name));
        let age = entry.metadata().and_then(|data| data.modified()).ok().and_then(|time| time.elapsed().ok());
        if is_unfinished && age > Some(UNFINISHED_AGE) {
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(old.iter().map(|backup| backup.name.clone()).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_core::backend::tree::{TreeBackend, TreeOptions};
    use cairn_core::mvcc::Store;

    use super::*;

    #[test]
    fn an_unreadable_backup_is_kept_and_a_damaged_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let names = [0, 1, 2].map(|second| name(&format!("1970-01-01T00:00:0{second}Z")));
        let [unreadable, damaged, newest] = names.each_ref().map(|name| directory.path().join(name));
        // Not even root can open a link to itself.
        std::os::unix::fs::symlink(&unreadable, &unreadable).unwrap();
        fs::write(&damaged, [7; 4096]).unwrap();
        let store = Store::open(Arc::new(TreeBackend::in_memory(TreeOptions::default()).unwrap())).unwrap();
        crate::export::from_view(store.view(), &newest).unwrap();

        assert!(protect(directory.path(), &names[2]).unwrap().is_empty());
        assert_eq!(prune(directory.path(), &names[2], 1).unwrap(), names[1..2]);
    }

    #[test]
    fn only_old_unfinished_backups_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let name = name("1970-01-01T00:00:00Z");
        let [old, running] =
            ["0123abcd", "4567abcd"].map(|id| directory.path().join(format!("{name}.{id}.part")));
        fs::File::create(&old).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        fs::File::create(&running).unwrap();
        prune(directory.path(), &name, 1).unwrap();
        assert!(!old.exists() && running.exists());
    }

    #[test]
    fn names_encode_the_time_and_sort_by_it() {
        let (early, late) = (name("1970-01-01T00:00:00Z"), name("2026-12-18T02:15:00Z"));
        assert_eq!(late, "backup-20261218T021500Z.db");
        assert!(is_name(&early) && early < late);
        assert!(!is_name("backup-20261218T021500Z.db.part") && !is_name("backup-2026T1Z.db"));
    }

    #[test]
    fn the_newest_are_kept_and_other_files_are_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let names: Vec<_> = (1..=5).map(|day| name(&format!("1970-01-0{day}T00:00:00Z"))).collect();
        for name in names.iter().map(String::as_str).chain(["notes.db", "backup-x.db"]) {
            fs::write(directory.path().join(name), name).unwrap();
        }
        assert_eq!(prune(directory.path(), &names[3], 1).unwrap(), names[..3]);
        let left: Vec<_> = list(directory.path()).unwrap().into_iter().map(|backup| backup.name).collect();
        assert_eq!(left, names[3..]);
        assert!(directory.path().join("notes.db").exists() && directory.path().join("backup-x.db").exists());
    }
}
