//! Passes the grace period of leases on to the next leader.
//!
//! The leader that ends an outage starts a [`Grace`]. Each leader tells its peers in every tick how much of it is left, so a
//! member that has just restarted knows it too. Nothing is stored or logged: a leader of an older release ends the grace.
//!
//! Invariant: only an outage starts a grace period; a change of leader does not restart it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Node;
use super::peer_message::PeerMessage;
use crate::capability::Capability;
use crate::lease::Grace;
use crate::time::Time;
use crate::types::{MemberId, Term};

/// The end of each running grace period, by the term that started it.
#[derive(Debug, Default)]
pub(super) struct Graces(BTreeMap<Term, Time>);

impl Graces {
    pub(super) fn running(&self) -> Vec<Grace> {
        self.0.iter().map(|(term, end)| Grace { term: *term, end: *end }).collect()
    }
}

impl Node {
    /// Starts this leader's grace period at `start`, or postpones it until then.
    pub(super) fn start_grace(&mut self, start: Time) {
        let Grace { term, end } = Grace::starting(self.term, start);
        if self.graces.0.insert(term, end).is_none() {
            self.announce_graces();
        }
    }

    /// Runs once per tick.
    pub(super) fn announce_graces(&mut self) {
        let now = self.now;
        self.graces.0.retain(|_, end| *end > now);
        if !self.is_leader() || self.graces.0.is_empty() || self.state.lessor().count() == 0 {
            return;
        }
        let left = self.graces.0.iter().map(|(term, end)| (*term, end.since(now))).collect();
        let message = PeerMessage::Graces { term: self.term, left };
        let peers: Vec<MemberId> = self.peers.keys().copied().collect();
        for peer in peers {
            if self.peer_supports(peer, Capability::Grace) {
                self.send(peer, &message);
            }
        }
    }

    pub(super) fn handle_graces(&mut self, term: Term, left: Vec<(Term, Duration)>) {
        if term >= self.consensus.term() {
            let now = self.now;
            self.graces.0.extend(left.into_iter().map(|(term, left)| (term, now + left)));
        }
    }
}
