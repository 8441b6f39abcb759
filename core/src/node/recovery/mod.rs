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

use crate::identity::Identity;
use crate::node::Damage;
use crate::node::older_peers::has_history;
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

    /// Returns whether the member has promised a position, but still has the empty log of its first start.
    pub fn awaits_first_snapshot(&self) -> bool {
        !has_history(self.last().term) && self.promised.is_some_and(|promised| has_history(promised.term))
    }

    /// Returns whether a wiped member has stopped between its return and its snapshot. A new member gets its history's name only
    /// with that snapshot.
    pub fn is_half_healed(&self, identity: Identity) -> bool {
        self.awaits_first_snapshot() && identity.history.is_some()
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
