//! The hub, which owns all watch streams and watchers of a member and decides what to send when.
//!
//! Each call does a bounded amount of work: a notification is linear in the streams that receive it, and
//! `work` reads one window of history. Only a restore and a loss of permissions visit idle streams. The caller must notify every applied revision before it passes a store
//! at that revision to any other call. After a snapshot has replaced the store, it must call `handle_restore`
//! first.
//!
//! Invariant: the responses depend only on the sequence of calls and the seed.

mod backlog;
mod behind;
mod deliver;
mod held;
mod large;
mod streams;
mod tasks;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::catch_up::Window;
use super::previous::RecentLengths;
use super::stream::{InFlightBytes, Stream};
use super::watcher::{Groups, Interest, Watcher};
use super::{HistoryReader, WatchOptions, WatchStats};
use crate::api::{WatchBatch, WatchCreateRequest, WatchResponse};
use crate::caller::Caller;
use crate::error::{Error, Fatal};
use crate::rng::Rng;
use crate::time::Time;
use crate::types::KeyRange;
use crate::work;

use behind::compacted;
pub use large::LargeRevision;

/// The watch ID in responses that do not belong to a watcher.
const NO_WATCHER: i64 = -1;

/// Checks that a caller may watch a range.
type Authorize<'a> = dyn Fn(&Caller, &KeyRange) -> Result<(), Error> + 'a;

/// All watch streams of a member.
#[derive(Debug)]
pub struct WatchHub {
    options: WatchOptions,
    rng: Rng,
    /// The last revision that synced watchers were notified of.
    revision: i64,
    streams: streams::Streams,
    groups: Groups,
    /// The events not yet delivered to synced watchers.
    pending: deliver::PendingEvents,
    /// The bytes in flight on all streams.
    in_flight: InFlightBytes,
    /// The last window read, kept while an unsynced watcher may still use it.
    window: Option<Window>,
    /// The new watchers that start in the past, until the index has been asked for their changes.
    resumed: VecDeque<(u64, i64)>,
    tasks: tasks::Tasks,
    backlog: backlog::Backlog,
    /// With these lengths, a watcher becomes synced even if each new event needs a value from the disk.
    lengths: RecentLengths,
    /// The streams that have credit and catch-up or progress work, served round-robin.
    waiting: VecDeque<u64>,
    /// The waiting streams with unsynced watchers, by their lowest position.
    lagging: BTreeSet<(i64, u64)>,
    /// All streams with unsynced watchers.
    unsynced: BTreeSet<u64>,
    held_prefixes: Vec<bytes::Bytes>,
    /// All streams with held watchers.
    held: BTreeSet<u64>,
    /// The next progress tick of each stream.
    timers: BTreeSet<(Time, u64)>,
    /// The streams whose progress request waits for a future watcher to start, by start revision.
    waiting_for: BTreeSet<(i64, u64)>,
    /// The streams whose first queued response is complete, served round-robin.
    ready: VecDeque<u64>,
    /// The streams that the hub has closed, until the node takes them.
    closed: Vec<u64>,
    watchers: usize,
    slow_watchers: usize,
    sent_events: u64,
}

impl WatchHub {
    /// Creates a hub without streams.
    pub fn new(options: WatchOptions, seed: u64) -> Self {
        assert!(
            options.stream_credit > 0 && options.stream_bytes_max > 0,
            "the limits of a stream must allow a response"
        );
        assert!(
            options.catch_up_rows_max > 0 && options.catch_up_watchers_max > 0 && options.tasks_max > 0,
            "the limits of a slice must be positive"
        );
        Self {
            options,
            rng: Rng::derive(seed, &[0]),
            revision: 0,
            sent_events: 0,
            streams: streams::Streams::default(),
            groups: Groups::new(seed),
            pending: deliver::PendingEvents::default(),
            in_flight: InFlightBytes::default(),
            window: None,
            resumed: VecDeque::new(),
            tasks: tasks::Tasks::default(),
            backlog: backlog::Backlog::default(),
            lengths: RecentLengths::default(),
            waiting: VecDeque::new(),
            lagging: BTreeSet::new(),
            unsynced: BTreeSet::new(),
            held_prefixes: Vec::new(),
            held: BTreeSet::new(),
            timers: BTreeSet::new(),
            waiting_for: BTreeSet::new(),
            ready: VecDeque::new(),
            closed: Vec::new(),
            watchers: 0,
            slow_watchers: 0,
        }
    }

