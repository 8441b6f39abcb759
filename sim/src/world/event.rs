//! The events of a simulation.
//!
//! An event for a process carries the process's `boot` number, and is ignored if the member has restarted
//! since.

use bytes::Bytes;
use cairn_core::api::Request;
use cairn_core::mvcc::StoreView;
use cairn_core::node::{Input, Job, ReadTask};
use cairn_core::scheduler::{Lane, Slot};
use cairn_core::types::MemberId;

use crate::options::Detour;

/// An entry of the event queue.
#[derive(Debug)]
pub(crate) enum Event {
    /// A process handles the inputs in its inbox.
    Process { member: MemberId, boot: u64 },
    /// A node's timer fires.
    Wake { member: MemberId, boot: u64 },
    /// An input arrives in a process's inbox.
    Feed { member: MemberId, boot: u64, input: Input },
    /// The log thread finishes a job.
    LogDone { member: MemberId, boot: u64 },
    /// The storage thread finishes a job, or one batch of a compaction.
    StorageDone { member: MemberId, boot: u64 },
    /// A background read finishes.
    ReadDone { member: MemberId, boot: u64, running: RunningJob, request: u64, task: Box<ReadTask> },
    /// A background job finishes.
    JobDone { member: MemberId, boot: u64, running: Option<RunningJob>, job: Box<Job> },
    /// A member's process starts again.
    Restart { member: MemberId },
    /// A removed member's process exits.
    Stop { member: MemberId, boot: u64 },

    /// A message arrives, unless its connection was reset since `epoch`.
    Deliver { from: MemberId, to: MemberId, epoch: u64, message: Bytes },
    /// A message arrives that was held for a long time.
    Straggler(Box<Straggler>),
    /// A throttled link has had enough time to transmit its next message.
    Transmit { from: MemberId, to: MemberId },
    /// A snapshot transfer finishes.
    Snapshot { from: MemberId, boot: u64, to: MemberId, header: Bytes, view: Box<StoreView> },

    /// A client sends its next request.
    ClientNext { client: usize },
    /// A client gives up on operation `number`.
    ClientTimeout { client: usize, number: u64 },
    /// A watcher opens a stream.
    WatchOpen { watcher: usize },
    /// A watcher requests a progress notification or closes its stream.
    WatchPoll { watcher: usize },

    /// The operator takes the next step of a random membership change.
    ChangeMembership,
    /// The operator inspects the cluster.
    Reconcile,

    /// A fault starts, continues or ends.
    Fault(FaultEvent),
}

/// An event that the nemesis handles. `fault` identifies a network fault, so that `Heal` can end it.
#[derive(Debug)]
pub(crate) enum FaultEvent {
    /// Injects a random fault.
    Random,
    /// Injects a fault into a member that has just started a rare activity.
    Targeted { member: MemberId },
    /// Starts a detour, after the simulation has replaced its generators.
    Detour(Detour),
    /// Performs one of a detour's actions.
    Act { member: MemberId },
    /// Provokes a rare activity.
    Provoke,
    /// Sends a request that is part of a fault scenario.
    Request { member: MemberId, request: Box<Request> },
    /// Cuts all links of a member.
    Isolate { member: MemberId, fault: u64 },
    /// Silently drops a member's messages to some of its peers.
    Silence { from: MemberId, to: Vec<MemberId>, fault: u64 },
    /// Steps a member's clock, `left` more times.
    Strobe { member: MemberId, left: u64 },
    /// Crashes a member, `left` more times.
    Storm { member: MemberId, left: u64 },
    /// Ends a network fault.
    Heal { fault: u64 },
    /// Ends a pause.
    Resume { member: MemberId },
    /// Restores the speed of a member's disk and CPU.
    RestoreSpeed { member: MemberId },
    /// Removes the space limit of a member's disk.
    RestoreSpace { member: MemberId },
}

impl Event {
    /// Returns the member whose disk this event waits for.
    pub(crate) fn disk_owner(&self) -> Option<MemberId> {
        match *self {
            Self::LogDone { member, .. }
            | Self::StorageDone { member, .. }
            | Self::JobDone { member, .. }
            | Self::ReadDone { member, .. } => Some(member),
            _ => None,
        }
    }
}

impl From<FaultEvent> for Event {
    fn from(event: FaultEvent) -> Self {
        Self::Fault(event)
    }
}

/// A job that the scheduler of a process has started.
#[derive(Debug)]
pub(crate) struct RunningJob {
    pub(crate) number: u64,
    pub(crate) lane: Lane,
    pub(crate) slot: Slot,
}

/// A message that a link holds across restarts and elections.
#[derive(Debug)]
pub(crate) struct Straggler {
    pub(crate) from: MemberId,
    pub(crate) to: MemberId,
    pub(crate) message: Bytes,
    pub(crate) sent: Age,
    /// The message is held until both counts have reached these.
    pub(crate) due: Age,
}

/// The number of starts of a receiver and of elections in the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Age {
    pub(crate) starts: u64,
    pub(crate) elections: u64,
}
