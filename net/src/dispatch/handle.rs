//! The member's own handle, which submits calls without a permission check. Clients go through `admit`.
//!
//! The server's driver owns the other end. This is the boundary between the two: `net` knows neither
//! consensus nor storage, and the driver knows neither gRPC nor HTTP.

use std::pin::Pin;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant, SystemTime};

use cairn_core::api::{Request, WatchBatch, WatchCreateRequest};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::node::condition::{Condition, Limit, Need, Referral, Verdict};
use cairn_core::types::{MemberId, Term};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

use crate::fair::{InFlight, Source};
use crate::panics;
use crate::respond::audit::Entry;
use crate::respond::meter::{Attribution, Meter};
use crate::respond::reply::{LargeReply, Reply};
use crate::respond::stages::{self, Stages};

/// Identifies a watch stream on this member. IDs are never reused.
pub type StreamId = u64;

/// How far the responses of a watch stream have come. A quiet watcher continues from here at another member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The position holds for this many creations, from the stream's first.
    pub creations: u64,
    /// All events below this revision have been sent.
    pub revision: i64,
}

/// The latest [`Position`] of a stream. Setting it wakes no task. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SharedPosition(Arc<Mutex<(Position, Option<Arc<AtomicI64>>)>>);

impl SharedPosition {
    /// Sets the position. The responses before it must be in the stream's channel.
    pub fn set(&self, position: Position) {
        *panics::lock(&self.0) = (position, None);
    }

    /// Makes the position follow a revision that many streams share, until the next [`Self::set`].
    pub fn follow(&self, creations: u64, revision: Arc<AtomicI64>) {
        *panics::lock(&self.0) = (Position { creations, revision: 0 }, Some(revision));
    }

    /// Returns the position, which holds once the stream's channel has been drained afterwards.
    pub fn get(&self) -> Position {
        // The lock is held during the load, so that no revision from after a `set` counts.
        let (position, followed) = &*panics::lock(&self.0);
        Position {
            revision: followed.as_ref().map_or(position.revision, |it| it.load(Ordering::SeqCst)),
            ..*position
        }
    }
}

/// The outcome of a request, with its timing.
#[derive(Debug)]
pub struct Outcome {
    /// The reply or the error.
    pub result: Result<Reply, Error>,
    /// The time spent in each stage.
    pub stages: Stages,
}

impl From<Result<Reply, Error>> for Outcome {
    /// Creates an outcome without timing.
    fn from(result: Result<Reply, Error>) -> Self {
        Self { result, stages: Stages::default() }
    }
}

/// Delivers the outcome of a request. It completes the audit entry even if the client has disconnected.
#[derive(Debug)]
pub struct Responder {
    sender: oneshot::Sender<Outcome>,
    audit: Option<Box<Entry>>,
    attribution: Option<Attribution>,
    /// Present for a write.
    id: Option<WriteId>,
}

/// The node's ID of a write, once the driver has accepted that write. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct WriteId(Arc<OnceLock<u64>>);

impl WriteId {
    /// Returns the ID, unless the write is still queued.
    pub fn get(&self) -> Option<u64> {
        self.0.get().copied()
    }
}

/// Waits for an outcome, and tells the driver if the caller of a write leaves first.
struct Awaiting {
    outcome: oneshot::Receiver<Outcome>,
    write: Option<(WriteId, Submit)>,
}

impl Future for Awaiting {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let outcome = ready!(Pin::new(&mut self.outcome).poll(context));
        self.write = None;
        Poll::Ready(outcome.unwrap_or_else(|_| Err(Error::Stopped).into()))
    }
}

impl Drop for Awaiting {
    fn drop(&mut self) {
        if let Some((id, submit)) = self.write.take() {
            // The call may overtake a queued write, whose responder must then be closed.
            self.outcome.close();
            // This fails only if the member has stopped.
            let _ = submit(Call::Abandoned(id));
        }
    }
}

impl From<oneshot::Sender<Outcome>> for Responder {
    fn from(sender: oneshot::Sender<Outcome>) -> Self {
        Self { sender, audit: None, attribution: None, id: None }
    }
}

impl Responder {
    /// Returns how to count the request, or `None` if the driver must not count it.
    pub fn attribution(&self) -> Option<&Attribution> {
        self.attribution.as_ref()
    }

    /// Returns whether the caller is no longer waiting.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Records the node's ID of the request. Returns false for a write whose caller has left, which must not start.
    pub fn assign(&self, id: u64) -> bool {
        self.id.as_ref().is_none_or(|write| write.0.set(id).is_ok() && !self.is_closed())
    }

