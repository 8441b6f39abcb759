//! Damages durable data, but only when the correct outcome is known.
//!
//! Recovery requires a good copy of every committed entry. For that reason, at most one member is damaged at
//! a time, all others are healthy voters, and no membership change is in progress. The damaged member must
//! repair its database and its log. Only without any log may it refuse to start, so that the operator replaces it. A
//! single-member cluster has no other copy, and must never return a wrong result.

use cairn_core::backend::mem::MemBackend;
use cairn_core::types::MemberId;

use crate::cluster::{Cluster, Damage, Member, Members};
use crate::disk::{Directory, Engine};
use crate::fault::Fault;
use crate::world::World;

/// The number of attempts to find something to damage.
const TRIALS: usize = 4;

/// Decides whether a member may be damaged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DamagePolicy {
    /// The log index of the last membership change.
    pub(crate) membership_index: u64,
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
        let (size, statuses) = (members.current().count(), members.statuses());
        let all_vote = statuses.values().all(|status| {
            status.members.len() == size && status.members.iter().all(|member| !member.is_learner)
        });
        let is_listed = statuses.values().any(|status| status.members.iter().any(|member| member.id == id));
        // The other members must durably know the current voters. Otherwise they may need the damaged
        // member's vote.
        let peers_know_voters = members
            .current()
            .all(|member| member.id == id || member.durable.commit() >= self.membership_index);
        let is_due = world.now >= self.last_replacement + world.options.damage_interval;
        size >= 3 && all_healthy && all_vote && is_listed && peers_know_voters && is_due
    }
}

/// Damages a member's disk. The caller must consult the [`DamagePolicy`]. Returns false if nothing was
/// damaged.
pub(crate) fn inject(world: &mut World, cluster: &mut Cluster, fault: Fault, id: MemberId) -> bool {
    let has_database = world.options.engine != Engine::Memory;
    let directory = if has_database && (world.fault_rng.chance(1, 2) || fault == Fault::Rollback) {
        Directory::Snap
    } else {
        Directory::Wal
    };
    // Sectors are damaged under a running process. Whole files are changed only while the member is down.
    if !matches!(fault, Fault::ReadFails | Fault::BitRot | Fault::WriteLost | Fault::WriteMisdirected) {
        cluster.crash(world, id);
    }
    let Some(member) = cluster.members.get_mut(&id) else { return false };
    let description = match fault {
        Fault::Wipe => {
            member.disk.wipe();
            member.memory = MemBackend::new();
            Some("wiped".to_owned())
        }
        Fault::Rollback => match &member.old_image {
            Some((at, image)) if has_database && member.disk.roll_back(image) => {
                Some(format!("rolled back to {:.3} s", *at as f64 / 1e9))
            }
            _ => None,
        },
        _ => (0..TRIALS).find_map(|_| member.disk.damage(fault, directory)),
    };
    let Some(description) = description else { return false };
    world.log(|| format!("{id:16x} DAMAGE {description}"));
    member.damage = Some(Damage { at: world.now, directory });
    true
}
