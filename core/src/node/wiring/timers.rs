//! Ticks, deadlines and lease expiry.
//!
//! Spurious wakeups are harmless, because every deadline is compared with the time of the input.

use crate::command::{ClusterChange, Op};
use crate::node::condition::{Campaign, Limit};
use crate::node::peer_message::PeerMessage;
use crate::node::{Node, NodeEvent, Wakeup, WakeupReason};
use crate::time::Time;
use crate::types::{Index, MemberId};
use crate::v2::UnixNanos;

impl Node {
    /// Sets the wall-clock time. The driver calls this at wakeups, so that the node follows clock
    /// adjustments.
    pub fn set_wall_clock(&mut self, now: Time, unix: UnixNanos) {
        self.v2.set_clock(now, unix);
        if let Some(feed) = &mut self.upkeep.feed {
            feed.set_clock(now, unix);
        }
    }

    /// Returns the time at which the node needs an [`Input::Wakeup`](crate::node::Input::Wakeup) if no other input
    /// arrives. A timer counts only if the duties allow its work, because the driver would otherwise spin.
    pub fn next_wakeup(&self) -> Option<Wakeup> {
        let Self { replica, leadership, upkeep, .. } = self;
        if self.outbox.has_failed() {
            return None;
        }
        if self.drain.is_due {
            // A slice ended with work left, and no output will cause the driver to call again.
            return Some(Wakeup { at: replica.now, reason: WakeupReason::Watch });
        }
        let duties = self.duties();
        let may_flush = duties.flush && !self.apply_queue.is_offloaded();
        let candidates = [
            (WakeupReason::Tick, Some(self.next_tick)),
            (WakeupReason::Tick, leadership.strangers.listens_until()),
            (
                WakeupReason::Failover,
                leadership.failover.next_deadline(replica).filter(|_| !duties.campaign.is_held_back()),
            ),
            (WakeupReason::Repair, self.repair.as_ref().and_then(|repair| repair.next_deadline())),
            (WakeupReason::Deadline, self.requests.next_deadline()),
            (WakeupReason::Deadline, self.rates.next_deadline()),
            (WakeupReason::ReadRetry, self.reads.next_deadline()),
            (WakeupReason::Lease, self.leases.next_deadline(replica).filter(|_| duties.expire)),
            (WakeupReason::Watch, self.watch.next_deadline()),
            (WakeupReason::V2Expiry, self.v2.next_expiry(replica).filter(|_| duties.expire)),
            (WakeupReason::Flush, upkeep.flusher.next_deadline(replica).filter(|_| may_flush)),
            (WakeupReason::Publish, self.publish.next_deadline(replica)),
            (WakeupReason::Compaction, upkeep.compactor.as_ref().map(|compactor| compactor.next_deadline())),
        ];
        candidates
            .into_iter()
            .filter_map(|(reason, at)| at.map(|at| Wakeup { at, reason }))
            .min_by_key(|wakeup| wakeup.at)
    }

    /// Sets the time of an input. A tick that is an election timeout late shows that this member was paused. If it still
    /// leads, no other member could renew a lease meanwhile, so that time does not count against the leases.
    pub(super) fn set_time(&mut self, now: Time) {
        let pause = now.since(self.next_tick.max(self.replica.now));
        if pause >= self.replica.config.election_timeout() {
            self.leases.skip_pause(pause);
            self.replica.state.skip_pause(pause);
        }
        self.replica.now = self.replica.now.max(now);
    }

    pub(super) fn advance_time(&mut self) {
        if self.leadership.strangers.end_listening(self.replica.now) && !self.is_repairing() {
            self.first_election();
        }
        if self.take_tick() {
            self.tick();
        }
        self.drive_failover();
        self.drive_repair();
        // A renewal that times out extends its lease, so requests expire before leases do.
        self.expire_requests();
        self.retry_reads();
        // The binding precedes the attributes, so that a member that serves clients has one.
        self.drive_identity();
        self.publish_attributes();
        self.drive_leases();
        self.expire_v2();
        self.compact_automatically();
    }

