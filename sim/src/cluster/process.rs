//! A member's process: its node, and all other state that a crash discards.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_core::feature::Feature;
use cairn_core::node::{Input, Node, Role};
use cairn_core::time::Time;
use cairn_core::types::MemberId;

use super::reads::Reads;
use super::storage::Storage;
use super::tripwire::RECENT_NANOS;
use crate::checks::ObservedProcess;
use crate::checks::repair::BeforeRepair;
use crate::coverage::Activity;
use crate::disk::StorageJob;
use crate::history::Op;
use crate::rule::Rule;
use crate::world::{Event, World};

/// How many consecutive wakeups may leave a timer overdue. Work that is done in slices causes many.
const OVERDUE_MAX: u32 = 20_000;

/// A process's monotonic clock, which drifts from the simulated time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    base: u64,
    offset: u64,
    /// The clock's speed, in millionths of the true speed.
    rate: u64,
}

impl Clock {
    /// Returns a clock that shows `offset` at the simulated time `base`.
    pub(super) fn new(base: u64, offset: u64, rate: u64) -> Self {
        Self { base, offset, rate }
    }

    /// Returns the clock's reading at the simulated time `now`.
    pub(super) fn local(&self, now: u64) -> Time {
        let passed = u128::from(now - self.base) * u128::from(self.rate) / 1_000_000;
        Time(self.offset + passed as u64)
    }

    /// Returns the simulated time at which the clock shows `local`.
    fn simulated_time_of(&self, local: Time) -> u64 {
        let ahead = u128::from(local.0.saturating_sub(self.offset));
        let delay = u64::try_from(ahead * 1_000_000 / u128::from(self.rate)).unwrap_or(u64::MAX / 2);
        self.base.saturating_add(delay) + 1
    }
}

/// The scheduling state of a process's event loop.
#[derive(Debug, Default)]
pub(crate) struct EventLoop {
    pub(crate) inbox: VecDeque<Input>,
    /// Whether an [`Event::Process`] is queued.
    pub(super) scheduled: bool,
    /// The time of the latest [`Event::Wake`].
    pub(super) wake_at: u64,
    /// The number of consecutive iterations that left a timer overdue.
    overdue: u32,
    /// The end of the current iteration.
    pub(super) busy_until: u64,
    /// If set, the process crashes after it has performed this many more outputs.
    pub(crate) outputs_left: Option<u64>,
}

/// A process's view of its peers.
#[derive(Debug, Default)]
pub(super) struct Peers {
    /// The peers whose addresses the transport knows.
    pub(super) known: BTreeSet<MemberId>,
    /// The peers that the node has removed from the transport.
    pub(super) removed: BTreeSet<MemberId>,
    pub(super) connected: BTreeSet<MemberId>,
    /// The earliest time at which a lost message can end another connection.
    pub(super) next_reset: u64,
    /// The boot of each peer that was last introduced to the node.
    pub(super) announced: BTreeMap<MemberId, u64>,
    /// The peers to which the transport speaks Cairn's protocol in a transition.
    pub(super) runs_cairn: BTreeSet<MemberId>,
    /// The member through which snapshots go to each peer that has a relay.
    pub(super) relays: BTreeMap<MemberId, MemberId>,
    /// The number of outgoing snapshot transfers.
    pub(super) snapshots_in_flight: u64,
}

/// The requests and watch streams that a process serves.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    last_id: u64,
    /// The pending requests, by request ID.
    pub(crate) pending: BTreeMap<u64, Op>,
    /// The IDs of requests that only add load. Their replies are not checked.
    pub(crate) unchecked: BTreeSet<u64>,
    /// The watcher of each stream.
    pub(crate) streams: BTreeMap<u64, usize>,
    pub(super) background_reads: u64,
}

