//! The open watch streams: where their responses go, whose they are, and how far their clients lag.
//!
//! A response waits from the node's output until the transport returns its credit, so the credit bounds each stream's queue
//! here. The oldest waiting event tells the lag.
//!
//! Invariant: only an operator's request visits idle streams.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use cairn_core::api::{WatchBatch, WatchCreateRequest};
use cairn_core::caller::{Caller, User};
use cairn_core::time::Time;
use cairn_core::types::{Event, KeyValue};
use cairn_core::watch::Positions;
use cairn_net::dispatch::handle::{Position, SharedPosition};
use cairn_net::fair::Source;
use cairn_net::respond::meter::{self, Meter};
use cairn_usage::{
    Action, Client, Holders, Holding, Kind, Operation, Returned, Subject, Tickets, Vote, printable,
};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

/// The number of watchers per stream whose range is kept. Further watchers are named by the prefix of their events.
const NAMED_MAX: usize = 32;
/// The room that an empty queue keeps.
const IDLE_CAPACITY: usize = 16;
/// A shorter wait is no lag.
const LAG_MIN: Duration = Duration::from_secs(1);
/// The number of past lags that are kept, each of another stream.
const PAST_LAGS_MAX: usize = 32;

/// A watch stream, named after its watcher that lags most. Members exchange these rows.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct WatcherRow {
    /// The watched key or prefix.
    name: String,
    client: String,
    address: String,
    user: String,
    certificate: String,
    pub(crate) member: String,
    state: LagState,
    /// How long the oldest unsent event has waited.
    lag_seconds: u64,
    /// The revisions from that event to the member's revision.
    lag_revisions: i64,
    pending_bytes: u64,
    sent_bytes: u64,
    /// The number of watchers on the stream.
    watchers: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum LagState {
    #[default]
    Current,
    Lagging,
    /// The stream has lagged, and its client reads again.
    Resumed,
    /// The stream has lagged, and has ended.
    Closed,
}

impl WatcherRow {
    /// Returns a key that sorts present lags first, then past lags, and then the busiest streams.
    pub(crate) fn rank(&self) -> impl Ord + use<> {
        Reverse((
            self.state == LagState::Lagging,
            self.lag_seconds,
            self.pending_bytes.saturating_add(self.sent_bytes),
        ))
    }
}

pub(super) struct Streams {
    open: HashMap<u64, Stream>,
    meter: Arc<Meter>,
    tickets: Tickets,
    /// The newest revision that a response has named.
    revision: i64,
    /// The position of the streams that have all events.
    current: Arc<AtomicI64>,
    /// The streams whose positions must be published again, because they were behind or have created watchers.
    unsettled: BTreeSet<u64>,
    /// The streams that may have waiting responses.
    active: Vec<u64>,
    /// Oldest first.
    past_lags: VecDeque<PastLag>,
}

struct PastLag {
    stream: u64,
    at: Time,
    row: WatcherRow,
}

struct Stream {
    out: mpsc::UnboundedSender<WatchBatch>,
    position: SharedPosition,
    /// The number of responses to creations.
    creations: u64,
    /// Whether [`Streams::active`] has the stream.
    is_active: bool,
    /// `None` for the member's own streams, which are neither counted nor listed.
    source: Option<Source>,
    user: Option<Arc<User>>,
    /// The encoded subjects of the requested watchers. The node responds to each request once, in order.
    requested: VecDeque<Vec<u8>>,
    /// Encoded subjects by watch ID.
    named: Vec<(i64, Vec<u8>)>,
    /// The encoded prefix of the oldest waiting event of a watcher that `named` lacks.
    unnamed: Option<Vec<u8>>,
    /// The encoded prefix of most watchers that the stream has created.
    watched: Vote<Vec<u8>>,
    watchers: u64,
    waiting: VecDeque<Waiting>,
    pending_bytes: u64,
    sent_bytes: u64,
}

/// A batch that the transport has not sent completely.
struct Waiting {
    since: Time,
    watch_id: i64,
    /// The revision of the first event.
    revision: Option<i64>,
    responses: u32,
    /// The size of each response's keys and values.
    bytes: u64,
}

impl Streams {
    pub(super) fn new(meter: Arc<Meter>) -> Self {
        Self {
            open: HashMap::new(),
            meter,
            tickets: Tickets::default(),
            revision: 0,
            current: Arc::default(),
            unsettled: BTreeSet::new(),
            active: Vec::new(),
            past_lags: VecDeque::new(),
        }
    }

