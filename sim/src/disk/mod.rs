//! A member's simulated disk, and the jobs that the log thread and the storage thread perform on it.
//!
//! Jobs run in order, as in the server. A crash finds the first job of each queue not started, half done, or
//! done but not yet reported.

mod blocks;
mod bytes;
mod cold;
mod damage;
mod device;
mod end_record;
mod files;
mod last_batch;
mod store;

use std::io::ErrorKind;

use cairn_core::backend::Batch;
use cairn_core::mvcc::CompactionPass;
use cairn_core::node::Input;
use cairn_core::rng::Rng;
use cairn_core::types::Index;
use cairn_core::wal::{Append, Damaged, LogEntry, Wal, WalError};

pub use self::bytes::FileBytes;
pub(crate) use cold::Cold;
pub use device::{Directory, Errors, SimDisk};
pub use files::{OpenFile, WalDir};
pub use store::{DB, Engine, ReceivedSnapshot, Store};

/// The maximum number of disk operations that a log job or a storage job completes before a crash interrupts
/// it.
const LOG_CHANGES: u64 = 7;
const STORE_CHANGES: u64 = 40;

/// A job for the log thread.
#[derive(Debug)]
#[allow(missing_docs)]
pub enum LogJob {
    Append { seq: u64, append: Append },
    Repair { seq: u64, entries: Vec<(Damaged, LogEntry)> },
    Release { index: Index },
    Seal,
    Prepare,
}

/// A job for the storage thread.
#[derive(Debug)]
#[allow(missing_docs)]
pub enum StorageJob {
    Flush { batch: Batch },
    Compact { pass: CompactionPass },
    Defragment,
    Install,
    Discard,
}

/// Performs a log job and returns the report for the node, if any. A full disk during the preallocation of a
/// segment is reported to the node and is not an error.
///
/// # Errors
/// The log failed.
pub fn perform_log(wal: &mut Wal<WalDir>, job: &LogJob) -> Result<Option<Input>, WalError> {
    Ok(match job {
        LogJob::Append { seq, append } => {
            wal.append(append)?;
            Some(Input::Appended { seq: *seq })
        }
        LogJob::Repair { seq, entries } => {
            wal.repair(entries)?;
            Some(Input::Appended { seq: *seq })
        }
        LogJob::Release { index } => {
            wal.release(*index)?;
            None
        }
        LogJob::Seal => {
            wal.seal()?;
            None
        }
        LogJob::Prepare => match wal.prepare_next() {
            Err(WalError::Io { kind: ErrorKind::StorageFull, .. }) => Some(Input::StorageFull),
            result => result.map(|_| None)?,
        },
    })
}

/// Performs a random part of the log jobs of a crashing process. Unsynced writes stay in the page cache.
pub fn crash_log(disk: &SimDisk, wal: &mut Wal<WalDir>, jobs: impl Iterator<Item = LogJob>, rng: &mut Rng) {
    for job in jobs {
        match rng.below(3) {
            0 => break,
            1 => {
                disk.kill_after(Some(rng.below(LOG_CHANGES)));
                let _ = perform_log(wal, &job);
                break;
            }
            _ => {
                if perform_log(wal, &job).is_err() {
                    break;
                }
            }
        }
    }
}

/// Performs a random part of the storage job of a crashing process.
pub fn crash_store(
    disk: &SimDisk,
    store: &mut Store,
    job: Option<StorageJob>,
    incoming: Option<ReceivedSnapshot>,
    rng: &mut Rng,
) {
    let Some(job) = job else { return };
    let memory = matches!(store, Store::Memory(_));
    match rng.below(3) {
        0 => return,
        // Jobs of the in-memory engine are atomic.
        1 if memory => return,
        1 => disk.kill_after(Some(rng.below(STORE_CHANGES))),
        _ => disk.kill_after(None),
    }
    let _ = match (job, incoming) {
        (StorageJob::Flush { batch }, _) => store.commit(&batch),
        (StorageJob::Compact { pass }, _) => store.compact(pass, 10).map(drop),
        (StorageJob::Defragment, _) => store.defragment(),
        (StorageJob::Install, Some(incoming)) => store.install(incoming),
        _ => Ok(()),
    };
}
