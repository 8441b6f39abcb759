//! Timer-driven work and storage maintenance.
//!
//! This module owns the ticks and collects each component's next deadline. Spurious wakeups are harmless,
//! because every deadline is compared with the time of the input.

use std::collections::VecDeque;
use std::time::Duration;

use super::job::Work;
use super::request::Wait;
use super::{AutoCompaction, Config, Node, NodeEvent, Output, Wakeup, WakeupReason};
use crate::backend::Size;
use crate::command::Op;
use crate::planted::{self, Bug};
use crate::time::Time;
use crate::types::Index;

const REVISION_COMPACTION_INTERVAL: Duration = Duration::from_secs(300);
const HOUR: Duration = Duration::from_secs(3600);
/// Unflushed changes are flushed after this long without a new write.
const IDLE_FLUSH_DELAY: Duration = Duration::from_millis(500);
/// During a defragmentation, this many flushes' worth of changes may accumulate in memory.
const FLUSHES_MAX: usize = 8;
/// On a full disk the log cannot grow, so it is released this many times as often.
const FULL_DISK_FLUSHES: usize = 16;

#[derive(Debug)]
pub(super) struct Timers {
    next_tick: Time,
    /// Whether this leader has started the lease clocks.
    leases_promoted: bool,
    /// When the last Raft message from a leader arrived.
    pub(super) leader_contact: Option<Time>,
    compaction: Option<Compactor>,
}

#[derive(Debug)]
struct Compactor {
    mode: AutoCompaction,
    next_sample: Time,
    next_compaction: Time,
    /// Sampled revisions, oldest first.
    samples: VecDeque<i64>,
}

/// The state of the storage thread's work. Tasks run one at a time, except that flushes may run between the
/// batches of a compaction, because new writes would otherwise accumulate in memory.
#[derive(Debug, Default)]
pub(super) struct FlushState {
    in_flight: bool,
    compacting: bool,
    defragmenting: bool,
    pub(super) wanted: bool,
    defragment_wanted: bool,
    /// The applied index that the flush in flight covers.
    covers: Index,
    flushed: Index,
    /// The applied index of the second-to-last flush. The engine has two heads, and each commit replaces the
    /// older head. If the newer head is lost, the other still covers this index.
    flushed_before: Index,
    /// The index up to which the log may drop its entries.
    released: Index,
    /// The index that must be flushed without delay, because the process is stopping.
    final_index: Index,
    oldest: Option<Time>,
    newest: Time,
    entries_seen: usize,
    /// The size of the entries that were applied since the last flush started.
    pub(super) log_bytes: usize,
    /// The number of the last append before that flush.
    append: u64,
    /// Whether a flush is due even without new entries, so that the log can be released.
    release_wanted: bool,
}

impl FlushState {
    /// Returns whether a flush may start. During a defragmentation, only urgent flushes do.
    fn can_start_flush(&self, urgent: bool) -> bool {
        !self.in_flight && (urgent || !self.defragmenting)
    }

    fn is_idle(&self) -> bool {
        !self.in_flight && !self.defragmenting && !self.compacting
    }

    /// Schedules a flush and then a defragmentation.
    pub(super) fn request_defragment(&mut self) {
        (self.defragment_wanted, self.wanted) = (true, true);
    }

    /// Returns whether a defragmentation is scheduled or running.
    pub(super) fn is_defragmenting(&self) -> bool {
        self.defragment_wanted || self.defragmenting
    }

    pub(super) fn reset(&mut self, flushed: Index) {
        *self = Self {
            flushed,
            flushed_before: flushed,
            defragment_wanted: self.defragment_wanted,
            final_index: self.final_index,
            ..Self::default()
        };
    }

    pub(super) fn flushed(&self) -> Index {
        self.flushed
    }

    pub(super) fn released(&self) -> Index {
        self.released
    }
}

impl Timers {
    pub(super) fn new(config: &Config, now: Time) -> Self {
        let compaction = config.auto_compaction.map(|mode| Compactor {
            mode,
            next_sample: now,
            next_compaction: match mode {
                AutoCompaction::Periodic(retention) => now + retention,
                AutoCompaction::Revision(_) => now + REVISION_COMPACTION_INTERVAL,
            },
            samples: VecDeque::new(),
        });
        Self { next_tick: now + config.heartbeat, leases_promoted: false, leader_contact: None, compaction }
    }

