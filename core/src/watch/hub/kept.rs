//! Keeps the history from before the last compactions, so that a wait for the member's disk does not cancel a watcher.
//!
//! Writers can outrun watchers, so a compaction can pass a watcher whose client reads everything at once. That
//! watcher catches up from a view of the store as it was. If the disk stays too slow, the watcher's view stops giving
//! previous values, as etcd gives none after a compaction. The watcher then reads only consecutive rows, which is quick.
//!
//! Invariant: a client that reads slowly or not at all adds at most [`CLIENT_WAIT_MAX`] to the life of a view.

use std::time::Duration;

use super::super::stream::Stream;
use super::super::{Change, Changes, HistoryLimits, HistoryReader};
use super::WatchHub;
use crate::backend::no_wait::OVERLAP_MAX;
use crate::error::Fatal;
use crate::time::Time;
use crate::types::{KeyValue, Revision};

/// The time that clients get after the compaction. The time in which their streams wait for tasks does not count.
const CLIENT_WAIT_MAX: Duration = Duration::from_secs(5);
/// The number of the latest views that give previous values.
const COMPLETE_VIEWS: usize = 3;
/// Each view holds the rows that were unflushed at its time, and keeps the file's blocks from reuse.
const VIEWS_MAX: usize = 8;

/// The store before a compaction.
#[derive(Debug)]
pub(super) struct KeptHistory {
    pub(super) view: Box<dyn HistoryReader + Send>,
    pub(super) until: Time,
    /// The time up to which `until` accounts for the waits for tasks.
    checked_at: Time,
    /// The changes up to this revision have no previous values.
    forgone: i64,
}

impl KeptHistory {
    /// Returns `view` without the previous values that this history has forgone.
    fn restrict(&self, view: Box<dyn HistoryReader + Send>) -> Box<dyn HistoryReader + Send> {
        Box::new(WithoutPrevious { view, compacted: self.forgone })
    }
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
        let until = now + CLIENT_WAIT_MAX;
        self.kept.push(KeptHistory { view: before.pin(), until, checked_at: now, forgone: 0 });
        let first_complete = self.kept.len().saturating_sub(COMPLETE_VIEWS);
        let forgone = self.kept[first_complete].view.compact_revision();
        for kept in &mut self.kept[..first_complete] {
            kept.forgone = forgone;
        }
    }

    /// Drops the history from before the earlier compactions. Watchers that still need it are cancelled.
    pub fn drop_kept_history(&mut self) {
        self.kept.clear();
    }

    /// Records whether the member needs the space of an unfinished physical compaction.
    pub fn set_compaction_urgent(&mut self, is_urgent: bool) {
        self.is_compaction_urgent = is_urgent;
    }

    /// Returns how many previous values of the events at `revision` the disk may load together.
    ///
    /// A compaction scans the history with one read at a time. On a saturated disk, many reads for compacted events would
    /// starve it until the quota is exceeded. It also loads the values that those events need, because it deletes them.
    pub(super) fn overlap_at(&self, revision: i64, store: &dyn HistoryReader) -> usize {
        if self.is_compaction_urgent && revision <= store.compact_revision() { 1 } else { OVERLAP_MAX }
    }

    /// Returns the kept history that has revision `from`, if `store` lacks that revision or its previous values.
    pub(super) fn kept_history(
        &self,
        from: i64,
        store: &dyn HistoryReader,
    ) -> Option<Box<dyn HistoryReader + Send>> {
        let kept = &self.kept[self.kept_position(from, store)?];
        Some(kept.restrict(kept.view.pin()))
    }

    /// Returns the view from which to fill a stream's gaps. If the stream's watcher is to pass a kept history quickly, it
    /// must not wait for the older values of its queued responses either.
    pub(super) fn view_for_gaps(
        &self,
        stream: u64,
        view: Box<dyn HistoryReader + Send>,
        store: &dyn HistoryReader,
    ) -> Box<dyn HistoryReader + Send> {
        match self.first_needed(&self.streams[&stream], store) {
            Some(position) => self.kept[position].restrict(view),
            None => view,
        }
    }

    /// Returns the position of the oldest view that a stream's watchers need. They also need the later views.
    fn first_needed(&self, state: &Stream, store: &dyn HistoryReader) -> Option<usize> {
        let oldest = self.kept.first()?.view.compact_revision();
        let &(next, _) = state.unsynced.range((oldest, i64::MIN)..).next()?;
        self.kept_position(next, store)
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
        if count == 0 {
            return;
        }
        let (mut first_needed, mut first_awaited) = (count, count);
        for (&stream, state) in &self.streams {
            let Some(needed) = self.first_needed(state, store) else { continue };
            first_needed = first_needed.min(needed);
            if state.parked || self.backlog.contains(stream) {
                first_awaited = first_awaited.min(needed);
            }
        }
        for (position, kept) in self.kept.iter_mut().enumerate() {
            if position >= first_awaited {
                kept.until = kept.until + now.since(kept.checked_at);
            }
            kept.checked_at = now;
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
