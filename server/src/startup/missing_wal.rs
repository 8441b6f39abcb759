//! Handles a database that has no WAL. There are two causes:
//!
//! - A first start died before it created the WAL, which is created last. No write in the database was ever
//!   acknowledged, so the database is removed.
//! - The member has run before and its WAL is elsewhere: the volume is not mounted, or `--wal-dir` has
//!   changed. The start is refused and nothing is changed. Only the operator can know that the WAL is lost,
//!   and confirms that with `--force-new-cluster`.
//!
//! The database's contents distinguish the cases. A member first publishes its attributes to the cluster.
//! That entry is flushed within a second, and raises the applied index above its initial value. Until then, the
//! WAL's end record shows that segments have existed.

use std::fs;
use std::io::ErrorKind;
use std::ops::Bound;

use cairn_core::backend::{Backend, Table};
use cairn_core::error::Fatal;
use cairn_core::mvcc::Store;
use cairn_core::node::applied_position;
use cairn_core::types::Index;
use cairn_core::wal::END_FILE;
use cairn_datadir::data_dir::DataDir;

/// The size of a database without any commit.
const HEADS_BYTES: u64 = 8 << 10;

/// Removes the database if it was never used. Otherwise returns the evidence of its use.
///
/// # Errors
/// The file cannot be inspected or removed.
pub(super) fn clear(dir: &DataDir) -> Result<Option<String>, String> {
    let (path, found) = (dir.backend(), find(dir)?);
    if found.is_none() && path.exists() {
        fs::remove_file(&path).map_err(|error| format!("cannot remove {}: {error}", path.display()))?;
    }
    Ok(found)
}

/// Returns the evidence that the database was used, if any, without removing the file.
pub(super) fn find(dir: &DataDir) -> Result<Option<String>, String> {
    let path = dir.backend();
    let len = match fs::metadata(&path) {
        Ok(file) => file.len(),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("{}: {error}", path.display())),
    };
    let used =
        if len <= HEADS_BYTES { None } else { describe_use(dir).unwrap_or_else(|error| Some(error.message)) };
    let has_record = dir.wal().join(END_FILE).metadata().is_ok_and(|file| file.len() > 0);
    Ok(used.or_else(|| has_record.then(|| format!("{END_FILE} shows that a log has existed"))))
}

/// Returns the error message for a used database without a WAL.
pub(super) fn error_message(dir: &DataDir, found: &str) -> String {
    format!(
        "there is no log in {}, but {} holds a member's data ({found}). Nothing was changed. Is the log's volume \
         mounted, and is --wal-dir the same as at the last start? If the log is lost, remove this member and add \
         it again with an empty data directory. A cluster of one member can continue from the database alone with \
         --force-new-cluster; it may lose the last few seconds of writes and reuse their revisions, which \
         \"cairnctl salvage\" avoids",
        dir.wal().display(),
        dir.backend().display()
    )
}

/// Describes the database's revision and applied index if they show that a member has run on it.
fn describe_use(dir: &DataDir) -> Result<Option<String>, Fatal> {
    let backend = cairn_datadir::verify::open_read_only(dir)?;
    let rows = backend.view()?;
    let mut members = 0;
    for row in rows.range(Table::Members, Bound::Unbounded, Bound::Unbounded)? {
        row?;
        members += 1;
    }
    let view = Store::open(backend)?.view();
    let (applied, revision) = (applied_position(&view)?.index, view.revision());
    let used = applied > Index(members) || revision > 1;
    Ok(used.then(|| format!("revision {revision}, applied index {applied}")))
}
