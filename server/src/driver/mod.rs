//! The production driver, which connects the sans-IO [`Node`] to threads, disks and the network.
//!
//! Client calls, peer messages and I/O completions arrive as [`Event`]s in one [`Inbox`]. The thread that
//! sends an event to an idle node runs the event loop. The loop passes each event to `Node::handle`, drains
//! `Node::poll`, and dispatches the outputs to the [`Workers`]: the WAL thread, the storage thread, the read
//! pool and the peer transport.
//!
//! The node makes all decisions about the replicated state; the loop only chooses when and on which thread work runs.
//! The core's simulation has its own implementation of the same steps.

mod census;
mod dispatch;
mod fairness;
mod inbox;
#[cfg(test)]
mod inbox_tests;
#[cfg(test)]
mod interleavings;
#[cfg(test)]
mod panic_tests;
pub(crate) mod peer_calls;
mod peers;
mod read_threads;
mod reads;
mod requester;
mod slowness;
mod storage_thread;
mod streams;
mod sync;
mod timeline;
mod wal_queue;
mod wal_writer;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use cairn_core::api::Request;
use cairn_core::caller::Caller;
use cairn_core::error::{Error, Fatal};
use cairn_core::node::condition::Pace;
use cairn_core::node::{Input, Node, NodeEvent, Status, WakeupReason};
use cairn_core::time::Time;
use cairn_core::types::MemberId;
use cairn_datadir::open_reads::{OPEN_FETCHES, OPEN_READS, hand_over_misses};
use cairn_net::admit::auth::Authenticator;

use cairn_net::dispatch::handle::{Call, Outcome, Responder};
use cairn_net::fair::{Counts, InFlight, Source};
use cairn_net::respond::meter::{self, Attribution, Meter};
use cairn_net::respond::reply::Reply;
use cairn_net::respond::stages::Stages;
use cairn_usage::{Ticket, Tickets};
use crossbeam_channel::Sender;
use tokio::sync::{mpsc, oneshot, watch};

use crate::metrics::Metrics;
pub(crate) use census::LoopHoldings;
pub(crate) use dispatch::LARGE_READS_MAX;
use fairness::Client;
pub(crate) use inbox::Stopped;
use inbox::{Machine, QueueKey, Sends};
pub(crate) use peers::{Peers, Receiver, Roster};
pub(crate) use reads::ReadPool;
use requester::{EndedRead, Requester};
pub(crate) use slowness::SlownessMonitor;
pub(crate) use storage_thread::{ReceivedSnapshot, Storage, StorageJob, Transfers, spawn as spawn_storage};
use streams::Streams;
pub(crate) use streams::WatcherRow;
use timeline::{BatchTimes, RequestTimes, Timeline};
pub(crate) use wal_queue::{WalSender, spawn as spawn_wal};
use wal_writer::WalJob;

/// The capacity of the notice queue.
pub(crate) const NOTICES_MAX: usize = 4096;
/// The part of that capacity that is reserved for the rare notices that the process acts on.
const NOTICES_RESERVED: usize = 64;

/// How often the published status is refreshed if no event forces a refresh.
pub(crate) const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// How often the queued reads are checked for clients that have left.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// The node's event queue.
pub(crate) type Inbox = inbox::Inbox<Driver>;

/// An input to the event loop.
#[derive(Debug)]
pub(crate) enum Event {
    Call(Call),
    Input(Input),
    /// A read on another thread has sent its reply.
    ReadEnded(Box<EndedRead>),
    /// A read for a client has failed. A response that has begun ends by itself.
    ReadFailed {
        requester: Option<Arc<Requester>>,
        fatal: Fatal,
    },
    /// A worker has hit a fatal error.
    Fatal(Fatal),
    /// Transfer leadership, then signal the channel.
    Resign(oneshot::Sender<()>),
    /// Flush all committed entries, then signal the channel. The sender is dropped if the disk is full.
    FinalFlush(oneshot::Sender<()>),
    /// Publish the status at the end of the batch.
    PublishStatus,
    /// A writer of the archive uses the feed.
    Archive(NodeCall),
    /// List the watch streams that lag most, or have lagged within `window`.
    ListWatchers {
        window: Duration,
        rows_max: usize,
        reply: oneshot::Sender<Vec<WatcherRow>>,
    },
    /// Count the watchers and the waiting requests by client.
    TakeCensus(oneshot::Sender<LoopHoldings>),
    /// End the loop.
    Stop,
}

