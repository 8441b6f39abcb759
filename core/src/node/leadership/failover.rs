//! Fast failover: when the leader's process exits, followers start an election without waiting for the
//! election timeout.
//!
//! The transport reports that all connections to the leader broke and that new connections are refused. The
//! follower then gives up the leader's lease, so that it grants pre-votes, and starts its own pre-vote when
//! its turn comes. The order of turns depends only on the term and the members, and differs in each term.
//! Turns are half a heartbeat apart, which exceeds the message delay, so two followers do not campaign
//! together and split the vote. If a vote is split anyway, because one follower could not reach the other
//! during its turn, they take turns again in the new term.
//!
//! A leader can also lose its term without a successor, to a follower that returns in a later term. That leader starts a
//! pre-vote at once, which tells its followers to give up its lease.
//!
//! Invariant: a false report does not disturb a live leader. A pre-vote (Raft thesis 9.6) changes no term,
//! and members that have heard from the leader within the election timeout reject it. The leader's next
//! heartbeat makes this member a follower again.

use crate::node::replica::Replica;
use crate::node::{RaftMessage, Role};
use crate::rng::Rng;
use crate::time::Time;
use crate::types::{MemberId, Term};

/// The number of campaigns before the member falls back to the election timeout.
const ATTEMPTS_MAX: u32 = 4;

/// The failover in progress, if any.
#[derive(Debug, Default)]
pub(crate) struct Failover(Option<Turn>);

/// This member's next turn to campaign, after `leader` was lost.
#[derive(Clone, Copy, Debug)]
struct Turn {
    leader: MemberId,
    term: Term,
    at: Time,
    attempts: u32,
}

impl Failover {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn next_deadline(&self, replica: &Replica) -> Option<Time> {
        self.0.filter(|turn| turn.term == replica.consensus.term()).map(|turn| turn.at)
    }

    /// Handles the exit of a peer's process. Returns whether this member must give up that peer as its leader.
    pub(crate) fn start(&mut self, replica: &Replica, peer: MemberId) -> bool {
        let (config, raft) = (&replica.config, &replica.consensus);
        let follows = raft.role() == Role::Follower && raft.leader() == peer;
        if !follows || !replica.is_voter() || !config.pre_vote || replica.state.is_in_transition() {
            return false;
        }
        // The other followers notice the loss at about the same time. This short delay covers those that
        // notice it slightly later.
        let first = config.heartbeat / 10;
        let at = replica.now + first + config.heartbeat / 2 * campaign_position(replica, peer, raft.term());
        self.0 = Some(Turn { leader: peer, term: raft.term(), at, attempts: 0 });
        true
    }

    /// Returns whether this member must campaign now. Raft refuses while a membership change is unapplied; the next
    /// turn then retries.
    pub(crate) fn take_turn(&mut self, replica: &Replica, is_held_back: bool) -> bool {
        self.check_split_vote(replica);
        let (Some(turn), raft) = (self.0, &replica.consensus) else { return false };
        let (role, term, leader) = (raft.role(), raft.term(), raft.leader());
        // The election timer measures the leader's silence, and restarts when a message from the leader
        // arrives.
        let silent = leader.is_none() || leader == turn.leader && raft.leader_timed_out();
        if role == Role::Candidate && term == turn.term.next() {
            // The vote responses are still in flight.
            return false;
        }
        if term != turn.term || !silent || role == Role::Leader || turn.attempts == ATTEMPTS_MAX {
            self.0 = None;
            return false;
        }
        if turn.at > replica.now || is_held_back {
            return false;
        }
        let others = u32::try_from(replica.voters().len().saturating_sub(1)).unwrap_or(u32::MAX);
        let at = replica.now + replica.config.heartbeat / 2 * others.max(1);
        self.0 = Some(Turn { at, attempts: turn.attempts + 1, ..turn });
        true
    }

    /// Schedules a new attempt for this member's turn, if all remaining voters have voted and no candidate
    /// can win.
    fn check_split_vote(&mut self, replica: &Replica) {
        let Some(turn) = self.0 else { return };
        let term = replica.consensus.term();
        if term == turn.term.next() && replica.consensus.lost_election(replica.voters().len()) {
            let turns = campaign_position(replica, turn.leader, term) + 1;
            let at = replica.now + replica.config.heartbeat / 2 * turns;
            self.0 = Some(Turn { term, at, ..turn });
        }
    }
}

/// Returns whether a message ends this leader's term without naming a leader or a candidate, so that this member should
/// campaign at once. If another member does lead, its followers reject the pre-vote.
pub(crate) fn deposes_without_successor(replica: &Replica, message: &RaftMessage) -> bool {
    let raft = &replica.consensus;
    let deposes = raft.role() == Role::Leader && message.is_append_response() && message.term > raft.term();
    // The only voter must sync its log before it campaigns.
    deposes && replica.config.pre_vote && !raft.has_one_voter() && !replica.state.is_in_transition()
}

/// Returns whether a message is a campaign of this member's own leader, which therefore no longer leads.
pub(crate) fn is_from_deposed_leader(replica: &Replica, message: &RaftMessage) -> bool {
    let raft = &replica.consensus;
    message.candidate_position().is_some() && message.from == raft.leader() && message.term > raft.term()
}

/// Returns this member's position in the campaign order of the remaining voters.
fn campaign_position(replica: &Replica, leader: MemberId, term: Term) -> u32 {
    let order = |id: MemberId| Rng::derive(replica.config.cluster_id, &[term.0, id.0]).next_u64();
    let own = order(replica.id());
    let before = replica.voters().into_iter().filter(|id| *id != leader && order(*id) < own).count();
    u32::try_from(before).unwrap_or(u32::MAX)
}
