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
use crate::state::{Applied, Replicated, Step};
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
    let mut offline = OfflineState::open(ids, backend)?;
    offline.apply_entries(entries)?;
    Ok(offline.pin())
}

/// A member's state in memory, for a tool that needs the result of each command.
#[derive(Debug)]
pub struct OfflineState(Replicated);

impl OfflineState {
    /// Loads the state of a backend.
    ///
    /// # Errors
    /// The backend cannot be read.
    pub fn open(ids: Metadata, backend: Arc<dyn Backend>) -> Result<Self, Fatal> {
        let options = Config::new(ids.member_id, ids.cluster_id, 0, 0).state_options();
        Replicated::open(backend, options).map(Self)
    }

    /// Returns an entry's command, unless the entry is empty.
    ///
    /// # Errors
    /// This version does not support the entry.
    pub fn decode(entry: &LogEntry) -> Result<Option<Command>, Fatal> {
        let decoded = (!entry.data.is_empty()).then(|| Command::decode(&entry.data)).transpose();
        decoded.map_err(|what| Fatal::corrupt(format!("log entry {} cannot be applied: {what}", entry.index)))
    }

    /// Applies the entries from [`unapplied_log`].
    ///
    /// # Errors
    /// The backend cannot be read, or this version does not support an entry.
    pub fn apply_entries(&mut self, entries: &[LogEntry]) -> Result<(), Fatal> {
        for entry in entries {
            match Self::decode(entry)? {
                Some(command) => drop(self.apply(entry.position(), command)?),
                None => self.0.apply_empty(entry.position()),
            }
        }
        Ok(())
    }

    /// Applies the command at the next position of the log.
    ///
    /// # Errors
    /// The backend cannot be read, or this version does not support the command.
    pub fn apply(&mut self, at: LogStart, command: Command) -> Result<Applied, Fatal> {
        Ok(match self.0.apply(at, command, Time(0))? {
            Step::Done(applied) => applied,
            Step::Large(command) => self.0.adopt(command.run()?),
        })
    }

    /// Returns the current state.
    pub fn state(&self) -> &Replicated {
        &self.0
    }

    /// Returns a view of the current state that includes its applied position.
    pub fn pin(&mut self) -> StoreView {
        self.0.pin()
    }
}