/// A function that runs between two inputs of the node.
pub(crate) struct NodeCall(pub(crate) Box<dyn FnOnce(&mut Node) + Send>);

impl std::fmt::Debug for NodeCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeCall")
    }
}

/// A notification from the event loop to the main task.
#[derive(Debug)]
pub(crate) enum Notice {
    Node(NodeEvent),
    /// This many notices were dropped because the queue was full.
    Missed(u64),
    Fatal(Fatal),
}

impl Notice {
    /// Returns whether the process acts on this notice, instead of only logging it.
    fn is_actionable(&self) -> bool {
        match self {
            Self::Node(event) => matches!(
                event,
                NodeEvent::Published { .. }
                    | NodeEvent::RemovedSelf
                    | NodeEvent::DatabaseRepaired { .. }
                    | NodeEvent::Identified(_)
                    | NodeEvent::Refused(_)
                    | NodeEvent::Withdrawn(_)
                    | NodeEvent::UnlistedMember
                    | NodeEvent::Returned
            ),
            Self::Missed(_) => false,
            Self::Fatal(_) => true,
        }
    }
}

/// The threads and tasks that perform outputs.
pub(crate) struct Workers {
    pub(crate) log: WalSender,
    pub(crate) storage: Sender<StorageJob>,
    pub(crate) reads: ReadPool,
    pub(crate) peers: Arc<Peers>,
    pub(crate) slowness: SlownessMonitor,
    pub(crate) notices: mpsc::Sender<Notice>,
    pub(crate) status: watch::Sender<Status>,
    /// Passes the current value of `status` to the services. A task would have to wake for each value.
    pub(crate) publish: Box<dyn Fn(&Status) + Send>,
    pub(crate) auth: Arc<Authenticator>,
    pub(crate) meter: Arc<Meter>,
}

/// A request that is waiting for its response.
#[derive(Debug)]
pub(crate) struct Waiter {
    reply: Responder,
    in_frames: bool,
    /// The connection that a read on another thread is charged to.
    source: Option<Source>,
    times: RequestTimes,
    /// The client and the keys; `None` if the request is not counted.
    ticket: Option<Ticket>,
    /// The request's slot in its connection's limit, held for writes only. A read may be waiting for its
    /// client to consume earlier responses, so it must not stop the connection from being read.
    _in_flight: Option<InFlight>,
}

/// The node, its workers, and the requests and watch streams that wait for it.
pub(crate) struct Driver {
    node: Node,
    started: Instant,
    workers: Workers,
    next_id: u64,
    waiters: HashMap<u64, Waiter>,
    /// The reads that run or wait on other threads: the tickets of the large ones, and the number of the cold ones.
    large_reads: HashMap<u64, Option<Ticket>>,
    cold_reads: usize,
    swept_at: Time,
    streams: Streams,
    tickets: Tickets,
    resigning: Option<oneshot::Sender<()>>,
    final_flush: Option<oneshot::Sender<()>>,
    /// The number of notices that were dropped because the queue was full.
    missed: u64,
    /// The times of the current batch of events; `None` between batches.
    batch: Option<BatchTimes>,
    timeline: Timeline,
    metrics: Arc<Metrics>,
    held_back: Arc<Counts>,
    status_at: Time,
    status_due: bool,
    /// Whether the published status has a referral.
    is_referring: bool,
    /// Whether the current batch has queued messages for peers.
    has_sent: bool,
    /// The replies of the current batch.
    replies: Vec<(Responder, Outcome)>,
    stopped: bool,
}

impl Driver {
    pub(crate) fn new(node: Node, started: Instant, workers: Workers, metrics: Arc<Metrics>) -> Self {
        Self {
            node,
            started,
            streams: Streams::new(workers.meter.clone()),
            workers,
            next_id: 0,
            waiters: HashMap::new(),
            large_reads: HashMap::new(),
            cold_reads: 0,
            swept_at: Time(0),
            tickets: Tickets::default(),
            resigning: None,
            final_flush: None,
            missed: 0,
            batch: None,
            held_back: metrics.held_back().clone(),
            timeline: Timeline::new(metrics.clone()),
            metrics,
            status_at: Time(0),
            status_due: true,
            is_referring: false,
            has_sent: false,
            replies: Vec::new(),
            stopped: false,
        }
    }

