//! A leader steps down as soon as it has not heard from a quorum for an election timeout (Raft thesis 6.2).
//!
//! The `raft` crate checks this only once per election timeout, so it takes up to twice as long. If the leader's own
//! heartbeats still arrive, the followers cannot elect a successor during that time.

use std::collections::BTreeMap;

use crate::cluster::quorum;
use crate::node::replica::Replica;
use crate::types::MemberId;

/// On a leader: the number of ticks since each voter's last Raft message. A pause of this process adds no ticks.
#[derive(Debug, Default)]
pub(crate) struct Silence(BTreeMap<MemberId, usize>);

impl Silence {
    pub(crate) fn reset(&mut self, peer: MemberId) {
        self.0.entry(peer).and_modify(|ticks| *ticks = 0);
    }

    /// Returns whether a voter has sent nothing for more than `ticks_max` ticks.
    pub(crate) fn is_silent(&self, peer: MemberId, ticks_max: usize) -> bool {
        self.0.get(&peer).is_some_and(|ticks| *ticks > ticks_max)
    }

    /// Returns whether a voter has responded to one of the last heartbeats.
    pub(crate) fn is_heard(&self, peer: MemberId) -> bool {
        self.0.get(&peer).is_some_and(|ticks| *ticks <= 1)
    }

    /// Returns the number of voters that have sent nothing for more than `ticks_max` ticks.
    pub(crate) fn count(&self, ticks_max: usize) -> usize {
        self.0.values().filter(|ticks| **ticks > ticks_max).count()
    }

    /// Runs once per tick. Returns whether this leader has lost its quorum.
    pub(crate) fn tick(&mut self, replica: &Replica) -> bool {
        let before = std::mem::take(&mut self.0);
        if !replica.is_leader() {
            return false;
        }
        let own = replica.id();
        let ticks = |id| if id == own { 0 } else { before.get(&id).map_or(1, |ticks| ticks + 1) };
        self.0 = replica.voters().into_iter().map(|id| (id, ticks(id))).collect();
        let heard = self.0.len() - self.count(replica.config.election_ticks);
        heard < quorum(self.0.len()) && self.0.contains_key(&own)
    }
}
