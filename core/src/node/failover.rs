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
//! Invariant: a false report does not disturb a live leader. A pre-vote (Raft thesis 9.6) changes no term,
//! and members that have heard from the leader within the election timeout reject it. The leader's next
//! heartbeat makes this member a follower again.

use super::{Node, Role};
use crate::rng::Rng;
use crate::time::Time;
use crate::types::{MemberId, Term};

/// The number of campaigns before the member falls back to the election timeout.
const ATTEMPTS_MAX: u32 = 4;

/// A failover in progress, after `leader` was lost.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failover {
    leader: MemberId,
    term: Term,
    at: Time,
    attempts: u32,
}

impl Node {
    pub(super) fn next_failover(&self) -> Option<Time> {
        let busy = self.snapshots.is_replacing_state() || self.must_not_campaign();
        let waits = |failover: &Failover| failover.term != self.consensus.term() || busy;
        self.failover.filter(|failover| !waits(failover)).map(|failover| failover.at)
    }

    pub(super) fn handle_peer_lost(&mut self, peer: MemberId) {
        self.handle_peer_unreachable(peer);
        let votes = self.voters().contains(&self.config.member_id);
        let follows = self.consensus.role() == Role::Follower && self.consensus.leader() == peer;
        if !follows || !votes || !self.config.pre_vote || self.state.is_in_transition() {
            return;
        }
        self.consensus.give_up_leader();
        let term = self.consensus.term();
        // The other followers notice the loss at about the same time. This short delay covers those that
        // notice it slightly later.
        let first = self.config.heartbeat / 10;
        let at = self.now + first + self.config.heartbeat / 2 * self.campaign_position(peer, term);
        self.failover = Some(Failover { leader: peer, term, at, attempts: 0 });
    }

    /// Returns this member's position in the campaign order of the remaining voters.
    fn campaign_position(&self, leader: MemberId, term: Term) -> u32 {
        let order = |id: MemberId| Rng::derive(self.config.cluster_id, &[term.0, id.0]).next_u64();
        let own = order(self.config.member_id);
        let before = self.voters().into_iter().filter(|id| *id != leader && order(*id) < own).count();
        u32::try_from(before).unwrap_or(u32::MAX)
    }

    pub(super) fn drive_failover(&mut self) {
        self.check_split_vote();
        let Some(failover) = self.failover else { return };
        let (role, term, leader) = (self.consensus.role(), self.consensus.term(), self.consensus.leader());
        // The election timer measures the leader's silence, and restarts when a message from the leader
        // arrives.
        let silent = leader.is_none() || leader == failover.leader && self.consensus.leader_timed_out();
        if role == Role::Candidate && term == failover.term.next() {
            // The vote responses are still in flight.
            return;
        }
        if term != failover.term || !silent || role == Role::Leader || failover.attempts == ATTEMPTS_MAX {
            self.failover = None;
            return;
        }
        if failover.at > self.now || self.snapshots.is_replacing_state() || self.must_not_campaign() {
            return;
        }
        let others = u32::try_from(self.voters().len().saturating_sub(1)).unwrap_or(u32::MAX);
        let at = self.now + self.config.heartbeat / 2 * others.max(1);
        self.failover = Some(Failover { at, attempts: failover.attempts + 1, ..failover });
        // Raft refuses while a membership change is unapplied. The next attempt then retries.
        self.consensus.campaign();
    }

    /// Schedules a new attempt for this member's turn, if all remaining voters have voted and no candidate
    /// can win.
    fn check_split_vote(&mut self) {
        let Some(failover) = self.failover else { return };
        let term = self.consensus.term();
        if term == failover.term.next() && self.consensus.lost_election(self.voters().len()) {
            let turns = self.campaign_position(failover.leader, term) + 1;
            let at = self.now + self.config.heartbeat / 2 * turns;
            self.failover = Some(Failover { term, at, ..failover });
        }
    }
}
