//! A leader steps down as soon as it has not heard from a quorum for an election timeout (Raft thesis 6.2).
//!
//! The `raft` crate checks this only once per election timeout, so it takes up to twice as long. If the leader's own
//! heartbeats still arrive, the followers cannot elect a successor during that time.

use std::collections::BTreeMap;

use super::Node;
use crate::types::MemberId;

/// On a leader: the number of ticks since each voter's last Raft message. A pause of this process adds no ticks.
#[derive(Debug, Default)]
pub(super) struct Silence(BTreeMap<MemberId, usize>);

impl Silence {
    pub(super) fn reset(&mut self, peer: MemberId) {
        self.0.entry(peer).and_modify(|ticks| *ticks = 0);
    }

    /// Returns whether a voter has sent nothing for more than `ticks_max` ticks.
    pub(super) fn is_silent(&self, peer: MemberId, ticks_max: usize) -> bool {
        self.0.get(&peer).is_some_and(|ticks| *ticks > ticks_max)
    }

    /// Returns whether a voter has responded to one of the last heartbeats.
    pub(super) fn is_heard(&self, peer: MemberId) -> bool {
        self.0.get(&peer).is_some_and(|ticks| *ticks <= 1)
    }
}

impl Node {
    /// Returns the number of voters that this leader has not heard from for an election timeout.
    pub fn silent_voters(&self) -> usize {
        self.silence.0.values().filter(|ticks| **ticks > self.config.election_ticks).count()
    }

    /// Runs once per tick.
    pub(super) fn check_quorum(&mut self) {
        let before = std::mem::take(&mut self.silence.0);
        if !self.is_leader() {
            return;
        }
        let own = self.config.member_id;
        let ticks = |id| if id == own { 0 } else { before.get(&id).map_or(1, |ticks| ticks + 1) };
        self.silence.0 = self.voters().into_iter().map(|id| (id, ticks(id))).collect();
        let heard = self.silence.0.values().filter(|ticks| **ticks <= self.config.election_ticks).count();
        if heard <= self.silence.0.len() / 2 && self.silence.0.contains_key(&own) {
            self.consensus.step_down();
        }
    }
}
