//! A database whose log is not there.
//!
//! Either a first start died before it created the log, which is created last: then nothing in the database was
//! ever acknowledged, and it is removed. Or the member has lived, and its log is elsewhere: its volume is not
//! mounted, or `--wal-dir` is not what it was. Then the start is refused and nothing is changed. Only an operator
//! can know that the log is lost for good, and says so with `--force-new-cluster`.
//!
//! The two are told apart by what the database holds. A member's first act in its cluster is to publish itself,
//! which is flushed within a second and leaves the applied index above the one that a founder begins with.

use std::fs;
use std::io::ErrorKind;
use std::ops::Bound;

use cairn_core::backend::{Backend, Table};
use cairn_core::error::Fatal;
use cairn_core::mvcc::Store;
use cairn_core::node::applied_position;

use crate::data_dir::DataDir;

/// The length of a database without a commit.
const HEADS_BYTES: u64 = 8 << 10;

/// Removes a database that nobody has used. Of one that somebody has, returns what tells so.
///
/// # Errors
/// The file cannot be looked at or removed.
pub(super) fn clear(dir: &DataDir) -> Result<Option<String>, String> {
    let (path, found) = (dir.backend(), find(dir)?);
    if found.is_none() && path.exists() {
        fs::remove_file(&path).map_err(|error| format!("cannot remove {}: {error}", path.display()))?;
    }
    Ok(found)
}

/// The same without removing anything.
pub(super) fn find(dir: &DataDir) -> Result<Option<String>, String> {
    let path = dir.backend();
    let len = match fs::metadata(&path) {
        Ok(file) => file.len(),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("{}: {error}", path.display())),
    };
    Ok(if len <= HEADS_BYTES { None } else { used(dir).unwrap_or_else(|error| Some(error.0)) })
}

/// Why a member does not start over a database that was `found` in use.
pub(super) fn refusal(dir: &DataDir, found: &str) -> String {
    format!(
        "there is no log in {}, but {} holds a member's data ({found}). Nothing was changed. Is the log's volume \
         mounted, and is --wal-dir what it was at the last start? If the log is lost, remove this member and add \
         it again with an empty data directory. A cluster of one member can go on from the database alone with \
         --force-new-cluster; it may lack the writes of its last seconds",
        dir.wal().display(),
        dir.backend().display()
    )
}

/// What tells that a member has worked with the database, if anything does.
fn used(dir: &DataDir) -> Result<Option<String>, Fatal> {
    let backend = cairn_datadir::verify::open_untouched(dir).map_err(Fatal)?;
    let rows = backend.view()?;
    let mut members = 0;
    for row in rows.range(Table::Members, Bound::Unbounded, Bound::Unbounded)? {
        row?;
        members += 1;
    }
    let view = Store::open(backend)?.view();
    let (applied, revision) = (applied_position(&view)?.index, view.revision());
    let used = applied > members || revision > 1;
    Ok(used.then(|| format!("revision {revision}, applied index {applied}")))
}
