//! The wait of an empty member for the other initial members, before they found a cluster.
//!
//! An empty directory does not prove that the cluster is new: a majority may have lost its volumes while the members with data
//! are down. Only an empty candidate can begin an empty history, so such a member campaigns only while every peer says that it
//! is empty too. It votes and follows like any member, because a peer with data exposes it if it has run before.
//!
//! The question is that of a member which awaits its return (`returns`), in a term that no leader acts on.
//!
//! Invariant: an answer counts for one election timeout, because an empty peer may get its volume back.

use std::collections::{BTreeMap, BTreeSet};

use super::peer_message::PeerMessage;
use super::replica::Replica;
use crate::identity::Absence;
use crate::time::Time;
use crate::types::{MemberId, Term};

/// A waiting member reports that after one election timeout, and again after this many.
const REPORT_TIMEOUTS: usize = 5;

/// The peers' answers to an empty member.
#[derive(Debug, Default)]
pub(crate) struct Founding {
    /// The time of each peer's latest answer, and whether that peer is empty.
    answers: BTreeMap<MemberId, (Time, bool)>,
    /// The peers that kept this member from campaigning at the last tick. `None` before the first tick.
    awaited: Option<Vec<MemberId>>,
    /// The number of ticks for which some peer has been awaited.
    ticks: usize,
}

impl Founding {
    /// Returns the question for each peer.
    pub(crate) fn question(replica: &Replica) -> PeerMessage {
        PeerMessage::Return { absence: absence(replica), term: Term::ZERO }
    }

    /// Records an answer, unless it belongs to another question.
    pub(crate) fn record_answer(&mut self, replica: &Replica, from: MemberId, to: Absence, is_empty: bool) {
        if to == absence(replica) {
            self.answers.insert(from, (replica.now, is_empty));
        }
    }

    /// Runs once per tick of an empty member. Returns the awaited peers if the operator must learn of them.
    pub(crate) fn tick(&mut self, replica: &Replica, peers: &BTreeSet<MemberId>) -> Option<Vec<MemberId>> {
        let config = &replica.config;
        self.answers.retain(|_, (at, _)| replica.now.since(*at) < config.election_timeout());
        let objects = |peer: &MemberId| match self.answers.get(peer) {
            Some((_, is_empty)) => !is_empty,
            None => !config.allows_missing_founders,
        };
        let awaited = self.awaited.insert(peers.iter().copied().filter(objects).collect());
        self.ticks = if awaited.is_empty() { 0 } else { self.ticks + 1 };
        let is_due = self.ticks % (REPORT_TIMEOUTS * config.election_ticks) == config.election_ticks;
        is_due.then(|| awaited.clone())
    }

    /// Returns whether an empty member may campaign.
    pub(crate) fn is_agreed(&self, replica: &Replica) -> bool {
        self.awaited.as_ref().map_or(replica.config.allows_missing_founders, Vec::is_empty)
    }
}

/// The absences of a member that has lost data are numbered from one.
fn absence(replica: &Replica) -> Absence {
    Absence::draw(replica.id(), replica.config.boot, 0)
}
