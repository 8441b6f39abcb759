//! Reads the database and the WAL of a member that may be running, without writing to either.
//!
//! The database is opened first, and the member keeps the blocks of that commit (`BackendFile::read_only`).
//! The WAL is read afterwards, so it has every write that was acknowledged before. Checksums cover both
//! files: a conflict with the member, such as a recycled segment, is an error and leads to another attempt.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::backend::Backend as _;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::error::Fatal;
use cairn_core::mvcc::Store;
use cairn_core::node::{Recovered, applied_position, unapplied_log};
use cairn_core::wal::Metadata;

use crate::data_dir::DataDir;
use crate::verify::{check_owner, open_read_only, read_log, refuse_etcd};

const ATTEMPTS_MAX: u32 = 20;
/// The delay grows by this much with each attempt, so that the member notices that the previous attempt has
/// ended.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A consistent state of a member's files.
pub(crate) struct MemberFiles {
    pub(crate) ids: Metadata,
    pub(crate) backend: Arc<TreeBackend>,
    /// The entries that the database lacks.
    pub(crate) log: Recovered,
}

impl MemberFiles {
    /// Runs `work` on the files until it succeeds or fails twice in the same way.
    pub(crate) fn read<T>(dir: &DataDir, work: impl Fn(Self) -> Result<T, String>) -> Result<T, String> {
        if !dir.has_member() {
            return Err(format!("{} is not a member's data directory", dir.root().display()));
        }
        refuse_etcd(dir)?;
        let mut previous = String::new();
        for attempt in 0..ATTEMPTS_MAX {
            std::thread::sleep(RETRY_PAUSE * attempt);
            match Self::open(dir).and_then(&work) {
                Err(error) if error != previous => previous = error,
                result => return result,
            }
        }
        Err(format!(
            "the files kept changing; use snapshot save, or stop the member (last error: {previous})"
        ))
    }

    fn open(dir: &DataDir) -> Result<Self, String> {
        let described = |error: Fatal| format!("{}: {}", dir.root().display(), error.0);
        let backend = open_read_only(dir)?;
        let log = read_log(dir)?;
        check_owner(dir, log.metadata.member_id, &*backend.view().map_err(described)?)?;
        let view = Store::open(backend.clone()).map_err(described)?.view();
        let applied = applied_position(&view).map_err(described)?;
        Ok(Self { ids: log.metadata, backend, log: unapplied_log(log.into(), applied).map_err(described)? })
    }
}
