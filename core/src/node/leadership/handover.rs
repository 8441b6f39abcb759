//! In a transition, a leader hands the leadership to a member of etcd. A leader that has stopped serving hands it to any
//! member that serves, and at once.

use std::collections::BTreeSet;

use crate::node::peers::{Peers, Silence};
use crate::node::replica::Replica;
use crate::types::{Index, MemberId};

/// A leader hands over after this many election timeouts. That is long enough for an operator to move the leadership
/// to Cairn and to remove the old leader.
const HANDOVER_TIMEOUTS: usize = 5;

/// A stopped leader waits for this many ticks, in which its followers respond and say whether they serve.
const STOPPED_TICKS: usize = 2;

/// The state of a leader's handover.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// The number of ticks since the election or the last attempt.
    ticks: usize,
    /// The commit index at the last tick.
    committed: Index,
    /// The members that a stopped leader asks last: the previous leader, which may be shutting down, and those that have
    /// not taken over.
    avoided: BTreeSet<MemberId>,
    /// The members for which this leader has reported a withheld snapshot.
    stranded: BTreeSet<MemberId>,
}

impl Handover {
    /// Runs once per tick. Returns a voter that responds and has caught up, once the handover is due.
    pub(crate) fn tick(
        &mut self,
        replica: &Replica,
        peers: &Peers,
        silence: &Silence,
        has_stopped: bool,
    ) -> Option<MemberId> {
        if !has_stopped && !replica.state.is_in_transition() || !replica.is_leader() {
            let avoided = match has_stopped && replica.follows() {
                true => [replica.leader].into(),
                false => std::mem::take(&mut self.avoided),
            };
            *self = Self { avoided, ..Self::default() };
            return None;
        }
        let raft = &replica.consensus;
        let committed = std::mem::replace(&mut self.committed, raft.committed());
        self.ticks += 1;
        let is_due = match has_stopped {
            true => self.ticks >= STOPPED_TICKS,
            false => {
                self.ticks >= HANDOVER_TIMEOUTS * replica.config.election_ticks && !raft.has_pending_change()
            }
        };
        if !is_due || raft.is_resigning() {
            return None;
        }
        let is_etcd = |id| peers.may_be_etcd(replica, id);
        let is_wanted =
            |id| if has_stopped { id != replica.id() && !peers.has_stopped(id) } else { is_etcd(id) };
        let is_ready =
            |id: &MemberId| is_wanted(*id) && silence.is_heard(*id) && raft.matched(*id) >= committed;
        let rank = |id: &MemberId| (!self.avoided.contains(id), is_etcd(*id), raft.matched(*id));
        let target = replica.voters().into_iter().filter(is_ready).max_by_key(rank)?;
        if has_stopped && !self.avoided.insert(target) {
            // Every ready member has had its turn.
            self.avoided = [target].into();
        }
        self.ticks = 0;
        Some(target)
    }

    /// Records that a member needs a snapshot which this leader withholds, and returns whether that is news.
    pub(crate) fn record_stranded(&mut self, member: MemberId) -> bool {
        self.stranded.insert(member)
    }
}
