//! A leader whose disk is slow or hangs, or that cannot apply entries, transfers its leadership.
//!
//! Followers can commit without the leader's disk, and heartbeats need no disk, so Raft alone would keep a leader that
//! soon serves neither reads nor lease renewals. The leader therefore compares the latency of its own log with the latency
//! of commits, which is that of the fastest quorum.
//!
//! Invariant: the leadership moves only if the other members are doing much better. If all disks are slow, or if the
//! quorum needs this leader's disk, commits are slow too, and the leader stays. The exception is a hung disk from which a
//! voter awaits a snapshot: only another leader can let that voter catch up.

use std::time::Duration;

use crate::node::appends::Appends;
use crate::node::condition::{Contact, Pace};
use crate::node::replica::Replica;
use crate::node::{Config, Stall};
use crate::time::Time;

/// The leader's log counts as slow if it takes this many times as long as a commit. Equal disks differ by a factor
/// of up to two, because an append may have to wait for the sync in progress.
const SLOW_FACTOR: u32 = 4;
/// The number of consecutive slow appends that distinguishes a slow disk from jitter.
const SLOW_APPENDS_MIN: u32 = 5;

/// The measurements of this member's log and apply queue.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    log_wait: Wait,
    apply_wait: Wait,
    reads: ReadWait,
    /// The reads for which a request, a command or a watcher waits.
    fetches: ReadWait,
    /// How long the current sample of `log_latency` has been pending.
    sample_wait: Wait,
    /// The ticks of the consecutive slow samples before it, during which commits were fast.
    queued_ticks: u32,
    log_latency: Latency,
    /// Measured only on a leader.
    commit_latency: Latency,
    /// The highest commit latency during the current sample of `log_latency`. One commit can be fast by chance.
    slowest_commit: Duration,
    /// The number of consecutive slow appends, and the time of the first.
    slow_appends: Option<(u32, Time)>,
    /// The earliest time for another transfer. A leader accepts no writes while a transfer is pending.
    next_transfer: Time,
    /// The earliest time at which commits show how the other members are doing.
    comparable_at: Time,
}

impl Stalls {
    /// Samples the latencies. Runs at the end of every drain.
    pub(crate) fn measure(&mut self, replica: &Replica, appends: &Appends) {
        let now = replica.now;
        if replica.is_leader() {
            self.commit_latency.update(now, replica.consensus.committed().0, replica.consensus.last().0);
        } else {
            self.commit_latency = Latency::default();
        }
        let timeout = replica.config.election_timeout();
        if self.commit_latency.pending.is_some_and(|(_, at)| now.since(at) >= timeout) {
            // After a stall of all disks, this member's disk may merely be the last to resume.
            self.comparable_at = now + timeout;
        }
        let commit = self.commit_latency.current(now);
        let slowest = self.slowest_commit.max(commit);
        let was_idle = self.log_latency.pending.is_none();
        let finished = self.log_latency.update(now, appends.durable(), appends.emitted());
        self.slowest_commit = if was_idle || finished.is_some() { commit } else { slowest };
        if let Some(latency) = finished {
            let is_slow =
                replica.is_leader() && latency >= replica.config.heartbeat && is_outpaced(latency, slowest);
            let (count, since) = self.slow_appends.unwrap_or((0, now));
            self.slow_appends = is_slow.then_some((count.saturating_add(1), since));
            let ticks = self.queued_ticks.saturating_add(std::mem::take(&mut self.sample_wait.ticks));
            self.queued_ticks = if is_slow && slowest < replica.config.heartbeat { ticks } else { 0 };
        }
    }

    pub(crate) fn record_reads(&mut self, reads: u64, fetches: u64) {
        self.reads.record(reads);
        self.fetches.record(fetches);
    }

    /// Runs once per tick.
    pub(crate) fn tick(&mut self, replica: &Replica, appends: &Appends) {
        let applicable = replica.consensus.committed().min(replica.consensus.last_persisted());
        self.log_wait.tick(appends.durable(), appends.emitted());
        let sample = self.log_latency.pending.map(|(seq, _)| seq);
        self.sample_wait.tick(sample.unwrap_or(0), sample.map_or(0, |_| u64::MAX));
        self.apply_wait.tick(replica.applied().0, applicable.0);
        self.reads.tick();
        self.fetches.tick();
    }

