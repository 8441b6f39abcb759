//! The log and the database of a member that has neither received nor promised anything. A refused first start has such files, and
//! so has a wiped member that awaits its return.
//!
//! Invariant: these files decide no later start, and block no restore.

use std::path::PathBuf;

use cairn_core::error::Fatal;
use cairn_core::mvcc::Store;
use cairn_core::node::{BOOTSTRAP_TERM, applied_position};

use crate::data_dir::DataDir;
use crate::read_only::{open_read_only, read_log};
use crate::records;
use crate::reserve::Reserve;
use crate::shadow::Marker;

/// Returns whether the directory has only the empty files of a wiped member. The operator may have copied any of the lost files back.
pub fn awaits_data(dir: &DataDir) -> bool {
    let Ok(Some((record, _))) = records::refusal(dir) else { return false };
    record.awaits_data()
        && records::identity(dir).is_ok_and(|identity| record.concerns_log(identity.directory))
        && read_log(dir).is_ok_and(|log| log.last().term <= BOOTSTRAP_TERM && log.promised.is_none())
        && has_empty_database(dir).unwrap_or(false)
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

/// A lost head may have recorded a later commit.
fn has_empty_database(dir: &DataDir) -> Result<bool, Fatal> {
    let backend = open_read_only(dir)?;
    let has_both_heads = backend.damaged_head().is_none();
    let view = Store::open(backend)?.view();
    Ok(has_both_heads && applied_position(&view)?.term <= BOOTSTRAP_TERM && view.revision() <= 1)
}
