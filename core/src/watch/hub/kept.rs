//! Keeps the history from before the last compaction, so that a wait for the member's disk does not cancel a watcher.
//!
//! A writer does not wait for watchers, so a compaction can pass a watcher whose client reads everything at once. That
//! watcher catches up from a view of the store as it was. Only one view is kept, so a second compaction cancels the watcher.
//!
//! Invariant: a client that does not read keeps the view for at most [`CLIENT_WAIT_MAX`].

use std::time::Duration;

use super::super::HistoryReader;
use super::WatchHub;
use crate::time::Time;

/// The time that clients get after the compaction, and after each wait for a task. A view keeps the file's blocks from reuse.
const CLIENT_WAIT_MAX: Duration = Duration::from_secs(5);

/// The store before the last compaction.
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
        let keep = || KeptHistory { view: before.pin(), until: now + CLIENT_WAIT_MAX };
        self.kept = (self.slow_watchers > 0).then(keep);
    }

    /// Returns the kept history if it has revision `from`, and `store` lacks that revision or its previous values.
    pub(super) fn kept_history(&self, from: i64, store: &dyn HistoryReader) -> Option<&dyn HistoryReader> {
        let (view, compacted) = (&*self.kept.as_ref()?.view, store.compact_revision());
        // A snapshot can leave a hole between the two histories.
        let is_adjacent = compacted <= view.revision() + 1;
        let revisions = view.compact_revision()..=compacted.min(view.revision());
        (is_adjacent && revisions.contains(&from)).then_some(view)
    }

    /// Drops the kept history if no watcher needs it, or if only their clients have delayed those watchers for too long.
    pub(super) fn release_history(&mut self, now: Time, store: &dyn HistoryReader) {
        let Some(kept) = &self.kept else { return };
        let (mut is_needed, mut waits_for_task) = (false, false);
        for (&stream, state) in &self.streams {
            let first = state.unsynced.range((kept.view.compact_revision(), i64::MIN)..).next();
            if first.is_some_and(|&(next, _)| self.kept_history(next, store).is_some()) {
                is_needed = true;
                waits_for_task |= state.parked || self.backlog.contains(stream);
            }
        }
        let until = if waits_for_task { now + CLIENT_WAIT_MAX } else { kept.until };
        self.kept =
            self.kept.take().filter(|_| is_needed && now < until).map(|kept| KeptHistory { until, ..kept });
    }
}
