//! Decides how much of the applied log stays in memory.
//!
//! A member that receives a snapshot then needs all entries after it. The transfer of a large database outlasts the
//! usual retention, so the leader keeps those entries. Otherwise the member would need one snapshot after another.
//!
//! Invariant: the log's size stays bounded, even if that member never responds again.

use std::collections::BTreeMap;

use crate::node::peers::Peers;
use crate::node::raft_log::Retention;
use crate::node::replica::Replica;
use crate::types::{Index, MemberId};

/// For a member that catches up from a snapshot, the log may grow to this fraction of the database. The member
/// therefore catches up if the transfer is this many times as fast as the writes.
const DATABASE_FRACTION: u64 = 8;

/// The members that catch up from a snapshot of this leader, each with the snapshot's index.
#[derive(Debug, Default)]
pub(crate) struct CatchingUp(BTreeMap<MemberId, Index>);

impl CatchingUp {
    pub(crate) fn begin(&mut self, member: MemberId, index: Index) {
        self.0.insert(member, index);
    }

    pub(crate) fn end(&mut self, member: MemberId) {
        self.0.remove(&member);
    }

    /// Returns the entries to keep, beside a database that uses `database_bytes`.
    pub(crate) fn retention(&mut self, replica: &Replica, peers: &Peers, database_bytes: u64) -> Retention {
        let (config, needed_after) = (&replica.config, self.index_to_continue(replica, peers));
        let share = needed_after.map_or(0, |_| database_bytes / DATABASE_FRACTION);
        Retention {
            entries: config.catchup_entries,
            slack: config.snapshot_count,
            bytes: config.log_bytes_max.max(usize::try_from(share).unwrap_or(usize::MAX)),
            replicated_bytes: config.log_shared_bytes_max,
            replicated_index: replicated_index(replica),
            needed_after,
        }
    }

    /// Returns the lowest index from which a member continues after a snapshot. Forgets the members that have caught
    /// up, were removed, or need an entry that the log has dropped.
    fn index_to_continue(&mut self, replica: &Replica, peers: &Peers) -> Option<Index> {
        let (raft, leads) = (&replica.consensus, replica.is_leader());
        let recent = replica.applied().saturating_sub(replica.config.catchup_entries);
        let members = &mut self.0;
        members.retain(|member, index| {
            let matched = raft.matched(*member);
            let has_caught_up = matched >= recent.max(*index);
            *index = matched.max(*index);
            leads && peers.contains(*member) && !has_caught_up && *index + 1 >= raft.log().first()
        });
        members.values().copied().min()
    }
}

/// Returns the last index that no member is known to lack. A follower keeps entries only in case it
/// becomes the leader, and assumes that its peers have everything that it has applied.
fn replicated_index(replica: &Replica) -> Index {
    if !replica.is_leader() {
        return replica.applied();
    }
    replica.consensus.matched_by_all()
}
