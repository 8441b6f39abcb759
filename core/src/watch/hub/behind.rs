//! Catch-up of unsynced watchers, which read the history in shared windows.
//!
//! One call reads at most one window and serves a bounded number of the watchers positioned in it. A revision
//! with too many changes for a window, such as a mass deletion, is read on another thread, and so is history
//! that is not in memory. The hub then emits a [`WindowTask`] and parks the streams that need it.
//!
//! Invariant: a parked stream resumes when the task finishes.

use super::super::HistoryReader;
use super::super::catch_up::{Window, WindowTask};
use super::WatchHub;
use crate::api::WatchResponse;
use crate::backend::no_wait;
use crate::error::Fatal;

/// The maximum number of groups that one task builds events for.
const TASK_GROUPS_MAX: usize = 4096;

/// The result of advancing one watcher.
enum Advance {
    /// The watcher advanced, at this cost in built events.
    Built(usize),
    /// The watcher's stream has no credit.
    NoRoom,
    /// The watcher has too many events to build on the event loop, or their previous values are not in memory.
    Large,
}

impl WatchHub {
    /// Takes the task that reads history on another thread. Pass its result to
    /// [`WatchHub::handle_window`].
    pub fn take_task(&mut self) -> Option<WindowTask> {
        self.task.take()
    }

    /// Takes the windows that are expensive to free.
    pub fn take_retired(&mut self) -> Vec<Window> {
        std::mem::take(&mut self.retired)
    }

    /// Accepts a task's result. The next slice serves the parked streams.
    pub fn handle_window(&mut self, window: Window) {
        self.arrived = Some(window);
    }

    /// Serves the parked streams from a task's result. Returns false if no result has arrived.
    pub(super) fn serve_parked(&mut self, store: &dyn HistoryReader) -> Result<bool, Fatal> {
        let Some(window) = self.arrived.take() else { return Ok(false) };
        self.reading = false;
        let parked = std::mem::take(&mut self.parked);
        for stream in &parked {
            if let Some(state) = self.streams.get_mut(stream) {
                state.parked = false;
            }
        }
        // The first stream has had its task, so the others go ahead of it for the next one.
        parked.iter().skip(1).for_each(|stream| self.refresh(*stream));
        let from = window.from();
        if window.covers(from, store) {
            self.discard_window();
            self.serve(&parked, from, window, store)?;
        } else {
            self.retired.push(window);
        }
        for stream in parked {
            self.refresh(stream);
        }
        Ok(true)
    }

    pub(super) fn discard_window(&mut self) {
        self.retired.extend(self.window.take().filter(|window| window.is_large(&self.options)));
    }

    /// Reads one window for this stream, and also serves the other streams positioned in it.
    pub(super) fn catch_up(&mut self, stream: u64, store: &dyn HistoryReader) -> Result<(), Fatal> {
        self.cancel_compacted(stream, store);
        let Some(state) = self.streams.get_mut(&stream) else { return Ok(()) };
        if !state.has_room(&self.options, &self.in_flight) {
            return Ok(());
        }
        let position = if state.highest_next { state.unsynced.last() } else { state.unsynced.first() };
        let Some(&(from, _)) = position else { return Ok(()) };
        state.highest_next = !state.highest_next;
        if !self.window.as_ref().is_some_and(|window| window.covers(from, store)) {
            self.discard_window();
            self.window = no_wait::attempt(|| Window::read(from, &self.options, store))?.flatten();
        }
        match self.window.take() {
            Some(window) => self.serve(&[stream], from, window, store),
            None => {
                self.offload_read(stream, from, None);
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
        let mut large = None;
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
            for (next, watch_id) in inside {
                if watchers_left == 0 || events_left == 0 {
                    break;
                }
                watchers_left -= 1;
                match self.advance(reader, watch_id, next, &mut window, store)? {
                    Advance::Built(events) => events_left = events_left.saturating_sub(events),
                    Advance::NoRoom => break,
                    Advance::Large => {
                        large = large.or(Some((reader, next)));
                        break;
                    }
                }
                window.trim(&self.options);
            }
            self.refresh(reader);
        }
        match large {
            Some((reader, next)) => self.offload_read(reader, next, Some(window)),
            None => self.window = Some(window),
        }
        Ok(())
    }

    /// Parks a stream until the history that it needs has been read. Only one such read runs at a
    /// time.
    fn offload_read(&mut self, stream: u64, from: i64, window: Option<Window>) {
        if self.reading {
            self.retired.extend(window);
        } else {
            let others = self.lagging.range((from, 0)..=(from, u64::MAX)).map(|&(_, other)| other);
            let mut task = WindowTask::new(from, window, &self.options);
            for reader in std::iter::once(stream).chain(others) {
                let state = &self.streams[&reader];
                for (next, id) in state.unsynced.range((from, i64::MIN)..=(from, i64::MAX)) {
                    let watcher = &state.watchers[id];
                    let serial = self.groups.serial(watcher.group);
                    task.add(serial, *next, self.groups.interest(watcher.group), watcher.fragment);
                    if task.groups() >= TASK_GROUPS_MAX {
                        break;
                    }
                }
                if task.groups() >= TASK_GROUPS_MAX {
                    break;
                }
            }
            (self.task, self.reading) = (Some(task), true);
        }
        if let Some(state) = self.streams.get_mut(&stream) {
            state.parked = true;
            self.parked.push(stream);
            self.refresh(stream);
        }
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
        if window.is_large(&self.options) && !window.has_batch(serial, next, watcher.fragment) {
            return Ok(Advance::Large);
        }
        let attempt = no_wait::attempt(|| window.batch(serial, interest, next, bytes_max, store))?;
        let Some((batch, built)) = attempt else { return Ok(Advance::Large) };
        let synced = batch.next > store.revision();
        (watcher.next, watcher.synced) = (batch.next, synced);
        let (group, subgroup) = (watcher.group, watcher.subgroup(stream));
        state.unsynced.remove(&(next, watch_id));
        if synced {
            self.slow_watchers -= 1;
            self.groups.list(group, subgroup, watch_id, batch.next);
        } else {
            state.unsynced.insert((batch.next, watch_id));
        }
        if !batch.whole[0].events.is_empty() {
            // As in etcd, the header has the store's revision, so a client can tell that it is still behind.
            let revision = store.revision();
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
