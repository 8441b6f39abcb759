//! Keeps the history from before the last compactions, so that a wait for the member's disk does not cancel a watcher.
//!
//! A writer does not wait for watchers, so a compaction can pass a watcher whose client reads everything at once. That
//! watcher catches up from a view of the store as it was. If the disk stays too slow, the watcher's view becomes the oldest
//! one that may be kept. That view gives no previous values, as etcd gives none after a compaction, so it is quick to read.
//!
//! Invariant: a client that does not read keeps a view for at most [`CLIENT_WAIT_MAX`].

use std::time::Duration;

use super::super::{Change, Changes, HistoryLimits, HistoryReader};
use super::WatchHub;
use crate::error::Fatal;
use crate::time::Time;
use crate::types::{KeyValue, Revision};

/// The time that clients get after the compaction, and after each wait for a task.
const CLIENT_WAIT_MAX: Duration = Duration::from_secs(5);
/// Each view holds the rows that were unflushed at its time, and keeps the file's blocks from reuse.
const VIEWS_MAX: usize = 4;

/// The store before a compaction.
#[derive(Debug)]
pub(super) struct KeptHistory {
    pub(super) view: Box<dyn HistoryReader + Send>,
    pub(super) until: Time,
}

impl WatchHub {
    /// Handles a compaction. `before` is the store directly before it.
    pub fn handle_compaction(&mut self, now: Time, before: &dyn HistoryReader) {
        self.deliver();
        self.discard_window();
        if self.slow_watchers == 0 {
            return self.drop_kept_history();
        }
        if self.kept.len() == VIEWS_MAX {
            self.kept.remove(0);
        }
        self.kept.push(KeptHistory { view: before.pin(), until: now + CLIENT_WAIT_MAX });
        if self.kept.len() == VIEWS_MAX {
            let (view, compacted) = (self.kept[0].view.pin(), self.kept[1].view.compact_revision());
            self.kept[0].view = Box::new(WithoutPrevious { view, compacted });
        }
    }

    /// Drops the history from before the earlier compactions. Watchers that still need it are cancelled.
    pub fn drop_kept_history(&mut self) {
        self.kept.clear();
    }

    /// Returns the kept history that has revision `from`, if `store` lacks that revision or its previous values.
    pub(super) fn kept_history(&self, from: i64, store: &dyn HistoryReader) -> Option<&dyn HistoryReader> {
        Some(&*self.kept[self.kept_position(from, store)?].view)
    }

    fn kept_position(&self, from: i64, store: &dyn HistoryReader) -> Option<usize> {
        let later = self.kept.iter().skip(1).map(|kept| kept.view.compact_revision());
        let compactions = later.chain([store.compact_revision()]);
        self.kept.iter().zip(compactions).position(|(KeptHistory { view, .. }, compacted)| {
            // A snapshot can leave a hole between two histories.
            let is_adjacent = compacted <= view.revision() + 1;
            let revisions = view.compact_revision()..=compacted.min(view.revision());
            is_adjacent && revisions.contains(&from)
        })
    }

    /// Drops the views that no watcher needs, and those whose watchers only their clients have delayed for too long.
    pub(super) fn release_history(&mut self, now: Time, store: &dyn HistoryReader) {
        let count = self.kept.len();
        let Some(oldest) = self.kept.first().map(|kept| kept.view.compact_revision()) else { return };
        // A watcher that needs one view also needs the later ones.
        let (mut first_needed, mut first_awaited) = (count, count);
        for (&stream, state) in &self.streams {
            let first = state.unsynced.range((oldest, i64::MIN)..).next();
            let Some(needed) = first.and_then(|&(next, _)| self.kept_position(next, store)) else { continue };
            first_needed = first_needed.min(needed);
            if state.parked || self.backlog.contains(stream) {
                first_awaited = first_awaited.min(needed);
            }
        }
        for kept in &mut self.kept[first_awaited..] {
            kept.until = now + CLIENT_WAIT_MAX;
        }
        let expired = self.kept.partition_point(|kept| kept.until <= now);
        self.kept.drain(..first_needed.max(expired));
    }
}

/// A view whose changes up to the revision `compacted` have no previous values.
#[derive(Debug)]
struct WithoutPrevious {
    view: Box<dyn HistoryReader + Send>,
    compacted: i64,
}

impl HistoryReader for WithoutPrevious {
    fn revision(&self) -> i64 {
        self.view.revision()
    }

    fn compact_revision(&self) -> i64 {
        self.view.compact_revision()
    }

    fn changes(&self, from: Revision, limits: HistoryLimits) -> Result<Option<Changes>, Fatal> {
        self.view.changes(from, limits)
    }

    fn prev_kv(&self, change: &Change) -> Result<Option<KeyValue>, Fatal> {
        if change.revision.main <= self.compacted { Ok(None) } else { self.view.prev_kv(change) }
    }

    fn pin(&self) -> Box<dyn HistoryReader + Send> {
        Box::new(Self { view: self.view.pin(), compacted: self.compacted })
    }
}
