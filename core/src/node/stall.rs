//! A leader whose disk is slow or hangs, or that cannot apply entries, transfers its leadership.
//!
//! Followers can commit without the leader's disk, and heartbeats need no disk, so Raft alone would keep a leader that
//! serves neither reads nor lease renewals. The leader therefore compares the latency of its own log with the latency
//! of commits, which is that of the fastest quorum.
//!
//! Invariant: the leadership moves only if the other members are doing much better. If all disks are slow, or if the
//! quorum needs this leader's disk, commits are slow too, and the leader stays.

use std::time::Duration;

use super::health::Health;
use super::{Node, NodeEvent};
use crate::planted::{self, Bug};
use crate::time::Time;

/// The leader's log counts as slow if it takes this many times as long as a commit. Equal disks differ by a factor
/// of up to two, because an append may have to wait for the sync in progress.
const SLOW_FACTOR: u32 = 4;
/// The number of consecutive slow appends that distinguishes a slow disk from jitter.
const SLOW_APPENDS_MIN: u32 = 5;

/// The reason why a member does not keep up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stall {
    /// No append has become durable for an election timeout.
    #[error("a write to the log has not finished for an election timeout; the disk may hang")]
    LogHangs,
    /// Appends finish, but much later than on the other members. This does not make a member unready.
    #[error("writes to the log take much longer than on the other members")]
    LogIsSlow,
    /// No committed entry has been applied for a request timeout.
    #[error("committed entries are not being applied; the database's disk may hang")]
    ApplyHangs,
}

/// The measurements of this member's log and apply queue.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    log_wait: Wait,
    apply_wait: Wait,
    /// How long the current sample of `log_latency` has been pending.
    sample_wait: Wait,
    log_latency: Latency,
    /// Measured only on a leader.
    commit_latency: Latency,
    /// The highest commit latency during the current sample of `log_latency`. One commit can be fast by chance.
    slowest_commit: Duration,
    /// The number of consecutive slow appends, and the time of the first.
    slow_appends: Option<(u32, Time)>,
    /// The earliest time for another transfer. A leader accepts no writes while a transfer is pending.
    next_transfer: Time,
}

/// How long a position has lagged without advancing. It counts ticks, so a pause of the process is not a stall.
#[derive(Debug, Default)]
struct Wait {
    position: u64,
    ticks: u32,
}

impl Wait {
    fn tick(&mut self, position: u64, target: u64) {
        let waits = position < target;
        self.ticks = if position == self.position { self.ticks } else { 0 };
        self.ticks = if waits { self.ticks.saturating_add(1) } else { 0 };
        self.position = position;
    }
}

/// The time that a position takes to reach its target, sampled with one target at a time.
#[derive(Debug, Default)]
struct Latency {
    pending: Option<(u64, Time)>,
    last: Duration,
}

impl Latency {
    /// Returns the sample that has just finished, if any, and starts the next one.
    fn update(&mut self, now: Time, position: u64, target: u64) -> Option<Duration> {
        let finished = self.pending.take_if(|(target, _)| *target <= position).map(|(_, at)| now.since(at));
        self.last = finished.unwrap_or(self.last);
        if position < target {
            self.pending.get_or_insert((target, now));
        }
        finished
    }

    fn current(&self, now: Time) -> Duration {
        self.pending.map_or(self.last, |(_, at)| self.last.max(now.since(at)))
    }
}

