//! A coarse description of a node's state, from which the simulator's search learns which situations are rare.

use super::{Node, Progress};
use crate::types::{Index, Term};

/// The number of kinds of unfinished work in a [`Summary`].
pub const WORK_KINDS: usize = 19;

/// A node's position in Raft, and the kinds of work that it has started but not finished.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub struct Summary {
    pub progress: Progress,
    pub has_leader: bool,
    pub last: Index,
    pub last_term: Term,
    /// The numbers of voters and learners in the applied membership.
    pub voters: usize,
    pub learners: usize,
    /// One flag for each queue or multi-step operation of the node. The order has no meaning.
    pub unfinished: [bool; WORK_KINDS],
}

impl Node {
    /// Returns the summary, without allocating.
    pub fn summary(&self) -> Summary {
        let [waiting_proposals, unknown_proposals, queued_changes] = self.routing.unfinished();
        Summary {
            progress: self.progress(),
            has_leader: !self.leader.is_none(),
            last: self.consensus.last(),
            last_term: self.consensus.last_term(),
            voters: self.state.cluster().voters().count(),
            learners: self.state.cluster().learners().count(),
            unfinished: [
                self.append.durable < self.append.emitted,
                !self.append.is_change_durable(),
                self.consensus.is_resigning(),
                self.failover.is_some(),
                self.removed,
                self.snapshots.installing.is_some(),
                self.snapshots.is_replacing_state(),
                self.apply_queue.is_offloaded(),
                self.is_repairing(),
                self.is_recovering(),
                waiting_proposals,
                unknown_proposals,
                queued_changes,
                !self.forwarded.is_empty(),
                self.reads.next_deadline().is_some(),
                !self.renewals.is_empty(),
                self.flush.is_defragmenting(),
                self.has_full_disk(self.config.member_id),
                self.peers.keys().any(|peer| self.links.relay_to(*peer).is_some()),
            ],
        }
    }
}
