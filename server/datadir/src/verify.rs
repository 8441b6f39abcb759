//! Verifies a data directory: the WAL, the database, and that the two belong together.
//!
//! All data is read once and nothing is changed. Damage that a start would repair is only reported.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use cairn_core::backend::tree::TreeBackend;
use cairn_core::backend::{Backend, Table, View};
use cairn_core::error::Fatal;
use cairn_core::mvcc::{HashKv, Store};
use cairn_core::node::applied_position;
use cairn_core::wal::{LogStart, Metadata, Recovered, TailReport, Wal, WalOptions};

use crate::backend_file::{self, BackendFile};
use crate::copy_on_write::{CowDisk, CowFile};
use crate::data_dir::DataDir;
use crate::wal_disk::FsDisk;

/// A summary of a valid data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifySummary {
    /// The member and cluster IDs.
    pub owner: Metadata,
    /// The entry before the first one of the log.
    pub log_start: LogStart,
    /// The last entry of the log.
    pub last: u64,
    /// The last entry that the log records as committed.
    pub committed: u64,
    /// The last entry that the database has applied.
    pub applied: LogStart,
    /// The revision of the keys.
    pub revision: i64,
    /// The hash of the keys' history.
    pub hash: HashKv,
    /// The number of rows in all tables.
    pub rows: u64,
    /// The damage that the next start will repair.
    pub repairs: Vec<String>,
}

/// Reads and checks the WAL and the database of a stopped member.
///
/// # Errors
/// A message with the damage or mismatch, and its remedy.
pub fn verify(dir: &DataDir) -> Result<VerifySummary, String> {
    refuse_etcd(dir)?;
    let _locked = dir.open_existing()?;
    let log = read_log(dir)?;
    let mut repairs = Vec::new();
    if let TailReport::Torn { file, offset, what } = &log.tail {
        repairs.push(format!(
            "the last write to {file} at {offset} was torn ({what}); it was never acknowledged"
        ));
    }
    repairs.extend(log.damaged.iter().map(|damaged| {
        let (id, file) = (damaged.id, &damaged.file);
        format!("entry {} of term {} is damaged in {file}; the other members have it", id.index, id.term)
    }));
    let backend = open_read_only(dir)?;
    repairs.extend(backend.damaged_head().map(|damage| format!("a head of the database is lost: {damage}")));
    let described = |error: Fatal| format!("{}: {}", dir.backend().display(), error.0);
    let view = backend.view().map_err(described)?;
    let rows = read_rows(&*view).map_err(described)?;
    let store = Store::open(backend).map_err(described)?.view();
    let applied = applied_position(&store).map_err(described)?;
    check_fit(dir, &log, applied)?;
    check_owner(dir, log.metadata.member_id, &*view)?;
    let hash = store.hash_kv(0).map_err(described)?.map_err(|error| error.to_string())?;
    Ok(VerifySummary {
        owner: log.metadata,
        log_start: log.log_start,
        last: log.entries.last().map_or(log.log_start.index, |entry| entry.index),
        committed: log.hard_state.commit,
        applied,
        revision: store.revision(),
        hash,
        rows,
        repairs,
    })
}

/// Reads a member's WAL without changing it.
///
/// # Errors
/// The WAL cannot be read, or is damaged beyond repair.
pub fn read_log(dir: &DataDir) -> Result<Recovered, String> {
    if !dir.wal().exists() {
        return Err(format!("{} does not exist; pass --wal-dir if the member has one", dir.wal().display()));
    }
    let disk = FsDisk::read_only(dir.wal()).map_err(|error| format!("{}: {error}", dir.wal().display()))?;
    let options = WalOptions { fsync: false, ..WalOptions::default() };
    Wal::open(CowDisk::over(disk), options).map(|(_, log)| log).map_err(|error| error.to_string())
}

