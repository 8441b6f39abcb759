//! A leader that cannot apply committed entries transfers its leadership.
//!
//! Followers can commit without the leader's disk, and heartbeats need no disk, so Raft alone would keep a leader that
//! serves neither reads nor lease renewals. If no quorum can write its log, nothing commits and the leader stays.

use super::{Node, NodeEvent};
use crate::planted::{self, Bug};
use crate::types::Index;

/// How long the applied index has lagged without advancing. It counts ticks, so a pause of the process is not
/// a stall.
#[derive(Debug, Default)]
pub(super) struct Stall {
    applied: Index,
    ticks: u32,
}

impl Node {
    /// Runs once per tick.
    pub(super) fn resign_if_stalled(&mut self) {
        let (applied, committed) = (self.state.applied().index, self.consensus.committed());
        // The `space` module decides who leads while disks are full.
        let can_resign = self.is_leader()
            && !self.consensus.has_one_voter()
            && !self.consensus.is_resigning()
            && !self.has_full_disk(self.config.member_id)
            && !planted::on(Bug::StalledLeaderRevokes);
        let stalled = can_resign && applied < committed && applied == self.stall.applied;
        self.stall = Stall { applied, ticks: if stalled { self.stall.ticks + 1 } else { 0 } };
        // If a quorum has written entries that this member's log lacks, the fault is local. A large command
        // or a flush backlog usually delays all members, and gets more time.
        let log = applied == self.consensus.last_persisted();
        let limit = if log { self.config.election_timeout() } else { self.config.request_timeout() };
        if self.config.heartbeat * self.stall.ticks >= limit {
            self.stall.ticks = 0;
            self.event(NodeEvent::LeaderStalled { applied, committed });
            self.resign();
        }
    }
}
