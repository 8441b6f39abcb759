//! Which damage may be done, so that it is known what must follow from it.
//!
//! Where recovery is demanded, a good copy of everything that was committed is left: at most one member
//! is damaged, the others are healthy voters, and nothing is done to the membership meanwhile. The
//! damaged member must repair itself or refuse to start and say what is wrong, and the operator
//! replaces it. A cluster of one has no other copy: there it must refuse, and is unavailable.
//!
//! One thing no member can tell by itself: that the last batch of its log, which nothing follows yet,
//! was durable before it was damaged. Such damage is left out, after a trial on a copy of the disk.

use cairn_core::types::MemberId;
use cairn_core::wal::Wal;

use crate::cluster::driver::Damage;
use crate::disk::{Engine, Folder, SimDisk, Store, WalDir};
use crate::fault::Fault;
use crate::simulation::Cluster;

/// How often damage is drawn anew when it would be the kind that nobody can tell.
const TRIALS: usize = 4;

impl Cluster {
    /// Whether damage to a member leaves a good copy of everything, or it is known that none is left.
    pub(crate) fn may_damage(&self, id: MemberId) -> bool {
        let members: Vec<_> = self.members.values().filter(|member| !member.removed).collect();
        let healthy = members.iter().all(|member| member.damaged.is_none() && member.broken.is_none());
        if self.options.members == 1 {
            // Nobody would remember the first damage (seed 1810).
            return healthy;
        }
        let statuses = self.statuses();
        let settled = statuses.values().all(|status| {
            status.members.len() == members.len() && status.members.iter().all(|member| !member.is_learner)
        });
        let known = statuses.values().any(|status| status.members.iter().any(|member| member.id == id));
        // The others must know by themselves who votes, or they may need the vote of the damaged one, which
        // alone knew that it takes no more than theirs (seed 105155 of 60 s).
        let told = members.iter().all(|member| member.id == id || member.durable.commit() >= self.changed);
        let usual = healthy && settled && known && told && members.len() >= 3;
        usual && self.now >= self.mended + self.options.quiet
    }

    /// Damages what a member has on its disk. False when there was nothing to damage.
    pub(crate) fn damage(&mut self, fault: Fault, id: MemberId) -> bool {
        if !self.may_damage(id) {
            return false;
        }
        let on_disk = self.options.engine != Engine::Memory;
        let folder = if on_disk && self.nemesis.chance(1, 2) { Folder::Snap } else { Folder::Wal };
        let at_rest = !matches!(
            fault,
            Fault::ReadFails | Fault::BitRot | Fault::WriteLost | Fault::WriteMisdirected | Fault::SyncFails
        );
        if at_rest {
            self.crash(id);
        }
        let done = match fault {
            Fault::Wipe => Some("wiped".to_owned()),
            Fault::Rollback => {
                let older = self.members.get(&id).and_then(|member| member.older.as_ref());
                older.filter(|_| on_disk).map(|(at, _)| format!("rolled back to {:.3} s", *at as f64 / 1e9))
            }
            _ => (0..TRIALS).find_map(|_| self.trial(fault, folder, id)),
        };
        let Some(what) = done else { return false };
        let now = self.now;
        let Some(member) = self.members.get_mut(&id) else { return false };
        let what = match fault {
            Fault::Wipe => {
                member.disk.wipe();
                member.memory = Default::default();
                what
            }
            Fault::Rollback => {
                if !member.older.as_ref().is_some_and(|(_, older)| member.disk.roll_back(older)) {
                    return false;
                }
                what
            }
            _ => match member.disk.damage(fault, folder) {
                Some(what) => what,
                None => return false,
            },
        };
        self.trace.line(now, || format!("{id:16x} DAMAGE {what}"));
        member.damaged = Some(Damage { at: now, fault, folder, what });
        true
    }

    /// Does the damage to a copy of the disk, which will draw the same; `None` when a restart could
    /// not tell it from a write that was never acknowledged.
    fn trial(&mut self, fault: Fault, folder: Folder, id: MemberId) -> Option<String> {
        let options = self.wal_options();
        let member = self.members.get(&id)?;
        let copy = member.disk.duplicate();
        copy.end();
        let what = copy.damage(fault, folder);
        if what.is_some()
            && (folder == Folder::Snap || tells(&copy, options, &mut member.durable.clone(), id))
        {
            return what;
        }
        member.disk.draw();
        None
    }

