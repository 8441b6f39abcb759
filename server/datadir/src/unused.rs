//! The log and the database of a member that has neither received nor promised anything. A refused first start has such files, and
//! so has a wiped member that awaits its return.
//!
//! Invariant: these files decide no later start, and block no restore.

use std::io::ErrorKind;
use std::ops::Bound;
use std::path::PathBuf;

use cairn_core::backend::{Backend as _, Table};
use cairn_core::error::Fatal;
use cairn_core::mvcc::Store;
use cairn_core::node::{BOOTSTRAP_TERM, applied_position};
use cairn_core::start::Refusal;
use cairn_core::types::Index;

use crate::data_dir::DataDir;
use crate::meta_rows::has_traces_of_writes;
use crate::read_only::{open_read_only, read_log};
use crate::records;
use crate::reserve::Reserve;
use crate::shadow::Marker;

/// The size of a database without any commit.
const HEADS_BYTES: u64 = 8 << 10;

/// Returns whether the directory has only the empty files of a wiped member. The operator may have copied any of the lost files back.
pub fn awaits_data(dir: &DataDir) -> bool {
    let Ok(Some((record, _))) = records::refusal(dir) else { return false };
    record.refusal == Refusal::Wiped
        && records::identity(dir).is_ok_and(|identity| record.concerns_log(identity.directory))
        && read_log(dir).is_ok_and(|log| log.last().term <= BOOTSTRAP_TERM && log.promised.is_none())
        && database_use(dir).is_none()
}

/// Deletes the log, the database and their records, but not a stored refusal. The caller knows that they are unused.
///
/// # Errors
/// A file cannot be deleted, or a volume was mounted over the directory.
pub fn remove(dir: &DataDir) -> Result<(), Fatal> {
    dir.check_in_place()?;
    files(dir).iter().try_for_each(|path| records::remove(path))?;
    records::clear_identity(dir)?;
    records::set_founder(dir, false)?;
    Marker::Absent.write(dir)
}

/// Returns the files in an order that a crash may interrupt: the next start deletes an unused database without a log, unless
/// the log's end record remains.
pub(crate) fn files(dir: &DataDir) -> Vec<PathBuf> {
    let others = [dir.backend(), Reserve::path(dir)];
    records::log_files(dir).into_iter().rev().chain(others.into_iter().filter(|path| path.exists())).collect()
}

/// Describes the evidence that a member has run on the database. A commit that cannot be read counts as such.
pub(crate) fn database_use(dir: &DataDir) -> Option<String> {
    match dir.backend().metadata() {
        Ok(file) if file.len() <= HEADS_BYTES => None,
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        _ => describe_use(dir).unwrap_or_else(|error| Some(error.message)),
    }
}

fn describe_use(dir: &DataDir) -> Result<Option<String>, Fatal> {
    let backend = open_read_only(dir)?;
    let rows = backend.view()?;
    let mut members = 0;
    for row in rows.range(Table::Members, Bound::Unbounded, Bound::Unbounded)? {
        row?;
        members += 1;
    }
    let view = Store::open(backend)?.view();
    let (applied, revision) = (applied_position(&view)?.index, view.revision());
    if applied > Index(members) || revision > 1 {
        return Ok(Some(format!("revision {revision}, applied index {applied}")));
    }
    // A lost head alone is no evidence, because a power loss can tear a head of the first commit.
    Ok(has_traces_of_writes(dir)?.then(|| "in a commit whose head is lost".to_owned()))
}
