//! Which members can vote and persist. Membership changes and leadership transfers depend on the answer.
//!
//! Only the leader has evidence: a member's responses show that it takes part in Raft, and its acknowledgements show that
//! its log is durable. Every release sends both, and so does etcd. The leader therefore checks each membership change just
//! before it appends the change, whichever member received the request.
//!
//! Invariant: a member counts as healthy only on evidence from the leader's own term and its last election timeout.

use std::collections::{BTreeMap, VecDeque};

use super::Node;
use super::raft_types::RaftMessage;
use crate::command::MemberChange;
use crate::error::Error;
use crate::types::{Index, MemberId, Term};

/// A peer counts as under repair for this many election timeouts after its last request. It asks its peers in turn.
const REPAIR_TIMEOUTS: usize = 3;

/// What the leader knows about a member, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    /// The member does not respond to the leader. It may be down, cut off, or under repair.
    Silent,
    /// The member responds, but its log is behind or its storage is stalled.
    Lagging,
    /// The member keeps up, but its disk is full.
    Full,
    Healthy,
}

/// Ages are in ticks, so a pause of this process does not count against its peers.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// The term and the age of each peer's last response to this leader.
    responses: BTreeMap<MemberId, (Term, usize)>,
    /// This leader's term and commit index at each tick of the last election timeout, oldest first.
    commits: VecDeque<(Term, Index)>,
    /// The age of each peer's last request for a repair.
    repairs: BTreeMap<MemberId, usize>,
}

impl Evidence {
    pub(super) fn record_message(&mut self, message: &RaftMessage) {
        if message.is_heartbeat_response() || message.is_append_response() {
            let known = self.responses.entry(message.from).or_default();
            if message.term >= known.0 {
                *known = (message.term, 0);
            }
        }
    }

    pub(super) fn record_repair_request(&mut self, from: MemberId) {
        self.responses.remove(&from);
        self.repairs.insert(from, 0);
    }

    /// Returns whether a peer has recently asked for a repair. Followers know this too.
    pub(super) fn is_under_repair(&self, peer: MemberId) -> bool {
        self.repairs.contains_key(&peer)
    }
}

impl Node {
    /// Runs once per tick.
    pub(super) fn age_evidence(&mut self) {
        let (ticks, term, is_leader) = (self.config.election_ticks, self.term, self.is_leader());
        let is_recent = |age: &mut usize, age_max| {
            *age += 1;
            *age <= age_max
        };
        let Evidence { responses, commits, repairs } = &mut self.evidence;
        responses.retain(|_, (_, age)| is_recent(age, ticks));
        repairs.retain(|_, age| is_recent(age, REPAIR_TIMEOUTS * ticks));
        commits.push_back((term, self.consensus.committed()));
        commits.retain(|(recorded_in, _)| is_leader && *recorded_in == term);
        if commits.len() > ticks + 1 {
            commits.pop_front();
        }
    }

    /// Returns whether this leader is so new that the responses of healthy members may still be on their way.
    pub(super) fn awaits_evidence(&self) -> bool {
        let commits = &self.evidence.commits;
        commits.len() <= self.config.election_ticks || commits[0].0 != self.term
    }

    /// On a leader: returns a member's health.
    pub(super) fn health_of(&self, member: MemberId) -> Health {
        let keeps_up = if member == self.config.member_id {
            !self.is_lagging()
        } else {
            let responds = self.evidence.responses.get(&member).is_some_and(|(term, _)| *term == self.term);
            if !responds || !self.connected_to(member) {
                return Health::Silent;
            }
            // Each term starts with no entry matched.
            let due =
                self.evidence.commits.front().map_or(Index::ZERO, |(_, committed)| *committed).max(Index(1));
            self.consensus.matched(member) >= due && !self.reports_lag(member)
        };
        match (keeps_up, self.has_full_disk(member)) {
            (false, _) => Health::Lagging,
            (true, true) => Health::Full,
            (true, false) => Health::Healthy,
        }
    }

    /// On a leader: checks that the voters after a change have a quorum that works.
    pub(super) fn check_evidence(&self, change: &MemberChange) -> Result<(), Error> {
        let voters = self.voters();
        let is_safe = match change {
            MemberChange::Promote(id) if self.health_of(*id) != Health::Healthy => {
                return Err(Error::LearnerNotReady);
            }
            MemberChange::Add(new) if voters.len() > 1 => {
                // A learner is how members with larger disks replace full ones.
                let needed = if new.is_learner { Health::Full } else { Health::Healthy };
                let healthy = voters.iter().filter(|id| self.health_of(**id) >= needed);
                healthy.count() > voters.len().div_ceil(2)
            }
            MemberChange::Remove(removed) if voters.contains(removed) => {
                // An unhealthy member may leave others of its kind behind, or none of them could be replaced.
                let needed = self.health_of(*removed).max(Health::Lagging);
                let staying = voters.iter().filter(|id| *id != removed && self.health_of(**id) >= needed);
                staying.count() > (voters.len() - 1) / 2
            }
            _ => true,
        };
        if is_safe || !self.config.strict_reconfig { Ok(()) } else { Err(Error::Unhealthy) }
    }
}