    /// Returns whether a tick is due, at most once however late the wakeup is. After a pause of the process, the
    /// virtual machine or the host, the peers' messages are still queued, so the missed time does not show that the
    /// peers are silent. Catching up on ticks would make a leader step down, and followers campaign, as soon as they
    /// resume.
    fn take_tick(&mut self) -> bool {
        let (now, heartbeat) = (self.replica.now, self.replica.config.heartbeat);
        let is_due = self.next_tick <= now;
        if is_due {
            self.next_tick =
                Some(self.next_tick + heartbeat).filter(|next| *next > now).unwrap_or(now + heartbeat);
        }
        is_due
    }

    fn tick(&mut self) {
        self.drive_founding();
        match self.duties().campaign {
            // A vote, or a request for one, leaves only after its sync. On a slow disk, that would use up the timeout.
            _ if self.replica.consensus.leader().is_none() && !self.appends.are_all_durable() => {}
            Campaign::OnTimeout | Campaign::NotVoter => self.replica.consensus.tick(),
            Campaign::Last => self.replica.consensus.tick_patiently(),
            Campaign::Later => {}
            Campaign::Never => self.replica.consensus.tick_without_campaign(),
        }
        // The links come first, so that the messages below take a path that works.
        for peer in self.peers.tick(&self.replica, &mut self.outbox) {
            self.handle_peer_unreachable(peer);
        }
        let mut proposals = self.proposals.resend_overdue(&self.replica.config);
        proposals.extend(self.proposals.take_retries(&self.replica));
        self.resend(&proposals);
        self.retry_forwarded();
        self.drive_leaving();
        self.notify_last_voter();
        self.raise_damage_alarm();
        self.drive_return();
        // Under repair, Raft does not have the real log yet.
        if self.repair.is_none()
            && let Some(event) = self.modes.promise_met(&self.replica)
        {
            self.event(event);
        }
        self.resign_if_stalled();
        self.compare_with_voters();
        self.peers.age_stops(&self.replica);
        self.announce_stop();
        self.send_identity_notices();
        if self.duties().serve.has(Limit::NoData) {
            self.close_watch_streams();
        }
        let has_stopped = self.duties().serve.has(Limit::Stopped);
        // The handover asks who has responded in the last tick, before the silence grows by this tick.
        if let Some(target) =
            self.leadership.handover.tick(&self.replica, &self.peers, &self.leadership.silence, has_stopped)
        {
            self.replica.consensus.transfer_leader(target);
        }
        if self.leadership.silence.tick(&self.replica) {
            self.replica.consensus.step_down();
        }
        self.dismiss_roll_calls();
        self.propose_first_features();
        self.drive_space();
        self.drive_prefixes();
        self.leadership.evidence.tick(&self.replica);
        self.announce_graces(None);
        // The report carries the wish to defragment, so it comes second.
        self.drive_auto_defrag();
        self.report_storage();
    }

    fn compare_with_voters(&mut self) {
        let condition = self.condition();
        self.leadership.comparison.tick(
            &self.replica,
            &self.peers,
            condition,
            self.apply_queue.is_offloaded(),
        );
        let is_disk_waiting = self.leadership.stalls.is_disk_waiting(&self.replica.config);
        if let Some(vitals) =
            self.leadership.comparison.report(&self.replica, self.condition(), is_disk_waiting)
        {
            let peers: Vec<MemberId> = self.peers.ids().filter(|peer| self.peers.runs_cairn(*peer)).collect();
            peers.into_iter().for_each(|peer| self.send(peer, &PeerMessage::Vitals(vitals)));
        }
    }

    /// Shortens the wait for the first leader (`--initial-election-tick-advance`).
    pub(super) fn first_election(&mut self) {
        assert!(!self.is_repairing(), "Raft has its log before an election");
        if self.replica.consensus.is_only_voter() && !self.duties().campaign.is_held_back() {
            self.replica.consensus.campaign();
        } else if self.replica.config.initial_election_tick_advance {
            self.replica.consensus.shorten_first_timeout();
        }
    }

