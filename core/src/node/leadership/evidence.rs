//! Which members can vote and persist. Membership changes and leadership transfers depend on the answer.
//!
//! Only the leader has evidence: a member's responses show that it takes part in Raft, and its acknowledgements show that
//! its log is durable. Every release sends both, and so does etcd. The leader therefore checks each membership change just
//! before it appends the change, whichever member received the request.
//!
//! Invariant: a member counts as healthy only on evidence from the leader's own term and its last election timeout.

use std::collections::{BTreeMap, VecDeque};

use crate::node::raft_types::RaftMessage;
use crate::node::replica::Replica;
use crate::types::{Index, MemberId, Term};

/// A peer counts as under repair for this many election timeouts after its last request. It asks its peers in turn.
const REPAIR_TIMEOUTS: usize = 3;

/// Ages are in ticks, so a pause of this process does not count against its peers.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    /// The term and the age of each peer's last response to this leader.
    responses: BTreeMap<MemberId, (Term, usize)>,
    /// This leader's term and commit index at each tick of the last election timeout, oldest first.
    commits: VecDeque<(Term, Index)>,
    /// The age of each peer's last request for a repair.
    repairs: BTreeMap<MemberId, usize>,
}

impl Evidence {
    pub(crate) fn record_message(&mut self, message: &RaftMessage) {
        if message.is_heartbeat_response() || message.is_append_response() {
            let known = self.responses.entry(message.from).or_default();
            if message.term >= known.0 {
                *known = (message.term, 0);
            }
        }
    }

    pub(crate) fn record_repair_request(&mut self, from: MemberId) {
        self.responses.remove(&from);
        self.repairs.insert(from, 0);
    }

    /// Returns whether a peer has recently asked for a repair. Followers know this too.
    pub(crate) fn is_under_repair(&self, peer: MemberId) -> bool {
        self.repairs.contains_key(&peer)
    }

    /// Runs once per tick.
    pub(crate) fn tick(&mut self, replica: &Replica) {
        let (ticks, term, is_leader) = (replica.config.election_ticks, replica.term, replica.is_leader());
        let is_recent = |age: &mut usize, age_max| {
            *age += 1;
            *age <= age_max
        };
        let Self { responses, commits, repairs } = self;
        responses.retain(|_, (_, age)| is_recent(age, ticks));
        repairs.retain(|_, age| is_recent(age, REPAIR_TIMEOUTS * ticks));
        commits.push_back((term, replica.consensus.committed()));
        commits.retain(|(recorded_in, _)| is_leader && *recorded_in == term);
        if commits.len() > ticks + 1 {
            commits.pop_front();
        }
    }

    /// Returns whether this leader is so new that the responses of healthy members may still be on their way.
    pub(crate) fn is_awaited(&self, replica: &Replica) -> bool {
        let commits = &self.commits;
        commits.len() <= replica.config.election_ticks || commits[0].0 != replica.term
    }

    /// Returns whether a peer has responded in this leader's term and last election timeout.
    pub(super) fn responds(&self, replica: &Replica, peer: MemberId) -> bool {
        self.responses.get(&peer).is_some_and(|(term, _)| *term == replica.term)
    }

    /// Returns whether a peer has the entries that were committed an election timeout ago.
    pub(super) fn keeps_up(&self, replica: &Replica, peer: MemberId) -> bool {
        // Each term starts with no entry matched.
        let due = self.commits.front().map_or(Index::ZERO, |(_, committed)| *committed).max(Index(1));
        replica.consensus.matched(peer) >= due
    }
}