impl Calls {
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) member: MemberId,
    pub(crate) boot: u64,
    pub(crate) started: u64,
    pub(crate) node: Node,
    /// The features that this process's version supports.
    pub(crate) features: BTreeSet<Feature>,
    pub(super) clock: Clock,
    pub(crate) event_loop: EventLoop,
    pub(super) storage: Storage,
    pub(super) reads: Reads,
    pub(super) peers: Peers,
    pub(crate) calls: Calls,
    pub(crate) observed: ObservedProcess,
    /// The node has reported that no peer has an entry that its damaged log needs.
    pub(crate) is_unrepairable: bool,
    /// Set if the process started without its database.
    pub(super) before_repair: Option<BeforeRepair>,
    /// When the process last started each activity that has no duration in the simulation.
    pub(crate) recent_activities: BTreeMap<Activity, u64>,
}

impl Process {
    /// Schedules an iteration of the event loop.
    pub(super) fn schedule(&mut self, world: &mut World, delay: u64) {
        self.event_loop.scheduled = true;
        world.schedule(delay, Event::Process { member: self.member, boot: self.boot });
    }

    /// Schedules a wakeup for the node's next timer.
    pub(crate) fn schedule_wakeup(&mut self, world: &mut World) {
        let Some(wakeup) = self.node.next_wakeup() else { return };
        let (member, now, event_loop) = (self.member, world.now, &mut self.event_loop);
        let at = self.clock.simulated_time_of(wakeup.at);
        event_loop.overdue = if at > now { 0 } else { event_loop.overdue + 1 };
        if event_loop.overdue > OVERDUE_MAX {
            let problem =
                format!("{member:x} wakes up repeatedly for {:?} without handling it", wakeup.reason);
            return world.fail(Rule::Liveness.violated(problem));
        }
        let at = at.max(now + 20_000);
        if at != event_loop.wake_at {
            event_loop.wake_at = at;
            world.schedule(at - now, Event::Wake { member, boot: self.boot });
        }
    }

    /// Moves the clock forward.
    pub(crate) fn step_clock(&mut self, world: &mut World, by: u64) {
        self.clock.offset += by;
        self.schedule_wakeup(world);
    }

    /// Returns whether the driver is performing an activity.
    pub(crate) fn is_busy_with(&self, activity: Activity) -> bool {
        let job = self.storage.storage_jobs.front();
        match activity {
            Activity::Appending => !self.storage.log_jobs.is_empty(),
            Activity::Flushing => matches!(job, Some(StorageJob::Flush { .. })),
            Activity::Compacting => matches!(job, Some(StorageJob::Compact { .. })),
            Activity::Defragmenting => matches!(job, Some(StorageJob::Defragment)),
            Activity::SendingSnapshot => self.peers.snapshots_in_flight > 0,
            Activity::ReceivingSnapshot => self.storage.incoming.is_some(),
            Activity::InstallingSnapshot => self.observed.installing,
            Activity::Reading => self.calls.background_reads > 0,
            _ => false,
        }
    }

    /// Returns the process's current activities, sorted.
    pub(crate) fn activities(&self, now: u64) -> Vec<Activity> {
        let status = self.node.status();
        let mut activities = vec![match status.role {
            Role::Leader => Activity::Leading,
            Role::Follower => Activity::Following,
            Role::Candidate | Role::PreCandidate => Activity::Campaigning,
            Role::Learner => Activity::Learning,
        }];
        let mut add = |active: bool, activity: Activity| activities.extend(active.then_some(activity));
        add(now < self.started + RECENT_NANOS, Activity::Starting);
        Activity::ALL.into_iter().for_each(|activity| add(self.is_busy_with(activity), activity));
        add(!status.alarms.is_empty(), Activity::NoSpace);
        add(status.slow_watchers > 0, Activity::CatchingUpWatcher);
        for (activity, at) in &self.recent_activities {
            add(now < at + RECENT_NANOS, *activity);
        }
        activities.sort_unstable();
        activities.dedup();
        activities
    }
}
