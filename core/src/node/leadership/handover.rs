//! In a transition, a leader hands the leadership to a member of etcd.

use crate::node::peers::{Peers, Silence};
use crate::node::replica::Replica;
use crate::types::{Index, MemberId};

/// A leader hands over after this many election timeouts. That is long enough for an operator to move the leadership
/// to Cairn and to remove the old leader.
const HANDOVER_TIMEOUTS: usize = 5;

/// The state of a leader's handover.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// The number of ticks since the election or the last attempt.
    ticks: usize,
    /// The commit index at the last tick.
    committed: Index,
}

impl Handover {
    /// Runs once per tick. Returns a voter of etcd that responds and has caught up, once the handover is due.
    pub(crate) fn tick(&mut self, replica: &Replica, peers: &Peers, silence: &Silence) -> Option<MemberId> {
        if !replica.is_leader() || !replica.state.is_in_transition() {
            *self = Self::default();
            return None;
        }
        let raft = &replica.consensus;
        let committed = std::mem::replace(&mut self.committed, raft.committed());
        self.ticks += 1;
        if self.ticks < HANDOVER_TIMEOUTS * replica.config.election_ticks
            || raft.is_resigning()
            || raft.has_pending_change()
        {
            return None;
        }
        let is_ready = |id: &MemberId| {
            peers.may_be_etcd(replica, *id) && silence.is_heard(*id) && raft.matched(*id) >= committed
        };
        let target = replica.voters().into_iter().filter(is_ready).max_by_key(|id| raft.matched(*id))?;
        self.ticks = 0;
        Some(target)
    }
}
