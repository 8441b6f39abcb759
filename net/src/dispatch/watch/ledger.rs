//! What a watch stream has requested and received, so that another member can continue the stream.
//!
//! Invariant: each watcher gets one response to its creation, keeps its ID, and gets each revision once and whole.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_core::api::{WatchBatch, WatchCreateRequest, WatchResponse};
use cairn_core::caller::Caller;

use crate::dispatch::handle::Position;
use crate::dispatch::protocol::{self, Control};

/// The watch ID of a progress notification for the whole stream.
const ALL_WATCHERS: i64 = -1;
/// The limit of requests without a response. The node closes a stream at twice this number.
const UNANSWERED_MAX: usize = 1 << 16;

#[derive(Debug)]
struct Watcher {
    /// The request, which is smaller in this form and keeps no buffer of the transport alive.
    encoded: Box<[u8]>,
    /// The first revision that the watcher may not have received.
    next: i64,
    /// The start revision of the request, if the watcher wants previous values.
    start_with_previous: Option<i64>,
    /// The number of earlier creations at the present member, or `u64::MAX` until that member has created the watcher.
    ordinal: u64,
}

impl Watcher {
    /// Returns the revision from which the watcher resumes. A watch that starts at the compact revision lacks previous values
    /// there. Unless the client has asked for that start, the watch starts earlier, and is cancelled instead.
    fn resumes_at(&self) -> i64 {
        self.next - i64::from(self.start_with_previous.is_some_and(|start| start != self.next))
    }
}

#[derive(Debug)]
enum Pending {
    /// A creation, a refusal or a cancellation of the client.
    Client(Control),
    /// The creation of an existing watcher at the present member.
    Resume(i64),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Progress {
    #[default]
    Answered,
    Unsent,
    Sent,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    watchers: BTreeMap<i64, Watcher>,
    /// The caller of the last accepted watcher, as the node keeps it.
    owner: Caller,
    /// The requests without a response, in order. The present member has the first `sent`.
    pending: VecDeque<Pending>,
    sent: usize,
    progress: Progress,
    /// The IDs that the client has chosen in pending creations.
    chosen_ids: BTreeSet<i64>,
    /// The lowest ID that has not been assigned.
    next_id: i64,
    /// Whether the present member would assign IDs that the stream has used already.
    assigns_ids: bool,
    /// The responses to creations, and the position, at the present member.
    creations: u64,
    position: Position,
    /// The start of a fragmented response, which the next member would send again.
    fragments: Vec<WatchBatch>,
}

impl Ledger {
    /// Queues a request of the client.
    pub(super) fn push(&mut self, control: Control) {
        match &control {
            Control::Progress => return self.progress = Progress::Unsent,
            Control::Create(_, request) if request.watch_id != 0 => {
                _ = self.chosen_ids.insert(request.watch_id)
            }
            _ => {}
        }
        self.pending.push_back(Pending::Client(control));
    }

    /// Returns the next request for the present member.
    pub(super) fn next_request(&mut self) -> Option<Control> {
        self.drop_finished_cancellations();
        if self.sent == UNANSWERED_MAX {
            return None;
        }
        let Some(pending) = self.pending.get_mut(self.sent) else {
            // The notification must also hold for the watchers that precede it.
            return (self.progress == Progress::Unsent).then(|| {
                self.progress = Progress::Sent;
                Control::Progress
            });
        };
        self.sent += 1;
        match pending {
            Pending::Resume(id) => {
                let watcher = &self.watchers[id];
                let request = protocol::decode(&watcher.encoded).expect("the ledger has encoded the request");
                let request =
                    WatchCreateRequest { watch_id: *id, start_revision: watcher.resumes_at(), ..request };
                Some(Control::Create(self.owner.without_expiry(), request))
            }
            Pending::Client(control) => {
                if let Control::Create(_, request) = control
                    && request.watch_id == 0
                    && self.assigns_ids
                {
                    while self.watchers.contains_key(&self.next_id) || self.chosen_ids.contains(&self.next_id)
                    {
                        self.next_id += 1;
                    }
                    request.watch_id = self.next_id;
                    self.next_id += 1;
                }
                Some(control.clone())
            }
        }
    }

    /// A cancellation is finished when its watcher is gone. The node ignores the cancellation of an unknown watcher.
    fn drop_finished_cancellations(&mut self) {
        while let Some(Pending::Client(Control::Cancel(id))) = self.pending.front()
            && self.sent > 0
            && !self.watchers.contains_key(id)
        {
            self.pending.pop_front();
            self.sent -= 1;
        }
    }

