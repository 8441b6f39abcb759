//! The member's own handle, which submits calls without a permission check. Clients go through `admission`.
//!
//! The server's driver owns the other end. Nothing here knows consensus or storage; nothing there
//! knows gRPC or HTTP.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use cairn_core::api::{Request, Response, WatchBatch, WatchCreateRequest};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::mvcc::StoreView;
use tokio::sync::{mpsc, oneshot, watch};

use crate::audit::Entry;
use crate::fair::Place;
use crate::large_reply::LargeReply;
use crate::stages::{self, Stages};

/// Names a watch stream on this member; never reused.
pub type StreamId = u64;

/// A reply, with the pinned view that `Request::Snapshot` asked for.
#[derive(Debug)]
pub struct Reply {
    /// Header and body.
    pub response: Response,
    /// Present for `Request::Snapshot` only.
    pub view: Option<StoreView>,
    /// What a long answer has besides.
    pub long: Option<LargeReply>,
}

/// What becomes of a request.
#[derive(Debug)]
pub struct Answer {
    /// The reply, or why there is none.
    pub result: Result<Reply, Error>,
    /// Where its time went.
    pub stages: Stages,
}

impl From<Result<Reply, Error>> for Answer {
    /// An answer that took no time.
    fn from(result: Result<Reply, Error>) -> Self {
        Self { result, stages: Stages::default() }
    }
}

/// Takes the answer to a request. It completes the audit entry, also when the client has gone.
#[derive(Debug)]
pub struct Responder {
    sender: oneshot::Sender<Answer>,
    audit: Option<Box<Entry>>,
}

impl From<oneshot::Sender<Answer>> for Responder {
    fn from(sender: oneshot::Sender<Answer>) -> Self {
        Self { sender, audit: None }
    }
}

impl Responder {
    /// Sends the answer; false if nobody waits for it.
    pub fn send(self, answer: Answer) -> bool {
        if let Some(entry) = self.audit {
            entry.answered(answer.result.as_ref().map(|reply| &reply.response));
        }
        self.sender.send(answer).is_ok()
    }
}

/// How a request is submitted.
#[derive(Default)]
pub(crate) struct Submission {
    /// How long the node may take; `None` for the server's own timeout.
    pub(crate) timeout: Option<Duration>,
    /// How long a large response may wait for memory.
    pub(crate) limit: Option<Duration>,
    /// Whether a large range may be answered by [`LargeReply::Frames`].
    pub(crate) in_frames: bool,
    pub(crate) audit: Option<Box<Entry>>,
}

/// What a service asks of the member.
#[derive(Debug)]
pub enum Call {
    /// One request; the driver answers exactly once, or drops the sender when it stops.
    Request {
        /// On whose behalf.
        caller: Caller,
        /// What to do.
        request: Request,
        /// How long the caller waits; `None` for the server's own limit.
        timeout: Option<Duration>,
        /// Whether a long range may be answered by [`LargeReply::Frames`].
        in_frames: bool,
        /// When the member was asked.
        asked: Instant,
        /// Where it comes from. It is kept while the call counts as unanswered.
        place: Place,
        /// Where the answer goes.
        reply: Responder,
    },
    /// Opens a watch stream. Responses arrive on `out` while the stream has credit.
    WatchOpen {
        /// The new stream.
        stream: StreamId,
        /// Where its responses go, in order.
        out: mpsc::UnboundedSender<WatchBatch>,
    },
    /// Adds a watcher.
    WatchCreate {
        /// The stream.
        stream: StreamId,
        /// On whose behalf.
        caller: Caller,
        /// The watcher.
        request: WatchCreateRequest,
        /// Takes the result of the permission check.
        audit: Option<Box<Entry>>,
    },
    /// Refuses a watcher whose credentials are invalid, in order with the stream's other responses.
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
    /// Asks for a progress notification that is valid for the whole stream.
    WatchProgress {
        /// The stream.
        stream: StreamId,
    },
    /// Says that `responses` more responses were handed to the transport.
    WatchCredit {
        /// The stream.
        stream: StreamId,
        /// How many.
        responses: u32,
    },
    /// Closes a stream; its watchers go with it.
    WatchClose {
        /// The stream.
        stream: StreamId,
    },
}