    /// Sends the outcome. Returns false if the caller is no longer waiting.
    pub fn send(self, outcome: Outcome) -> bool {
        if let Some(entry) = self.audit {
            entry.end_with_response(outcome.result.as_ref().map(|reply| &reply.response));
        }
        self.sender.send(outcome).is_ok()
    }
}

/// The options of a submitted request.
#[derive(Default)]
pub(crate) struct Submission {
    /// How long the node may take; `None` for the server's own timeout.
    pub(crate) timeout: Option<Duration>,
    /// The client's timeout, which bounds how long a large response may wait for memory.
    pub(crate) client_timeout: Option<Duration>,
    /// Whether the reply may be [`LargeReply::Frames`] or [`LargeReply::Export`].
    pub(crate) in_frames: bool,
    pub(crate) audit: Option<Box<Entry>>,
    /// Present if the request counts for its client.
    pub(crate) attribution: Option<Attribution>,
}

/// A message from a service to the member's driver.
#[derive(Debug)]
pub enum Call {
    /// A request. The driver responds exactly once, or drops the responder when it stops. A read on another thread may outlive the driver.
    Request {
        /// The caller whose permissions apply.
        caller: Caller,
        /// The request.
        request: Request,
        /// How long the caller waits; `None` for the server's own timeout.
        timeout: Option<Duration>,
        /// Whether a large range may be returned as [`LargeReply::Frames`].
        in_frames: bool,
        /// When the request was submitted.
        submitted_at: Instant,
        /// Identifies the connection. The driver keeps it for as long as the call counts as in flight.
        in_flight: InFlight,
        /// Receives the outcome.
        reply: Responder,
    },
    /// The caller of a write has left.
    Abandoned(WriteId),
    /// Opens a watch stream. Responses arrive on `out` while the stream has credit.
    WatchOpen {
        /// The new stream.
        stream: StreamId,
        /// Receives the stream's responses, in order.
        out: mpsc::UnboundedSender<WatchBatch>,
        /// Receives the stream's position from time to time.
        position: SharedPosition,
        /// The client's connection; `None` for the member's own stream.
        source: Option<Source>,
    },
    /// Adds a watcher.
    WatchCreate {
        /// The stream.
        stream: StreamId,
        /// The caller whose permissions apply.
        caller: Caller,
        /// The watcher.
        request: WatchCreateRequest,
        /// The audit entry, which the driver ends with the result of the permission check.
        audit: Option<Box<Entry>>,
    },
    /// Rejects a watcher whose credentials are invalid, in order with the stream's other responses.
    WatchRefuse {
        /// The stream.
        stream: StreamId,
        /// The reason.
        error: Error,
    },
    /// Removes a watcher.
    WatchCancel {
        /// The stream.
        stream: StreamId,
        /// The watcher.
        watch_id: i64,
    },
    /// Requests a progress notification for the whole stream.
    WatchProgress {
        /// The stream.
        stream: StreamId,
    },
    /// Returns credit for responses that were handed to the transport.
    WatchCredit {
        /// The stream.
        stream: StreamId,
        /// The number of responses.
        responses: u32,
    },
    /// Closes a stream and removes its watchers.
    WatchClose {
        /// The stream.
        stream: StreamId,
    },
}

/// The status that the member publishes through a watch channel, so that readers never wait for the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// The cluster ID.
    pub cluster_id: u64,
    /// This member's ID.
    pub member_id: MemberId,
    /// The leader's ID, or 0.
    pub leader: MemberId,
    /// The Raft term.
    pub term: Term,
    /// The member's modes, from which its duties follow.
    pub condition: Condition,
    /// Present if other members serve better.
    pub referral: Option<Referral>,
    /// The peer to which the member passes its clients' requests on.
    pub serving_peer: ServingPeer,
    /// Why the member has stopped serving, if it has.
    pub stop_reason: Option<String>,
    /// Whether members of etcd may belong to the cluster.
    pub is_in_transition: bool,
    /// See [`cairn_core::node::Status::has_native_state`].
    pub has_native_state: bool,
    /// The cluster version, e.g. `3.7.0`; empty until it is decided.
    pub cluster_version: String,
    /// The revision of the last compaction.
    pub compact_revision: i64,
    /// The active NOSPACE and CORRUPT alarms.
    pub alarms: Vec<cairn_core::api::AlarmMember>,
    /// The members of the cluster.
    pub members: Vec<cairn_core::api::Member>,
    /// The IDs of removed members.
    pub removed_members: Vec<MemberId>,
    /// The wall-clock time of the last leader change.
    pub leader_since: Option<SystemTime>,
    /// Whether the member is starting or stopping.
    pub phase: Phase,
    /// Whether the member has caught up since its start.
    pub start: Start,
}

