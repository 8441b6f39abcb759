//! What the writers of an archive need from their member, and what they share.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::node::{Node, Role};
use cairn_core::record::{Anchor, Mark, UnixMicros};
use cairn_core::time::Time;
use cairn_core::types::ClusterId;

use crate::Error;
use crate::format::{Head, Timeline};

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

    /// Returns whether the member believes that it leads.
    async fn leads(&self) -> bool {
        self.with_node(|node| node.progress().role == Role::Leader).await
    }
}

/// An event for the member's log.
#[derive(Clone, Debug)]
pub enum Event {
    /// The member could not continue any timeline, and has started this one.
    TimelineStarted(Timeline, Mark),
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
    /// When the last verification ended, on the bucket's clock.
    pub verified: Option<UnixMicros>,
    pub(crate) tail: Option<Tail>,
    /// Since when this leader's timeline is not known to have a usable base.
    pub(crate) baseless_since: Option<Time>,
}

impl Status {
    /// Returns the member's timeline, and the last state that is known to be in its log.
    pub fn end(&self) -> Option<(Timeline, Mark)> {
        self.tail.map(|tail| (tail.timeline, tail.head.end.mark))
    }
}

/// The state that the tasks of one member share.
#[derive(Debug)]
pub struct Shared {
    pub(crate) options: Options,
    status: Mutex<Status>,
}

impl Shared {
    /// Creates the state of a member that has just started.
    pub fn new(options: Options) -> Self {
        Self { options, status: Mutex::default() }
    }

    /// Returns the current status.
    pub fn status(&self) -> Status {
        self.lock().clone()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Measures forever how far the archive is behind the member, and the member behind its cluster. This task never waits
/// for the bucket.
pub async fn measure_lag(member: &impl Member, shared: &Shared) {
    loop {
        let (started, lag, bytes) =
            member.with_node(|node| (node.feed().now(), node.feed().lag(), node.feed().bytes())).await;
        {
            let mut status = shared.lock();
            let baseless = status.baseless_since.map(|since| member.now().since(since));
            (status.lag, status.pending_bytes) = (lag.max(baseless.unwrap_or_default()), bytes);
        }
        if member.read_round().await {
            member.with_node(move |node| node.feed().confirm(started)).await;
        }
        member.sleep(TICK).await;
    }
}
