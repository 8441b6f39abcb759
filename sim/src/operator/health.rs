//! Decides whether a damaged member has recovered, needs more time, or must be replaced.
//!
//! The operator asks the product, as with `cairnctl verify`. No answer can excuse a failure: a recovered member gets all checks
//! again, a broken one needs a fault that explains it, and the recovery phase bounds the time of all other answers.

use cairn_core::node::condition::Log;
use cairn_core::node::{Damage, open_log};

use crate::cluster::{Cluster, Member};
use crate::disk::{Directory, Store, WalDir};
use crate::options::Options;
use crate::world::World;

/// The condition of a damaged member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// The member has restarted and needs nothing that was damaged.
    Recovered,
    /// The member is fetching log entries or a state from its peers, or has not restarted yet.
    Repairing,
    /// The member is still running and has not read the damaged part.
    Unnoticed,
    /// The member would refuse to start, or no peer has the entries that it needs.
    Broken,
}

/// Inspects the members whose damage is old enough. Scrubs and restarts a member that has not noticed its damage, and
/// marks a member that cannot recover as broken.
pub(super) fn inspect_damaged_members(world: &mut World, cluster: &mut Cluster) {
    let delay = if world.faults_enabled { world.options.inspection_delay } else { 0 };
    for id in cluster.members.ids() {
        let Some(member) = cluster.members.get_mut(&id) else { continue };
        if member.removed || member.broken || member.damage.is_none_or(|damage| world.now < damage.at + delay)
        {
            continue;
        }
        match diagnose(member, &world.options) {
            Health::Recovered => {
                // An unreadable sector in a spare file would otherwise damage the member again, beside another member.
                member.disk.end_damage();
                member.damage = None;
            }
            Health::Repairing => {}
            Health::Unnoticed => {
                cluster.scrub(world, id);
                cluster.crash(world, id);
            }
            Health::Broken => {
                member.give_up(world, "its log cannot be opened or completed");
                cluster.crash(world, id);
            }
        }
    }
}

/// Returns a member's condition, based on a copy of its disk.
pub(crate) fn diagnose(member: &Member, options: &Options) -> Health {
    let Some(damage) = member.damage else { return Health::Recovered };
    let has_restarted = member.process.as_ref().is_some_and(|process| process.started > damage.at);
    let copy = member.disk.duplicate();
    let generation = copy.start_process();
    copy.clear_faults();
    copy.limit_free_space(None);
    let database = || Store::readable(options.engine, &member.disk, &member.memory);
    let open =
        || open_log(WalDir::new(copy.clone(), generation), options.wal(), database, !member.is_in_transition);
    let Ok((_, found)) = crate::planted::without(open) else { return Health::Broken };
    if damage.directory == Directory::Snap {
        // The loss of the database can cost a log whose start is not known to be committed.
        let lacks_entries = found.promised.is_some();
        let is_intact = Store::diagnose(options.engine, &copy, found.metadata, &found.into()) == Damage::Gone;
        return match &member.process {
            None if member.is_in_transition && !is_intact => Health::Broken,
            None => Health::Repairing,
            // The operator replaces a member for its database only in a transition.
            Some(_) if member.is_suspect => Health::Repairing,
            Some(_) if has_restarted && lacks_entries => Health::Repairing,
            Some(_) if has_restarted && is_intact => Health::Recovered,
            Some(_) => Health::Unnoticed,
        };
    }
    match &member.process {
        None if member.is_in_transition && !found.damaged.is_empty() => Health::Broken,
        // Only a restart shows whether the database needs entries that are missing from the front of the log.
        None => Health::Repairing,
        Some(_) if member.is_suspect => Health::Repairing,
        // Only a restart repairs the log. Damage that looks like a torn tail now becomes a hole after the
        // next append.
        Some(_) if !has_restarted => Health::Unnoticed,
        // The member has since reused a file with unreadable sectors.
        Some(process) if found.promised.is_some() && process.node.status().condition.log == Log::Intact => {
            Health::Unnoticed
        }
        Some(_) if found.promised.is_some() => Health::Repairing,
        // The database already contains any damaged entries that the node does not repair.
        Some(process) if found.damaged.is_empty() || !process.node.is_repairing() => Health::Recovered,
        Some(process) if process.is_unrepairable => Health::Broken,
        Some(_) => Health::Repairing,
    }
}