/// How far the state of a member's process can be trusted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// The member began without data, and has not caught up yet.
    Empty,
    /// The member has the state of an earlier run, and has not caught up yet.
    Resumed,
    /// The member has published its attributes, and serves clients.
    #[default]
    Ready,
}

/// The peer that serves the clients of a sick member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ServingPeer {
    /// The member is healthy, or no peer accepts its requests.
    #[default]
    None,
    /// Requests wait for the peers' answers.
    Sought,
    /// This peer accepts the requests.
    Found(Arc<PeerView>),
}

/// The part of a serving peer's status that concerns the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerView {
    pub(crate) member_id: MemberId,
    pub(crate) leader: MemberId,
    pub(crate) compact_revision: i64,
    pub(crate) cluster_version: String,
    pub(crate) members: Vec<cairn_core::api::Member>,
}

impl MemberStatus {
    /// Returns the verdict on the member's own health.
    pub fn verdict(&self) -> Verdict {
        Verdict { condition: self.condition, referral: self.referral }
    }

    /// Returns whether the requests of clients go to a peer, or wait for one.
    pub fn passes_on(&self) -> bool {
        self.serving_peer != ServingPeer::None
    }

    /// Returns the referral if the member can neither serve a request with this need, nor pass it on.
    pub(crate) fn referral_of(&self, need: Need) -> Option<Referral> {
        // A peer cannot answer for this member's status or health.
        let is_passed_on = self.passes_on() && !matches!(need, Need::Status | Need::Alarms);
        self.verdict().referral_of(need).filter(|_| !is_passed_on)
    }

    /// Returns whether the member that serves the clients has a leader.
    pub(crate) fn has_leader(&self) -> bool {
        match &self.serving_peer {
            ServingPeer::None => !self.leader.is_none(),
            ServingPeer::Sought => true,
            ServingPeer::Found(peer) => !peer.leader.is_none(),
        }
    }

    /// Returns the view of the member that serves the clients.
    pub(crate) fn serving_view(&self) -> Arc<PeerView> {
        if let ServingPeer::Found(peer) = &self.serving_peer {
            return peer.clone();
        }
        Arc::new(PeerView {
            member_id: self.member_id,
            leader: self.leader,
            compact_revision: self.compact_revision,
            cluster_version: self.cluster_version.clone(),
            members: self.members.clone(),
        })
    }

    /// Returns whether the member's condition puts this limit on requests.
    pub fn is_limited(&self, limit: Limit) -> bool {
        self.condition.duties().serve.has(limit)
    }

    /// Returns the reason if other members serve better because of a fault of this member.
    pub fn referral_error(&self) -> Option<Error> {
        self.referral.filter(|referral| referral.is_own_fault()).map(Referral::error)
    }

    /// Returns the error that names the stop of a member that has stopped serving.
    pub fn stop_error(&self) -> Option<Error> {
        self.stop_reason.clone().map(Error::Diverged)
    }
}

/// The phase of a member's process. Only while a member runs does its lack of a leader say anything about the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// The member has not had a leader yet, for example because it is repairing itself.
    Starting,
    /// The member has had a leader.
    #[default]
    Running,
    /// The member is handing its leadership over, or closing its ports.
    Stopping,
}

/// Runs its argument, and then has the member handle all calls that the argument submitted as one batch.
pub type BatchFn = dyn Fn(&mut dyn FnMut()) + Send + Sync;

type Submit = Arc<dyn Fn(Call) -> Result<(), Error> + Send + Sync>;

/// Unrestricted access to the member, for the member's own tasks.
#[derive(Clone)]
pub struct Handle {
    submit: Submit,
    batch: Option<Arc<BatchFn>>,
    status: watch::Receiver<MemberStatus>,
    next_stream: Arc<AtomicU64>,
    meter: Arc<Meter>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("status", &*self.status.borrow()).finish_non_exhaustive()
    }
}

