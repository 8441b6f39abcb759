//! Simulates the switch of a live migration. The production switch state machine runs against the production
//! replicated state of a source cluster and one or two target clusters.
//!
//! Commands run concurrently, stall, crash and are interrupted; clusters crash; messages are lost or late.
//! When the faults end, `--abort` must unblock the source, `--switch` must succeed, and every copied lease
//! must end.
//!
//! **Invariant:** this simulation has its own generator, so it does not affect the cluster simulation of the
//! same seed.

mod checks;
mod clients;
mod commands;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_checkers::Violation;
use cairn_core::api::{AlarmAction, AlarmKind, MigrationOp, SwitchOp};
use cairn_core::command::Op;
use cairn_core::rng::Rng;
use cairn_core::switch::{Call, Failure, Next, SourceLeases};
use cairn_core::time::Time;
use cairn_core::types::MemberId;

use checks::ensure;
use clients::Client;
use commands::{Command, Message};
use site::Site;

use crate::planted::{self, Bug};
use crate::rule::Rule;

const SOURCE: usize = 0;
const CORRUPT_MEMBER: u64 = 7;
const TICKS_PER_SECOND: u32 = 10;

type CheckResult = Result<(), String>;

/// Runs one seed, and returns the notable situations that it reached.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64, bug: Option<Bug>, verbose: bool) -> Result<BTreeSet<&'static str>, Violation> {
    planted::plant(bug);
    let mut world = World::new(seed, verbose);
    match world.run_faults().and_then(|()| world.recover()) {
        Ok(()) => Ok(world.reached),
        Err(problem) => Rule::Migration.fail(format!("{problem} at {:?}", world.now.since(Time(0)))),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Faults {
    None,
    /// One command, lost messages and short outages: the switch must succeed.
    Transient,
    All,
}

struct World {
    rng: Rng,
    now: Time,
    verbose: bool,
    faults: Faults,
    loss_percent: u64,
    /// The source, then the targets.
    sites: Vec<Site>,
    clients: Vec<Client>,
    commands: Vec<Command>,
    /// Messages by arrival time and request ID.
    network: BTreeMap<(Time, u64), Message>,
    ids: u64,
    /// The target that has opened.
    open: Option<usize>,
    /// Whether a member of the source has a real CORRUPT alarm.
    corrupt: bool,
    /// When `--release-leases` runs next; `None` if the operator uses `--source-stopped` instead.
    release_at: Option<Time>,
    source_leases: Option<SourceLeases>,
    reached: BTreeSet<&'static str>,
}

impl World {
    fn new(seed: u64, verbose: bool) -> Self {
        let mut rng = Rng::derive(seed, &[0x6d69_6772]);
        let mut sites: Vec<Site> = (0..2 + u8::from(rng.chance(1, 4))).map(|_| Site::new()).collect();
        for target in &mut sites[1..] {
            target.migrate(MigrationOp::Begin { source: 1 }).expect("the target is empty");
        }
        Self {
            now: Time(0),
            verbose,
            faults: Faults::None,
            loss_percent: rng.below(15),
            sites,
            clients: (0..4).map(|_| Client::default()).collect(),
            commands: Vec::new(),
            network: BTreeMap::new(),
            ids: 0,
            open: None,
            corrupt: false,
            release_at: rng.chance(1, 2).then_some(Time(0)),
            source_leases: None,
            reached: BTreeSet::new(),
            rng,
        }
    }

    fn run_faults(&mut self) -> CheckResult {
        self.run_for(3)?;
        self.faults = if self.rng.chance(1, 5) { Faults::Transient } else { Faults::All };
        if self.faults == Faults::All && self.rng.chance(1, 15) {
            self.set_corrupt(true);
        }
        self.start_command(1, false);
        self.run_for(40)?;
        self.faults = Faults::None;
        self.settle()
    }

    fn recover(&mut self) -> CheckResult {
        self.set_corrupt(false);
        if self.open.is_none() {
            let abort_all = self.rng.chance(1, 2);
            for target in if abort_all { 1 } else { 2 }..self.sites.len() {
                self.start_command(target, true);
            }
            self.settle()?;
            ensure(
                !abort_all || self.sites[SOURCE].is_writable(),
                "the source stays blocked after an abort",
            )?;
            // The first command may find a damaged copy and discard it.
            for _ in 0..2 {
                self.start_command(1, false);
                self.settle()?;
            }
        }
        let target = self.open.ok_or("a switch fails without faults")?;
        if self.release_at.is_none() {
            self.sites[SOURCE].down_until = Time(u64::MAX);
            let released = self.sites[target].migrate(MigrationOp::Switch(SwitchOp::ReleaseAll));
            released.map_err(|error| error.to_string())?;
        }
        self.run_for(10)?;
        self.clients.clear();
        // The longest TTL at the source, the time to notice the expiry, and the same TTL at the target.
        self.run_for(35)?;
        let state = &self.sites[target].state;
        ensure(state.lessor().count() + state.held_leases() == 0, "an abandoned lease never expires")
    }

    /// Runs until all commands, messages and outages have ended.
    fn settle(&mut self) -> CheckResult {
        for _ in 0..120 {
            if self.commands.is_empty() && self.network.is_empty() && self.sites.iter().all(Site::is_up) {
                return Ok(());
            }
            self.run_for(1)?;
        }
        Err("a command never ends".to_owned())
    }

    fn run_for(&mut self, seconds: u32) -> CheckResult {
        for _ in 0..seconds * TICKS_PER_SECOND {
            self.now = self.now + Duration::from_secs(1) / TICKS_PER_SECOND;
            self.sites.iter_mut().for_each(|site| site.tick(self.now));
            self.run_commands()?;
            self.inject_fault()?;
            self.deliver()?;
            self.run_clients();
            self.check_lock()?;
            if let Some(target) = self.open.filter(|_| self.release_at.is_some_and(|at| at <= self.now)) {
                self.release_ended_leases(target);
            }
        }
        Ok(())
    }

    fn run_clients(&mut self) {
        for client in &mut self.clients {
            if let Some(target) = self.open.filter(|_| self.rng.chance(1, 200)) {
                client.site = target;
            }
            let site = &mut self.sites[client.site];
            if site.serves_clients() && self.rng.chance(1, 6) {
                client.act(site, self.now, &mut self.rng);
            }
        }
    }

    fn inject_fault(&mut self) -> CheckResult {
        let site = self.rng.below(self.sites.len() as u64) as usize;
        let (soon, late) = (self.random_time_within(2), self.random_time_within(50));
        match (self.faults, self.rng.below(400)) {
            (Faults::None, _) => {}
            (_, 0..4) => self.sites[site].flush(),
            (_, 4..8) => self.crash(site, soon)?,
            (Faults::Transient, _) => {}
            (_, 8) => self.crash(site, late)?,
            (_, 9) => {
                self.log(|| format!("another command discards the copy at target {}", site.max(1)));
                drop(self.sites[site.max(1)].migrate(MigrationOp::Clear { rows_max: u32::MAX }));
            }
            (_, 10) => self.source_leases = None,
            (_, 11..15) => self.release_at = self.release_at.and(Some(self.random_time_within(10))),
            (_, draw @ 15..25) if self.commands.len() < 3 => self.start_command(site.max(1), draw == 15),
            (_, 25) => self.begin_by_mistake(site)?,
            _ => self.disturb_command(late),
        }
        Ok(())
    }

    /// Starts a migration again, or into the wrong cluster. Neither may change a cluster that has data.
    fn begin_by_mistake(&mut self, site: usize) -> CheckResult {
        let (source, site) = (1 + self.rng.below(2), &mut self.sites[site]);
        let before = site.status();
        if site.state.store().revision() > 1 {
            let _ = site.migrate(MigrationOp::Begin { source });
        }
        ensure(site.status() == before, "a second migration has changed a cluster")
    }

    fn disturb_command(&mut self, late: Time) {
        let at = self.rng.below(3) as usize;
        let Some(command) = self.commands.get_mut(at) else { return };
        let is_deciding = matches!(
            command.switch.poll(),
            Next::Call(Call::Apply(SwitchOp::Open { .. } | SwitchOp::Abort { .. }))
        );
        match self.rng.below(if is_deciding { 4 } else { 60 }) {
            0 => drop(self.commands.remove(at)),
            1 => command.paused_until = late,
            2 => {
                command.pending = None;
                command.switch.handle_result(self.now, Err(Failure::Permanent("interrupted".to_owned())));
            }
            _ => {}
        }
    }

    fn crash(&mut self, site: usize, until: Time) -> CheckResult {
        self.log(|| format!("cluster {site} crashes for {:?}", until.since(self.now)));
        let site = &mut self.sites[site];
        let before = (site.status(), site.state.v2().clone());
        site.crash(until);
        ensure(before == (site.status(), site.state.v2().clone()), "a restart changed the state")
    }

    fn set_corrupt(&mut self, corrupt: bool) {
        self.corrupt = corrupt;
        let action = if corrupt { AlarmAction::Activate } else { AlarmAction::Deactivate };
        let alarm = Op::Alarm { action, member_id: MemberId(CORRUPT_MEMBER), alarm: AlarmKind::Corrupt };
        self.sites[SOURCE].apply(alarm).expect("an alarm is never rejected");
    }

    /// Returns a random time within the next `seconds` seconds. Earlier times are more likely.
    fn random_time_within(&mut self, seconds: u64) -> Time {
        let bound = (seconds * 1000) >> self.rng.below(3);
        self.now + Duration::from_millis(self.rng.below(bound))
    }

    fn log(&self, text: impl FnOnce() -> String) {
        if self.verbose {
            println!("{:>8.1} {}", self.now.since(Time(0)).as_secs_f64(), text());
        }
    }
}
