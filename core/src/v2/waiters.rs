//! The long polls that wait for an event on this member, indexed by path.
//!
//! They are not replicated, because a restart closes their connections. This module only finds the polls that
//! an event matches; the node sends the responses.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::store::EventSummary;
use super::{Event, Path, Watch};

/// The maximum number of long polls per member.
pub const WAITERS_MAX: usize = 10_000;

/// The long polls of a member, by ID.
#[derive(Debug, Default)]
pub struct Waiters {
    watches: BTreeMap<u64, Watch>,
    by_path: BTreeSet<(Path, u64)>,
}

impl Waiters {
    /// Returns the number of waiting polls.
    pub fn len(&self) -> usize {
        self.watches.len()
    }

    /// Returns whether no poll is waiting.
    pub fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    /// Adds a watch under a new ID. Returns false if the limit is reached.
    pub fn add(&mut self, id: u64, watch: Watch) -> bool {
        if self.watches.len() >= WAITERS_MAX {
            return false;
        }
        self.by_path.insert((watch.path.clone(), id));
        self.watches.insert(id, watch);
        true
    }

    /// Removes a watch.
    pub fn remove(&mut self, id: u64) -> Option<Watch> {
        let watch = self.watches.remove(&id)?;
        self.by_path.remove(&(watch.path.clone(), id));
        Some(watch)
    }

    /// Removes and returns all watches, in arrival order.
    pub fn take_all(&mut self) -> impl Iterator<Item = (u64, Watch)> + use<> {
        self.by_path.clear();
        std::mem::take(&mut self.watches).into_iter()
    }

    /// Removes the watches that match an event and returns their IDs, in arrival order.
    pub fn notify(&mut self, event: &Event) -> Vec<u64> {
        if self.watches.is_empty() {
            return Vec::new();
        }
        let summary = EventSummary::of(event);
        let mut ids = BTreeSet::new();
        let root = Path::default();
        for path in std::iter::once(root).chain(summary.key.levels()) {
            let here = (Bound::Included((path.clone(), 0)), Bound::Included((path, u64::MAX)));
            ids.extend(self.by_path.range(here).map(|(_, id)| *id));
        }
        if summary.removes_directory {
            let after = (Bound::Excluded((summary.key.clone(), u64::MAX)), Bound::Unbounded);
            let starts = |path: &Path| path.as_bytes().starts_with(summary.key.as_bytes());
            ids.extend(self.by_path.range(after).take_while(|(path, _)| starts(path)).map(|(_, id)| *id));
        }
        ids.retain(|id| self.watches[id].wants(&summary));
        ids.iter().for_each(|id| drop(self.remove(*id)));
        ids.into_iter().collect()
    }
}