    /// Records a response, and appends what the client gets to `ready`. Returns the number of responses that it will never get.
    pub(super) fn receive(&mut self, batch: WatchBatch, ready: &mut VecDeque<WatchBatch>) -> u32 {
        let response = &batch.response;
        if response.created {
            return self.receive_creation(batch).map(|batch| ready.push_back(batch)).is_none().into();
        }
        if response.fragment {
            self.fragments.push(batch);
            return 0;
        }
        if let Some(first) = self.fragments.first().unwrap_or(&batch).response.events.first()
            && batch
                .watch_ids
                .iter()
                .any(|id| self.watchers.get(id).is_some_and(|it| first.kv.mod_revision < it.next))
        {
            return self.receive_repeated(&batch, ready);
        }
        let next = response.events.last().map_or(response.revision, |event| event.kv.mod_revision) + 1;
        for id in batch.watch_ids.iter() {
            if response.canceled {
                self.watchers.remove(id);
            } else if *id == ALL_WATCHERS && response.events.is_empty() {
                self.advance(Position { creations: self.creations, revision: next });
                if self.progress == Progress::Sent {
                    self.progress = Progress::Answered;
                }
            } else if let Some(watcher) = self.watchers.get_mut(id) {
                watcher.next = watcher.next.max(next);
            }
        }
        ready.extend(std::mem::take(&mut self.fragments));
        ready.push_back(batch);
        0
    }

    /// Like [`Self::receive`], for events that begin with the revision which a resumed watcher has received before.
    fn receive_repeated(&mut self, last: &WatchBatch, ready: &mut VecDeque<WatchBatch>) -> u32 {
        let (fragments, mut dropped) = (std::mem::take(&mut self.fragments), 0);
        for response in fragments.iter().chain([last]).flat_map(WatchBatch::responses) {
            let next = self.watchers.get(&response.watch_id).map_or(0, |watcher| watcher.next);
            let events =
                Vec::from_iter(response.events.iter().filter(|it| it.kv.mod_revision >= next).cloned());
            let Some(event) = events.last() else {
                dropped += 1;
                continue;
            };
            if let Some(watcher) = self.watchers.get_mut(&response.watch_id).filter(|_| !response.fragment) {
                watcher.next = event.kv.mod_revision + 1;
            }
            ready.push_back(WatchResponse { events: events.into(), ..response }.into());
        }
        dropped
    }

    /// The node responds to each creation once, and in order.
    fn receive_creation(&mut self, batch: WatchBatch) -> Option<WatchBatch> {
        self.drop_finished_cancellations();
        let response = &batch.response;
        let ordinal = self.creations;
        let pending = self.pending.pop_front()?;
        self.pending.shrink_to(4 * self.pending.len().next_power_of_two());
        self.creations += 1;
        self.sent -= 1;
        match pending {
            Pending::Resume(watch_id) if response.canceled => {
                self.watchers.remove(&watch_id);
                return Some(WatchResponse { watch_id, created: false, ..batch.response }.into());
            }
            Pending::Resume(id) => {
                self.watchers.get_mut(&id)?.ordinal = ordinal;
                return None;
            }
            Pending::Client(Control::Create(caller, request)) => {
                self.chosen_ids.remove(&request.watch_id);
                if !response.canceled {
                    self.add(&request, response, ordinal);
                    self.owner = caller;
                }
            }
            Pending::Client(_) => {}
        }
        Some(batch)
    }

    fn add(&mut self, request: &WatchCreateRequest, response: &WatchResponse, ordinal: u64) {
        if request.watch_id == 0 {
            self.next_id = response.watch_id + 1;
        }
        let next = if request.start_revision == 0 { response.revision + 1 } else { request.start_revision };
        let encoded = protocol::encode(request).into();
        let start_with_previous = request.prev_kv.then_some(request.start_revision);
        self.watchers.insert(response.watch_id, Watcher { encoded, next, start_with_previous, ordinal });
    }

    /// Records a position, all of whose responses have been received.
    pub(super) fn advance(&mut self, position: Position) {
        if position.creations < self.position.creations || position.revision < self.position.revision {
            self.apply_position();
        }
        self.position = position;
    }

    fn apply_position(&mut self) {
        let Position { creations, revision } = self.position;
        for watcher in self.watchers.values_mut().filter(|watcher| watcher.ordinal < creations) {
            watcher.next = watcher.next.max(revision);
        }
    }

    /// Returns whether a member with this compaction could continue every watcher.
    pub(super) fn survives(&mut self, compact_revision: i64) -> bool {
        self.apply_position();
        self.watchers.values().all(|watcher| watcher.resumes_at() >= compact_revision)
    }

    /// Prepares the requests that rebuild the stream at another member.
    pub(super) fn restart(&mut self) {
        self.apply_position();
        self.pending.retain(|pending| matches!(pending, Pending::Client(_)));
        // The ID 0 asks the member to assign an ID, and the first assigned ID is 0 again.
        for (id, watcher) in self.watchers.iter_mut().rev() {
            watcher.ordinal = u64::MAX;
            self.pending.push_front(Pending::Resume(*id));
        }
        self.assigns_ids = self.next_id > 0;
        self.sent = 0;
        self.creations = 0;
        self.position = Position::default();
        self.fragments.clear();
        if self.progress == Progress::Sent {
            self.progress = Progress::Unsent;
        }
    }
}

#[cfg(test)]
mod tests;
