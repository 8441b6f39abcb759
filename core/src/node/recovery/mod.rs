//! Examines a member's log and database before a node starts, or in place of a node.

mod damage;
mod force;
mod lost_entries;
mod offline;
mod reconcile;

pub use damage::{check_continuity, diagnose};
pub use force::force_new_cluster;
pub use lost_entries::open_log;
pub use offline::{OfflineState, apply_offline, unapplied_log};
pub(crate) use reconcile::{applied_from_etcd, recover_log};

use crate::node::Damage;
use crate::start::Health;
use crate::wal::{self, Damaged, HardState, LogEntry, LogStart};

/// The contents of the write-ahead log at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The entry that the log starts after.
    pub log_start: LogStart,
    /// The newest term, vote and commit index.
    pub hard_state: HardState,
    /// The entries after `log_start`.
    pub entries: Vec<LogEntry>,
    /// The entries whose data is damaged.
    pub damaged: Vec<Damaged>,
    /// See [`wal::Recovered::promised`].
    pub promised: Option<LogStart>,
    /// See [`wal::Recovered::records_snapshots`].
    pub records_snapshots: bool,
}

impl Recovered {
    /// Returns the position of the last entry.
    pub fn last(&self) -> LogStart {
        self.entries.last().map_or(self.log_start, LogEntry::position)
    }

    /// Returns the health of this log beside a database that could be opened.
    pub fn health(&self, damage: Option<&Damage>) -> Health {
        match damage {
            Some(Damage::Lost { .. }) => Health::LostDatabase,
            Some(Damage::ReadOnly) => Health::ReadableDatabase,
            Some(Damage::Gone) | None if self.damaged.is_empty() => Health::Intact,
            Some(Damage::Gone) | None => Health::DamagedEntries,
        }
    }
}

impl From<wal::Recovered> for Recovered {
    fn from(found: wal::Recovered) -> Self {
        let wal::Recovered { log_start, hard_state, entries, damaged, promised, records_snapshots, .. } =
            found;
        Self { log_start, hard_state, entries, damaged, promised, records_snapshots }
    }
}
