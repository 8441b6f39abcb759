//! Catch-up of unsynced watchers, which read the history in shared windows.
//!
//! One call reads at most one window and serves a bounded number of the watchers positioned in it. A revision
//! with too many changes for a window, such as a mass deletion, is read on another thread, and so is history
//! that is not in memory. The streams that need it are parked meanwhile. A stream that has just needed previous values
//! from the disk gets them from the same task as its next window, so that it waits for one turn of the disk instead of two.
//!
//! A new watcher of a few keys first gets a window of just those keys, which the index finds. It pays for its own events only.
//!
//! A compaction cancels the watchers that it passes. It also removes the previous values of its own revision, so it cancels
//! the watchers that need those, unless they start there.
//!
//! Invariant: a watcher whose events are in memory waits for no task of another stream.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::super::HistoryReader;
use super::super::catch_up::Window;
use super::super::previous::Gaps;
use super::super::task::{TaskKey, WindowResult};
use super::super::watcher::Watcher;
use super::WatchHub;
use crate::api::WatchResponse;
use crate::backend::no_wait;
use crate::error::Fatal;
use crate::work;

/// A slice reads the changes of no further range once it has done this much work for each row that a window may have.
const RESUMED_WORK_PER_ROW: usize = 8;

/// The result of advancing one watcher.
enum Advance {
    /// The watcher advanced or was cancelled, at this cost in built events.
    Built(usize),
    /// The watcher's stream has no credit.
    NoRoom,
    /// Another thread must build the watcher's events.
    Needs(TaskKey),
}

impl WatchHub {
    /// Serves one slice of the new watchers from the changes of their own keys. The others stay for the shared windows.
    pub(super) fn serve_resumed(&mut self, store: &dyn HistoryReader) -> Result<(), Fatal> {
        let rows_max = self.options.catch_up_rows_max;
        let slice_end = work::done() + (RESUMED_WORK_PER_ROW * rows_max) as u64;
        let mut windows = BTreeMap::new();
        for _ in 0..self.options.catch_up_watchers_max {
            let Some((stream, watch_id)) = self.resumed.pop_front() else { break };
            let Some(state) = self.streams.get(&stream) else { continue };
            let Some(&Watcher { group, next, .. }) = state.watchers.get(&watch_id) else { continue };
            if state.parked
                || !state.unsynced.contains(&(next, watch_id))
                || !state.has_room(&self.options, &self.in_flight)
                || !(store.compact_revision()..=store.revision()).contains(&next)
            {
                continue;
            }
            let window = match windows.entry((self.groups.serial(group), next)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(_) if work::done() >= slice_end => {
                    self.resumed.push_front((stream, watch_id));
                    break;
                }
                Entry::Vacant(unknown) => {
                    let range = &self.groups.interest(group).range;
                    let changes = no_wait::attempt(|| store.range_changes(range, next, rows_max))?.flatten();
                    unknown.insert(changes.map(|changes| Window::new(changes, next, store.revision(), store)))
                }
            };
            if let Some(window) = window {
                self.advance(stream, watch_id, next, window, store)?;
                self.refresh(stream);
            }
        }
        Ok(())
    }

    /// Serves the parked streams from one task's result. Returns false if no result has arrived.
    pub(super) fn serve_parked(&mut self, store: &dyn HistoryReader) -> Result<bool, Fatal> {
        let Some((WindowResult { key, mut window }, parked)) = self.take_result() else { return Ok(false) };
        if key.from >= store.compact_revision() {
            window.renew(store);
            self.discard_window();
            self.serve(&parked, key.from, window, store)?;
        } else {
            self.tasks.retired.0.push(window);
        }
        for stream in parked {
            self.refresh(stream);
        }
        Ok(true)
    }

    pub(super) fn discard_window(&mut self) {
        self.tasks.retired.0.extend(self.window.take().filter(|window| window.is_large(&self.options)));
    }

    /// Reads one window for this stream, and also serves the other streams positioned in it.
    pub(super) fn catch_up(&mut self, stream: u64, store: &dyn HistoryReader) -> Result<(), Fatal> {
        self.cancel_compacted(stream, store);
        let Some(state) = self.streams.get_mut(&stream) else { return Ok(()) };
        if !state.has_room(&self.options, &self.in_flight) {
            return Ok(());
        }
        let position = if state.highest_next { state.unsynced.last() } else { state.unsynced.first() };
        let Some(&(from, watch_id)) = position else { return Ok(()) };
        let serial = self.groups.serial(state.watchers[&watch_id].group);
        let cold_group = state.cold_group.filter(|&cold| cold == serial);
        state.highest_next = !state.highest_next;
        if !self.window.as_ref().is_some_and(|window| window.covers(from, store)) {
            self.discard_window();
            self.window = no_wait::attempt(|| Window::read(from, 1, &self.options, store))?.flatten();
        }
        match self.window.take() {
            Some(window) => self.serve(&[stream], from, window, store),
            None => {
                self.park(stream, TaskKey { from, cold_group }, None);
                Ok(())
            }
        }
    }

