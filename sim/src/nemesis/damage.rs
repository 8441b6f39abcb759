//! Damages durable data, but only when the correct outcome is known.
//!
//! Recovery requires a good copy of every committed entry, and a quorum. For that reason, at most one member is damaged at
//! a time, and every membership that may take effect keeps a majority without it. The damaged member must repair its
//! database and its log. Only without any log or in a transition may it refuse to start, so that the operator replaces it.
//! A single-member cluster has no other copy, and must never return a wrong result.
//!
//! After a power loss, the log's end record may be outdated or torn until the next start. Damage to the last batches
//! then looks like an interrupted write. Each damage is first tried on a copy of the disk, and skipped if it changes them.

use cairn_core::backend::mem::MemBackend;
use cairn_core::types::MemberId;

use crate::cluster::{Cluster, Damage, Member};
use crate::coverage::Point;
use crate::disk::{Directory, Engine};
use crate::fault::Fault;
use crate::judge::Excuse;
use crate::world::World;

/// The number of attempts to find damage that a member can detect.
const TRIALS: usize = 4;

/// Damages a member's disk. The caller must consult the [`DamagePolicy`](crate::cluster::DamagePolicy). Returns false if nothing was
/// damaged.
pub(crate) fn inject(world: &mut World, cluster: &mut Cluster, fault: Fault, id: MemberId) -> bool {
    let has_database = world.options.engine != Engine::Memory;
    let directory = if has_database && (world.fault_rng.chance(1, 3) || fault == Fault::Rollback) {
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
        _ if (0..TRIALS).any(|_| try_on_copy(world, member, fault, directory)) => {
            member.disk.damage(fault, directory)
        }
        _ => None,
    };
    let Some(description) = description else { return false };
    world.log(|| format!("{id:16x} DAMAGE {description}"));
    let leaves_no_log = !member.disk.list(Directory::Wal).iter().any(|name| name.ends_with(".wal"));
    member.damage = Some(Damage { at: world.now, directory, leaves_no_log });
    world.coverage.add(Point::DamagedInTransition, u64::from(member.is_in_transition));
    let mut processes = cluster.members.values().filter_map(|member| member.process.as_ref());
    world
        .coverage
        .add(Point::DamagedInUpgrade, u64::from(processes.any(|process| process.features.is_empty())));
    true
}

/// Damages a copy of the member's disk, which makes the same random choices as the original would. Returns
/// whether the guarantees cover the damage. If they do not, advances the original's generator for the next
/// attempt.
fn try_on_copy(world: &mut World, member: &Member, fault: Fault, directory: Directory) -> bool {
    let copy = member.disk.duplicate();
    let is_damaged = copy.damage(fault, directory).is_some();
    let is_excluded = is_damaged && member.disk.loses_batch_and_record(&copy);
    if is_excluded {
        world.coverage.excuse(Excuse::EndRecord);
    }
    let is_usable = is_damaged && !is_excluded;
    if !is_usable {
        member.disk.advance_rng();
    }
    is_usable
}
