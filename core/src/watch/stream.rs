//! One watch stream: its watchers, its response queue and its credit.
//!
//! A response is in flight from when it is queued until the transport reports that it was sent to the client.
//! Events are queued only while the stream has credit. Responses to requests are always queued, because the
//! hub limits the requests that it accepts.
//!
//! All streams of a hub also share one byte limit, in which shared events count once.
//!
//! Invariant: `in_flight` counts the queued responses plus those that the transport has taken but not
//! credited.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::WatchOptions;
use super::part::{Holders, Incomplete, Part};
use super::previous::ColdValue;
use super::watcher::Watcher;
use crate::api::{WatchBatch, WatchResponse};
use crate::caller::Caller;
use crate::time::Time;
use crate::work;

#[derive(Debug, Default)]
pub(super) struct Stream {
    pub(super) watchers: BTreeMap<i64, Watcher>,
    /// The caller that the watchers are authorized for.
    pub(super) caller: Caller,
    /// Whether another caller has created some of the watchers. Any loss of a permission may then concern the stream.
    pub(super) has_changed_owner: bool,
    next_id: i64,
    /// The unsynced watchers, as (next revision, watch ID).
    pub(super) unsynced: BTreeSet<(i64, i64)>,
    /// The watchers of held prefixes, as (next revision, watch ID).
    pub(super) held: BTreeSet<(i64, i64)>,
    /// The watchers that were created with a future start revision, as (next revision, watch ID).
    pub(super) future: BTreeSet<(i64, i64)>,
    /// Watchers with `progress_notify`.
    pub(super) progress: BTreeSet<i64>,
    /// The progress watchers that were idle at the last tick and have not been notified yet.
    pub(super) progress_due: BTreeSet<i64>,
    pub(super) progress_at: Option<Time>,
    /// Whether the client's progress request is still pending.
    pub(super) progress_requested: bool,
    /// Whether the next catch-up starts at the highest position. Alternating keeps a slightly lagging watcher
    /// from waiting for a watcher that replays the whole history.
    pub(super) highest_next: bool,
    queue: VecDeque<(WatchBatch, Option<Arc<Incomplete>>)>,
    /// Whether the last response that the transport has taken continues in a further fragment.
    pub(super) is_amid_fragments: bool,
    /// The number of queued responses.
    queued: usize,
    /// The messages whose responses are in flight, oldest first.
    messages: VecDeque<Message>,
    in_flight: usize,
    in_flight_bytes: usize,
    in_flight_events: usize,
    /// Whether the stream is in the hub's `waiting` queue.
    pub(super) waiting: bool,
    /// Whether the stream has credit of its own but is blocked by the hub's total byte limit. The stream has
    /// responses in flight, and resumes when they are credited.
    pub(super) held_back: bool,
    /// Whether the stream waits for history that another thread is reading.
    pub(super) parked: bool,
    /// The serial number of the group whose catch-up last needed previous values from the disk.
    pub(super) cold_group: Option<u64>,
    /// The stream's position in the hub's `lagging` set.
    pub(super) lagging_at: Option<i64>,
    /// Whether the stream is in the hub's `ready` queue.
    pub(super) ready: bool,
}

/// One message in flight, which is sent as identical responses to one or more watchers.
#[derive(Debug)]
struct Message {
    responses: usize,
    /// The size of each response.
    bytes: usize,
    /// The number of events in each response.
    events: usize,
    holders: Holders,
}

/// The size of the events in flight on all streams, and their number.
#[derive(Debug, Default)]
pub(super) struct InFlightBytes {
    bytes: usize,
    pub(super) events: usize,
}