    /// Restarts all lease clocks as soon as this member leads, or immediately if it already does.
    pub(super) fn restart_lease_clocks(&mut self) {
        self.leases_promoted = false;
    }
}

impl Compactor {
    /// Returns the revision to compact to now, if any.
    fn due(&mut self, now: Time, revision: i64) -> Option<i64> {
        match self.mode {
            AutoCompaction::Revision(keep) => {
                if now < self.next_compaction {
                    return None;
                }
                self.next_compaction = now + REVISION_COMPACTION_INTERVAL;
                Some(revision - keep).filter(|target| *target > 0)
            }
            AutoCompaction::Periodic(retention) => {
                if now < self.next_sample {
                    return None;
                }
                let interval = retention.min(HOUR) / 10;
                self.next_sample = now + interval;
                self.samples.push_back(revision);
                let kept = usize::try_from(retention.as_nanos() / interval.as_nanos().max(1)).unwrap_or(1);
                while self.samples.len() > kept + 1 {
                    self.samples.pop_front();
                }
                if now < self.next_compaction {
                    return None;
                }
                self.next_compaction = now + retention.min(HOUR);
                self.samples.front().copied()
            }
        }
    }

    fn next_deadline(&self) -> Time {
        match self.mode {
            AutoCompaction::Revision(_) => self.next_compaction,
            AutoCompaction::Periodic(_) => self.next_sample,
        }
    }
}

impl Node {
    /// Returns the time at which the node needs an [`Input::Wakeup`](super::Input::Wakeup) if no other input
    /// arrives.
    pub fn next_wakeup(&self) -> Option<Wakeup> {
        if self.failed {
            return None;
        }
        if self.dirty {
            // A slice ended with work left, and no output will cause the driver to call again.
            return Some(Wakeup { at: self.now, reason: WakeupReason::Watch });
        }
        let may_flush = self.flush.can_start_flush(false)
            && self.snapshots.installing.is_none()
            && !self.apply_queue.is_offloaded();
        let flush = self.flush.oldest.filter(|_| may_flush).map(|oldest| {
            (oldest + self.config.flush_age_max).min(self.flush.newest + IDLE_FLUSH_DELAY).max(self.now)
        });
        let candidates = [
            (WakeupReason::Tick, Some(self.timers.next_tick)),
            (WakeupReason::Tick, self.strangers.listen_until),
            (WakeupReason::Failover, self.next_failover()),
            (WakeupReason::Repair, self.next_repair()),
            (WakeupReason::Deadline, self.requests.next_deadline()),
            (WakeupReason::ReadRetry, self.reads.next_deadline()),
            (WakeupReason::Lease, self.next_lease_deadline().filter(|_| !self.is_read_only())),
            (WakeupReason::Watch, self.watch.next_deadline()),
            (WakeupReason::V2Expiry, self.next_v2_expiry().filter(|_| !self.is_read_only())),
            (WakeupReason::Flush, flush),
            (WakeupReason::Publish, self.may_publish().then_some(self.publish.due)),
            (WakeupReason::Compaction, self.timers.compaction.as_ref().map(Compactor::next_deadline)),
        ];
        candidates
            .into_iter()
            .filter_map(|(reason, at)| at.map(|at| Wakeup { at, reason }))
            .min_by_key(|wakeup| wakeup.at)
    }

    pub(super) fn advance_time(&mut self) {
        self.end_founder_wait();
        self.tick();
        self.drive_failover();
        self.drive_repair();
        self.expire_requests();
        self.retry_reads();
        self.publish_attributes();
        self.drive_leases();
        if !self.is_read_only() {
            self.expire_v2();
        }
        self.compact_automatically();
    }

