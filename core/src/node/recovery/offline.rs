//! Computes a member's state from its log and its backend without starting a node, for offline tools.
//!
//! Entries above the durable commit index are applied too, as with `--force-new-cluster`. That index lags, so
//! the last entries before a crash may have been acknowledged. Nothing is written to the backend.

use std::sync::Arc;

use super::{Recovered, reconcile};
use crate::backend::Backend;
use crate::command::Command;
use crate::error::Fatal;
use crate::mvcc::StoreView;
use crate::node::Config;
use crate::state::{Replicated, Step};
use crate::time::Time;
use crate::wal::{LogEntry, LogStart, Metadata};

/// Returns the part of a log that follows a backend's applied position.
///
/// # Errors
/// Entries after that position are missing or damaged.
pub fn unapplied_log(recovered: Recovered, applied: LogStart) -> Result<Recovered, Fatal> {
    let (mut log, _) = reconcile::recover_log(recovered, applied)?;
    if let Some(damaged) = log.damaged.first() {
        return Err(damaged.error().into());
    }
    log.entries.retain(|entry| entry.index > applied.index);
    log.log_start = applied;
    Ok(log)
}

/// Applies the entries from [`unapplied_log`] and returns the resulting state.
///
/// # Errors
/// The backend cannot be read, or this version does not support an entry.
pub fn apply_offline(
    ids: Metadata,
    backend: Arc<dyn Backend>,
    entries: &[LogEntry],
) -> Result<StoreView, Fatal> {
    let options = Config::new(ids.member_id, ids.cluster_id, 0, 0).state_options();
    let mut state = Replicated::open(backend, options)?;
    for entry in entries {
        let at = LogStart { index: entry.index, term: entry.term };
        if entry.data.is_empty() {
            state.apply_empty(at);
            continue;
        }
        let command = Command::decode(&entry.data)
            .map_err(|what| Fatal::corrupt(format!("log entry {} cannot be applied: {what}", entry.index)))?;
        if let Step::Large(command) = state.apply(at, command, Time(0))? {
            state.adopt(command.run()?);
        }
    }
    Ok(state.pin())
}
