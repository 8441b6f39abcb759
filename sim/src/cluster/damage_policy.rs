//! The conditions under which a member may be damaged or removed, so that a good copy of all data and a quorum remain.

use cairn_core::node::Status;
use cairn_core::types::{Index, MemberId};

use super::member::{Member, Members};
use crate::world::World;

/// Decides whether a member may be damaged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DamagePolicy {
    /// The log index of the last membership change.
    pub(crate) membership_index: Index,
    /// When the operator last worked on replacing a damaged member.
    pub(crate) last_replacement: u64,
}

impl DamagePolicy {
    /// Returns whether damage to member `id` leaves a good copy of all data, or is the first in a
    /// single-member cluster.
    pub(crate) fn allows(&self, world: &World, members: &Members, id: MemberId) -> bool {
        let all_healthy = members.current().all(Member::is_healthy);
        if world.options.members == 1 {
            // A second damage would overwrite the record of the first.
            return all_healthy;
        }
        let is_due = world.now >= self.last_replacement + world.options.damage_interval;
        // The repairs of a simulated member of etcd would be Cairn's.
        all_healthy && is_due && !members[&id].is_etcd && self.keeps_majority_without(members, id)
    }

    /// Returns whether a majority remains without member `id`, and without the members that are damaged or leaving.
    ///
    /// A removed member may stop before the others learn that its removal is committed, so it still counts for the size
    /// of the quorum. So does a learner that would be missed, because its promotion may be on its way.
    pub(crate) fn keeps_majority_without(&self, members: &Members, id: MemberId) -> bool {
        let statuses = members.statuses();
        let is_current =
            |status: &&Status| status.applied >= self.membership_index && !status.members.is_empty();
        let Some(status) = statuses.values().find(is_current) else { return false };
        let is_missed = |other: MemberId| {
            other == id || members.get(&other).is_some_and(|member| member.is_leaving || !member.is_healthy())
        };
        let missed = status.members.iter().filter(|member| is_missed(member.id)).count();
        let others = status.members.iter().filter(|member| !member.is_learner && !is_missed(member.id));
        // The other voters must durably know the current voters. Otherwise they may need the missing votes.
        let knows_voters =
            |id| members.get(&id).is_some_and(|member| member.durable.commit() >= self.membership_index);
        let is_listed = status.members.iter().any(|member| member.id == id);
        is_listed && others.clone().all(|member| knows_voters(member.id)) && others.count() > missed
    }
}