    /// Opens a stream. The ID must not be in use.
    pub fn open(&mut self, stream: u64) {
        let before = self.streams.insert(stream, Stream::default());
        assert!(before.is_none(), "watch stream {stream} is opened twice");
    }

    /// Returns the open streams.
    pub fn stream_ids(&self) -> Vec<u64> {
        self.streams.keys().copied().collect()
    }

    /// Closes a stream, which receives nothing more. Unknown streams are ignored.
    pub fn close(&mut self, stream: u64) {
        self.deliver();
        let Some(mut state) = self.streams.remove(&stream) else { return };
        state.release(&mut self.in_flight);
        self.backlog.leave(stream);
        self.unsynced.remove(&stream);
        self.held.remove(&stream);
        self.slow_watchers -= state.unsynced.len();
        self.watchers -= state.watchers.len();
        for (&id, watcher) in &state.watchers {
            self.groups.leave(watcher.group, watcher.subgroup(stream), id);
        }
        if let Some(position) = state.lagging_at {
            self.lagging.remove(&(position, stream));
        }
        if let Some(at) = state.progress_at {
            self.timers.remove(&(at, stream));
        }
        if let Some(&(start, _)) = state.future.last() {
            self.waiting_for.remove(&(start, stream));
        }
        if state.waiting {
            self.waiting.retain(|&other| other != stream);
        }
        if state.ready {
            self.ready.retain(|&other| other != stream);
        }
    }

    /// Creates a watcher. Requests on unknown streams are ignored, because they raced with the close.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`] if the client has `control_max` unread responses. The request has no
    /// effect, and the caller must close the stream.
    pub fn create(
        &mut self,
        stream: u64,
        request: &WatchCreateRequest,
        now: Time,
        store: &dyn HistoryReader,
    ) -> Result<(), Error> {
        self.deliver();
        self.observe(store);
        let revision = store.revision();
        let Some(state) = self.streams.get_mut(&stream) else { return Ok(()) };
        if state.in_flight() >= self.options.control_max {
            return Err(Error::TooManyRequests);
        }
        let interest = Interest::of(request);
        let start = request.start_revision;
        let refusal = if start < 0 {
            // Reject negative revisions. In etcd, -1 was taken as a position and broke other watchers'
            // catch-up (PR 20693).
            Some(Error::Compacted.to_string())
        } else if interest.range.is_empty() {
            Some("mvcc: watcher range is empty".to_owned())
        } else if request.watch_id != 0 && state.watchers.contains_key(&request.watch_id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
        } else {
            None
        };
        if let Some(reason) = refusal {
            return self.refuse(stream, reason);
        }
        let watch_id = if request.watch_id == 0 { state.assign_id() } else { request.watch_id };
        self.push(stream, WatchResponse { revision, watch_id, created: true, ..WatchResponse::default() });
        if start != 0 && start < store.compact_revision() {
            self.push(stream, compacted(watch_id, store));
            return Ok(());
        }
        let next = if start == 0 { revision + 1 } else { start };
        let synced = next > revision;
        let group = self.groups.join(interest);
        let Some(state) = self.streams.get_mut(&stream) else { return Ok(()) };
        let watcher = Watcher { group, synced, fragment: request.fragment, idle: true, start, next };
        state.watchers.insert(watch_id, watcher);
        self.watchers += 1;
        if synced {
            self.groups.list(group, watcher.subgroup(stream), watch_id, next);
        } else {
            state.unsynced.insert((next, watch_id));
            self.unsynced.insert(stream);
            self.slow_watchers += 1;
            self.resumed.push_back((stream, watch_id));
        }
        if next > revision + 1 {
            Self::stop_waiting_for(&mut self.waiting_for, stream, state);
            state.future.insert((next, watch_id));
        }
        if request.progress_notify {
            state.progress.insert(watch_id);
            if state.progress_at.is_none() {
                self.schedule_progress(stream, now);
            }
        }
        self.follow_holds(stream, watch_id);
        self.refresh(stream);
        Ok(())
    }

