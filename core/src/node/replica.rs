//! The facts that every component reads: the configuration, the time, Raft and the replicated state.
//!
//! Invariant: components get only a shared reference, so only the wiring changes Raft and the state.

use std::sync::Arc;

use super::consensus::Consensus;
use super::{Config, NodeEvent, Role};
use crate::api::{AlarmKind, AlarmMember, Header};
use crate::backend::overlay::ROW_BYTES;
use crate::caller::Caller;
use crate::command::{Command, CommandId, Op};
use crate::state::Replicated;
use crate::time::Time;
use crate::types::{Index, MemberId, Term};
use crate::wal::LogStart;

/// The term of a new cluster's initial state. The first election is for the next term.
pub const BOOTSTRAP_TERM: Term = Term(1);

/// This member's copy of the log and of the state.
pub(crate) struct Replica {
    /// The `Arc` makes the configuration immutable.
    pub(crate) config: Arc<Config>,
    pub(crate) now: Time,
    pub(crate) consensus: Consensus,
    /// The state that all members agree on. All other data of a node is local to this member.
    pub(crate) state: Replicated,
    /// Raft's role, leader and term as last observed. They lag behind `consensus` until the next poll.
    pub(crate) role: Role,
    pub(crate) leader: MemberId,
    pub(crate) term: Term,
    /// The last leader other than this member, and the time at which it was lost.
    lost_leader: Option<(MemberId, Time)>,
}

/// A change of Raft's role, term or leader.
#[derive(Debug)]
pub(crate) struct RoleChange {
    pub(crate) led_before: bool,
    pub(crate) term_before: Term,
    pub(crate) events: Vec<NodeEvent>,
}

impl Replica {
    pub(crate) fn new(config: Config, now: Time, consensus: Consensus, state: Replicated) -> Self {
        let (role, leader, term) = (Role::Follower, MemberId::NONE, consensus.term());
        Self { config: Arc::new(config), now, consensus, state, role, leader, term, lost_leader: None }
    }

    /// Returns this member's ID.
    pub(crate) fn id(&self) -> MemberId {
        self.config.member_id
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns whether another member is known to lead.
    pub(crate) fn follows(&self) -> bool {
        !self.leader.is_none() && self.leader != self.id()
    }

    pub(crate) fn applied(&self) -> Index {
        self.state.applied().index
    }

    /// Returns the indexes of the entries that are in the log but not applied.
    pub(crate) fn unapplied(&self) -> impl Iterator<Item = Index> {
        self.applied().next().through(self.consensus.last())
    }

    pub(crate) fn last_position(&self) -> LogStart {
        LogStart { index: self.consensus.last(), term: self.consensus.last_term() }
    }

    pub(crate) fn voters(&self) -> Vec<MemberId> {
        self.state.cluster().voters().map(|member| member.id).collect()
    }

    /// Returns whether another member leads and has committed everything that this member has applied. A leader may
    /// not know yet that the entries of earlier terms are committed.
    pub(crate) fn leader_knows_applied(&self) -> bool {
        ![MemberId::NONE, self.config.member_id].contains(&self.consensus.leader())
            && self.state.applied().term == self.consensus.term()
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.state.cluster().member(self.id()).is_some_and(|member| !member.is_learner)
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.state.cluster().member(self.config.member_id).is_some_and(|member| member.is_learner)
    }

    /// Returns the role, with a learner told apart from a follower.
    pub(crate) fn public_role(&self) -> Role {
        match self.role {
            Role::Follower if self.is_learner() => Role::Learner,
            role => role,
        }
    }

    /// Returns the leader as clients see it. A lost leader is still reported for one election timeout, as by
    /// etcd's members, which do not notice the loss sooner. The next leader is usually elected within
    /// milliseconds, and a client that requires a leader would otherwise abandon its watch.
    pub(crate) fn leader_for_clients(&self) -> MemberId {
        let lost = self.lost_leader.filter(|(_, at)| self.now.since(*at) < self.config.election_timeout());
        if self.leader.is_none() { lost.map_or(MemberId::NONE, |(leader, _)| leader) } else { self.leader }
    }

    pub(crate) fn is_no_space_active(&self) -> bool {
        self.state.alarms().any(|active| active.alarm == AlarmKind::NoSpace)
    }

    /// Returns whether the unflushed changes are below the limit.
    pub(crate) fn may_apply(&self) -> bool {
        let pending = self.state.store().pending();
        pending.bytes + pending.entries * ROW_BYTES < self.config.unflushed_bytes_max
    }

    pub(crate) fn has_alarm(&self, member_id: MemberId, alarm: AlarmKind) -> bool {
        self.state.alarms().any(|active| active == AlarmMember { member_id, alarm })
    }

    pub(crate) fn command_id(&self, seq: u64) -> CommandId {
        CommandId { origin: self.config.member_id, boot: self.config.boot, seq }
    }

    pub(crate) fn command(&self, seq: u64, caller: Caller, op: Op) -> Command {
        let id = self.command_id(seq);
        // Without authentication the caller does not matter, and omitting it keeps the entry readable by
        // older releases.
        let caller = if self.state.auth().is_enabled() { caller } else { id.caller() };
        Command { id, caller, op }
    }

    /// Returns whether this run of this member created the ID.
    pub(crate) fn is_own(&self, id: CommandId) -> bool {
        id == self.command_id(id.seq)
    }

    pub(crate) fn header(&self) -> Header {
        Header {
            cluster_id: self.config.cluster_id,
            member_id: self.config.member_id,
            revision: self.state.store().revision(),
            raft_term: self.term,
        }
    }

    /// Compares Raft's role, term and leader with the last observed values, and returns any change.
    pub(crate) fn observe(&mut self) -> Option<RoleChange> {
        let (role, term, leader) = (self.consensus.role(), self.consensus.term(), self.consensus.leader());
        if (role, term, leader) == (self.role, self.term, self.leader) {
            return None;
        }
        let mut events = Vec::new();
        if (role, term) != (self.role, self.term) {
            match role {
                Role::Follower => events.push(NodeEvent::BecameFollower { term }),
                Role::Candidate => events.push(NodeEvent::BecameCandidate { term }),
                Role::Leader => events.push(NodeEvent::BecameLeader { term }),
                Role::PreCandidate | Role::Learner => {}
            }
        }
        if leader != self.leader {
            self.lost_leader = self.follows().then_some((self.leader, self.now));
            if !self.leader.is_none() {
                events.push(NodeEvent::LeaderLost { leader: self.leader, term });
            }
            if !leader.is_none() {
                events.push(NodeEvent::LeaderElected { leader, term });
            }
        }
        let change = RoleChange { led_before: self.is_leader(), term_before: self.term, events };
        (self.role, self.term, self.leader) = (role, term, leader);
        Some(change)
    }
}