    pub(crate) fn pace(&self, config: &Config) -> Pace {
        if self.fetches.wait.ticks as usize >= config.election_ticks {
            Pace::FetchHangs
        } else if self.log_wait.ticks as usize >= config.election_ticks {
            Pace::LogHangs
        } else if (self.apply_wait.ticks as usize) < config.election_ticks {
            if self.reads.wait.ticks as usize >= config.election_ticks {
                Pace::ReadHangs
            } else {
                Pace::Steady
            }
        } else if config.heartbeat * self.apply_wait.ticks < config.request_timeout() {
            // A large command or a flush backlog is ordinary load, and gets more time.
            Pace::Lagging
        } else {
            Pace::ApplyHangs
        }
    }

    /// Returns whether an append or a read has waited for half the time after which it counts as hung.
    pub(crate) fn is_disk_waiting(&self, config: &Config) -> bool {
        2 * self.log_wait.ticks.max(self.reads.wait.ticks) as usize >= config.election_ticks
    }

    /// Returns why this member should hand its leadership to a healthy voter, if it should.
    pub(crate) fn reason_to_resign(&self, replica: &Replica, contact: Contact) -> Option<Stall> {
        let (config, now) = (&replica.config, replica.now);
        if !replica.is_leader() || now < self.next_transfer || replica.consensus.is_resigning() {
            return None;
        }
        let pace = self.pace(config);
        if pace == Pace::LogHangs && replica.consensus.is_voter_awaiting_snapshot() {
            return Some(Stall::LogHangs);
        }
        if now < self.comparable_at {
            return None;
        }
        let has_lasted = |(count, since): (u32, Time)| {
            count >= SLOW_APPENDS_MIN && now.since(since) >= 2 * config.election_timeout()
        };
        // A long queue of appends keeps advancing, but yields too few samples. Queues of equally slow disks can
        // differ widely in length, so few samples count only if the other members are fast.
        let is_queued = self.queued_ticks as usize + self.sample_wait.ticks as usize
            >= 2 * config.election_ticks
            && self.slowest_commit < config.heartbeat;
        let is_slow = self.slow_appends.is_some_and(has_lasted) || is_queued;
        match pace {
            Pace::LogHangs
                if is_outpaced(self.log_latency.current(now), self.commit_latency.current(now)) =>
            {
                Some(Stall::LogHangs)
            }
            Pace::ApplyHangs => Some(Stall::ApplyHangs),
            Pace::FetchHangs => Some(Stall::FetchHangs),
            // Renewals at every member wait for the leader's state.
            Pace::Lagging if contact == Contact::FarBehind => Some(Stall::ApplyHangs),
            Pace::Steady | Pace::Lagging | Pace::LogHangs | Pace::ReadHangs | Pace::LoopBlocked => {
                is_slow.then_some(Stall::LogIsSlow)
            }
        }
    }

    pub(crate) fn record_transfer(&mut self, replica: &Replica) {
        (self.slow_appends, self.queued_ticks) = (None, 0);
        self.next_transfer = replica.now + 3 * replica.config.election_timeout();
    }
}

/// Returns whether the other members commit much faster than this leader's log syncs.
fn is_outpaced(log: Duration, commit: Duration) -> bool {
    log >= SLOW_FACTOR * commit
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

/// How long the oldest of some reads has been unfinished.
#[derive(Debug, Default)]
struct ReadWait {
    /// The driver's last generation of the reads, and whether that generation was reported twice.
    generation: u64,
    is_unfinished: bool,
    wait: Wait,
}

impl ReadWait {
    fn record(&mut self, generation: u64) {
        self.is_unfinished = generation == self.generation;
        self.generation = generation;
    }

    fn tick(&mut self) {
        self.wait.tick(self.generation, self.generation + u64::from(self.is_unfinished));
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