    pub(super) fn open(
        &mut self,
        id: u64,
        out: mpsc::UnboundedSender<WatchBatch>,
        position: SharedPosition,
        source: Option<Source>,
    ) {
        let stream = Stream {
            out,
            position,
            creations: 0,
            is_active: false,
            source,
            user: None,
            requested: VecDeque::new(),
            named: Vec::new(),
            unnamed: None,
            watched: Vote::default(),
            watchers: 0,
            waiting: VecDeque::new(),
            pending_bytes: 0,
            sent_bytes: 0,
        };
        self.open.insert(id, stream);
    }

    /// Notes a request for a watcher.
    pub(super) fn create(&mut self, id: u64, caller: &Caller, request: &WatchCreateRequest) {
        if let Some(stream) = self.open.get_mut(&id) {
            stream.user = meter::user(caller).cloned();
            stream.requested.push_back(Subject::of_range(&request.key, &request.range_end).encode());
        }
    }

    /// Notes a request for a watcher that admission has refused.
    pub(super) fn refuse(&mut self, id: u64) {
        if let Some(stream) = self.open.get_mut(&id) {
            stream.requested.push_back(Subject::new(Kind::Label, b"refused").encode());
        }
    }

    /// Counts a batch and passes it to the transport.
    pub(super) fn send(&mut self, id: u64, batch: WatchBatch, now: Time) {
        let Some(stream) = self.open.get_mut(&id) else { return };
        self.revision = self.revision.max(batch.response.revision);
        if !std::mem::replace(&mut stream.is_active, true) {
            self.active.push(id);
        }
        if batch.response.created {
            self.unsettled.insert(id);
        }
        stream.track(&batch, now, |stream, action, subject, returned| {
            if let Some(source) = &stream.source {
                let mut ticket = self.tickets.take(stream.client());
                ticket.push(Operation {
                    action,
                    kind: subject.kind,
                    key: subject.bytes,
                    ..Operation::default()
                });
                ticket.set_overhead(source.take_overhead());
                self.meter.usage().count(&ticket, Duration::ZERO, |_| Some(returned));
                self.tickets.give_back(ticket);
            }
        });
        // If the stream has closed, its `WatchClose` call is on the way.
        let _ = stream.out.send(batch);
    }

    /// Notes that the transport has sent the oldest responses.
    pub(super) fn credit(&mut self, id: u64, responses: u32, now: Time) {
        self.remember_lag(id, now);
        if let Some(stream) = self.open.get_mut(&id) {
            stream.credit(responses);
        }
    }

    pub(super) fn close(&mut self, id: u64, now: Time) {
        self.remember_lag(id, now);
        self.open.remove(&id);
    }

    /// Notes the member's revision, of which a stream without credit hears nothing.
    pub(super) fn observe(&mut self, revision: i64) {
        self.revision = self.revision.max(revision);
    }

    /// Tells each stream how far its responses have come.
    pub(super) fn publish_positions(&mut self, Positions { current, behind }: Positions) {
        for (id, revision) in &behind {
            let Some(Stream { position, creations, .. }) = self.open.get(id) else { continue };
            position.set(
                revision
                    .map_or_else(|| position.get(), |revision| Position { creations: *creations, revision }),
            );
        }
        // No stream follows this revision while it is behind.
        self.current.store(current, Ordering::SeqCst);
        for id in std::mem::replace(&mut self.unsettled, behind.keys().copied().collect()) {
            if let Some(stream) = self.open.get(&id).filter(|_| !behind.contains_key(&id)) {
                stream.position.follow(stream.creations, self.current.clone());
            }
        }
    }

    /// Returns the longest present lag of a client's stream.
    pub(super) fn longest_lag(&mut self, now: Time) -> Duration {
        let mut longest = Duration::ZERO;
        self.active.retain(|id| {
            let Some(stream) = self.open.get_mut(id) else { return false };
            if stream.source.is_some() {
                longest = longest.max(stream.lag(now));
            }
            stream.is_active = !stream.waiting.is_empty();
            stream.is_active
        });
        longest
    }

