//! A node's status as plain data.

use std::collections::BTreeMap;

use super::condition::{Condition, Limit, Referral};
use crate::api::{AlarmMember, Member};
use crate::feature::Feature;
use crate::identity::{HistoryId, Identity};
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
    /// The same, if no value were compressed.
    pub db_size_plain: u64,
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
    /// The member's modes, from which [`Condition::duties`] follow.
    pub condition: Condition,
    /// The requests that the member sends to the other members, if any.
    pub referral: Option<Referral>,
    /// Why the member has stopped serving, if it has.
    pub stop_reason: Option<String>,
    /// Whether members of etcd may belong to the cluster.
    pub is_in_transition: bool,
    /// The number of leases that a migration has copied and that must not expire yet.
    pub held_leases: usize,
    /// All limited and held prefixes. Only callers who may read a prefix may learn its name.
    pub prefixes: std::sync::Arc<crate::api::Prefixes>,
    pub cluster_version: Option<String>,
    /// The version of etcd's cluster in a transition.
    pub etcd_version: Option<String>,
    pub alarms: Vec<AlarmMember>,
    /// The features that the cluster uses.
    pub features: Vec<Feature>,
    /// The auth revision.
    pub auth_revision: u64,
    pub members: Vec<Member>,
    /// Whether any peer outside `members` belongs to another history, because this member is the only voter.
    pub knows_all_members: bool,
    pub identity: Identity,
    /// The names of this history that forced starts have replaced.
    pub ancestors: Vec<HistoryId>,
    /// Whether the member has lost data, and awaits its return.
    pub is_absent: bool,
    /// The other cluster that a member's flags would found after a wipe.
    pub clusters_of_flags: Vec<(MemberId, ClusterId)>,
    /// Whether a client has stored a key, a user or a role.
    pub has_data: bool,
    /// The peers that have this cluster's ID, but belong to another history.
    pub foreign_peers: Vec<MemberId>,
    pub removed_members: Vec<MemberId>,
    /// Each peer that this member reaches only through another member, with that member.
    pub relays: BTreeMap<MemberId, MemberId>,
    /// The number of Raft append messages since startup.
    pub appends_sent: u64,
    pub appends_received: u64,
}

impl Status {
    /// Returns whether the member has a state that has passed through no transition, and so cannot be shared with a member
    /// that is in one. A member without any data has no such state.
    pub fn has_native_state(&self) -> bool {
        let uses = |feature| self.features.contains(&feature);
        let has_data = self.revision > 1 || uses(Feature::V2) || self.cluster_version.is_some();
        has_data && !uses(Feature::Transition) && !uses(Feature::Converted)
    }

    /// Returns whether the member's condition puts this limit on requests.
    pub fn is_limited(&self, limit: Limit) -> bool {
        self.condition.duties().serve.has(limit)
    }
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

/// The number of kinds of unfinished work in a [`Summary`].
pub const WORK_KINDS: usize = 20;

/// A node's position in Raft, and the kinds of work that it has started but not finished. The simulator's search
/// learns from it which situations are rare.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub struct Summary {
    pub progress: Progress,
    pub has_leader: bool,
    pub last: Index,
    pub last_term: Term,
    /// The numbers of voters and learners in the applied membership.
    pub voters: usize,
    pub learners: usize,
    /// One flag for each queue or multi-step operation of the node. The order has no meaning.
    pub unfinished: [bool; WORK_KINDS],
}
