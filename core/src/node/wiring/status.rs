//! What a node tells about itself: its condition, its status, and the invariants that hold after every drain.

use crate::api::{AlarmKind, AlarmMember, StatusResponse};
use crate::error::Error;
use crate::feature::Feature;
use crate::node::condition::{Condition, Database, Duties, Limit, Log, Referral, Step};
use crate::node::{AppliedOps, CostliestCommand, Node, Progress, Status, Summary};
use crate::state::Voters;
use crate::types::MemberId;

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl Node {
    /// Returns the member's modes.
    pub fn condition(&self) -> Condition {
        Condition {
            database: self.modes.database_of(&self.replica),
            log: self.log_mode(),
            disk: self.upkeep.space.disk(&self.replica),
            pace: self.leadership.stalls.pace(&self.replica.config),
            contact: self.leadership.comparison.contact(&self.replica),
            standing: self.modes.standing(&self.replica),
            changeover: self.modes.changeover(&self.replica),
            step: self.current_step(),
        }
    }

    /// Returns what the member may do.
    pub fn duties(&self) -> Duties {
        self.condition().duties()
    }

    /// Returns which requests the driver must send to the other members.
    pub fn referral(&self) -> Option<Referral> {
        self.leadership.comparison.referral(&self.replica, &self.peers, self.condition())
    }

    /// Records a number that stays the same only while a read of the database, on any thread, remains unfinished.
    /// `fetches` is such a number for the reads of this node's read tasks and foreground jobs.
    pub fn set_read_generations(&mut self, reads: u64, fetches: u64) {
        self.leadership.stalls.record_reads(reads, fetches);
    }

    /// Records that the driver has referred requests while this node was blocked.
    pub fn record_blocked_loop(&mut self) {
        self.leadership.comparison.record_setback(&self.replica);
    }

    pub(super) fn log_mode(&self) -> Log {
        if self.repair.is_some() {
            Log::UnderRepair
        } else if self.returns.is_absent() {
            Log::Lost
        } else {
            self.modes.log(&self.replica)
        }
    }

    fn current_step(&self) -> Step {
        let replica = &self.replica;
        let is_behind = || !replica.is_leader() && replica.applied() < replica.consensus.committed();
        if let Some(step) = self.snapshots.step() {
            step
        } else if self.leadership.strangers.listens_until().is_some() {
            Step::Listening
        } else if self.would_found() && !self.founding.is_agreed(replica) {
            Step::Founding
        } else if replica.consensus.waits_for_disk() {
            Step::Syncing
        } else if self.modes.database() == Database::CatchingUp && is_behind() {
            Step::Replaying
        } else {
            Step::None
        }
    }

    /// Returns whether this member serves from a damaged database. A failed read then fails only its request.
    pub fn is_read_only(&self) -> bool {
        self.duties().serve.has(Limit::ReadOnly)
    }

    /// Returns whether this member takes no part in Raft yet, because it needs a repair or awaits its return.
    pub fn is_repairing(&self) -> bool {
        self.repair.is_some() || self.returns.is_absent()
    }

    /// Returns the revisions below which the node has emitted all events of its watch streams, if they are known.
    pub fn watch_positions(&self) -> Option<crate::watch::Positions> {
        self.watch.positions().filter(|_| !self.outbox.has_failed())
    }

    /// Returns whether events may be waiting for [`Input::WatchCredit`](crate::node::Input::WatchCredit). If not, the
    /// driver may keep that input until it has another.
    pub fn awaits_watch_credit(&self) -> bool {
        self.watch.awaits_credit()
    }

    /// Returns whether the cluster uses a feature.
    pub fn feature_enabled(&self, feature: Feature) -> bool {
        self.replica.state.uses(feature)
    }

    pub(super) fn is_native(&self, peer: MemberId) -> bool {
        self.peers.is_native(&self.replica, peer)
    }

    /// Returns whether an automatic defragmentation is in progress on this member.
    pub fn is_auto_defragmenting(&self) -> bool {
        self.upkeep.auto_defrag.is_running()
    }

    /// Returns the number of commands applied since startup.
    pub fn applied_ops(&self) -> &AppliedOps {
        self.apply_queue.counts()
    }

    /// Returns the costliest of the commands that were applied since the last call.
    pub fn take_costliest_command(&mut self) -> Option<CostliestCommand> {
        self.apply_queue.take_costliest()
    }

    /// Returns the role and the log positions.
    pub fn progress(&self) -> Progress {
        Progress {
            role: self.replica.public_role(),
            term: self.replica.term,
            committed: self.replica.consensus.committed(),
            applied: self.replica.applied(),
            alone: self.replica.consensus.has_one_voter(),
            resigning: self.replica.consensus.is_resigning(),
        }
    }

    /// Returns the full status.
    pub fn status(&self) -> Status {
        let size = self.upkeep.space.reported_size(&self.replica);
        let watch = self.watch.stats();
        Status {
            cluster_id: self.replica.config.cluster_id,
            member_id: self.replica.id(),
            role: self.replica.public_role(),
            leader: self.replica.leader_for_clients(),
            term: self.replica.term,
            first: self.replica.consensus.log().first(),
            last: self.replica.consensus.last(),
            committed: self.replica.consensus.committed(),
            applied: self.replica.applied(),
            flushed: self.upkeep.flusher.flushed(),
            revision: self.replica.state.store().revision(),
            compact_revision: self.replica.state.store().compact_revision(),
            requests: self.requests.len(),
            db_size: size.total,
            db_size_in_use: size.in_use,
            db_size_plain: size.plain(),
            quota_bytes: self.quota(),
            watch_streams: watch.streams,
            watchers: watch.watchers,
            slow_watchers: watch.slow_watchers,
            pending_events: watch.pending_events,
            sent_events: watch.sent_events,
            leases: self.replica.state.lessor().count(),
            lease_counts: self.replica.state.lessor().counts(),
            store_counts: self.replica.state.store().counts(),
            v2_changes: self.replica.state.v2().stats(),
            published: self.publish.is_done(),
            condition: self.condition(),
            referral: self.referral(),
            stop_reason: self.modes.stop_reason().map(str::to_owned),
            is_in_transition: self.replica.state.is_in_transition(),
            prefixes: std::sync::Arc::new(self.replica.state.prefixes(&crate::caller::Caller::Internal)),
            held_leases: self.replica.state.held_leases(),
            etcd_version: self.replica.state.etcd_version().map(str::to_owned),
            cluster_version: self.replica.state.cluster_version().map(str::to_owned),
            alarms: self.replica.state.alarms().chain(self.unreplicated_alarm()).collect(),
            auth_revision: self.replica.state.auth().revision(),
            features: self.replica.state.features().collect(),
            members: self.replica.state.members(),
            knows_all_members: self.knows_all_members(),
            identity: self.peers.identities.own(&self.replica),
            ancestors: self.replica.state.annals().ancestors.clone(),
            is_absent: self.returns.is_absent(),
            clusters_of_flags: self.replica.state.annals().flags.clone().into_iter().collect(),
            has_data: self.replica.state.has_data(),
            foreign_peers: self.peers.identities.foreign().collect(),
            removed_members: self.replica.state.cluster().removed().collect(),
            relays: self.peers.relays(),
            appends_sent: self.peers.appends_sent,
            appends_received: self.peers.appends_received,
        }
    }

    /// Returns the quota as etcd reports it, with -1 for no limit.
    fn quota(&self) -> i64 {
        self.replica.config.quota_bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX))
    }

    pub(super) fn status_response(&self) -> StatusResponse {
        let mut errors = Vec::new();
        let leader = self.replica.leader_for_clients();
        if leader.is_none() {
            errors.push(Error::NoLeader.to_string());
        }
        errors.extend(self.modes.stop_reason().map(|reason| Error::Diverged(reason.to_owned()).to_string()));
        errors.extend(
            self.replica
                .state
                .alarms()
                .map(|alarm| format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm.name())),
        );
        let foreign = self.peers.identities.foreign();
        errors.extend(foreign.map(crate::identity::describe_foreign));
        let referral = self.referral().filter(|referral| referral.is_own_fault());
        errors.extend(referral.map(|referral| referral.error().to_string()));
        let size = self.upkeep.space.reported_size(&self.replica);
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        StatusResponse {
            db_size: signed(size.total),
            db_size_in_use: signed(size.in_use),
            db_size_quota: self.quota(),
            leader,
            raft_index: self.replica.consensus.committed(),
            raft_term: self.replica.term,
            raft_applied_index: self.replica.applied(),
            errors,
            is_learner: self.replica.is_learner(),
            downgrade: self.replica.state.downgrade().map(str::to_owned),
            db_size_plain: self.feature_enabled(Feature::Compression).then(|| size.plain()),
        }
    }

    /// Returns the alarm of a member that has neither a state nor a peer, and so cannot commit an alarm.
    pub(super) fn unreplicated_alarm(&self) -> Option<AlarmMember> {
        (self.peers.is_alone() && self.modes.database() == Database::Lost)
            .then_some(AlarmMember { member_id: self.replica.id(), alarm: AlarmKind::Corrupt })
    }

    /// Returns the summary, without allocating.
    pub fn summary(&self) -> Summary {
        let [waiting_proposals, unknown_proposals, queued_changes] = self.proposals.unfinished();
        Summary {
            progress: self.progress(),
            has_leader: !self.replica.leader.is_none(),
            last: self.replica.consensus.last(),
            last_term: self.replica.consensus.last_term(),
            voters: self.replica.state.cluster().voters().count(),
            learners: self.replica.state.cluster().learners().count(),
            unfinished: [
                !self.appends.are_all_durable(),
                !self.appends.is_change_durable(),
                self.appends.is_state_ahead(),
                self.replica.consensus.is_resigning(),
                self.leadership.failover.is_in_progress(),
                self.modes.is_removed(),
                self.snapshots.is_installing(),
                self.snapshots.step().is_some(),
                self.apply_queue.is_offloaded(),
                self.is_repairing(),
                self.duties().serve.has(Limit::Repair),
                waiting_proposals,
                unknown_proposals,
                queued_changes,
                self.requests.forwards.is_serving(),
                self.reads.next_deadline().is_some(),
                self.leases.has_renewals(),
                self.upkeep.flusher.is_defragmenting(),
                self.upkeep.space.has_full_disk(&self.replica, self.replica.id()),
                self.peers.ids().any(|peer| self.peers.relay_to(peer).is_some()),
            ],
        }
    }

    /// Checks the condition, the order of the log and store positions, and that Raft and the state have the same members.
    /// This is cheap enough to run in production.
    ///
    /// # Panics
    /// An invariant is violated.
    pub fn invariants(&self) {
        if self.outbox.has_failed() {
            return;
        }
        let condition = self.condition();
        assert!(condition.is_legal(), "{condition:?} is not a legal condition");
        let (committed, last) = (self.replica.consensus.committed(), self.replica.consensus.last());
        let (applied, store) = (self.replica.applied(), self.replica.state.store());
        assert!(
            self.upkeep.flusher.flushed() <= applied,
            "flushed {} is beyond applied {}",
            self.upkeep.flusher.flushed(),
            applied
        );
        let released = self.upkeep.flusher.released();
        assert!(
            released <= self.upkeep.flusher.flushed(),
            "released {released} is beyond flushed {}",
            self.upkeep.flusher.flushed()
        );
        // Raft takes a snapshot's position and voters before the state does.
        if !self.snapshots.is_installing() && !self.replica.consensus.has_snapshot() {
            assert!(applied <= committed, "applied {} is beyond committed {}", applied, committed);
            let (voters, cluster) = (self.replica.state.voters(), self.replica.state.cluster());
            assert!(
                self.replica.consensus.has_voters(voters) && voters.describe(cluster),
                "Raft has {:?}, but the state has {:?}",
                self.replica.consensus.log().voters(),
                Voters::of(cluster)
            );
        }
        if self.snapshots.step().is_none() && !self.replica.consensus.has_snapshot() {
            let persisted = self.replica.consensus.last_persisted();
            assert!(
                applied <= persisted || !self.appends.are_all_durable() || self.replica.consensus.has_ready(),
                "applied {applied} is beyond persisted {persisted}, and no append is pending"
            );
        }
        assert!(committed <= last, "committed {} is beyond the last entry {}", committed, last);

        assert!(
            store.compact_revision() <= store.revision(),
            "compacted {} is beyond revision {}",
            store.compact_revision(),
            store.revision()
        );
    }
}
