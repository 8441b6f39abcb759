//! Keeps the history from before the last compaction, so that the member's own delay does not cancel a watcher.
//!
//! A writer does not wait for watchers, so a compaction can pass a watcher whose client reads everything at once. That
//! watcher catches up from a view of the store as it was. Only one view is kept, so a second compaction cancels the watcher.
//!
//! Invariant: a client that does not read keeps no view.

use super::super::HistoryReader;
use super::WatchHub;

impl WatchHub {
    /// Handles a compaction. `before` is the store directly before it.
    pub fn handle_compaction(&mut self, before: &dyn HistoryReader) {
        self.deliver();
        self.discard_window();
        self.kept = (self.slow_watchers > 0).then(|| before.pin());
    }

    /// Returns the kept history if it has revision `from`, and `store` does not.
    pub(super) fn kept_history(&self, from: i64, store: &dyn HistoryReader) -> Option<&dyn HistoryReader> {
        let (kept, compacted) = (self.kept.as_deref()?, store.compact_revision());
        // A snapshot can leave a hole between the two histories.
        let is_adjacent = compacted <= kept.revision() + 1;
        (is_adjacent && (kept.compact_revision()..compacted).contains(&from)).then_some(kept)
    }

    /// Drops the kept history unless a watcher needs it, and waits for the member instead of its client.
    pub(super) fn release_history(&mut self, store: &dyn HistoryReader) {
        let Some(kept) = &self.kept else { return };
        let is_needed = self.streams.iter().any(|(&stream, state)| {
            let first = state.unsynced.range((kept.compact_revision(), i64::MIN)..).next();
            first.is_some_and(|&(next, _)| self.kept_history(next, store).is_some())
                && (self.backlog.contains(stream) || state.has_room(&self.options, &self.in_flight))
        });
        if !is_needed {
            self.kept = None;
        }
    }
}