    /// Rejects a request to create a watcher.
    ///
    /// # Errors
    /// As [`WatchHub::create`].
    pub fn refuse(&mut self, stream: u64, cancel_reason: String) -> Result<(), Error> {
        let Some(state) = self.streams.get(&stream) else { return Ok(()) };
        if state.in_flight() >= self.options.control_max {
            return Err(Error::TooManyRequests);
        }
        let (revision, watch_id) = (self.revision, NO_WATCHER);
        let (created, canceled) = (true, true);
        let refusal =
            WatchResponse { revision, watch_id, created, canceled, cancel_reason, ..Default::default() };
        self.push(stream, refusal);
        Ok(())
    }

    /// Sets the caller that a stream's watchers are authorized for.
    pub fn set_owner(&mut self, stream: u64, caller: Caller) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.has_changed_owner |= !state.watchers.is_empty() && state.caller != caller;
            state.caller = caller;
        }
    }

    /// Cancels the watchers that `authorize` rejects. They receive the events so far and nothing later.
    pub fn revoke(&mut self, authorize: &Authorize<'_>) {
        self.revoke_on_streams(|_| true, authorize);
    }

    /// Like [`WatchHub::revoke`], after a change that can have taken permissions only from `users`.
    pub fn revoke_of_users(&mut self, users: &BTreeSet<String>, authorize: &Authorize<'_>) {
        // Adding users and roles costs nothing, however many streams are open.
        if users.is_empty() {
            return;
        }
        let is_at_risk = |state: &Stream| {
            state.has_changed_owner || state.caller.identity().is_some_and(|(name, _)| users.contains(name))
        };
        self.revoke_on_streams(is_at_risk, authorize);
    }

    fn revoke_on_streams(&mut self, is_checked: impl Fn(&Stream) -> bool, authorize: &Authorize<'_>) {
        self.deliver();
        let mut refused = Vec::new();
        for (&stream, state) in self.streams.iter().filter(|(_, state)| is_checked(state)) {
            for (&id, watcher) in &state.watchers {
                if let Err(refusal) = authorize(&state.caller, &self.groups.interest(watcher.group).range) {
                    refused.push((stream, id, refusal.as_status()));
                }
            }
        }
        let revision = self.revision;
        for (stream, watch_id, cancel_reason) in refused {
            self.remove(stream, watch_id);
            let end =
                WatchResponse { revision, watch_id, canceled: true, cancel_reason, ..Default::default() };
            self.push(stream, end);
            self.refresh(stream);
        }
    }

    /// Closes the streams that still hold events of an ended watcher, for [`WatchHub::take_closed`]. Such events wait for
    /// previous values, and no range is left to check their permission against.
    pub fn close_streams_with_orphans(&mut self) {
        let has_orphans = self.streams.iter().filter(|(_, state)| state.has_orphaned_events());
        for stream in has_orphans.map(|(&stream, _)| stream).collect::<Vec<_>>() {
            self.abort(stream);
        }
    }

    /// Takes a stream that the hub has closed. The transport must end it.
    pub fn take_closed(&mut self) -> Option<u64> {
        self.closed.pop()
    }

    /// Closes a stream whose client must resume on a new one.
    fn abort(&mut self, stream: u64) {
        self.closed.push(stream);
        self.close(stream);
    }

    /// Cancels a watcher at the client's request. An unknown watcher is ignored.
    pub fn cancel(&mut self, stream: u64, watch_id: i64) {
        self.deliver();
        if self.remove(stream, watch_id) {
            let revision = self.revision;
            self.push(
                stream,
                WatchResponse { revision, watch_id, canceled: true, ..WatchResponse::default() },
            );
            self.refresh(stream);
        }
    }

    /// Requests a progress notification for a stream. `work` sends it after all queued responses, once all
    /// the stream's watchers are synced. Pending requests share one response.
    pub fn request_progress(&mut self, stream: u64) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.progress_requested = true;
            self.refresh(stream);
        }
    }

    /// Returns credit for responses that the transport has sent to the client.
    pub fn credit(&mut self, stream: u64, responses: u32) {
        if let Some(state) = self.streams.get_mut(&stream) {
            self.sent_events += state.credit(responses, &mut self.in_flight) as u64;
            self.refresh(stream);
        }
    }

    /// Returns whether events may be waiting for credit.
    pub fn awaits_credit(&self) -> bool {
        self.slow_watchers > 0 || self.in_flight.is_reached(&self.options)
    }

    /// Runs one bounded slice of catch-up and progress work. Returns true if more work can be done
    /// immediately, not counting work that waits for credit.
    ///
    /// # Errors
    /// The store could not be read.
    pub fn work(&mut self, now: Time, store: &dyn HistoryReader) -> Result<bool, Fatal> {
        self.deliver();
        self.observe(store);
        while let Some(&(at, stream)) = self.timers.first()
            && at <= now
        {
            self.progress_tick(stream, now);
        }
        self.serve_resumed(store)?;
        let served = self.serve_parked(store)?;
        let mut streams_left = if served { 0 } else { self.options.catch_up_watchers_max };
        while streams_left > 0
            && let Some(stream) = self.waiting.pop_front()
        {
            streams_left -= 1;
            let state = self.streams.get_mut(&stream).expect("a closed stream does not wait");
            state.waiting = false;
            if !state.unsynced.is_empty() && !state.parked {
                self.catch_up(stream, store)?;
                streams_left = 0;
            }
            self.send_progress(stream);
            self.refresh(stream);
        }
        // A compaction outdates the window.
        if self.slow_watchers == 0 || self.window.as_ref().is_some_and(|it| !it.covers(it.to(), store)) {
            self.discard_window();
            self.window = None;
        }
        self.start_tasks(store);
        Ok(!self.waiting.is_empty() || !self.resumed.is_empty() || self.tasks.has_results())
    }

    /// Returns the time at which `work` must be called even if nothing else happens.
    pub fn next_deadline(&self) -> Option<Time> {
        self.timers.first().map(|&(at, _)| at)
    }

    /// Returns the next responses for the transport. Streams are served round-robin.
    pub fn poll(&mut self) -> Option<(u64, WatchBatch)> {
        self.deliver();
        let stream = self.ready.pop_front()?;
        let state = self.streams.get_mut(&stream).expect("a closed stream is not ready");
        let batch = state.pop();
        state.ready = state.prepare_pop();
        if state.ready {
            self.ready.push_back(stream);
        }
        Some((stream, batch))
    }

    /// Handles a store that advanced without notifications, after a snapshot or a migration. Every
    /// watcher resumes from its own position (etcd #15271, #20221). `work` cancels the watchers whose
    /// position was compacted.
    pub fn handle_restore(&mut self, store: &dyn HistoryReader) {
        self.deliver();
        self.discard_window();
        let (notified, revision) = (self.revision, store.revision());
        let mut behind = Vec::new();
        for (&stream, state) in self.streams.iter() {
            work::add(state.watchers.len());
            for (&id, watcher) in &state.watchers {
                let position = watcher.next.max(notified + 1);
                if watcher.synced && position <= revision {
                    behind.push((stream, id, position));
                }
            }
        }
        self.observe(store);
        for (stream, id, position) in behind {
            self.mark_unsynced(stream, id, position);
        }
        let streams: Vec<u64> = self.streams.keys().copied().collect();
        for stream in streams {
            self.refresh(stream);
        }
    }

    /// Returns counts for metrics.
    pub fn stats(&self) -> WatchStats {
        WatchStats {
            streams: self.streams.len(),
            watchers: self.watchers,
            slow_watchers: self.slow_watchers,
            pending_events: self.in_flight.events,
            sent_events: self.sent_events,
        }
    }

    /// Asserts the invariants that hold between calls.
    pub fn invariants(&self) {
        let mut slow = 0;
        for (&stream, state) in self.streams.iter() {
            slow += state.unsynced.len();
            for (&id, watcher) in &state.watchers {
                let is_held = state.held.contains(&(watcher.next, id));
                assert_eq!(watcher.synced || is_held, !state.unsynced.contains(&(watcher.next, id)));
                let listed = self.groups.is_listed(watcher.group, watcher.subgroup(stream), id);
                assert_eq!(watcher.synced, listed);
                assert!(
                    watcher.synced || is_held || watcher.next <= self.revision,
                    "an unsynced watcher is behind"
                );
            }
            assert_eq!(state.unsynced.is_empty(), !self.unsynced.contains(&stream));
            assert_eq!(state.waiting, self.waiting.contains(&stream));
            assert_eq!(state.ready, self.ready.contains(&stream));
            assert_eq!(state.ready, state.can_pop());
            let will_resume = state.waiting || state.held_back && state.in_flight() > 0;
            assert_eq!(state.parked, self.tasks.is_parked(stream));
            let is_blocked = !state.ready && state.queued_responses().next().is_some();
            assert!(!is_blocked || self.backlog.contains(stream), "a blocked stream has a task or a turn");
            assert!(will_resume || !self.can_work(state), "a stream with work waits for its turn");
        }
        assert_eq!(slow, self.slow_watchers);
        assert_eq!(self.streams.values().map(Stream::in_flight_events).sum::<usize>(), self.in_flight.events);
        assert!(self.tasks.running().max(self.backlog.running()) <= self.options.tasks_max);
        assert_eq!(self.streams.values().map(|state| state.watchers.len()).sum::<usize>(), self.watchers);
    }

    /// Returns the bytes in flight on all streams, and whether a window is kept.
    #[cfg(test)]
    pub(super) fn holds(&self) -> (usize, bool) {
        (self.in_flight.bytes(), self.window.is_some())
    }

    #[cfg(test)]
    pub(super) fn groups(&self) -> &Groups {
        &self.groups
    }

    fn observe(&mut self, store: &dyn HistoryReader) {
        self.revision = self.revision.max(store.revision());
    }

    fn push(&mut self, stream: u64, response: WatchResponse) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.push(response);
            self.mark_ready(stream);
        }
    }

    fn mark_ready(&mut self, stream: u64) {
        if let Some(state) = self.streams.get_mut(&stream)
            && !state.ready
            && state.prepare_pop()
        {
            state.ready = true;
            self.ready.push_back(stream);
        }
    }

    /// Turns a synced watcher into an unsynced watcher at `position`.
    fn mark_unsynced(&mut self, stream: u64, watch_id: i64, position: i64) {
        let state = self.streams.get_mut(&stream).expect("a synced watcher has a stream");
        let watcher = state.watchers.get_mut(&watch_id).expect("a synced watcher is on its stream");
        (watcher.synced, watcher.next) = (false, position);
        state.held_back |= self.in_flight.is_reached(&self.options);
        state.unsynced.insert((position, watch_id));
        self.unsynced.insert(stream);
        self.slow_watchers += 1;
        self.groups.unlist(watcher.group, watcher.subgroup(stream), watch_id);
    }

    /// Removes a watcher. Returns false if it does not exist.
    fn remove(&mut self, stream: u64, watch_id: i64) -> bool {
        let Some(state) = self.streams.get_mut(&stream) else { return false };
        let Some(watcher) = state.watchers.remove(&watch_id) else { return false };
        self.watchers -= 1;
        if state.unsynced.remove(&(watcher.next, watch_id)) {
            self.slow_watchers -= 1;
        }
        state.held.remove(&(watcher.next, watch_id));
        Self::stop_waiting_for(&mut self.waiting_for, stream, state);
        state.future.retain(|&(_, id)| id != watch_id);
        state.progress.remove(&watch_id);
        state.progress_due.remove(&watch_id);
        if state.progress.is_empty()
            && let Some(at) = state.progress_at.take()
        {
            self.timers.remove(&(at, stream));
        }
        self.groups.leave(watcher.group, watcher.subgroup(stream), watch_id);
        true
    }

    /// Must be called before a stream's future watchers change. `refresh` registers the stream again.
    fn stop_waiting_for(waiting_for: &mut BTreeSet<(i64, u64)>, stream: u64, state: &Stream) {
        if let Some(&(start, _)) = state.future.last() {
            waiting_for.remove(&(start, stream));
        }
    }

    fn can_work(&self, state: &Stream) -> bool {
        !state.parked && state.has_room(&self.options, &self.in_flight) && self.has_work(state)
    }

    fn has_work(&self, state: &Stream) -> bool {
        !state.unsynced.is_empty()
            || !state.progress_due.is_empty()
            || state.progress_requested && !self.has_future(state) && state.held.is_empty()
    }

    fn has_future(&self, state: &Stream) -> bool {
        state.future.last().is_some_and(|&(start, _)| start > self.revision + 1)
    }

    /// Updates the hub's queues to match what the stream can do now.
    fn refresh(&mut self, stream: u64) {
        let Some(state) = self.streams.get(&stream) else { return };
        let can_work = self.can_work(state);
        let held_back = !can_work && self.has_work(state) && self.in_flight.is_reached(&self.options);
        let has_future = self.has_future(state);
        let state = self.streams.get_mut(&stream).expect("the stream was just found");
        state.held_back = held_back;
        if state.unsynced.is_empty() {
            self.unsynced.remove(&stream);
        }
        if state.held.is_empty() {
            self.held.remove(&stream);
        }
        if can_work && !state.waiting {
            state.waiting = true;
            self.waiting.push_back(stream);
        }
        if state.progress_requested
            && has_future
            && let Some(&(start, _)) = state.future.last()
        {
            self.waiting_for.insert((start, stream));
        }
        let position = if can_work { state.unsynced.first().map(|&(next, _)| next) } else { None };
        if position != state.lagging_at {
            if let Some(old) = state.lagging_at {
                self.lagging.remove(&(old, stream));
            }
            if let Some(new) = position {
                self.lagging.insert((new, stream));
            }
            state.lagging_at = position;
        }
    }

    fn schedule_progress(&mut self, stream: u64, now: Time) {
        let interval = self.options.progress_interval;
        let jitter_max = u64::try_from(interval.as_nanos() / 10).unwrap_or(u64::MAX);
        let at = now + interval + Duration::from_nanos(self.rng.below(jitter_max));
        if let Some(state) = self.streams.get_mut(&stream) {
            state.progress_at = Some(at);
            self.timers.insert((at, stream));
        }
    }

    fn progress_tick(&mut self, stream: u64, now: Time) {
        let state = self.streams.get_mut(&stream).expect("a closed stream has no timer");
        if let Some(at) = state.progress_at.take() {
            self.timers.remove(&(at, stream));
        }
        for &id in &state.progress {
            let watcher = state.watchers.get_mut(&id).expect("a progress watcher is on its stream");
            if is_idle(&self.groups, stream, watcher) {
                state.progress_due.insert(id);
            }
            watcher.idle = true;
            if watcher.synced {
                watcher.next = watcher.next.max(self.revision + 1);
            }
        }
        self.schedule_progress(stream, now);
        self.refresh(stream);
    }

    /// Sends the due progress notifications, as far as the stream has credit.
    fn send_progress(&mut self, stream: u64) {
        let revision = self.revision;
        let Some(state) = self.streams.get_mut(&stream) else { return };
        while state.has_room(&self.options, &self.in_flight)
            && let Some(watch_id) = state.progress_due.pop_first()
        {
            // Skip a watcher that is unsynced, has just received events or has not started. The next tick
            // checks it again.
            let is_due = state
                .watchers
                .get(&watch_id)
                .filter(|watcher| watcher.synced && watcher.next <= revision + 1)
                .is_some_and(|watcher| is_idle(&self.groups, stream, watcher));
            if is_due {
                state.push(WatchResponse { revision, watch_id, ..WatchResponse::default() });
            }
        }
        let state = &self.streams[&stream];
        // Respond only when every event up to the revision is queued before the response (etcd #15220).
        let respond = state.progress_requested
            && state.unsynced.is_empty()
            && state.held.is_empty()
            && !self.has_future(state)
            && state.has_room(&self.options, &self.in_flight);
        if let Some(state) = self.streams.get_mut(&stream) {
            if respond {
                state.progress_requested = false;
                state.push(WatchResponse { revision, watch_id: NO_WATCHER, ..WatchResponse::default() });
            }
            self.mark_ready(stream);
        }
    }
}

/// Returns whether a watcher has received no event since the last progress tick.
fn is_idle(groups: &Groups, stream: u64, watcher: &Watcher) -> bool {
    watcher.idle
        && (!watcher.synced || groups.notified(watcher.group, watcher.subgroup(stream)) < watcher.next)
}
