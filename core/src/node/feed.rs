//! Keeps applied entries, with their times, until the continuous archive has them.
//!
//! Every member keeps them, so that a new leader can continue the archive. The feed is empty during a transition and in
//! the target of a migration, whose entries a replay could not apply alone.
//!
//! **Invariant:** the records are consecutive and end at the applied index. Above `log_bytes_max`, the oldest records
//! are dropped, so the feed never delays a write.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::replica::Replica;
use crate::command::Command;
use crate::record::{Anchor, Mark, Record, UnixMicros};
use crate::time::Time;
use crate::types::Index;
use crate::v2::UnixNanos;
use crate::wal::LogStart;

/// A larger change of the wall clock against the monotonic clock is a step.
const STEP_MIN: UnixMicros = 2_000_000;

/// The applied entries that the archive may lack.
#[derive(Debug)]
pub struct Feed {
    /// Each record with the time at which it was applied.
    records: VecDeque<(Time, Record)>,
    bytes: usize,
    bytes_max: usize,
    /// Whether the state is one that cannot be archived.
    is_paused: bool,
    /// The command that is being applied.
    applying: Bytes,
    lease_ttl_min: i64,
    /// The last index that the archive is known to have.
    archived: Index,
    /// When the first entry was applied that was dropped before it was archived.
    dropped_at: Option<Time>,
    /// The time of the last drain.
    now: Time,
    /// A monotonic time and the corresponding wall-clock time.
    clock: (Time, UnixNanos),
    /// What is added to a wall clock that is known to be wrong, until its next step.
    correction: UnixMicros,
    /// This member has applied all entries that were committed before this time.
    confirmed: Option<Time>,
    /// This member has applied all entries that were in its log at this time.
    drained: Time,
    /// The end of the log at a later time.
    draining: (Index, Time),
}

impl Feed {
    /// Creates a feed that starts with the last applied command, if the log still has it.
    pub(crate) fn new(replica: &Replica, unix: UnixNanos) -> Self {
        let now = replica.now;
        let mut feed = Self {
            records: VecDeque::new(),
            bytes: 0,
            bytes_max: replica.config.log_bytes_max,
            is_paused: !replica.state.is_replayable(),
            applying: Bytes::new(),
            lease_ttl_min: replica.config.state_options().lease_ttl_min,
            archived: Index::ZERO,
            dropped_at: None,
            now,
            clock: (now, unix),
            correction: 0,
            confirmed: None,
            drained: now,
            draining: (Index::ZERO, now),
        };
        let (log, applied) = (replica.consensus.log(), replica.applied());
        let entries = |from: Index| from.through(applied).filter_map(|index| log.entry(index));
        if let Some(last) = entries(log.first()).rfind(|entry| !entry.data.is_empty()) {
            entries(last.index).for_each(|entry| feed.push(replica, entry.position(), entry.data.clone()));
        }
        feed
    }

    /// Returns the time of the node's last work.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Returns that time on the clock of the records.
    pub fn time(&self) -> UnixMicros {
        self.unix(self.now)
    }

    /// Returns whether a transition or a migration keeps the feed empty.
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Records that a linearizable read has completed, which began after `started`.
    pub fn confirm(&mut self, started: Time) {
        self.confirmed = self.confirmed.max(Some(started));
    }

    /// Returns whether the feed has this command, and therefore all later entries.
    pub fn holds(&self, anchor: &Anchor) -> bool {
        self.starting_at(anchor.mark.index)
            .next()
            .and_then(|(_, record)| record.anchor())
            .is_some_and(|own| own.matches(anchor))
    }

    /// Returns this member's own mark of a command that the feed has.
    pub fn own_mark(&self, anchor: &Anchor) -> Option<Mark> {
        self.starting_at(anchor.mark.index)
            .next()
            .map(|(_, record)| record.mark)
            .filter(|_| self.holds(anchor))
    }

    /// Returns a time before which the cluster has committed no command after this one.
    pub fn idle_until(&self, anchor: &Anchor) -> Option<UnixMicros> {
        let is_last =
            self.holds(anchor) && self.after(anchor.mark.index).all(|record| record.data.is_empty());
        self.confirmed.filter(|_| is_last).map(|at| self.unix(at))
    }

    /// Returns the records after an index.
    pub fn after(&self, index: Index) -> impl Iterator<Item = &Record> {
        self.starting_at(index.next()).map(|(_, record)| record)
    }

    /// Returns the anchor of the current state, if the last command has one.
    pub fn anchor(&self) -> Option<Anchor> {
        self.records.iter().rfind(|(_, record)| !record.data.is_empty())?.1.anchor()
    }

    /// Drops the records before a command that the archive has.
    pub fn release(&mut self, anchor: &Anchor) {
        if self.holds(anchor) {
            while self.records.front().is_some_and(|(_, record)| record.mark.index < anchor.mark.index) {
                self.pop();
            }
            (self.archived, self.dropped_at) = (anchor.mark.index, None);
        }
    }