impl InFlightBytes {
    /// Returns whether the limit is reached, so that streams with events in flight may not add more.
    pub(super) fn is_reached(&self, options: &WatchOptions) -> bool {
        self.bytes >= options.total_bytes_max
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Stream {
    /// Assigns the next watch ID. As in etcd, IDs count upwards and skip those in use.
    pub(super) fn assign_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Returns whether the stream has credit for another event or progress response.
    pub(super) fn has_room(&self, options: &WatchOptions, total: &InFlightBytes) -> bool {
        self.responses_allowed(options, total, 1) > 0
    }

    /// Returns the number of responses of `bytes` bytes that the stream has credit for. The last may exceed
    /// the byte limit.
    pub(super) fn responses_allowed(
        &self,
        options: &WatchOptions,
        total: &InFlightBytes,
        bytes: usize,
    ) -> usize {
        // A client that keeps reading always makes progress, however much other clients leave unread.
        let bytes_max = if total.is_reached(options) { 1 } else { options.stream_bytes_max };
        let bytes_left = bytes_max.saturating_sub(self.in_flight_bytes);
        (options.stream_credit as usize).saturating_sub(self.in_flight).min(bytes_left.div_ceil(bytes.max(1)))
    }

    /// Returns the number of responses in flight.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Queues a response without events.
    pub(super) fn push(&mut self, response: WatchResponse) {
        self.push_batch(response.into(), None);
    }

    fn push_batch(&mut self, batch: WatchBatch, part: Option<&Part>) {
        work::add(4);
        let (bytes, holders) = part.map(|part| (part.bytes, part.holders.clone())).unwrap_or_default();
        let (responses, events) = (batch.watch_ids.len(), batch.response.events.len());
        self.messages.push_back(Message { responses, bytes, events, holders });
        self.in_flight += responses;
        self.in_flight_bytes += responses * bytes;
        self.in_flight_events += responses * events;
        self.queued += responses;
        self.queue.push_back((batch, part.and_then(|part| part.incomplete.clone())));
    }

    /// Returns the values for which the queued responses have gaps, in order. Some may have been read already.
    pub(super) fn gaps(&self) -> impl Iterator<Item = &Arc<ColdValue>> {
        self.queue.iter().flat_map(|(_, incomplete)| incomplete).flat_map(|incomplete| incomplete.values())
    }

    /// Returns whether the first queued response can be sent, because it lacks no previous value.
    pub(super) fn prepare_pop(&mut self) -> bool {
        let Some((batch, slot)) = self.queue.front_mut() else { return false };
        let Some(incomplete) = slot else { return true };
        if let Some(events) = incomplete.complete(&batch.response.events) {
            (batch.response.events, *slot) = (events, None);
        }
        self.can_pop()
    }

    pub(super) fn can_pop(&self) -> bool {
        self.queue.front().is_some_and(|(_, incomplete)| incomplete.is_none())
    }

    /// Takes the first response, which [`Self::prepare_pop`] must have accepted.
    pub(super) fn pop(&mut self) -> WatchBatch {
        let (batch, incomplete) = self.queue.pop_front().expect("a ready stream has a response");
        assert!(incomplete.is_none(), "a response is sent with all its previous values");
        self.queued -= batch.watch_ids.len();
        self.is_amid_fragments = batch.response.fragment;
        batch
    }

    pub(super) fn queued_responses(&self) -> impl Iterator<Item = &WatchResponse> {
        self.queue.iter().map(|(batch, _)| &batch.response)
    }

    /// Returns whether events are queued for a watcher that has ended.
    pub(super) fn has_orphaned_events(&self) -> bool {
        // Every watcher ends with a cancellation, which is queued after its events.
        let mut with_events = BTreeSet::new();
        self.queue.iter().any(|(WatchBatch { watch_ids, response }, _)| {
            if !response.events.is_empty() {
                with_events.extend(watch_ids.iter().copied());
            }
            response.canceled && with_events.contains(&response.watch_id)
        })
    }

    /// Returns the number of events in flight.
    pub(super) fn in_flight_events(&self) -> usize {
        self.in_flight_events
    }

    /// Credits the oldest `responses`, which the transport has sent. Returns the number of events in them.
    pub(super) fn credit(&mut self, responses: u32, total: &mut InFlightBytes) -> usize {
        // Responses that are still queued cannot have been sent, whatever the transport reports.
        let mut remaining = (self.in_flight - self.queued).min(responses as usize);
        let before = self.in_flight_events;
        while remaining > 0 {
            let message = self.messages.front_mut().expect("responses in flight are in a message");
            let credited = message.responses.min(remaining);
            remaining -= credited;
            message.responses -= credited;
            self.in_flight -= credited;
            self.in_flight_bytes -= credited * message.bytes;
            self.in_flight_events -= credited * message.events;
            if message.responses == 0 {
                let was_last = message.holders.leave();
                total.bytes -= if was_last { message.bytes } else { 0 };
                self.messages.pop_front();
            }
        }
        total.events -= before - self.in_flight_events;
        before - self.in_flight_events
    }

    /// Releases everything in flight when the stream closes.
    pub(super) fn release(&mut self, total: &mut InFlightBytes) {
        total.events -= self.in_flight_events;
        for message in self.messages.drain(..) {
            let was_last = message.holders.leave();
            total.bytes -= if was_last { message.bytes } else { 0 };
        }
    }

    /// Queues a watcher's events. `parts` is the result of [`Part::split`].
    pub(super) fn push_events(
        &mut self,
        watch_id: i64,
        revision: i64,
        parts: &[Part],
        total: &mut InFlightBytes,
    ) {
        let last = parts.len() - 1;
        for (i, part) in parts.iter().enumerate() {
            // Queue all parts together, even beyond the credit. Clients reassemble fragments only if no other
            // response comes between them.
            self.push_part(Arc::new([watch_id]), revision, part, i < last, total);
        }
        if let Some(watcher) = self.watchers.get_mut(&watch_id) {
            watcher.idle = false;
        }
    }

    /// Queues the same events for several watchers.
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
        total.bytes += if part.holders.join() { part.bytes } else { 0 };
        total.events += watch_ids.len() * part.events.len();
        self.push_batch(WatchBatch { watch_ids, response }, Some(part));
    }
}