    /// Ticks at most once, however late the wakeup is. After a pause of the process, the virtual machine or
    /// the host, the peers' messages are still queued, so the missed time does not show that the peers are
    /// silent. Catching up on ticks would make a leader step down, and followers campaign, as soon as they
    /// resume.
    fn tick(&mut self) {
        let due = self.timers.next_tick <= self.now;
        if due {
            self.timers.next_tick = self.timers.next_tick + self.config.heartbeat;
            if self.timers.next_tick <= self.now {
                self.timers.next_tick = self.now + self.config.heartbeat;
            }
            if self.may_only_vote() {
                self.consensus.tick_without_campaign();
            } else if (!self.snapshots.is_replacing_state() || planted::on(Bug::TickDuringSnapshot))
                && self.repair.is_none()
                && !self.must_not_campaign()
            {
                // A campaign scans the committed but unapplied entries. While a snapshot replaces them, the crate
                // would request entries that no longer exist.
                self.consensus.tick();
            }
        }
        if due {
            self.drive_links();
            self.resend_overdue();
            self.retry_proposals();
            self.retry_forwarded();
            self.drive_leaving();
            self.notify_last_voter();
            self.raise_damage_alarm();
            self.report_promise();
            self.resign_if_stalled();
            self.hand_over_to_etcd();
            self.check_quorum();
            self.drive_space();
            self.age_evidence();
            self.announce_graces();
            self.drive_auto_defrag();
            self.report_condition();
        }
    }

    fn drive_leases(&mut self) {
        let revokes = planted::on(Bug::OldLeaderRevokes) && self.state.lessor().is_primary();
        if !self.is_leader() && !revokes || self.state.is_migrating() {
            return;
        }
        if !self.timers.leases_promoted && self.is_leader() {
            let timeout = self.config.election_timeout();
            // A deposed leader of etcd confirms renewals until its quorum check fails.
            let start = self.now + if self.state.is_in_transition() { 2 * timeout } else { Duration::ZERO };
            if self.timers.leader_contact.is_none_or(|at| self.now.since(at) >= timeout) {
                self.start_grace(start);
            }
            // Wait until all entries of earlier leaders are applied.
            if !self.consensus.has_applied_in_term() {
                return;
            }
            self.timers.leases_promoted = true;
            self.state.promote_leases(start, &self.graces.running());
            self.announce_graces();
        }
        if self.is_read_only() {
            return;
        }
        // The expired lease is the applied lease with this ID. If the log already has a revocation of it, the
        // log may also have a new grant of the same ID, which this proposal would revoke by mistake. This
        // proposal is appended next, so no entry that is not yet in the log can precede it.
        for id in self.state.expired_leases(self.expiry_time()) {
            if self.routing.is_being_revoked(id, self.state.applied().index) {
                continue;
            }
            self.event(NodeEvent::LeaseExpired { id });
            self.propose_internal(Op::LeaseRevoke { id });
        }
        // By default etcd never resets a checkpoint, so its next leader would expire a renewed lease. The due
        // checkpoints are discarded.
        if self.state.is_in_transition() {
            self.state.lease_checkpoints(self.expiry_time(), Index::ZERO);
            return;
        }
        let mut checkpoints = self.state.lease_checkpoints(self.expiry_time(), self.consensus.last() + 1);
        // A checkpoint would shorten the new lease in the same way.
        checkpoints.retain(|(id, _)| !self.routing.is_being_revoked(*id, self.state.applied().index));
        if !checkpoints.is_empty() {
            self.propose_internal(Op::LeaseCheckpoint(checkpoints));
        }
    }

    fn compact_automatically(&mut self) {
        let revision = self.state.store().revision();
        let Some(compactor) = &mut self.timers.compaction else { return };
        let Some(target) = compactor.due(self.now, revision) else { return };
        let may = self.is_leader() && !self.state.is_migrating() && !self.is_read_only();
        if may && target > self.state.store().compact_revision() {
            self.propose_internal(Op::Compact { revision: target });
        }
    }

    /// Runs the work that depends on newly applied entries.
    pub(super) fn after_apply(&mut self) {
        if self.failed {
            return;
        }
        // Renewals run as reads, so the lessor must be primary before the first read runs.
        self.drive_leases();
        self.run_confirmed_reads();
        self.release_expiry();
        self.run_waiting_hashes();
        self.trim_log();
    }