    /// Counts the watchers, and the bytes that wait in lagging streams, by client.
    pub(super) fn holdings(&self, now: Time) -> [Holding; 2] {
        let (mut watchers, mut unsent) = (Holders::default(), Holders::default());
        for stream in self.open.values().filter(|stream| stream.source.is_some()) {
            watchers.add(stream.client(), Some(Subject::decode(&stream.watched.leader)), stream.watchers);
            if stream.lag(now) >= LAG_MIN {
                unsent.add(stream.client(), stream.lagging_subject(), stream.pending_bytes);
            }
        }
        [watchers.largest(), unsent.largest()]
    }

    /// Returns the streams that lag most, and those that have lagged within `window`.
    pub(super) fn rows(&self, now: Time, window: Duration, rows_max: usize) -> Vec<WatcherRow> {
        let mut streams: Vec<_> = self.open.iter().filter(|(_, stream)| stream.source.is_some()).collect();
        if streams.len() > rows_max {
            streams.select_nth_unstable_by_key(rows_max, |(_, stream)| {
                Reverse((stream.lag(now).as_secs(), stream.pending_bytes + stream.sent_bytes))
            });
            streams.truncate(rows_max);
        }
        let mut rows: HashMap<u64, WatcherRow> =
            streams.into_iter().map(|(id, stream)| (*id, stream.row(now, self.revision))).collect();
        for past in self.past_lags.iter().filter(|past| now.since(past.at) <= window) {
            let state = match self.open.get(&past.stream) {
                Some(stream) if stream.lag(now) >= LAG_MIN => continue,
                Some(_) => LagState::Resumed,
                None => LagState::Closed,
            };
            let open = self.open.get(&past.stream);
            let pending_bytes = open.map_or(0, |stream| stream.pending_bytes);
            let sent_bytes = open.map_or(past.row.sent_bytes, |stream| stream.sent_bytes);
            rows.insert(past.stream, WatcherRow { state, pending_bytes, sent_bytes, ..past.row.clone() });
        }
        let mut rows: Vec<_> = rows.into_values().collect();
        rows.sort_by_key(WatcherRow::rank);
        rows.truncate(rows_max);
        rows
    }

    /// Keeps the stream's longest lag, which is about to shrink.
    fn remember_lag(&mut self, id: u64, now: Time) {
        let lagging =
            self.open.get(&id).filter(|stream| stream.source.is_some() && stream.lag(now) >= LAG_MIN);
        let Some(stream) = lagging else { return };
        let known = self.past_lags.iter().position(|past| past.stream == id);
        let row = match known.and_then(|at| self.past_lags.remove(at)) {
            Some(past) if past.row.lag_seconds >= stream.lag(now).as_secs() => past.row,
            _ => stream.row(now, self.revision),
        };
        if self.past_lags.len() == PAST_LAGS_MAX {
            self.past_lags.pop_front();
        }
        self.past_lags.push_back(PastLag { stream: id, at: now, row });
    }
}

impl Stream {
    /// Updates the watchers and the queue, and calls `count` for a created watcher or for events.
    fn track(
        &mut self,
        batch: &WatchBatch,
        now: Time,
        count: impl FnOnce(&Self, Action, Subject<'_>, Returned),
    ) {
        let WatchBatch { watch_ids, response } = batch;
        let watch_id = response.watch_id;
        let responses = watch_ids.len() as u64;
        let bytes: u64 = response.events.iter().map(event_bytes).sum();
        if response.created {
            self.creations += 1;
            let name = self.requested.pop_front().unwrap_or_default();
            self.requested.shrink_to(2 * self.requested.len());
            let returned = Returned { has_failed: response.canceled, ..Returned::default() };
            count(self, Action::Read, Subject::decode(&name), returned);
            self.watchers += u64::from(!response.canceled);
            self.watched.add(&Subject::decode(&name).prefix().encode(), u64::from(!response.canceled));
            if !response.canceled && self.named.len() < NAMED_MAX {
                self.named.push((watch_id, name));
            }
        } else if response.canceled {
            self.watchers = self.watchers.saturating_sub(responses);
            // The watcher's events may still wait.
            let name = self.named.extract_if(.., |(id, _)| *id == watch_id).next();
            self.unnamed = self.unnamed.take().or(name.map(|(_, name)| name));
        } else if let Some(first) = response.events.first() {
            let prefix = Subject::of_range(&first.kv.key, &[]).prefix();
            let keys = response.events.len() as u64 * responses;
            let returned = Returned { keys, bytes: bytes * responses, ..Returned::default() };
            let subject = self.subject(watch_id);
            count(self, Action::Notify, subject.unwrap_or(prefix), returned);
            if subject.is_none() {
                self.unnamed.get_or_insert_with(|| prefix.encode());
            }
        }
        let revision = response.events.first().map(|event| event.kv.mod_revision);
        self.waiting.push_back(Waiting {
            since: now,
            watch_id,
            revision,
            responses: responses as u32,
            bytes,
        });
        self.pending_bytes += bytes * responses;
    }

    fn credit(&mut self, mut responses: u32) {
        while let Some(oldest) = self.waiting.front_mut() {
            let sent = oldest.responses.min(responses);
            responses -= sent;
            oldest.responses -= sent;
            self.pending_bytes -= oldest.bytes * u64::from(sent);
            self.sent_bytes += oldest.bytes * u64::from(sent);
            if oldest.responses > 0 {
                return;
            }
            self.waiting.pop_front();
        }
        self.unnamed = None;
        self.waiting.shrink_to(IDLE_CAPACITY);
    }

    fn lag(&self, now: Time) -> Duration {
        self.waiting.front().map_or(Duration::ZERO, |oldest| now.since(oldest.since))
    }

    fn subject(&self, watch_id: i64) -> Option<Subject<'_>> {
        self.named.iter().find(|(id, _)| *id == watch_id).map(|(_, name)| Subject::decode(name))
    }

