//! Watchers that are behind: they read the history window by window, and share windows.
//!
//! One call reads at most one window and serves those whose position lies in it, up to a bound. A revision
//! with more changes than a window may have, such as the deletion of very many keys, is read on another
//! thread: the hub hands out a [`WindowTask`], and the streams that need it are parked until it is back.
//!
//! Invariant: a parked stream comes back when the task does.

use super::super::catch_up::{Window, WindowTask};
use super::super::{HistoryReader, WatchResponse};
use super::WatchHub;
use crate::error::Fatal;
use crate::planted::{self, Bug};

/// Groups that one task prepares a long revision for.
const TASK_GROUPS_MAX: usize = 4096;

/// What became of a watcher's turn.
enum Advance {
    /// It went on; so many events were built for it.
    Built(usize),
    /// Its stream has no room.
    NoRoom,
    /// Its events are too many to build them here.
    Large,
}

impl WatchHub {
    /// A revision to be read on another thread; [`WatchHub::handle_window`] takes the result.
    pub fn take_task(&mut self) -> Option<WindowTask> {
        self.task.take()
    }

    /// Windows whose memory takes long to free.
    pub fn take_retired(&mut self) -> Vec<Window> {
        std::mem::take(&mut self.retired)
    }

    /// A task has ended; the next slice serves those who wait for it.
    pub fn handle_window(&mut self, window: Window) {
        self.arrived = Some(window);
    }

    /// Serves the parked streams from what another thread has read; false if nothing has come.
    pub(super) fn serve_parked(&mut self, store: &dyn HistoryReader) -> Result<bool, Fatal> {
        let Some(window) = self.arrived.take() else { return Ok(false) };
        self.reading = false;
        let parked = std::mem::take(&mut self.parked);
        for stream in &parked {
            if let Some(state) = self.streams.get_mut(stream) {
                state.parked = false;
            }
        }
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

    /// Reads one window for the stream whose turn it is and for all that are inside of it.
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
            self.window = Window::read(from, &self.options, store)?;
        }
        match self.window.take() {
            Some(window) => self.serve(&[stream], from, window, store),
            None => {
                self.offload_read(stream, from, None);
                Ok(())
            }
        }
    }

    /// Moves watchers at `from` and later through a window: those of some streams first.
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

    /// Parks a stream until the long revision that it needs has been read. One is read at a time.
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

    /// Moves an unsynced watcher through the window.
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
        let (batch, built) = window.batch(serial, interest, next, bytes_max, store)?;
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
            // As far as the watcher has seen everything; etcd's answer when one batch is enough.
            let revision = batch.next - 1;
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
            && !planted::on(Bug::WatchGapAfterCompaction)
            && state.has_room(&self.options, &self.in_flight)
        {
            self.remove(stream, watch_id);
            self.push(stream, compacted(watch_id, store));
        }
    }
}

/// etcd leaves the header's revision and the reason out here.
pub(super) fn compacted(watch_id: i64, store: &dyn HistoryReader) -> WatchResponse {
    WatchResponse {
        watch_id,
        canceled: true,
        compact_revision: store.compact_revision(),
        ..WatchResponse::default()
    }
}