    pub(super) fn drive_watch(&mut self) {
        if self.failed {
            return;
        }
        let view = self.state.store().view();
        match self.watch.work(self.now, &view) {
            Ok(more) if planted::on(Bug::WatchWorksInOneTurn) => self.dirty |= more,
            Ok(more) => self.unfinished |= more,
            Err(fatal) => return self.fail(fatal),
        }
        if let Some(task) = self.watch.take_task() {
            self.start_job(Work::History { task: Box::new(task), view });
        }
        let windows = self.watch.take_retired();
        if !windows.is_empty() {
            self.start_job(Work::FreeHistory { windows });
        }
        while let Some((stream, batch)) = self.watch.poll() {
            self.emit(Output::Watch { stream, batch });
        }
    }

    /// Flushes all committed entries as soon as they are applied, so that the database of a stopped member is complete
    /// without its log.
    pub fn begin_final_flush(&mut self) {
        // A member with a damaged log cannot apply more entries without its peers.
        self.flush.final_index =
            if self.repair.is_some() { self.state.applied().index } else { self.consensus.committed() };
        self.dirty = true;
    }

    /// Returns whether the flush started by [`Node::begin_final_flush`] is not durable yet.
    pub fn is_final_flush_pending(&self) -> bool {
        self.flush.flushed < self.flush.final_index && !self.is_read_only()
    }

    /// Starts a flush, a compaction or a defragmentation when one is due.
    pub(super) fn maintain_storage(&mut self) {
        if self.failed
            || self.snapshots.installing.is_some()
            || self.apply_queue.is_offloaded()
            || self.is_read_only()
        {
            return;
        }
        let pending = self.state.store().pending();
        // Pinning a view writes the applied position, which alone does not justify a flush.
        if pending.entries == 0 || self.state.applied().index <= self.flush.flushed {
            self.flush.oldest = None;
            self.flush.entries_seen = 0;
        } else if pending.entries != self.flush.entries_seen {
            self.flush.entries_seen = pending.entries;
            self.flush.newest = self.now;
            self.flush.oldest.get_or_insert(self.now);
        }
        let urgent = self.is_final_flush_pending()
            || pending.entries >= FLUSHES_MAX * self.config.flush_entries_max
            || pending.bytes >= FLUSHES_MAX * self.config.flush_bytes_max
            || !self.may_apply();
        if !self.flush.can_start_flush(urgent) {
            return;
        }
        let aged = self.flush.oldest.is_some_and(|oldest| {
            self.now.since(oldest) >= self.config.flush_age_max
                || self.now.since(self.flush.newest) >= IDLE_FLUSH_DELAY
        });
        let full = pending.entries >= self.config.flush_entries_max
            || pending.bytes >= self.config.flush_bytes_max
            || self.is_log_long()
            || !self.may_apply();
        let early = planted::on(Bug::CompactBeforeFlush) && self.state.store().compaction_due().is_some();
        let is_due =
            (urgent || full || aged || self.flush.wanted) && self.state.applied().index > self.flush.flushed;
        if (is_due || self.flush.release_wanted) && !early {
            return self.start_flush();
        }
        if !self.flush.is_idle() {
            return;
        }
        self.flush.wanted = false;
        if let Some(compaction) = self.state.store().compaction_due() {
            self.state.compaction_started();
            self.flush.compacting = true;
            return self.emit(Output::Compact { from: compaction.from, to: compaction.to });
        }
        if self.flush.defragment_wanted {
            self.flush.defragment_wanted = false;
            self.flush.defragmenting = true;
            self.emit(Output::Defragment);
        }
    }

    /// Returns whether the log needs a flush. Commands that change nothing fill the log, but not the overlay.
    fn is_log_long(&self) -> bool {
        let factor = if self.has_full_disk(self.config.member_id) { FULL_DISK_FLUSHES } else { 1 };
        self.flush.log_bytes * factor >= self.config.flush_bytes_max
            || (self.append.emitted - self.flush.append) * factor as u64 >= self.config.flush_appends_max
    }

    /// Schedules a flush if that brings the release of applied entries closer.
    pub(super) fn release_log_soon(&mut self) {
        self.flush.release_wanted =
            !self.flush.in_flight && self.flush.flushed_before < self.state.applied().index;
    }

