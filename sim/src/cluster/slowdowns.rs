//! Slow disks and slow CPUs.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::types::MemberId;

use crate::time::{Latency, SECOND};
use crate::world::World;

#[derive(Clone, Copy, Debug)]
pub(crate) enum DiskSpeed {
    /// Every job takes 20 times longer.
    Slow,
    /// Every job takes this much longer.
    Delayed(u64),
    /// No new job finishes before this time.
    StuckUntil(u64),
}

/// The members whose disk or CPU is currently slow.
#[derive(Debug, Default)]
pub(crate) struct Slowdowns {
    disks: BTreeMap<MemberId, DiskSpeed>,
    cpus: BTreeSet<MemberId>,
}

impl Slowdowns {
    pub(crate) fn slow_disk(&mut self, id: MemberId, speed: DiskSpeed) {
        self.disks.insert(id, speed);
    }

    pub(crate) fn slow_cpu(&mut self, id: MemberId) {
        self.cpus.insert(id);
    }

    pub(crate) fn restore(&mut self, id: MemberId) {
        self.disks.remove(&id);
        self.cpus.remove(&id);
    }

    pub(crate) fn has_slow_disk(&self, id: MemberId) -> bool {
        self.disks.contains_key(&id)
    }

    /// Draws the duration of a job on a member's disk.
    pub(super) fn disk_delay(&self, world: &mut World, id: MemberId, latency: Latency) -> u64 {
        let drawn = latency.draw(&mut world.rng);
        match self.disks.get(&id) {
            None => drawn.min(5 * SECOND),
            Some(DiskSpeed::Slow) => (20 * drawn).min(5 * SECOND),
            Some(DiskSpeed::Delayed(delay)) => delay + drawn,
            Some(DiskSpeed::StuckUntil(until)) => until.saturating_sub(world.now) + drawn,
        }
    }

    /// Draws the duration of a job on a member's database, which may have a slower device than its log.
    pub(super) fn database_delay(&self, world: &mut World, id: MemberId, latency: Latency) -> u64 {
        let is_slow =
            world.options.backlogs && world.faults_enabled && (id.0 ^ world.options.seed).is_multiple_of(3);
        self.disk_delay(world, id, latency) + if is_slow { world.rng.below(SECOND) } else { 0 }
    }

    /// Draws the time that a member's event loop takes to notice an input.
    pub(super) fn scheduling_delay(&self, world: &mut World, id: MemberId) -> u64 {
        world.options.process.draw(&mut world.rng) * if self.cpus.contains(&id) { 100 } else { 1 }
    }
}