    fn drive_failover(&mut self) {
        if self.leadership.failover.is_in_progress() {
            let is_held_back = self.duties().campaign.is_held_back();
            if self.leadership.failover.take_turn(&self.replica, is_held_back) {
                self.replica.consensus.campaign();
            }
        }
    }

    fn publish_attributes(&mut self) {
        if self.publish.next_deadline(&self.replica).is_some_and(|due| due <= self.replica.now) {
            let duties = self.duties();
            if let Some(op) = self.publish.take_proposal(&self.replica, duties) {
                if matches!(op, Op::Cluster(ClusterChange::Version(_))) {
                    // Clients are served only after the version, so their first values are compressed too.
                    self.first_features.record_founding(&self.replica);
                    self.propose_first_features();
                }
                self.propose_internal(op);
            }
        }
    }

    fn propose_first_features(&mut self) {
        if let Some(op) = self.first_features.take_proposal(&self.replica, &self.peers) {
            self.propose_internal(op);
        }
    }

    fn expire_v2(&mut self) {
        if self.v2.next_expiry(&self.replica).is_some()
            && self.duties().expire
            && let Some(op) = self.v2.take_expiry(&self.replica)
        {
            self.propose_internal(op);
        }
    }

    /// On a leader: starts the lease clocks, and then expires and checkpoints leases.
    pub(super) fn drive_leases(&mut self) {
        // The clocks of a migration's leases start at its end.
        if !self.replica.is_leader() || self.replica.state.is_migrating() {
            return;
        }
        if let Some(start) = self.leases.clock_start(&self.replica) {
            if start.ends_outage && self.leases.graces.start(self.replica.term, start.at) {
                self.announce_graces(None);
            }
            // Wait until all entries of earlier leaders are applied.
            if !self.replica.consensus.has_applied_in_term() {
                return;
            }
            self.leases.clocks_started();
            self.replica.state.promote_leases(start.at, &self.leases.graces.running());
            self.announce_graces(None);
        }
        if self.duties().expire {
            self.expire_leases();
        }
    }

    fn expire_leases(&mut self) {
        // The expired lease is the applied lease with this ID. If the log already has a revocation of it, the
        // log may also have a new grant of the same ID, which this proposal would revoke by mistake. This
        // proposal is appended next, so no entry that is not yet in the log can precede it.
        for id in self.replica.state.expired_leases(self.leases.expiry_time(self.replica.now)) {
            if self.proposals.is_being_revoked(id, self.replica.applied()) {
                continue;
            }
            self.event(NodeEvent::LeaseExpired { id });
            self.propose_internal(Op::LeaseRevoke { id });
        }
        // By default etcd never resets a checkpoint, so its next leader would expire a renewed lease. The due
        // checkpoints are discarded.
        if self.replica.state.is_in_transition() {
            self.replica.state.lease_checkpoints(self.leases.expiry_time(self.replica.now), Index::ZERO);
            return;
        }
        let mut checkpoints = self
            .replica
            .state
            .lease_checkpoints(self.leases.expiry_time(self.replica.now), self.replica.consensus.last() + 1);
        // A checkpoint would shorten the new lease in the same way.
        checkpoints.retain(|(id, _)| !self.proposals.is_being_revoked(*id, self.replica.applied()));
        if !checkpoints.is_empty() {
            self.propose_internal(Op::LeaseCheckpoint(checkpoints));
        }
    }

    /// Tells a candidate about the grace periods. A leader tells all peers.
    pub(super) fn announce_graces(&mut self, candidate: Option<MemberId>) {
        let Some(message) = self.leases.graces.announcement(&self.replica) else { return };
        let peers = self.peers.ids().filter(|peer| self.replica.is_leader() || Some(*peer) == candidate);
        let peers: Vec<MemberId> = peers.filter(|peer| self.is_native(*peer)).collect();
        peers.into_iter().for_each(|peer| self.send(peer, &message));
    }
}