/// What the member publishes about itself; watch channels, so that readers never wait for the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// The cluster.
    pub cluster_id: u64,
    /// This member.
    pub member_id: u64,
    /// The leader, or 0.
    pub leader: u64,
    /// The Raft term.
    pub term: u64,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Whether the cluster is being filled by a migration and serves no clients.
    pub is_migrating: bool,
    /// The cluster's version, e.g. `3.7.0`; empty while it is not decided.
    pub cluster_version: String,
    /// Whether a NOSPACE or CORRUPT alarm is active.
    pub alarms: Vec<cairn_core::api::AlarmMember>,
    /// Members, for the peer port's `/members`.
    pub members: Vec<cairn_core::api::Member>,
    /// Ids that were removed from the cluster.
    pub removed_members: Vec<u64>,
    /// Since when there is this leader, by the clock on the wall.
    pub leader_since: Option<SystemTime>,
}

/// Runs its argument; what that submits from its thread, the member handles at its end, all at once.
pub type BatchFn = dyn Fn(&mut dyn FnMut()) + Send + Sync;

/// A clonable way to the member, for the member's own tasks.
#[derive(Clone)]
pub struct Handle {
    submit: Arc<dyn Fn(Call) -> Result<(), Error> + Send + Sync>,
    gather: Option<Arc<BatchFn>>,
    status: watch::Receiver<MemberStatus>,
    next_stream: Arc<AtomicU64>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("status", &*self.status.borrow()).finish_non_exhaustive()
    }
}

impl Handle {
    /// A handle whose calls go to `submit`, which must not block and fails only when the member stops.
    pub fn new(
        submit: Arc<dyn Fn(Call) -> Result<(), Error> + Send + Sync>,
        status: watch::Receiver<MemberStatus>,
    ) -> Self {
        let next_stream = Arc::new(AtomicU64::new(1));
        Self { submit, gather: None, status, next_stream }
    }

    /// The same handle for a member that takes calls in batches.
    #[must_use]
    pub fn with_batching(self, gather: Arc<BatchFn>) -> Self {
        Self { gather: Some(gather), ..self }
    }

    /// Runs `work`, which must not wait; what it submits may be handled together when it ends.
    pub(crate) fn gather(&self, work: &mut dyn FnMut()) {
        match &self.gather {
            Some(gather) => gather(work),
            None => work(),
        }
    }

    /// Sends a request; the future waits for its answer.
    ///
    /// # Errors
    /// Whatever the member answers; [`Error::Stopped`] when it stops first.
    pub fn request(
        &self,
        request: Request,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        self.ask(Caller::Internal, request, Submission { timeout, ..Submission::default() })
    }

    /// The request leaves at once, so that the future, which is copied with each call around it, has no room for it.
    pub(crate) fn ask(
        &self,
        caller: Caller,
        request: Request,
        Submission { timeout, limit, in_frames, audit }: Submission,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        let (sender, answer) = oneshot::channel();
        let (asked, place, reply) = (Instant::now(), Place::take(), Responder { sender, audit });
        let submitted =
            (self.submit)(Call::Request { caller, request, timeout, in_frames, asked, place, reply });
        async move {
            submitted?;
            let Answer { result, stages } = answer.await.unwrap_or_else(|_| {
                let stages = Stages::default();
                Answer { result: Err(Error::Stopped), stages }
            });
            let result = match result {
                Ok(Reply { long: Some(LargeReply::Deferred(later)), .. }) => {
                    Box::pin(later.answer(limit)).await
                }
                result => result,
            };
            stages::note(asked, stages);
            result
        }
    }

    /// Submits a call that has no reply of its own.
    ///
    /// # Errors
    /// [`Error::Stopped`] when the member has stopped.
    pub fn submit(&self, call: Call) -> Result<(), Error> {
        (self.submit)(call)
    }

    /// A stream id that was never used before.
    pub fn next_stream(&self) -> StreamId {
        self.next_stream.fetch_add(1, Ordering::Relaxed)
    }

    /// Looks at the member's published status. `look` must not wait.
    pub(crate) fn with_status<T>(&self, look: impl FnOnce(&MemberStatus) -> T) -> T {
        look(&self.status.borrow())
    }

    /// The member's published status.
    pub fn status(&self) -> watch::Receiver<MemberStatus> {
        self.status.clone()
    }
}
