//! One watch stream: its watchers, its queue of responses and its credit.
//!
//! A response is in flight from the moment it is queued until the transport reports that it handed it
//! to the client. Events are queued only while the stream has room; answers to requests always are,
//! because their number is bounded by the requests that the hub accepts.
//!
//! All streams of a hub share one limit in bytes, in which events that several of them hold count once.
//!
//! Invariant: `in_flight` counts the queue and what the transport has taken but not credited.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::watcher::Watcher;
use super::{WatchOptions, event_size};
use crate::api::{WatchBatch, WatchEvents, WatchResponse};
use crate::caller::Caller;
use crate::time::Time;
use crate::types::Event;
use crate::work;

#[derive(Debug, Default)]
pub(super) struct Stream {
    pub(super) watchers: BTreeMap<i64, Watcher>,
    /// On whose behalf they watch.
    pub(super) caller: Caller,
    next_id: i64,
    /// Watchers that catch up, by position.
    pub(super) unsynced: BTreeSet<(i64, i64)>,
    /// Watchers whose start revision had not been reached when they were made.
    pub(super) future: BTreeSet<(i64, i64)>,
    /// Watchers with `progress_notify`.
    pub(super) progress: BTreeSet<i64>,
    /// Those of them that the last tick found idle and that have not been told yet.
    pub(super) progress_due: BTreeSet<i64>,
    pub(super) progress_at: Option<Time>,
    /// The client asked for progress and has no answer yet.
    pub(super) progress_requested: bool,
    /// Catch up from the highest position next, so that a watcher that is hardly behind does not wait
    /// for one that replays years.
    pub(super) highest_next: bool,
    queue: VecDeque<WatchBatch>,
    /// Responses in the queue.
    queued: usize,
    /// The messages whose responses are in flight, oldest first.
    messages: VecDeque<Message>,
    in_flight: usize,
    in_flight_bytes: usize,
    in_flight_events: usize,
    /// The stream waits for its turn to catch up.
    pub(super) waiting: bool,
    /// The stream could work if the limit of all streams had not been reached. It has something in flight,
    /// whose credit brings it back.
    pub(super) held_back: bool,
    /// The stream waits for a revision that is read on another thread.
    pub(super) parked: bool,
    /// Where the hub has it among the lagging streams.
    pub(super) lagging_at: Option<i64>,
    /// The hub will poll this stream's queue.
    pub(super) ready: bool,
}

/// Equal responses in flight.
#[derive(Debug)]
struct Message {
    responses: usize,
    /// Of each response.
    bytes: usize,
    /// Of each response.
    events: usize,
    holders: Holders,
}

/// How many messages in flight hold the same events. The hub alone counts, so this depends on its calls only.
#[derive(Clone, Debug, Default)]
struct Holders(Option<Arc<AtomicUsize>>);

impl Holders {
    /// One more holder; true if it is the first.
    fn join(&self) -> bool {
        self.0.as_ref().is_some_and(|holders| holders.fetch_add(1, Relaxed) == 0)
    }

    /// One holder less; true if it was the last.
    fn leave(&self) -> bool {
        self.0.as_ref().is_some_and(|holders| holders.fetch_sub(1, Relaxed) == 1)
    }
}

/// Bytes of the events in flight on all streams.
#[derive(Debug, Default)]
pub(super) struct InFlightBytes(usize);

impl InFlightBytes {
    /// Whether no stream may add to what it has in flight.
    pub(super) fn is_reached(&self, options: &WatchOptions) -> bool {
        self.0 >= options.total_bytes_max
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.0
    }
}

/// Events that go into one response, with an estimate of their encoded size.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) events: WatchEvents,
    pub(super) bytes: usize,
    holders: Holders,
}

impl From<Vec<Event>> for Part {
    fn from(events: Vec<Event>) -> Self {
        let bytes = events.iter().map(event_size).sum();
        Self { bytes, events: events.into(), holders: Holders(Some(Arc::default())) }
    }
}

impl Part {
    /// The events from a revision on.
    pub(super) fn since(&self, revision: i64) -> Self {
        self.events
            .iter()
            .filter(|event| event.kv.mod_revision >= revision)
            .cloned()
            .collect::<Vec<_>>()
            .into()
    }

    /// Parts of at most `bytes_max`, as far as no event has to be split; never none.
    pub(super) fn split(&self, bytes_max: usize) -> Vec<Self> {
        if self.bytes <= bytes_max {
            let Self { events, bytes, holders } = self;
            return vec![Self { events: events.clone(), bytes: *bytes, holders: holders.clone() }];
        }
        let mut parts = vec![Vec::new()];
        let mut bytes = 0;
        for event in &self.events {
            let size = event_size(event);
            if bytes + size > bytes_max && bytes > 0 {
                parts.push(Vec::new());
                bytes = 0;
            }
            bytes += size;
            parts.last_mut().expect("there is at least one part").push(event.clone());
        }
        parts.into_iter().map(Self::from).collect()
    }
}