    fn now(&self) -> Time {
        Time(timeline::nanos(self.started.elapsed()))
    }

    /// Returns the times of the current batch, which starts at the first call.
    fn batch(&mut self) -> BatchTimes {
        let started = self.started;
        *self.batch.get_or_insert_with(|| BatchTimes::now(started))
    }

    /// Reports the delay of a heartbeat tick that is due.
    fn check_heartbeat(&self, now: Time) {
        if let Some(wakeup) = self.node.next_wakeup()
            && wakeup.reason == WakeupReason::Tick
            && wakeup.at <= now
        {
            self.workers.slowness.tick(now.since(wakeup.at), &self.workers.status.borrow());
        }
    }

    fn accept_call(&mut self, batch: BatchTimes, call: Call) {
        let input = match call {
            Call::Request { caller, request, timeout, in_frames, submitted_at, in_flight, reply } => {
                self.next_id += 1;
                let times = RequestTimes::new(self.started, submitted_at, batch, &request);
                let writes = matches!(request, Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_));
                let may_read = !matches!(request, Request::Put(_) | Request::DeleteRange(_));
                let source = in_flight.source().filter(|_| may_read).cloned();
                let ticket = reply
                    .attribution()
                    .map(|attribution| self.ticket(attribution, &caller, in_flight.source(), &request));
                let waiter = Waiter {
                    reply,
                    source,
                    in_frames,
                    times,
                    ticket,
                    _in_flight: writes.then_some(in_flight),
                };
                let is_wanted = waiter.reply.assign(self.next_id);
                self.waiters.insert(self.next_id, waiter);
                if !is_wanted {
                    return self.respond(self.next_id, Err(Error::Abandoned));
                }
                Input::Request { id: self.next_id, caller, request, timeout }
            }
            Call::Abandoned(write) => match write.get() {
                Some(id) => Input::Abandoned { id },
                None => return,
            },
            Call::WatchOpen { stream, out, position, source } => {
                self.streams.open(stream, out, position, source);
                Input::WatchOpen { stream }
            }
            Call::WatchCreate { stream, caller, request, audit } => {
                if let Some(entry) = audit {
                    entry.end(self.node.permits_watcher(&caller, &request).err().as_ref());
                }
                self.streams.create(stream, &caller, &request);
                Input::WatchCreate { stream, caller, request }
            }
            Call::WatchRefuse { stream, error } => {
                self.streams.refuse(stream);
                Input::WatchRefuse { stream, error }
            }
            Call::WatchCancel { stream, watch_id } => Input::WatchCancel { stream, watch_id },
            Call::WatchProgress { stream } => Input::WatchProgress { stream },
            Call::WatchCredit { stream, responses } => {
                self.streams.credit(stream, responses, batch.started_at);
                Input::WatchCredit { stream, responses }
            }
            Call::WatchClose { stream } => {
                self.streams.close(stream, batch.started_at);
                Input::WatchClose { stream }
            }
        };
        self.node.handle(batch.started_at, input);
    }

    fn ticket(
        &mut self,
        attribution: &Attribution,
        caller: &Caller,
        source: Option<&Source>,
        request: &Request,
    ) -> Ticket {
        let user = attribution.v2_user.as_ref().or(meter::user(caller));
        let mut ticket = self.tickets.take(meter::client(user, source));
        meter::add_operations(&mut ticket, request);
        if let Some(source) = source {
            ticket.set_overhead(source.take_overhead());
        }
        if attribution.is_private {
            ticket.make_private();
        }
        ticket
    }

    fn respond(&mut self, id: u64, result: Result<Reply, Error>) {
        let Some(Waiter { reply, times, ticket, _in_flight, .. }) = self.waiters.remove(&id) else { return };
        let batch = self.batch();
        let stages = self.timeline.complete(times, batch);
        if let Some(ticket) = &ticket {
            self.workers.meter.count(ticket, &result, stages.total());
        }
        let is_awaited = !reply.is_closed();
        self.replies.push((reply, Outcome { result, stages }));
        self.retire(ticket, stages, is_awaited);
    }

    /// Logs a completed request if it was slow, and keeps its ticket for another request.
    fn retire(&mut self, ticket: Option<Ticket>, stages: Stages, is_awaited: bool) {
        self.workers.slowness.request(ticket.as_ref(), &stages, is_awaited);
        if let Some(ticket) = ticket {
            self.tickets.give_back(ticket);
        }
    }

    fn fail(&mut self, fatal: Fatal) {
        self.stopped = true;
        self.notify(Notice::Fatal(fatal));
    }

    fn notify(&mut self, notice: Notice) {
        send_notice(&self.workers.notices, &mut self.missed, notice);
    }

    fn publish_status(&mut self, now: Time) {
        self.status_due = false;
        self.status_at = now;
        if matches!(&*self.workers.status.borrow(), last if last.condition.pace == Pace::LoopBlocked && last.referral.is_some())
        {
            self.node.record_blocked_loop();
        }
        self.node.set_read_generations(OPEN_READS.advance(), OPEN_FETCHES.advance());
        let status = self.node.status();
        self.is_referring = status.referral.is_some();
        self.streams.observe(status.revision);
        self.metrics.watch_lag().set(self.streams.longest_lag(now).as_secs());
        // Complete a resignation only when there is a new leader, so that clients find one when they fail
        // over.
        let replaced = ![MemberId::NONE, status.member_id].contains(&status.leader);
        if replaced && let Some(done) = self.resigning.take() {
            let _ = done.send(());
        }
        self.workers.status.send_replace(status);
        (self.workers.publish)(&self.workers.status.borrow());
    }
}

