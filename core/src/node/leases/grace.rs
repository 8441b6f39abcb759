//! Passes the grace period of leases on to the next leader.
//!
//! The leader that ends an outage starts a [`Grace`]. Each leader tells its peers in every tick how much of it is left.
//! Each voter tells a candidate, which may have restarted since that tick.
//! Nothing is stored or logged.
//!
//! Invariant: only an outage starts a grace period; a change of leader does not restart it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::lease::Grace;
use crate::node::peer_message::PeerMessage;
use crate::node::replica::Replica;
use crate::time::Time;
use crate::types::Term;

/// The end of each running grace period, by the term that started it.
#[derive(Debug, Default)]
pub(crate) struct Graces(BTreeMap<Term, Time>);

impl Graces {
    pub(crate) fn running(&self) -> Vec<Grace> {
        self.0.iter().map(|(term, end)| Grace { term: *term, end: *end }).collect()
    }

    /// Starts this leader's grace period at `start`, or postpones it until then. Returns whether the period is new.
    pub(crate) fn start(&mut self, term: Term, start: Time) -> bool {
        let Grace { term, end } = Grace::starting(term, start);
        self.0.insert(term, end).is_none()
    }

    /// Forgets the periods that have ended. Returns the message that announces the others.
    pub(crate) fn announcement(&mut self, replica: &Replica) -> Option<PeerMessage> {
        let now = replica.now;
        self.0.retain(|_, end| *end > now);
        if self.0.is_empty() || replica.state.lessor().count() == 0 {
            return None;
        }
        let left = self.0.iter().map(|(term, end)| (*term, end.since(now))).collect();
        Some(PeerMessage::Graces { term: replica.consensus.term(), left })
    }

    pub(crate) fn record(&mut self, replica: &Replica, term: Term, left: Vec<(Term, Duration)>) {
        if term >= replica.consensus.term() {
            let now = replica.now;
            self.0.extend(left.into_iter().map(|(term, left)| (term, now + left)));
        }
    }
}
