//! The members of a cluster, with the state that outlives their processes.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use cairn_core::backend::mem::MemBackend;
use cairn_core::identity::Identity;
use cairn_core::node::{Role, Status};
use cairn_core::rng::Rng;
use cairn_core::types::{Index, MemberId};

use super::process::Process;
use crate::checks::durability::DurableState;
use crate::disk::{Directory, SimDisk};
use crate::judge::Excuse;
use crate::random::pick;
use crate::rule::Rule;
use crate::world::World;
use crate::world::runtime::Machine;

#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) id: MemberId,
    pub(crate) name: String,
    /// The number of members that were created before this one.
    pub(crate) position: usize,
    pub(crate) machine: Machine,
    pub(crate) disk: SimDisk,
    /// The database of a run that uses the in-memory engine.
    pub(crate) memory: MemBackend,
    /// The log state that the member has reported as durable.
    pub(crate) durable: DurableState,
    /// `None` while the member is down.
    pub(crate) process: Option<Process>,
    /// The number of processes that the member has had.
    pub(crate) starts: u64,
    pub(crate) paused: bool,
    /// No process starts for the time being.
    pub(crate) is_held_down: bool,
    /// The latest process simulates etcd.
    pub(crate) is_etcd: bool,
    /// A process that starts before this time simulates etcd.
    pub(crate) etcd_until: u64,
    /// The durable record that the member has not seen the end of a transition.
    pub(crate) is_in_transition: bool,
    /// The member has stopped serving, as after a difference from etcd. That lasts across restarts.
    pub(crate) has_stopped: bool,
    /// The operator has upgraded the member ahead of its time, because the faults have ended.
    pub(crate) is_upgraded_early: bool,
    /// The operator has requested the member's removal, which may take effect at any later time.
    pub(crate) is_leaving: bool,
    /// The member has left the cluster and is never started again.
    pub(crate) removed: bool,
    /// Damage that the operator has not yet seen repaired.
    pub(crate) damage: Option<Damage>,
    /// The member cannot start, and the operator must replace it.
    pub(crate) broken: bool,
    /// The durable record that the next start must verify the whole database.
    pub(crate) is_suspect: bool,
    /// The identity that is stored with the log.
    pub(crate) identity: Identity,
    /// The highest index that any process of the member has applied.
    pub(crate) applied_max: Index,
    /// The time of an earlier start and a copy of the disk at that time, for a rollback.
    pub(crate) old_image: Option<(u64, SimDisk)>,
}

/// Damage to a member's durable data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Damage {
    pub(crate) at: u64,
    pub(crate) directory: Directory,
    /// The damage has left no segment of the log.
    pub(crate) leaves_no_log: bool,
}

impl Member {
    pub(crate) fn is_healthy(&self) -> bool {
        self.damage.is_none() && !self.broken
    }

    /// Returns whether the guarantees let a member with peers give up on its damage.
    pub(crate) fn may_need_replacement(&self) -> bool {
        self.damage.is_some_and(|damage| self.is_in_transition || damage.leaves_no_log)
    }

    /// Leaves the member to the operator, who replaces it. That is a violation unless the injected damage explains it.
    pub(crate) fn give_up(&mut self, world: &mut World, reason: &str) {
        self.broken = true;
        if world.options.members == 1 {
            world.coverage.excuse(Excuse::DamagedAlone);
        } else if self.may_need_replacement() {
            world.coverage.excuse(Excuse::BeyondRepair);
        } else {
            world.fail(
                Rule::Repair.violated(format!("{:x} does not repair {:?}: {reason}", self.id, self.damage)),
            );
        }
    }
}

/// Every member that was ever created, by ID.
#[derive(Debug, Default)]
pub(crate) struct Members(BTreeMap<MemberId, Member>);

impl Deref for Members {
    type Target = BTreeMap<MemberId, Member>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Members {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Members {
    pub(crate) fn ids(&self) -> Vec<MemberId> {
        self.keys().copied().collect()
    }

    /// Returns the members that have not been removed.
    pub(crate) fn current(&self) -> impl Iterator<Item = &Member> {
        self.values().filter(|member| !member.removed)
    }

    pub(crate) fn process(&self, id: MemberId) -> Option<&Process> {
        self.get(&id)?.process.as_ref()
    }

    pub(crate) fn process_mut(&mut self, id: MemberId) -> Option<&mut Process> {
        self.get_mut(&id)?.process.as_mut()
    }

    /// Returns a member's process if it still has the given boot number.
    pub(crate) fn process_of_boot(&mut self, id: MemberId, boot: u64) -> Option<&mut Process> {
        self.process_mut(id).filter(|process| process.boot == boot)
    }

    /// Returns the members that have a process, including paused members.
    pub(crate) fn running(&self) -> Vec<MemberId> {
        self.values().filter(|member| member.process.is_some()).map(|member| member.id).collect()
    }

    /// Returns a random running member.
    pub(crate) fn pick_running(&self, rng: &mut Rng) -> Option<MemberId> {
        let running = self.running();
        (!running.is_empty()).then(|| pick(rng, &running))
    }

    /// Returns a member that considers itself the leader.
    pub(crate) fn leader(&self) -> Option<MemberId> {
        let leads = |process: &Process| process.node.progress().role == Role::Leader;
        self.current().find(|member| member.process.as_ref().is_some_and(leads)).map(|member| member.id)
    }

    /// Returns the status of each running member that has not been removed.
    pub(crate) fn statuses(&self) -> BTreeMap<MemberId, Status> {
        self.current()
            .filter_map(|member| Some((member.id, member.process.as_ref()?.node.status())))
            .collect()
    }

    /// Returns whether a member is running and has reported that authentication is enabled.
    pub(crate) fn has_auth_enabled(&self, id: MemberId) -> bool {
        self.process(id).is_some_and(|process| process.observed.auth_enabled)
    }
}