impl Machine for Driver {
    type Event = Event;
    type Client = Client;

    fn wakeup() -> Event {
        Event::Input(Input::Wakeup)
    }

    fn queue_key(&self, event: &Event) -> Option<QueueKey<Client>> {
        fairness::queue_key(event, |request| self.node.tenant_of(request))
    }

    fn note_delayed(&mut self, count: usize) {
        Counts::add(&self.held_back.queued, count as u64);
    }

    fn is_shared_evenly() -> bool {
        !Source::any_is_heavy()
    }

    fn may_block_thread() -> bool {
        tokio::runtime::Handle::try_current().is_err()
    }

    fn needs_own_thread(&self, events: &[Event]) -> bool {
        // The only voter has no member to refer clients to, so all of its requests wait for the loop on any thread.
        if self.node.progress().alone {
            return false;
        }
        let only_queues = |event: &Event| matches!(event, Event::Call(Call::Request { request, .. }) if self.node.only_queues(request));
        !events.iter().all(only_queues) || self.node.has_leftover_work()
    }

    fn may_defer(&self) -> bool {
        // If each credit ran the node at once, each watch response would run it a second time.
        !self.node.awaits_watch_credit()
    }

    fn accept(&mut self, event: Event) {
        let batch = self.batch();
        let now = batch.started_at;
        match event {
            Event::Input(Input::Wakeup) => {
                // Timers use the current time instead of the batch's start time.
                let now = self.now();
                self.check_heartbeat(now);
                self.node.set_wall_clock(now, unix_nanos());
                self.node.handle(now, Input::Wakeup);
            }
            Event::Input(input) => {
                match input {
                    Input::Appended { seq } => self.timeline.appended(now, seq),
                    Input::StorageFull => self.final_flush = None,
                    Input::DatabaseSpace { has_reserve } => {
                        self.workers.log.send(WalJob::Yield(!has_reserve))
                    }
                    _ => {}
                }
                self.node.handle(now, input);
            }
            Event::Call(call) => self.accept_call(batch, call),
            Event::ReadEnded(ended) => self.end_read(*ended),
            Event::ReadFailed { requester, .. } if self.node.is_read_only() => {
                requester.into_iter().for_each(|requester| requester.respond(Err(Error::Corrupt)));
            }
            Event::ReadFailed { fatal, .. } | Event::Fatal(fatal) => self.fail(fatal),
            Event::Resign(done) => {
                self.node.handle(now, Input::Resign);
                if self.node.progress().resigning {
                    self.resigning = Some(done);
                } else {
                    let _ = done.send(());
                }
            }
            Event::FinalFlush(done) => {
                self.node.begin_final_flush();
                self.final_flush = Some(done);
            }
            Event::PublishStatus => self.status_due = true,
            Event::Archive(NodeCall(call)) => call(&mut self.node),
            Event::ListWatchers { window, rows_max, reply } => {
                let _ = reply.send(self.streams.rows(now, window, rows_max));
            }
            Event::TakeCensus(reply) => {
                let _ = reply.send(self.take_census(now));
            }
            Event::Stop => self.stopped = true,
        }
    }