impl Stream {
    /// The lowest id that the server may assign: it counts upwards and skips used ones, as etcd does.
    pub(super) fn assign_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Whether another response may be sent of the server's own accord.
    pub(super) fn has_room(&self, options: &WatchOptions, total: &InFlightBytes) -> bool {
        self.room(options, total, 1) > 0
    }

    /// How many responses of a size may be sent of the server's own accord; the last may exceed the
    /// bound of bytes.
    pub(super) fn room(&self, options: &WatchOptions, total: &InFlightBytes, bytes: usize) -> usize {
        // Every client that reads gets on, whatever others have left unread.
        let bytes_max = if total.is_reached(options) { 1 } else { options.stream_bytes_max };
        let bytes_left = bytes_max.saturating_sub(self.in_flight_bytes);
        (options.stream_credit as usize).saturating_sub(self.in_flight).min(bytes_left.div_ceil(bytes.max(1)))
    }

    /// Responses in flight.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Puts a response without events into the queue.
    pub(super) fn push(&mut self, response: WatchResponse) {
        self.push_batch(response.into(), 0, Holders::default());
    }

    fn push_batch(&mut self, batch: WatchBatch, bytes: usize, holders: Holders) {
        work::add(4);
        let (responses, events) = (batch.watch_ids.len(), batch.response.events.len());
        self.messages.push_back(Message { responses, bytes, events, holders });
        self.in_flight += responses;
        self.in_flight_bytes += responses * bytes;
        self.in_flight_events += responses * events;
        self.queued += responses;
        self.queue.push_back(batch);
    }

    pub(super) fn pop(&mut self) -> Option<WatchBatch> {
        let batch = self.queue.pop_front()?;
        self.queued -= batch.watch_ids.len();
        Some(batch)
    }

    pub(super) fn queue_is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Events in the responses in flight.
    pub(super) fn in_flight_events(&self) -> usize {
        self.in_flight_events
    }

    /// The transport handed the oldest `responses` to the client; returns how many events they held.
    pub(super) fn credit(&mut self, responses: u32, total: &mut InFlightBytes) -> usize {
        // What is still queued cannot have been handed over, whatever the transport says.
        let mut left = (self.in_flight - self.queued).min(responses as usize);
        let before = self.in_flight_events;
        while left > 0 {
            let message = self.messages.front_mut().expect("responses in flight are in a message");
            let handed = message.responses.min(left);
            left -= handed;
            message.responses -= handed;
            self.in_flight -= handed;
            self.in_flight_bytes -= handed * message.bytes;
            self.in_flight_events -= handed * message.events;
            if message.responses == 0 {
                let left = message.holders.leave();
                total.0 -= if left { message.bytes } else { 0 };
                self.messages.pop_front();
            }
        }
        before - self.in_flight_events
    }

    /// The stream ends, and with it whatever is in flight.
    pub(super) fn release(&mut self, total: &mut InFlightBytes) {
        for message in self.messages.drain(..) {
            let left = message.holders.leave();
            total.0 -= if left { message.bytes } else { 0 };
        }
    }

    /// Queues the events of a watcher; `parts` are what [`Part::split`] made of them.
    pub(super) fn push_events(
        &mut self,
        watch_id: i64,
        revision: i64,
        parts: &[Part],
        total: &mut InFlightBytes,
    ) {
        let last = parts.len() - 1;
        for (i, part) in parts.iter().enumerate() {
            // The parts follow each other at once, even beyond the credit: clients put fragments
            // together only if nothing else comes between.
            self.push_part(Arc::new([watch_id]), revision, part, i < last, total);
        }
        if let Some(watcher) = self.watchers.get_mut(&watch_id) {
            watcher.idle = false;
        }
    }

    /// Queues the same events for some watchers.
    pub(super) fn push_part(
        &mut self,
        watch_ids: Arc<[i64]>,
        revision: i64,
        part: &Part,
        fragment: bool,
        total: &mut InFlightBytes,
    ) {
        let response = WatchResponse {
            revision,
            watch_id: watch_ids[0],
            fragment,
            events: part.events.clone(),
            ..WatchResponse::default()
        };
        total.0 += if part.holders.join() { part.bytes } else { 0 };
        self.push_batch(WatchBatch { watch_ids, response }, part.bytes, part.holders.clone());
    }
}