    /// Drops the records before an index, because the caller keeps them elsewhere. They still count for the lag.
    pub fn hand_over(&mut self, index: Index) {
        while self.records.front().is_some_and(|(_, record)| record.mark.index < index) {
            self.pop();
        }
    }

    /// Records that the archive has the handed-over entries that were applied before `at`.
    pub fn release_before(&mut self, at: Time) {
        self.dropped_at = self.dropped_at.map(|dropped_at| dropped_at.max(at));
    }

    /// Returns what is added to the wall clock.
    pub fn correction(&self) -> UnixMicros {
        self.correction
    }

    /// Adds `error` to all times between the wall clock's last step and its next one. Does nothing, and returns false, if
    /// the entry that has shown the error precedes the last step.
    pub fn correct_clock(&mut self, seen_at: Index, error: UnixMicros) -> bool {
        let zero = self.unix(Time(0));
        let is_current = |at: Time, record: &Record| {
            (record.mark.time - zero - (at.0 / 1000).cast_signed()).abs() < STEP_MIN
        };
        if !self.starting_at(seen_at).next().is_some_and(|(at, record)| is_current(*at, record)) {
            return false;
        }
        for (_, record) in self.records.iter_mut().filter(|(at, record)| is_current(*at, record)) {
            record.mark.time += error;
            // Zero stands for an unknown time.
            if record.mark.earliest != 0 {
                record.mark.earliest += error;
            }
        }
        self.correction += error;
        true
    }

    /// Returns the age of the first command after an index, or zero if there is none.
    pub fn age_after(&self, index: Index) -> Duration {
        let first = self.starting_at(index.next()).find(|(_, record)| !record.data.is_empty());
        first.map_or(Duration::ZERO, |(at, _)| self.now.since(*at))
    }

    /// Returns the age of the oldest command that the archive is not known to have.
    pub fn lag(&self) -> Duration {
        self.dropped_at.map_or_else(|| self.age_after(self.archived), |at| self.now.since(at))
    }

    /// Returns whether the feed has dropped its last command, as for a snapshot. The member then cannot tell whether the
    /// archive is complete.
    pub fn has_lost_anchor(&self) -> bool {
        !self.is_paused
            && self.dropped_at.is_some()
            && self.records.iter().all(|(_, record)| record.data.is_empty())
    }

    /// Returns the size of the records.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size above which records are dropped.
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub(crate) fn set_clock(&mut self, now: Time, unix: UnixNanos) {
        let expected = self.unix(now);
        self.clock = (now, unix);
        if (self.unix(now) - expected).abs() >= STEP_MIN {
            self.correction = 0;
        }
    }

    /// Notes the command of the next entry.
    pub(crate) fn begin_entry(&mut self, data: Bytes) {
        self.applying = data;
    }

    /// Adds that entry, after it was applied.
    pub(crate) fn finish_entry(&mut self, replica: &Replica) {
        let data = std::mem::take(&mut self.applying);
        self.push(replica, replica.state.applied(), data);
    }

    /// Runs after each drain.
    pub(crate) fn observe(&mut self, replica: &Replica) {
        let last = replica.consensus.last();
        self.now = replica.now;
        self.is_paused = !replica.state.is_replayable();
        if self.is_paused {
            // The lag starts with the end of the pause.
            self.dropped_at = Some(self.now);
        }
        if replica.applied() >= self.draining.0.min(last) {
            self.drained = std::mem::replace(&mut self.draining, (last, self.now)).1;
        }
    }

    /// Drops all records, because the next state does not follow from them.
    pub(crate) fn clear(&mut self) {
        while !self.records.is_empty() {
            self.pop();
        }
        self.dropped_at.get_or_insert(self.now);
    }

    fn push(&mut self, replica: &Replica, LogStart { index, term }: LogStart, data: Bytes) {
        if !replica.state.is_replayable() || Command::etcd_entry(&data).is_some() {
            return self.clear();
        }
        let is_own = replica.is_leader() && replica.term == term;
        let earliest = self.confirmed.max(is_own.then_some(self.drained)).map_or(0, |at| self.unix(at));
        let mark =
            Mark { index, term, time: self.unix(replica.now), earliest, counters: replica.state.counters() };
        let record = Record { mark, lease_ttl_min: self.lease_ttl_min, data };
        self.bytes += record.size();
        self.records.push_back((replica.now, record));
        while self.bytes > replica.config.log_bytes_max {
            self.pop();
        }
    }

    fn pop(&mut self) {
        let (at, record) = self.records.pop_front().expect("the caller has seen a record");
        self.bytes -= record.size();
        if record.mark.index > self.archived {
            self.dropped_at.get_or_insert(at);
        }
    }

    fn starting_at(&self, index: Index) -> impl Iterator<Item = &(Time, Record)> {
        self.records.range(self.records.partition_point(|(_, record)| record.mark.index < index)..)
    }

    fn unix(&self, at: Time) -> UnixMicros {
        let (then, unix) = self.clock;
        unix.saturating_add(at.0.wrapping_sub(then.0).cast_signed()) / 1000 + self.correction
    }
}