    /// What has become of a damaged member.
    pub(crate) fn health(&self, id: MemberId) -> Health {
        let Some(member) = self.members.get(&id) else { return Health::Sound };
        let Some(damage) = &member.damaged else { return Health::Sound };
        let restarted = member.process.as_ref().is_some_and(|process| process.started > damage.at);
        if damage.fault == Fault::Rollback {
            // Whether the log still has what an older database lacks, the start finds out.
            return if restarted { Health::Sound } else { Health::Repairing };
        }
        let copy = member.disk.duplicate();
        let generation = copy.begin();
        let open = || Wal::open(WalDir::new(copy.clone(), generation), self.wal_options());
        let Ok((_, found)) = cairn_core::planted::without(open) else { return Health::Broken };
        let readable = damage.folder == Folder::Wal
            && copy.is_readable()
            && Store::open(self.options.engine, &copy, generation, &member.memory).is_ok();
        match &member.process {
            _ if !readable => Health::Broken,
            // What is missing at the front of the log only the engine misses, at the start.
            None => Health::Repairing,
            // Only a start mends what can be mended. What it would cut off now as never written is a hole
            // in the log when more has been written after it (seed 103519 of 60 s).
            Some(_) if !restarted => Health::Unnoticed,
            Some(_) if found.damaged.is_empty() => Health::Sound,
            Some(process) if process.node.is_repairing() && process.nowhere => Health::Broken,
            Some(process) if process.node.is_repairing() => Health::Repairing,
            // It has found nothing damaged that its database does not hold.
            Some(_) => Health::Sound,
        }
    }
}

/// What has become of a damaged member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// It has started as if nothing had been.
    Sound,
    /// It gets entries of its log back from others, or is yet to start.
    Repairing,
    /// It runs on and has not read its log since.
    Unnoticed,
    /// It would refuse to start, or nobody has what it misses.
    Broken,
}

/// Whether a start tells the damage; a bug that is planted there has no say in what may be done.
fn tells(
    copy: &SimDisk,
    options: cairn_core::wal::WalOptions,
    durable: &mut crate::checks::durability::Durable,
    id: MemberId,
) -> bool {
    let generation = copy.begin();
    let open = || Wal::open(WalDir::new(copy.clone(), generation), options);
    match cairn_core::planted::without(open) {
        Ok((_, found)) => !durable.is_cut(&found) && durable.recovered(id, &found).is_ok(),
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{Options, SECOND};
    use crate::world::runtime::Runtime;

    /// Runs `check` on clusters that have just come to work.
    fn clusters(seeds: std::ops::Range<u64>, check: impl Fn(&mut Cluster, MemberId) + Sync) {
        for seed in seeds {
            Runtime::run(seed, |runtime| {
                let options =
                    Options { damage: true, engine: Engine::Memory, ..Options::steady(seed, 8, 50) };
                let mut cluster = Cluster::new(options, runtime);
                cluster.run_to(5 * SECOND);
                let id = cluster.running()[0];
                check(&mut cluster, id);
            });
        }
    }

    /// Sim seed 103519 of 60 s: a lost batch without entries was forgotten, because the log could do without
    /// it as long as nothing followed. Then something followed, and the next start refused.
    #[test]
    fn damage_is_remembered_until_a_start() {
        clusters(1..9, |cluster, id| {
            for _ in 0..50 {
                if cluster.damage(Fault::WriteLost, id) {
                    break;
                }
            }
            assert!(cluster.members[&id].damaged.is_some());
            assert_ne!(cluster.health(id), Health::Sound);
            cluster.run();
            assert_eq!(cluster.violation, None);
        });
    }

    /// Sim seed 105155 of 60 s: the leader alone knew of a promotion when its log was lost. The two others
    /// knew of two voters, the one and the leader, and could not elect anyone.
    #[test]
    fn who_alone_knows_the_voters_is_spared() {
        clusters(1..3, |cluster, id| {
            assert!(cluster.may_damage(id));
            let last = cluster.committed.last();
            cluster.changed = last + 1;
            assert!(!cluster.may_damage(id));
            while cluster.members.values().any(|member| member.durable.commit() <= last) {
                cluster.run_to(cluster.now + SECOND / 10);
            }
            assert!(cluster.may_damage(id));
        });
    }
}