    /// Advances the watchers at or after `from` through a window, starting with the streams in `first`.
    fn serve(
        &mut self,
        first: &[u64],
        from: i64,
        mut window: Window,
        store: &dyn HistoryReader,
    ) -> Result<(), Fatal> {
        let (to, rows_max) = (window.to(), self.options.catch_up_rows_max);
        let mut watchers_left = self.options.catch_up_watchers_max;
        let mut events_left = 8 * rows_max;
        let others: Vec<u64> = self
            .lagging
            .range((from, 0)..=(to, u64::MAX))
            .map(|&(_, other)| other)
            .filter(|other| !first.contains(other))
            .take(watchers_left)
            .collect();
        for reader in first.iter().copied().chain(others) {
            let Some(state) = self.streams.get(&reader) else { continue };
            let inside: Vec<(i64, i64)> = state
                .unsynced
                .range((from, i64::MIN)..=(to, i64::MAX))
                .take(watchers_left)
                .copied()
                .collect();
            let mut needed = None;
            for (next, watch_id) in inside {
                if watchers_left == 0 || events_left == 0 {
                    break;
                }
                watchers_left -= 1;
                match self.advance(reader, watch_id, next, &mut window, store)? {
                    Advance::Built(events) => events_left = events_left.saturating_sub(events),
                    Advance::NoRoom => break,
                    Advance::Needs(task) => needed = needed.or(Some(task)),
                }
                window.trim(&self.options);
            }
            match needed {
                Some(task) => self.park(reader, task, Some(&window)),
                None => self.refresh(reader),
            }
        }
        self.window = Some(window);
        Ok(())
    }

    /// Advances an unsynced watcher through the window.
    fn advance(
        &mut self,
        stream: u64,
        watch_id: i64,
        next: i64,
        window: &mut Window,
        store: &dyn HistoryReader,
    ) -> Result<Advance, Fatal> {
        let state = self.streams.get_mut(&stream).expect("an unsynced watcher has a stream");
        if !state.has_room(&self.options, &self.in_flight) {
            return Ok(Advance::NoRoom);
        }
        let watcher = state.watchers.get_mut(&watch_id).expect("an unsynced watcher is on its stream");
        let bytes_max = self.options.fragment_bytes_max;
        let (serial, interest) = (self.groups.serial(watcher.group), self.groups.interest(watcher.group));
        if interest.prev_kv && next == store.compact_revision() && next != watcher.start {
            self.remove(stream, watch_id);
            self.push(stream, compacted(watch_id, store));
            return Ok(Advance::Built(0));
        }
        let needs = |cold_group| Ok(Advance::Needs(TaskKey { from: next, cold_group }));
        if !window.has_batch(serial, next, watcher.fragment) {
            if window.is_cold(serial, next) {
                return needs(Some(serial));
            }
            if window.is_large(&self.options) {
                return needs(None);
            }
        }
        let gaps = Gaps::new(&self.lengths, self.backlog.is_behind(watcher.group));
        let built = window.try_batch(serial, interest, next, bytes_max, gaps, store)?;
        let Some((batch, built)) = built else { return needs(Some(serial)) };
        if let Some(latest) = batch.whole[0].incomplete.as_ref().and_then(|part| part.values().next_back()) {
            self.backlog.record(watcher.group, latest, store);
            self.backlog.join(stream);
        }
        let synced = batch.next > self.revision;
        (watcher.next, watcher.synced) = (batch.next, synced);
        let (group, subgroup) = (watcher.group, watcher.subgroup(stream));
        state.unsynced.remove(&(next, watch_id));
        if synced {
            self.slow_watchers -= 1;
            self.groups.list(group, subgroup, watch_id, batch.next);
        } else {
            state.unsynced.insert((batch.next, watch_id));
        }
        if synced || batch.whole[0].events.is_empty() {
            // Quiet watchers share their windows again.
            state.cold_group.take_if(|cold| *cold == serial);
        }
        if !batch.whole[0].events.is_empty() {
            // As in etcd, the header has the store's revision, so a client can tell that it is still behind.
            let revision = self.revision;
            state.push_events(watch_id, revision, batch.parts(subgroup.1, bytes_max), &mut self.in_flight);
            self.mark_ready(stream);
        }
        Ok(Advance::Built(built))
    }

    /// Cancels the watchers whose position was compacted, instead of leaving a gap (etcd #17529).
    fn cancel_compacted(&mut self, stream: u64, store: &dyn HistoryReader) {
        while let Some(state) = self.streams.get(&stream)
            && let Some(&(next, watch_id)) = state.unsynced.first()
            && next < store.compact_revision()
            && state.has_room(&self.options, &self.in_flight)
        {
            self.remove(stream, watch_id);
            self.push(stream, compacted(watch_id, store));
        }
    }
}

/// Builds the cancellation of a compacted watcher. etcd omits the header's revision and the reason here.
pub(super) fn compacted(watch_id: i64, store: &dyn HistoryReader) -> WatchResponse {
    WatchResponse {
        watch_id,
        canceled: true,
        compact_revision: store.compact_revision(),
        ..WatchResponse::default()
    }
}