/// Opens a member's database without changing it. Any repairs stay in memory.
///
/// # Errors
/// The database cannot be read or is damaged.
pub fn open_read_only(dir: &DataDir) -> Result<Arc<TreeBackend>, String> {
    open_database(&dir.backend())
}

/// Returns a member's database for [`cairn_core::node::open_log`], unless it is too damaged to be opened.
pub fn readable_database(dir: &DataDir) -> Option<Arc<dyn Backend>> {
    open_read_only(dir).ok().map(|backend| backend as Arc<dyn Backend>)
}

pub(crate) fn open_database(path: &Path) -> Result<Arc<TreeBackend>, String> {
    if !path.exists() {
        return Err(format!("{} does not exist", path.display()));
    }
    let file = BackendFile::read_only(path).and_then(CowFile::over);
    let file = file.map_err(|error| format!("{}: {error}", path.display()))?;
    let backend = TreeBackend::open(file, backend_file::options(false));
    backend.map(Arc::new).map_err(|fatal| format!("{}: {}", path.display(), fatal.0))
}

/// Reads every row, which verifies every checksum, and returns the number of rows.
fn read_rows(view: &dyn View) -> Result<u64, Fatal> {
    let mut number = 0;
    for table in Table::ALL {
        for row in view.range(table, Bound::Unbounded, Bound::Unbounded)? {
            row?;
            number += 1;
        }
    }
    Ok(number)
}

/// Refuses a directory that etcd wrote, for commands that read Cairn's log.
pub(crate) fn refuse_etcd(dir: &DataDir) -> Result<(), String> {
    if crate::etcd::is_etcd_data(dir).unwrap_or(false) {
        return Err(format!(
            "{} was written by etcd; snapshot status, snapshot restore --skip-hash-check and hashkv accept its \
             database {}",
            dir.root().display(),
            dir.backend().display()
        ));
    }
    Ok(())
}

/// Checks that the database knows `member`, which wrote the log.
///
/// # Errors
/// The files belong to different members, or the database cannot be read.
pub fn check_owner(dir: &DataDir, member: u64, view: &dyn View) -> Result<(), String> {
    let described = |error: Fatal| format!("{}: {}", dir.backend().display(), error.0);
    if !knows_member(view, member).map_err(described)? {
        return Err(format!(
            "the log in {} belongs to member {:x}, which the database {} does not know: they do not belong together",
            dir.wal().display(),
            member,
            dir.backend().display()
        ));
    }
    Ok(())
}

fn knows_member(view: &dyn View, member: u64) -> Result<bool, Fatal> {
    let key = member.to_be_bytes();
    // A member that has just joined has an empty member table.
    let is_new = view.range(Table::Members, Bound::Unbounded, Bound::Unbounded)?.next().is_none();
    Ok(is_new || view.get(Table::Members, &key)?.is_some() || view.get(Table::Removed, &key)?.is_some())
}

/// Checks that the log continues where the database ends.
fn check_fit(dir: &DataDir, log: &Recovered, applied: LogStart) -> Result<(), String> {
    let (database, wal) = (dir.backend(), dir.wal());
    if applied.index < log.log_start.index {
        return Err(format!(
            "{} has applied entry {}, but the log in {} starts after {}: the database is older than the log; the \
             next start fetches a state from the other members",
            database.display(),
            applied.index,
            wal.display(),
            log.log_start.index
        ));
    }
    let there = match applied.index - log.log_start.index {
        0 => Some(log.log_start.term),
        // A database beyond the log's end comes from a snapshot, which the log records at the next start.
        distance => {
            usize::try_from(distance - 1).ok().and_then(|at| log.entries.get(at)).map(|entry| entry.term)
        }
    };
    match there {
        Some(term) if term != applied.term => Err(format!(
            "{} has applied entry {} with term {}, but that entry has term {term} in the log in {}: they do not belong together",
            database.display(),
            applied.index,
            applied.term,
            wal.display()
        )),
        _ => Ok(()),
    }
}