    fn drain(&mut self) {
        let started_at = self.batch().started_at;
        // The node finishes the batch's work before it returns the first output.
        let mut output = self.node.poll();
        self.batch = Some(BatchTimes { started_at, finished_at: self.now() });
        while let Some(next) = output {
            self.dispatch(next);
            output = self.node.poll();
        }
        hand_over_misses();
        if let Some(done) = self.final_flush.take_if(|_| !self.node.is_final_flush_pending()) {
            let _ = done.send(());
        }
        let now = self.now();
        self.batch = None;
        self.timeline.end(|| self.node.progress().applied);
        self.workers.slowness.batch(&mut self.node, started_at, now);
        if now.since(self.swept_at) >= SWEEP_INTERVAL {
            self.swept_at = now;
            self.workers.reads.sweep();
        }
        let has_recovered = self.is_referring && self.node.referral().is_none();
        if self.status_due || has_recovered || now.since(self.status_at) >= STATUS_INTERVAL {
            self.timeline.publish();
            self.publish_status(now);
            // Only here has every output of the node been dispatched.
            if let Some(positions) = self.node.watch_positions() {
                self.streams.publish_positions(positions);
            }
        }
    }

    fn take_sends(&mut self) -> Option<Sends> {
        let peers = std::mem::take(&mut self.has_sent).then(|| self.workers.peers.clone());
        let replies = std::mem::take(&mut self.replies);
        if peers.is_none() && replies.is_empty() {
            return None;
        }
        Some(Box::new(move || {
            for (reply, outcome) in replies {
                reply.send(outcome);
            }
            if let Some(peers) = peers {
                peers.transport().flush();
            }
        }))
    }

    fn next_wakeup(&self) -> Option<Instant> {
        self.node.next_wakeup().map(|wakeup| self.started + wakeup.at.since(Time(0)))
    }

    fn has_stopped(&self) -> bool {
        self.stopped
    }
}

/// Sends a notice without blocking. Notices that are only logged cannot use the reserved capacity.
fn send_notice(notices: &mpsc::Sender<Notice>, missed: &mut u64, notice: Notice) {
    if !notice.is_actionable() && notices.capacity() <= NOTICES_RESERVED {
        *missed += 1;
        return;
    }
    if *missed > 0 && notices.capacity() > NOTICES_RESERVED {
        let _ = notices.try_send(Notice::Missed(std::mem::take(missed)));
    }
    let _ = notices.try_send(notice);
}

/// Returns the wall-clock time in nanoseconds, for the expiry of v2 keys and for the archive.
pub(crate) fn unix_nanos() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_notice_queue_drops_events_but_not_fatal_errors() {
        let (sender, mut notices) = mpsc::channel(NOTICES_MAX);
        let mut missed = 0;
        let ordinary = || Notice::Node(NodeEvent::ReadIndexSlow);
        for _ in 0..2 * NOTICES_MAX {
            send_notice(&sender, &mut missed, ordinary());
        }
        assert_eq!(missed as usize, NOTICES_MAX + NOTICES_RESERVED);
        send_notice(&sender, &mut missed, Notice::Fatal(Fatal::other("the end".to_owned())));
        let received: Vec<Notice> = std::iter::from_fn(|| notices.try_recv().ok()).collect();
        assert!(matches!(received.last(), Some(Notice::Fatal(_))), "{:?}", received.last());
        send_notice(&sender, &mut missed, ordinary());
        assert!(matches!(notices.try_recv(), Ok(Notice::Missed(lost)) if lost as usize > NOTICES_MAX));
        assert!(matches!(notices.try_recv(), Ok(Notice::Node(_))) && missed == 0);
    }
}
