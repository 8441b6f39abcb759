//! The faults of a run, and their injection.

use std::time::Duration;

use cairn_core::rng::Rng;

use super::audit::Check;
use super::bucket::Access;
use super::{AMPLE_BYTES, HOUR, World};
use crate::random::pick;

const MONTH: i64 = 720 * HOUR;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Outage,
    Throttling,
    Full,
    /// Another program or another cluster stores objects below the archive's URL.
    Foreign,
    Isolation,
    Pause,
    /// The clocks of all members step.
    ClockStep,
    /// The clock of one member is wrong.
    MemberClock,
    /// The bucket's clock jumps, alone or, as for a local directory, with the members' clocks. The next such fault sets it
    /// right, and the one after that repeats the jump.
    StorageClock,
    Idleness,
    Restart,
    Restore,
    Clone,
    Damage,
    /// The objects of all timelines but the newest become unreadable.
    Cold,
}

impl Fault {
    /// The faults that never justify a new timeline, as long as the members' memory and disks suffice.
    const MILD: [Self; 10] = [
        Self::Outage,
        Self::Throttling,
        Self::Full,
        Self::Foreign,
        Self::Isolation,
        Self::Pause,
        Self::ClockStep,
        Self::MemberClock,
        Self::StorageClock,
        Self::Idleness,
    ];
    const SEVERE: [Self; 5] = [Self::Restart, Self::Restore, Self::Clone, Self::Damage, Self::Cold];

    /// Chooses the kinds of faults for a run.
    pub(super) fn draw(rng: &mut Rng) -> Vec<Self> {
        Self::MILD.into_iter().chain(Self::SEVERE).filter(|_| rng.chance(2, 5)).collect()
    }
}

impl World {
    pub(super) fn inject(&mut self, fault: Fault) -> Check {
        let at = self.rng.below(self.sites.len() as u64) as usize;
        let cluster = self.sites[at].cluster.clone();
        let (ids, leader) = (cluster.borrow().ids(), cluster.borrow().leader());
        if ids.is_empty() {
            return Ok(());
        }
        let victim = leader.filter(|_| self.rng.chance(2, 3)).unwrap_or_else(|| pick(&mut self.rng, &ids));
        self.server().note("fault", (fault, at, victim));
        self.may_fork |= Fault::SEVERE.contains(&fault);
        // A member that falls behind a short log gets a snapshot, and loses its entries.
        let has_short_log = (self.settings.log_bytes_max as u64) < AMPLE_BYTES;
        self.may_fork |= has_short_log && matches!(fault, Fault::Isolation | Fault::Pause);
        match fault {
            Fault::Outage => {
                let end = Duration::from_secs(pick(&mut self.rng, &[1, 4, 12, 30]));
                let mut server = self.server();
                server.down_until = server.now + end;
            }
            Fault::Throttling => {
                let end = Duration::from_secs(pick(&mut self.rng, &[4, 12, 30]));
                let mut server = self.server();
                server.throttled_until = server.now + end;
            }
            Fault::Full => {
                let room = self.rng.below(4) as usize;
                let mut server = self.server();
                server.capacity = server.objects.len() + room;
            }
            Fault::Foreign => self.add_foreign_objects(),
            Fault::MemberClock => {
                self.auditor.has_clock_step = true;
                self.sites[at].skews = [(victim, pick(&mut self.rng, &[-HOUR, -10_000_000, HOUR]))].into();
            }
            Fault::StorageClock => self.move_storage_clock(),
            Fault::Cold => self.freeze_old_timelines(),
            Fault::Isolation => cluster.borrow_mut().faults.isolated = [victim].into(),
            Fault::Pause => self.sites[at].paused.extend(cluster.borrow_mut().members.remove_entry(&victim)),
            Fault::ClockStep => {
                self.auditor.has_clock_step = true;
                self.server().clock_offset += pick(&mut self.rng, &[-1_000_000, -8_000_000, -HOUR, HOUR]);
            }
            Fault::Idleness => self.is_idle = true,
            Fault::Restart => self.sites[at].restart(victim),
            Fault::Restore => {
                let catalog = self.auditor.catalog();
                // The last choice is a cluster that starts empty, with its old flags.
                let period =
                    catalog.periods().nth(self.rng.below(catalog.periods().count() as u64 + 1) as usize);
                self.bootstrap(period.map(|period| self.auditor.restore_any(period)).transpose()?.flatten());
            }
            Fault::Clone => self.clone_site(at),
            Fault::Damage => {
                self.auditor.has_damage = true;
                let objects = &mut self.bucket.server.borrow_mut().objects;
                let name = objects
                    .keys()
                    .nth(self.rng.below(objects.len() as u64) as usize)
                    .cloned()
                    .unwrap_or_default();
                match objects.get_mut(&name) {
                    Some(object) if self.rng.chance(1, 2) => object.data = None,
                    _ => drop(objects.remove(&name)),
                }
            }
        }
        self.injected.push(fault);
        if self.sites.len() > 2 || self.sites.len() == 2 && self.rng.chance(1, 2) {
            self.server().note("lost cluster", ());
            self.sites.remove(0);
        }
        Ok(())
    }

    fn move_storage_clock(&mut self) {
        let draw = || (pick(&mut self.rng, &[MONTH, -MONTH]), self.rng.chance(1, 2));
        let (jump, is_shared) = *self.storage_jump.get_or_insert_with(draw);
        let mut server = self.bucket.server.borrow_mut();
        let step = if server.clock_error == 0 { jump } else { -jump };
        server.clock_error += step;
        if is_shared {
            server.clock_offset += step;
            self.auditor.has_clock_step = true;
        }
    }

    fn add_foreign_objects(&mut self) {
        let cluster = self.settings.options.cluster;
        let mut server = self.bucket.server.borrow_mut();
        let places =
            ["", "log/", "log/000000/", "log/000000/00/", "log/000009/00/", "bases/", "parts/copy/", "idle/"];
        let inside =
            server.tips.keys().flat_map(|timeline| places.map(|place| format!("{timeline}{place}copy")));
        let outside = [
            "notes".to_owned(),
            format!("{cluster:x}/old/notes"),
            "ab/1-00000000/log/000000/00/00".to_owned(),
        ];
        for name in inside.chain(outside).collect::<Vec<_>>() {
            server.add_foreign(name, Access::Denied);
        }
    }

    fn freeze_old_timelines(&mut self) {
        let access = pick(&mut self.rng, &[Access::Cold, Access::Denied]);
        for info in self.auditor.catalog().timelines.iter().rev().skip(1) {
            let mut server = self.bucket.server.borrow_mut();
            let names = info.timeline.path("")..info.timeline.path("~");
            server.objects.range_mut(names).for_each(|(_, object)| object.access = access);
            server.note("cold timeline", (info.timeline, access));
            self.auditor.has_damage = true;
        }
    }
}
