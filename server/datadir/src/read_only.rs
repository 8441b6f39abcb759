//! Opens a member's log and database without changing them. Repairs stay in memory.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use cairn_core::backend::tree::TreeBackend;
use cairn_core::backend::{Backend, Table, View};
use cairn_core::command::{Command, MemberChange, Op};
use cairn_core::error::{Fatal, FatalKind};
use cairn_core::node::open_log;
use cairn_core::types::MemberId;
use cairn_core::wal::{LogEntry, Metadata, Recovered, Remains, WalOptions};

use crate::backend_file::{self, BackendFile};
use crate::copy_on_write::{CowDisk, CowFile};
use crate::data_dir::DataDir;
use crate::wal_disk::FsDisk;

/// Reads a member's WAL as a start would, without changing it. [`Recovered::promised`] shows whether entries that
/// the database needs are lost.
///
/// # Errors
/// The WAL cannot be read, or a start would refuse it.
pub fn read_log(dir: &DataDir) -> Result<Recovered, Fatal> {
    let options = WalOptions { fsync: false, ..crate::miniature::wal_options() };
    Ok(open_log(log_copy(dir)?, options, || readable_database(dir), true)?.1)
}

/// Returns the IDs in a member's log, also if a start would refuse that log.
///
/// # Errors
/// No header of the log is readable.
pub fn read_owner(dir: &DataDir) -> Result<Metadata, Fatal> {
    read_log(dir)
        .map(|log| log.metadata)
        .or_else(|error| Remains::read(&log_copy(dir)?)?.metadata.ok_or(error))
}

/// Returns the WAL directory with all changes kept in memory.
pub(crate) fn log_copy(dir: &DataDir) -> Result<CowDisk<FsDisk>, Fatal> {
    require_log_directory(dir)?;
    FsDisk::read_only(dir.wal()).map(CowDisk::over).map_err(|error| Fatal::io(dir.wal().display(), &error))
}

pub(crate) fn require_log_directory(dir: &DataDir) -> Result<(), Fatal> {
    if dir.wal().exists() {
        return Ok(());
    }
    Err(Fatal::corrupt(format!(
        "{} does not exist; pass --wal-dir if the member has one",
        dir.wal().display()
    )))
}

/// Opens a member's database without changing it. Any repairs stay in memory.
///
/// # Errors
/// The database cannot be read or is damaged.
pub fn open_read_only(dir: &DataDir) -> Result<Arc<TreeBackend>, Fatal> {
    open_database(&dir.backend())
}

/// Returns a member's database for [`cairn_core::node::open_log`], unless it is too damaged to be opened.
pub(crate) fn readable_database(dir: &DataDir) -> Option<Arc<dyn Backend>> {
    open_read_only(dir).ok().map(|backend| backend as Arc<dyn Backend>)
}

pub(crate) fn open_database(path: &Path) -> Result<Arc<TreeBackend>, Fatal> {
    if !path.exists() {
        return Err(Fatal::corrupt(format!("{} does not exist", path.display())));
    }
    let file = BackendFile::read_only(path).and_then(CowFile::over);
    let file = file.map_err(|error| Fatal::io(path.display(), &error))?;
    let backend = TreeBackend::open(file, backend_file::options(false));
    backend.map(Arc::new).map_err(|fatal| fatal.context(path.display()))
}

/// Refuses a directory that etcd wrote, for commands that read Cairn's log.
pub(crate) fn refuse_etcd(dir: &DataDir) -> Result<(), Fatal> {
    if crate::etcd::is_etcd_data(dir).unwrap_or(false) {
        return Err(Fatal::other(format!(
            "{} was written by etcd; snapshot status, snapshot restore --skip-hash-check and hashkv accept its \
             database {}",
            dir.root().display(),
            dir.backend().display()
        )));
    }
    Ok(())
}

/// Checks that the database knows `member`, which wrote the log.
///
/// # Errors
/// [`FatalKind::Foreign`], or the database cannot be read.
pub(crate) fn check_owner(dir: &DataDir, member: MemberId, view: &dyn View) -> Result<(), Fatal> {
    if !knows_member(view, member).map_err(|fatal| fatal.context(dir.backend().display()))? {
        return Err(foreign_log(dir, member));
    }
    Ok(())
}

/// Returns the error for a log of `member` beside the database of another cluster.
pub(crate) fn foreign_log(dir: &DataDir, member: MemberId) -> Fatal {
    Fatal::new(
        FatalKind::Foreign,
        format!(
            "the log in {} belongs to member {member:x}, which the database {} does not know: they do not belong together",
            dir.wal().display(),
            dir.backend().display()
        ),
    )
}

/// Returns whether the log adds `member`. An etcd member joins by replaying the log, so its database may be older than
/// its own addition.
pub(crate) fn adds_member(log: &[LogEntry], member: MemberId) -> bool {
    log.iter().any(|entry| {
        let op = Command::decode(&entry.data).map(|command| command.op);
        matches!(op, Ok(Op::Member(MemberChange::Add(added))) if added.id == member)
    })
}

fn knows_member(view: &dyn View, member: MemberId) -> Result<bool, Fatal> {
    let key = member.0.to_be_bytes();
    // A member that has just joined has an empty member table.
    let is_new = view.range(Table::Members, Bound::Unbounded, Bound::Unbounded)?.next().is_none();
    Ok(is_new || view.get(Table::Members, &key)?.is_some() || view.get(Table::Removed, &key)?.is_some())
}
