//! Decides how much of the applied log stays in memory.
//!
//! A member that receives a snapshot then needs all entries after it. The transfer of a large database outlasts the
//! usual retention, so the leader keeps those entries. Otherwise the member would need one snapshot after another.
//!
//! Invariant: the log's size stays bounded, even if that member never responds again.

use std::collections::BTreeMap;

use super::raft_log::Retention;
use super::{Node, NodeEvent};
use crate::types::{Index, MemberId};

/// For a member that catches up from a snapshot, the log may grow to this fraction of the database. The member
/// therefore catches up if the transfer is this many times as fast as the writes.
const DATABASE_FRACTION: u64 = 8;

/// The members that catch up from a snapshot of this leader, each with the snapshot's index.
#[derive(Debug, Default)]
pub(super) struct CatchingUp(BTreeMap<MemberId, Index>);

impl CatchingUp {
    pub(super) fn begin(&mut self, member: MemberId, index: Index) {
        self.0.insert(member, index);
    }

    pub(super) fn end(&mut self, member: MemberId) {
        self.0.remove(&member);
    }
}

impl Node {
    pub(super) fn trim_log(&mut self) {
        let needed_after = self.index_to_continue();
        let share = needed_after.map_or(0, |_| self.size.in_use / DATABASE_FRACTION);
        let keep = Retention {
            entries: self.config.catchup_entries,
            slack: self.config.snapshot_count,
            bytes: self.config.log_bytes_max.max(usize::try_from(share).unwrap_or(usize::MAX)),
            replicated_bytes: self.config.log_shared_bytes_max,
            replicated_index: self.replicated_index(),
            needed_after,
        };
        if self.consensus.compact(&keep) {
            let index = self.consensus.log().first();
            self.event(NodeEvent::LogCompacted { index });
        }
    }

    /// Returns the lowest index from which a member continues after a snapshot. Forgets the members that have caught
    /// up, were removed, or need an entry that the log has dropped.
    fn index_to_continue(&mut self) -> Option<Index> {
        let (raft, peers, leads) = (&self.consensus, &self.peers, self.is_leader());
        let recent = self.state.applied().index.saturating_sub(self.config.catchup_entries);
        let members = &mut self.snapshots.catching_up.0;
        members.retain(|member, index| {
            let matched = raft.matched(*member);
            let has_caught_up = matched >= recent.max(*index);
            *index = matched.max(*index);
            leads && peers.contains_key(member) && !has_caught_up && *index + 1 >= raft.log().first()
        });
        members.values().copied().min()
    }

    /// Returns the last index that no member is known to lack. A follower keeps entries only in case it
    /// becomes the leader, and assumes that its peers have everything that it has applied.
    fn replicated_index(&self) -> Index {
        if !self.is_leader() {
            return self.state.applied().index;
        }
        self.consensus.matched_by_all()
    }
}