    /// Fails the requests that wait for the storage thread, which cannot commit.
    pub(super) fn fail_storage_requests(&mut self) {
        for id in self.requests.waiting(|wait| matches!(wait, Wait::Compaction(_))) {
            self.finish(id, Err(crate::error::Error::CompactedButFull));
        }
        for id in self.requests.waiting(|wait| *wait == Wait::Defragment) {
            self.finish(id, Err(crate::error::Error::VolumeFull));
        }
    }

    fn start_flush(&mut self) {
        self.flush.release_wanted = false;
        let applied = self.state.applied();
        let mut position = applied;
        if planted::on(Bug::AppliedBehindData) && position.index > self.consensus.log().first() {
            position.index -= 1;
        }
        let Some(flush) = self.state.take_flush(position) else { return };
        self.flush.in_flight = true;
        self.flush.wanted = false;
        self.flush.covers = applied.index;
        (self.flush.log_bytes, self.flush.append) = (0, self.append.emitted);
        self.flush.oldest = None;
        self.emit(Output::Flush { flush });
    }

    pub(super) fn handle_flushed(&mut self, size: Size) {
        self.size = size;
        self.record_commit();
        if self.snapshots.installing.is_some() {
            // The backend may already have been replaced, and the store is about to be reopened.
            return;
        }
        self.flush.in_flight = false;
        self.flush.flushed_before = std::mem::replace(&mut self.flush.flushed, self.flush.covers);
        match self.state.finish_flush() {
            Ok(Some(rows)) => self.start_job(Work::FreeRows { rows }),
            Ok(None) => {}
            Err(fatal) => return self.fail(fatal),
        }
        let released = if planted::on(Bug::ReleaseUnflushed) {
            self.state.applied().index
        } else if planted::on(Bug::ReleaseLastFlush) {
            self.flush.flushed
        } else {
            self.flush.flushed_before
        };
        self.flush.released = released;
        self.emit(Output::ReleaseLog { index: released });
    }

    pub(super) fn handle_compaction_advanced(&mut self) {
        if self.snapshots.installing.is_none()
            && let Err(fatal) = self.state.refresh()
        {
            self.fail(fatal);
        }
    }

    pub(super) fn handle_compacted(&mut self, to: i64, size: Size) {
        self.size = size;
        if self.snapshots.installing.is_some() {
            return;
        }
        self.flush.compacting = false;
        if let Err(fatal) = self.state.finish_compaction(to) {
            return self.fail(fatal);
        }
        self.event(NodeEvent::CompactionFinished { revision: to });
        self.finish_compaction_requests();
    }

    /// Replies to the requests whose physical compaction has finished.
    pub(super) fn finish_compaction_requests(&mut self) {
        let to = self.state.store().compacted_revision();
        for id in self.requests.waiting(|wait| matches!(wait, Wait::Compaction(at) if *at <= to)) {
            self.finish(id, Ok(crate::api::ResponseBody::Compact));
        }
    }

    pub(super) fn handle_defragmented(&mut self, result: Result<(), String>, size: Size) {
        self.size = size;
        self.flush.defragmenting = false;
        self.finish_auto_defrag();
        if self.snapshots.installing.is_none()
            && let Err(fatal) = self.state.refresh()
        {
            return self.fail(fatal);
        }
        for id in self.requests.waiting(|wait| *wait == Wait::Defragment) {
            let result = result.clone().map(|()| crate::api::ResponseBody::Defragment);
            self.finish(id, result.map_err(crate::error::Error::Other));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_compaction_keeps_the_configured_number_of_revisions() {
        let mut config = Config::new(crate::types::MemberId(1), 1, 1, 1);
        config.auto_compaction = Some(AutoCompaction::Revision(100));
        let mut compactor = Timers::new(&config, Time(0)).compaction.unwrap();
        assert_eq!(compactor.due(Time(0), 1000), None);
        assert_eq!(compactor.due(Time(0) + REVISION_COMPACTION_INTERVAL, 1000), Some(900));
        assert_eq!(
            compactor.due(Time(0) + 2 * REVISION_COMPACTION_INTERVAL, 100),
            None,
            "all revisions are retained"
        );
    }
}