impl Handle {
    /// Creates a handle that passes calls to `submit`, which must not block and may fail only when the member
    /// stops.
    pub fn new(submit: Submit, status: watch::Receiver<MemberStatus>) -> Self {
        let next_stream = Arc::new(AtomicU64::new(1));
        Self { submit, batch: None, status, next_stream, meter: Arc::new(Meter::new(Duration::MAX)) }
    }

    /// Shares the driver's meter, for the requests that the driver cannot count.
    #[must_use]
    pub fn with_meter(self, meter: Arc<Meter>) -> Self {
        Self { meter, ..self }
    }

    pub(crate) fn meter(&self) -> &Arc<Meter> {
        &self.meter
    }

    /// Enables batching of calls.
    #[must_use]
    pub fn with_batching(self, batch: Arc<BatchFn>) -> Self {
        Self { batch: Some(batch), ..self }
    }

    /// Runs `work`, which must not block. The member may handle the calls that it submits as one batch.
    pub(crate) fn batch(&self, work: &mut dyn FnMut()) {
        match &self.batch {
            Some(batch) => batch(work),
            None => work(),
        }
    }

    /// Submits a request immediately. The future waits for the reply. Dropping it drops a write that has not left the member.
    ///
    /// # Errors
    /// The member's error, or [`Error::Stopped`] if the member stops first.
    pub fn request(
        &self,
        request: Request,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        self.request_as(Caller::Internal, request, Submission { timeout, ..Submission::default() })
    }

    /// Submits a request as `caller`. This is not an `async fn`: the future would then contain the request,
    /// and every enclosing future would have to copy it.
    pub(crate) fn request_as(
        &self,
        caller: Caller,
        request: Request,
        Submission { timeout, client_timeout, in_frames, audit, attribution }: Submission,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        let (sender, outcome) = oneshot::channel();
        let submitted_at = Instant::now();
        let in_flight = InFlight::start();
        let id = Need::of(&request).is_some_and(|need| !need.is_repeatable()).then(WriteId::default);
        let awaiting = Awaiting { outcome, write: id.clone().map(|id| (id, self.submit.clone())) };
        let reply = Responder { sender, audit, attribution, id };
        let submitted = (self.submit)(Call::Request {
            caller,
            request,
            timeout,
            in_frames,
            submitted_at,
            in_flight,
            reply,
        });
        async move {
            submitted?;
            // No reply lives across an `await`, because every caller would have to store and copy that space.
            let (deferred, stages) = {
                let Outcome { result, stages } = awaiting.await;
                let Ok(Reply { large: Some(LargeReply::Deferred(deferred)), .. }) = result else {
                    stages::record(submitted_at, stages);
                    return result;
                };
                (Box::pin(deferred.wait(client_timeout)), stages)
            };
            let result = deferred.await;
            stages::record(submitted_at, stages);
            result
        }
    }

    /// Waits until the member has applied every write that any member had acknowledged before this call.
    ///
    /// # Errors
    /// The node refuses reads, or has not caught up within `limit`, which is its own timeout by default.
    pub(crate) async fn barrier(&self, limit: Option<Duration>) -> Result<(), Error> {
        let barrier = self.request(Request::MemberList { linearizable: true }, limit);
        // A blocked event loop would not report its own timeout.
        let reply = tokio::time::timeout(limit.unwrap_or(Duration::MAX), barrier).await;
        reply.unwrap_or(Err(Error::Timeout)).map(drop)
    }

    /// Waits until a snapshot has every acknowledged write. A stale backup looks like a good one, and may replace it.
    ///
    /// # Errors
    /// [`Error::MayBeOutdated`] without a quorum, or the node's refusal.
    pub async fn confirm_snapshot(&self) -> Result<(), Error> {
        self.barrier(None).await.map_err(|error| match error {
            Error::Timeout => Error::MayBeOutdated,
            error => error,
        })
    }

    /// Submits a call without waiting for a reply.
    ///
    /// # Errors
    /// [`Error::Stopped`] if the member has stopped.
    pub fn submit(&self, call: Call) -> Result<(), Error> {
        (self.submit)(call)
    }

    /// Returns a new stream ID.
    pub fn next_stream(&self) -> StreamId {
        self.next_stream.fetch_add(1, Ordering::Relaxed)
    }

    /// Reads the member's published status. `read` must not block.
    pub(crate) fn with_status<T>(&self, read: impl FnOnce(&MemberStatus) -> T) -> T {
        read(&self.status.borrow())
    }

    /// Subscribes to the member's published status.
    pub fn status(&self) -> watch::Receiver<MemberStatus> {
        self.status.clone()
    }
}