impl Node {
    /// Samples the latencies. Runs at the end of every drain.
    pub(super) fn measure_latencies(&mut self) {
        let now = self.now;
        if self.is_leader() {
            self.stalls.commit_latency.update(now, self.consensus.committed().0, self.consensus.last().0);
        } else {
            self.stalls.commit_latency = Latency::default();
        }
        let commit = self.stalls.commit_latency.current(now);
        let slowest = self.stalls.slowest_commit.max(commit);
        let was_idle = self.stalls.log_latency.pending.is_none();
        let finished = self.stalls.log_latency.update(now, self.append.durable, self.append.emitted);
        self.stalls.slowest_commit = if was_idle || finished.is_some() { commit } else { slowest };
        if let Some(latency) = finished {
            let is_slow =
                self.is_leader() && latency >= self.config.heartbeat && is_outpaced(latency, slowest);
            let (count, since) = self.stalls.slow_appends.unwrap_or((0, now));
            self.stalls.slow_appends = is_slow.then_some((count.saturating_add(1), since));
        }
    }

    /// Returns why this member is not ready to serve, if its storage is the reason.
    pub(super) fn stall(&self) -> Option<Stall> {
        let waited = |wait: &Wait| self.config.heartbeat * wait.ticks;
        if waited(&self.stalls.log_wait) >= self.config.election_timeout() {
            Some(Stall::LogHangs)
        } else {
            // A large command or a flush backlog is ordinary load, and gets more time.
            (waited(&self.stalls.apply_wait) >= self.config.request_timeout()).then_some(Stall::ApplyHangs)
        }
    }

    /// Returns whether this member would be no better as a leader than a stalled one.
    pub(super) fn is_lagging(&self) -> bool {
        let ticks = self.stalls.log_wait.ticks.max(self.stalls.apply_wait.ticks);
        self.config.heartbeat * ticks >= self.config.election_timeout()
    }

    /// Runs once per tick.
    pub(super) fn resign_if_stalled(&mut self) {
        let applicable = self.consensus.committed().min(self.consensus.last_persisted());
        self.stalls.log_wait.tick(self.append.durable, self.append.emitted);
        let sample = self.stalls.log_latency.pending.map(|(seq, _)| seq);
        self.stalls.sample_wait.tick(sample.unwrap_or(0), sample.map_or(0, |_| u64::MAX));
        self.stalls.apply_wait.tick(self.state.applied().index.0, applicable.0);
        // The `space` module decides who leads while disks are full.
        let may_resign = self.is_leader()
            && self.now >= self.stalls.next_transfer
            && !self.consensus.is_resigning()
            && !self.has_full_disk(self.config.member_id)
            && !planted::on(Bug::StalledLeaderRevokes);
        if may_resign
            && let Some(reason) = self.reason_to_resign()
            && let Some(target) = self.best_successor().filter(|id| self.health_of(*id) == Health::Healthy)
        {
            self.stalls.slow_appends = None;
            self.stalls.next_transfer = self.now + 3 * self.config.election_timeout();
            self.event(NodeEvent::LeaderStalled { reason, target });
            self.consensus.transfer_leader(target);
        }
    }

    fn reason_to_resign(&self) -> Option<Stall> {
        let has_lasted = |(count, since): (u32, Time)| {
            count >= SLOW_APPENDS_MIN && self.now.since(since) >= 2 * self.config.election_timeout()
        };
        // A growing queue of appends keeps advancing, but yields too few samples. Queues of equally slow disks can
        // differ widely in length, so one sample counts only if the other members are fast.
        let is_queued = self.stalls.sample_wait.ticks as usize >= 2 * self.config.election_ticks
            && self.stalls.slowest_commit < self.config.heartbeat;
        let is_slow = (self.stalls.slow_appends.is_some_and(has_lasted) || is_queued)
            && !planted::on(Bug::SlowLeaderStays);
        let (log, commit) =
            (self.stalls.log_latency.current(self.now), self.stalls.commit_latency.current(self.now));
        let stall = self.stall().filter(|stall| *stall != Stall::LogHangs || is_outpaced(log, commit));
        stall.or(is_slow.then_some(Stall::LogIsSlow))
    }
}

/// Returns whether the other members commit much faster than this leader's log syncs.
fn is_outpaced(log: Duration, commit: Duration) -> bool {
    log >= SLOW_FACTOR * commit || planted::on(Bug::SlowDisksMoveLeader)
}
