//! What the writers of an archive need from their member, and what they share.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::node::{Node, Role};
use cairn_core::record::{Anchor, Mark, UnixMicros};
use cairn_core::time::Time;
use cairn_core::types::{ClusterId, Index, Term};

use crate::format::{Head, Timeline};
use crate::{Error, Result};

/// The time between two segments.
pub(crate) const TICK: Duration = Duration::from_secs(1);

/// A running member whose feed was started.
pub trait Member {
    /// Runs a function between two inputs of the node. Never returns if the node has stopped.
    async fn with_node<T: Send + 'static>(&self, call: impl FnOnce(&mut Node) -> T + Send + 'static) -> T;

    /// Performs a linearizable read, and returns whether it has succeeded.
    async fn read_round(&self) -> bool;

    /// Waits for a duration.
    async fn sleep(&self, duration: Duration);

    /// Returns the monotonic time.
    fn now(&self) -> Time;

    /// Returns a random number.
    fn random(&self) -> u64;

    /// Tells the operator about an event.
    fn report(&self, event: Event);

    /// Returns the free space of the member's disk, without what the database may need.
    fn spare_bytes(&self) -> u64;

    /// Writes data to a temporary file on that disk.
    ///
    /// # Errors
    /// The disk has failed.
    fn spill(&self, data: Bytes) -> Result<Arc<dyn Spilled>>;

    /// Returns whether the member believes that it leads.
    async fn leads(&self) -> bool {
        self.with_node(|node| node.progress().role == Role::Leader).await
    }
}

/// A temporary file, which is deleted when this value is dropped.
pub trait Spilled: std::fmt::Debug + Send + Sync {
    /// Returns exactly the data that was written.
    ///
    /// # Errors
    /// The disk has failed.
    fn read(&self) -> Result<Bytes>;
}

/// An event for the member's log.
#[derive(Clone, Debug)]
pub enum Event {
    /// The member could not continue any timeline, and has started this one.
    TimelineStarted(Timeline, Mark),
    /// The changes between these two states cannot be restored.
    Gap(Mark, Mark),
    /// The member adds this correction to its clock, because the bucket and another member agree on another time.
    ClockCorrected(UnixMicros),
    /// Retention uses this window, because another leader has asked for it.
    LongerRetention(Duration),
    /// A base of this size is complete.
    BaseWritten(Timeline, Mark, u64),
    /// This follower has uploaded entries that the leader had left.
    FollowerUploaded,
    /// Retention has deleted a timeline.
    TimelineDeleted(Timeline),
    /// Work has failed and will be repeated, or an object is unusable.
    Failed(Error),
}

/// The settings of the writers.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// How far back the state stays restorable.
    pub retention: Duration,
    /// The time after which a write causes a new base.
    pub base_interval: Duration,
    /// The approximate size limit of a segment and of a part.
    pub object_bytes: usize,
    /// This release of Cairn.
    pub release: String,
}

impl Options {
    /// Returns how often a member looks at the bucket without a reason. Each request costs money.
    pub(crate) fn check_interval(&self) -> Duration {
        self.review_interval().min(Duration::from_secs(60))
    }

    /// Returns how often the leader looks for a challenge of its retention.
    pub(crate) fn claim_interval(&self) -> Duration {
        self.review_interval().min(Duration::from_secs(10))
    }

    /// Returns how often the leader checks all segments since the last base, and deletes old objects.
    pub(crate) fn review_interval(&self) -> Duration {
        (self.retention / 4).min(Duration::from_secs(3600))
    }
}

/// The end of the timeline that a member can continue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tail {
    pub(crate) timeline: Timeline,
    pub(crate) head: Head,
}

impl Tail {
    pub(crate) fn covers(&self, anchor: &Anchor) -> bool {
        self.head.end.mark.index >= anchor.mark.index
    }
}

/// What a member knows about the archive.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The age of the oldest write that is not known to be restorable.
    pub lag: Duration,
    /// The memory of the entries that wait for the archive.
    pub pending_bytes: usize,
    /// The size of those that wait on the disk.
    pub spilled_bytes: u64,
    /// Whether a transition or a migration prevents archiving.
    pub is_paused: bool,
    /// When this member last started a timeline after a gap, on its own clock.
    pub gap: Option<UnixMicros>,
    /// When the last verification ended, on the bucket's clock.
    pub verified: Option<UnixMicros>,
    pub(crate) tail: Option<Tail>,
    /// Since when this leader's timeline is not known to have a usable base.
    pub(crate) baseless_since: Option<Time>,
    /// Whether the last attempt to extend the archive has failed, as it does in a full bucket.
    pub(crate) cannot_create: bool,
    /// Whether the unarchived entries will soon be written to the disk.
    pub(crate) is_crowded: bool,
    /// When this member last chose the window of retention, and the result.
    pub(crate) window: Option<(Time, Duration)>,
}

impl Status {
    /// Returns the member's timeline, and the last state that is known to be in its log.
    pub fn end(&self) -> Option<(Timeline, Mark)> {
        self.tail.map(|tail| (tail.timeline, tail.head.end.mark))
    }

    /// Returns whether the member has a timeline, or may lack only the room for one.
    pub(crate) fn may_prune(&self) -> bool {
        self.tail.is_some() || self.cannot_create
    }
}

/// Consecutive records in a temporary file. The last one is a command, and also the first record of the next chunk or of
/// the feed.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    pub(crate) first: Index,
    pub(crate) last: Index,
    /// The term of the first command after `first`, and when the member applied that command.
    pub(crate) term: Term,
    pub(crate) since: Time,
    pub(crate) bytes: u64,
    pub(crate) file: Arc<dyn Spilled>,
}

/// The state that the tasks of one member share.
#[derive(Debug)]
pub struct Shared {
    pub(crate) options: Options,
    status: Mutex<Status>,
    chunks: Mutex<VecDeque<Chunk>>,
}

impl Shared {
    /// Creates the state of a member that has just started.
    pub fn new(options: Options) -> Self {
        Self { options, status: Mutex::default(), chunks: Mutex::default() }
    }

    /// Returns the current status.
    pub fn status(&self) -> Status {
        self.lock().clone()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the records that have left the feed for the disk, oldest first.
    pub(crate) fn chunks(&self) -> MutexGuard<'_, VecDeque<Chunk>> {
        self.chunks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Measures forever how far the archive is behind the member, and the member behind its cluster. This task never waits
/// for the bucket.
pub async fn measure_lag(member: &impl Member, shared: &Shared) {
    loop {
        let measure = |node: &mut Node| {
            let feed = node.feed();
            (feed.now(), feed.lag(), feed.bytes(), feed.is_paused())
        };
        let (started, lag, bytes, is_paused) = member.with_node(measure).await;
        {
            let mut status = shared.lock();
            let baseless = status.baseless_since.map(|since| member.now().since(since));
            status.lag = lag.max(baseless.unwrap_or_default());
            status.pending_bytes = bytes;
            status.is_paused = is_paused;
        }
        if member.read_round().await {
            let confirm = move |node: &mut Node| {
                node.feed().confirm(started);
                // This proposes a command, which an idle cluster would not otherwise supply.
                if node.feed().has_lost_anchor() {
                    node.anchored_view();
                }
            };
            member.with_node(confirm).await;
        }
        member.sleep(TICK).await;
    }
}