    fn client(&self) -> Client<'_> {
        meter::client(self.user.as_ref(), self.source.as_ref())
    }

    fn oldest_event(&self) -> Option<&Waiting> {
        self.waiting.iter().find(|waiting| waiting.revision.is_some())
    }

    /// Returns the subject of the watcher that lags most, or else of any watcher.
    fn lagging_subject(&self) -> Option<Subject<'_>> {
        let other = self.unnamed.as_ref().or(self.named.first().map(|(_, name)| name));
        let subject = self.oldest_event().and_then(|oldest| self.subject(oldest.watch_id));
        subject.or(other.map(|name| Subject::decode(name)))
    }

    fn row(&self, now: Time, revision: i64) -> WatcherRow {
        let oldest = self.oldest_event();
        let subject = self.lagging_subject();
        let client = self.client();
        WatcherRow {
            name: subject.map_or_else(|| "(unknown)".to_owned(), |subject| subject.to_string()),
            client: client.to_string(),
            address: client.remote(),
            user: printable(client.user),
            certificate: printable(client.certificate),
            member: String::new(),
            state: if self.lag(now) >= LAG_MIN { LagState::Lagging } else { LagState::Current },
            lag_seconds: self.lag(now).as_secs(),
            lag_revisions: oldest.and_then(|oldest| oldest.revision).map_or(0, |first| revision - first + 1),
            pending_bytes: self.pending_bytes,
            sent_bytes: self.sent_bytes,
            watchers: self.watchers,
        }
    }
}

fn event_bytes(event: &Event) -> u64 {
    let bytes = |kv: &KeyValue| (kv.key.len() + kv.value.len()) as u64;
    bytes(&event.kv) + event.prev_kv.as_ref().map_or(0, bytes)
}

#[cfg(test)]
mod tests {
    use cairn_core::api::WatchResponse;

    use super::*;

    #[test]
    fn idle_streams_follow_the_current_position_without_a_visit() {
        let mut streams = Streams::new(Arc::new(Meter::new(Duration::MAX)));
        let positions = [1, 2, 3].map(|id| {
            let position = SharedPosition::default();
            streams.open(id, mpsc::unbounded_channel().0, position.clone(), Some(Source::new(None)));
            streams.send(id, WatchResponse { created: true, ..WatchResponse::default() }.into(), Time(0));
            position
        });
        for (current, behind, expected) in [
            (5, vec![], [5, 5, 5]),
            (9, vec![(2, Some(7)), (3, None)], [9, 7, 5]),
            (12, vec![(3, Some(10))], [12, 12, 10]),
            (13, vec![], [13, 13, 13]),
        ] {
            let count = behind.len();
            streams.publish_positions(Positions { current, behind: behind.into_iter().collect() });
            let expected = expected.map(|revision| Position { creations: 1, revision });
            assert_eq!(
                (positions.each_ref().map(SharedPosition::get), streams.unsettled.len()),
                (expected, count)
            );
        }

        [1, 2].into_iter().for_each(|id| streams.credit(id, 1, Time(0)));
        assert_eq!(streams.longest_lag(Time(0) + LAG_MIN), LAG_MIN);
        assert_eq!(streams.active, [3]);
    }
}
