//! A node's status as plain data.

use std::collections::BTreeMap;

use super::{AppliedOps, Node, Stall};
use crate::api::{AlarmMember, Member, StatusResponse};
use crate::error::Error;
use crate::feature::Feature;
use crate::lease::LeaseCounts;
use crate::mvcc::StoreCounts;
use crate::time::Time;
use crate::types::{ClusterId, Index, MemberId, Term};
use crate::v2;

/// Raft's roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Role {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
    Learner,
}

/// The time and reason of a node's next wakeup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wakeup {
    /// The time, which may already have passed.
    pub at: Time,
    /// The timer that is due.
    pub reason: WakeupReason,
}

/// The node's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum WakeupReason {
    Tick,
    Failover,
    Repair,
    Deadline,
    ReadRetry,
    Lease,
    Watch,
    Flush,
    Publish,
    Compaction,
    V2Expiry,
}

/// A snapshot of a node's state, for metrics, tools and checkers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Status {
    pub cluster_id: ClusterId,
    pub member_id: MemberId,
    pub role: Role,
    pub leader: MemberId,
    pub term: Term,
    pub first: Index,
    pub last: Index,
    pub committed: Index,
    pub applied: Index,
    pub flushed: Index,
    pub revision: i64,
    pub compact_revision: i64,
    pub requests: usize,
    pub db_size: u64,
    pub db_size_in_use: u64,
    /// -1 for no limit.
    pub quota_bytes: i64,
    pub watch_streams: usize,
    pub watchers: usize,
    pub slow_watchers: usize,
    pub pending_events: usize,
    pub sent_events: u64,
    pub leases: usize,
    pub lease_counts: LeaseCounts,
    pub store_counts: StoreCounts,
    /// The v2 store's operation counters.
    pub v2_changes: v2::Stats,
    pub published: bool,
    pub removed: bool,
    /// Why the storage keeps this member from serving, if it does.
    pub stall: Option<Stall>,
    /// Whether this member refuses clients until its database is repaired.
    pub is_recovering: bool,
    /// Whether the cluster is being filled by a migration.
    pub is_migrating: bool,
    /// Whether members of etcd may belong to the cluster.
    pub is_in_transition: bool,
    /// Whether this member refuses clients, as a learner in a transition or because it differs from etcd.
    pub is_shadow: bool,
    /// The number of leases that a migration has copied and that must not expire yet.
    pub held_leases: usize,
    pub cluster_version: Option<String>,
    pub alarms: Vec<AlarmMember>,
    /// The features that the cluster uses.
    pub features: Vec<Feature>,
    /// The auth revision.
    pub auth_revision: u64,
    pub members: Vec<Member>,
    /// Whether any peer outside `members` belongs to another history, because this member is the only voter.
    pub knows_all_members: bool,
    pub removed_members: Vec<MemberId>,
    /// Each peer that this member reaches only through another member, with that member.
    pub relays: BTreeMap<MemberId, MemberId>,
    /// The number of Raft append messages since startup.
    pub appends_sent: u64,
    pub appends_received: u64,
}

/// The part of a node's status that is cheap to compute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Progress {
    pub role: Role,
    pub term: Term,
    pub committed: Index,
    pub applied: Index,
    /// Whether the cluster has a single voter.
    pub alone: bool,
    /// Whether this member is transferring its leadership.
    pub resigning: bool,
}

impl Node {
    /// Returns the role and the log positions.
    pub fn progress(&self) -> Progress {
        Progress {
            role: self.public_role(),
            term: self.term,
            committed: self.consensus.committed(),
            applied: self.state.applied().index,
            alone: self.consensus.has_one_voter(),
            resigning: self.consensus.is_resigning(),
        }
    }

    /// Returns the full status.
    pub fn status(&self) -> Status {
        let watch = self.watch.stats();
        Status {
            cluster_id: self.config.cluster_id,
            member_id: self.config.member_id,
            role: self.public_role(),
            leader: self.leader_for_clients(),
            term: self.term,
            first: self.consensus.log().first(),
            last: self.consensus.last(),
            committed: self.consensus.committed(),
            applied: self.state.applied().index,
            flushed: self.flush.flushed(),
            revision: self.state.store().revision(),
            compact_revision: self.state.store().compact_revision(),
            requests: self.requests.len(),
            db_size: self.size.total,
            db_size_in_use: self.size.in_use,
            quota_bytes: self.quota(),
            watch_streams: watch.streams,
            watchers: watch.watchers,
            slow_watchers: watch.slow_watchers,
            pending_events: watch.pending_events,
            sent_events: watch.sent_events,
            leases: self.state.lessor().count(),
            lease_counts: self.state.lessor().counts(),
            store_counts: self.state.store().counts(),
            v2_changes: self.state.v2().stats(),
            published: self.publish.done,
            is_recovering: self.is_recovering(),
            is_migrating: self.state.is_migrating(),
            is_in_transition: self.state.is_in_transition(),
            is_shadow: self.is_shadow(),
            held_leases: self.state.held_leases(),
            removed: self.removed,
            stall: self.stall(),
            cluster_version: self.state.cluster_version().map(str::to_owned),
            alarms: self.state.alarms().chain(self.unreplicated_alarm()).collect(),
            auth_revision: self.state.auth().revision(),
            features: self.state.features().collect(),
            members: self.state.members(),
            knows_all_members: self.knows_all_members(),
            removed_members: self.state.cluster().removed().collect(),
            relays: self.links.relays(),
            appends_sent: self.appends.0,
            appends_received: self.appends.1,
        }
    }

    /// Returns the quota as etcd reports it, with -1 for no limit.
    fn quota(&self) -> i64 {
        self.config.quota_bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX))
    }

    /// Returns the leader as clients see it. A lost leader is still reported for one election timeout, as by
    /// etcd's members, which do not notice the loss sooner. The next leader is usually elected within
    /// milliseconds, and a client that requires a leader would otherwise abandon its watch.
    fn leader_for_clients(&self) -> MemberId {
        let lost = self.lost_leader.filter(|(_, at)| self.now.since(*at) < self.config.election_timeout());
        if self.leader.is_none() { lost.map_or(MemberId::NONE, |(leader, _)| leader) } else { self.leader }
    }

    /// Returns the number of commands applied since startup.
    pub fn applied_ops(&self) -> &AppliedOps {
        &self.applied_ops
    }

    fn public_role(&self) -> Role {
        match self.role {
            Role::Follower if self.is_learner() => Role::Learner,
            role => role,
        }
    }

    pub(super) fn is_learner(&self) -> bool {
        self.state.cluster().member(self.config.member_id).is_some_and(|member| member.is_learner)
    }

    pub(super) fn status_response(&self) -> StatusResponse {
        let mut errors = Vec::new();
        let leader = self.leader_for_clients();
        if leader.is_none() {
            errors.push(Error::NoLeader.to_string());
        }
        errors.extend(
            self.state
                .alarms()
                .map(|alarm| format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm.name())),
        );
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        StatusResponse {
            db_size: signed(self.size.total),
            db_size_in_use: signed(self.size.in_use),
            db_size_quota: self.quota(),
            leader,
            raft_index: self.consensus.committed(),
            raft_term: self.term,
            raft_applied_index: self.state.applied().index,
            errors,
            is_learner: self.is_learner(),
            downgrade: self.state.downgrade().map(str::to_owned),
        }
    }
}
