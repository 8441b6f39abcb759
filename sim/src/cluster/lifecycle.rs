//! Creates members, and starts, pauses, stops and crashes their processes.
//!
//! **Invariant:** a process exits on its own only after a disk error or damage, and its error names what
//! failed. A process that starts finds everything that it had reported as durable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_checkers::page::Kind;
use cairn_core::backend::Batch;
use cairn_core::backend::mem::MemBackend;
use cairn_core::error::{Fatal, FatalKind};
use cairn_core::feature::Feature;
use cairn_core::identity::Identity;
use cairn_core::mvcc;
use cairn_core::node::{Damage, Node, Recovered, check_continuity, open_log, transition_rows};
use cairn_core::start::{Evidence, Files, Plan, decide};
use cairn_core::types::{Index, MemberId};
use cairn_core::wal::{Append, HardState, LogStart, Metadata, TailReport, Wal};

use super::etcd::STOP_REASON;
use super::process::{Calls, Clock, EventLoop, Peers};
use super::reads::Reads;
use super::storage::Storage;
use super::{Cluster, Member, Process, disk_rng};
use crate::checks::durability::DurableState;
use crate::checks::raft::LogMirror;
use crate::checks::repair::BeforeRepair;
use crate::checks::{ObservedProcess, state};
use crate::coverage::Point;
use crate::disk::{Cold, Directory, Engine, SimDisk, Store, WalDir};
use crate::judge::Excuse;
use crate::model::Model;
use crate::rule::Rule;
use crate::time::{MS, SECOND};
use crate::world::{Event, World};

/// A fatal error message must contain one of these, so that an operator knows which file failed.
const FILE_NAMES: [&str; 5] =
    ["write-ahead log: ", "the state database", "snap/db", "the backend", "the log "];

impl Cluster {
    /// Creates a member's disk, with `batch` in its database and a log that starts at `start`, and starts the
    /// member.
    pub(crate) fn create(
        &mut self,
        world: &mut World,
        model: &Model,
        id: MemberId,
        name: String,
        batch: &Batch,
        start: LogStart,
    ) {
        let options = &world.options;
        let disk = SimDisk::new(disk_rng(world.seed, id));
        disk.allow_garbling(options.garble.then_some(options.block_bytes()));
        disk.set_cache_misses(options.cache_misses);
        let powered = disk.clone();
        let machine = world.runtime.create_machine(&name, Box::new(move || powered.power_off()));
        let metadata = Metadata { cluster_id: self.founders.id(), member_id: id };
        let hard_state = HardState { term: start.term, vote: MemberId::NONE, commit: start.index };
        let first = Append { log_start: Some(start), hard_state: Some(hard_state), ..Append::default() };
        let generation = disk.start_process();
        let memory = MemBackend::new();
        // A joining member learns from any peer whether the transition has ended.
        let in_transition =
            options.transition && self.members.statuses().values().all(|status| status.is_in_transition);
        let mut batch = batch.clone();
        if in_transition {
            batch.changes.extend(transition_rows(None));
            batch.changes.sort();
        }
        Store::create(options.engine, &disk, generation, &memory, &batch).expect("a new disk has no faults");
        Wal::create(WalDir::new(disk.clone(), generation), metadata, &first, options.wal())
            .expect("a new disk has no faults");
        let mut durable = DurableState::default();
        durable.appended(&first);
        world.trace.record(|recorded| recorded.add_member(id.0, &name, &disk));
        let member = Member {
            id,
            name,
            position: self.members.len(),
            machine,
            disk,
            memory,
            durable,
            process: None,
            starts: 0,
            paused: false,
            is_held_down: false,
            is_etcd: false,
            etcd_until: if in_transition { world.now + options.etcd_duration(id) } else { 0 },
            is_in_transition: in_transition,
            has_stopped: false,
            is_upgraded_early: false,
            is_leaving: false,
            removed: false,
            damage: None,
            broken: false,
            is_suspect: false,
            identity: Identity::default(),
            applied_max: Index::ZERO,
            old_image: None,
        };
        self.members.insert(id, member);
        self.start(world, model, id);
    }

    /// Returns the features that a process of the member supports if it starts now. In a run with an upgrade,
    /// each founder starts as an old version without features. Members that join later run the new version.
    pub(crate) fn supported_features(&self, world: &World, id: MemberId) -> BTreeSet<Feature> {
        let starts_old = world.options.upgrade && self.founders.member(id).is_some();
        let is_upgraded_early = self.members.get(&id).is_some_and(|member| member.is_upgraded_early);
        if starts_old && !is_upgraded_early && world.now < world.options.upgrade_time(id) {
            BTreeSet::new()
        } else {
            Feature::ALL.into()
        }
    }

    /// Starts a member's process from its disk, and checks the recovered state against `model`.
    pub(crate) fn start(&mut self, world: &mut World, model: &Model, id: MemberId) {
        let Some(member) = self.members.get(&id) else { return };
        if member.process.is_some() || member.removed || member.broken || member.is_held_down {
            return;
        }
        self.boots = (self.boots + 618_033) % 999_983;
        let Err(error) = self.try_start(world, model, id) else { return };
        let Some(member) = self.members.get_mut(&id) else { return };
        check_exit(world, member, &error);
        member.disk.end_process();
        if !member.broken {
            world.schedule(SECOND, Event::Restart { member: id });
        }
    }

    fn try_start(&mut self, world: &mut World, model: &Model, id: MemberId) -> Result<(), Fatal> {
        let (boot, now, features) = (self.boots, world.now, self.supported_features(world, id));
        let (options, rng) = (&world.options, &mut world.fault_rng);
        let keep_image = options.damage && (rng.chance(1, 4) || options.rare_states);
        let rate = 1_000_000 - options.drift + rng.below(2 * options.drift + 1);
        let clock = Clock::new(now, rng.below(1000 * SECOND), rate);
        let all_members = self.members.ids();
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let disk = member.disk.clone();
        if keep_image {
            member.old_image = Some((now, disk.duplicate()));
        }

        let generation = disk.start_process();
        let database = || Store::readable(options.engine, &disk, &member.memory);
        let is_in_transition = member.is_in_transition;
        let (wal, found) =
            open_log(WalDir::new(disk.clone(), generation), options.wal(), database, !is_in_transition)?;
        if let TailReport::Rebuilt { damage } = &found.tail {
            world.coverage.hit(Point::LogRebuilt);
            world.log(|| format!("{id:16x} rebuilds its log: {damage}"));
        }
        if let Err(violation) = member.durable.check_recovered(id, &found, member.damage.is_some()) {
            world.fail(violation);
            return Ok(());
        }
        disk.note_log_opened();
        let metadata = found.metadata;
        let promised = found.promised;
        let is_torn = matches!(found.tail, TailReport::Torn { .. });
        let recovered = Recovered::from(found);
        let (store, damage) = open_store(member, options.engine, generation, metadata, &recovered)?;
        let files =
            Files::Log { directory: member.identity.directory, health: recovered.health(damage.as_ref()) };
        let plan = decide(&Evidence { is_in_transition, ..Evidence::of(files) })
            .map_err(|refusal| refusal.because("the log is refused"))?;
        let is_lost = plan == Plan::Repair && matches!(damage, Some(Damage::Lost { .. }));
        let before_repair = is_lost.then(|| BeforeRepair::new(&recovered, member.applied_max));
        let mut config = options.config(id, self.founders.id(), boot, &member.name);
        config.seed = world.seed;
        // The wait for all initial members would use up the faults of most short runs.
        config.allows_missing_founders = world.seed % 8 != 1 || self.allows_missing_founders;
        config.features.clone_from(&features);
        config.compresses_new_cluster = world.options.compresses_from == Some(0);
        member.is_etcd = now < member.etcd_until && world.faults_enabled;
        config.has_identities = !member.is_etcd;
        if world.options.upgrade {
            config.common_features.clear();
        }
        config.damage = damage;
        config.identity = member.identity;
        config.stop_reason = member.has_stopped.then(|| STOP_REASON.to_owned());
        let mut log = LogMirror::new(recovered.log_start.index, recovered.entries.clone());
        world.coverage.add(Point::TornTailCut, u64::from(is_torn));
        world.coverage.add(Point::Replayed, u64::from(!recovered.entries.is_empty()));
        world.coverage.add(Point::ClockDrifts, u64::from(rate != 1_000_000));
        let damaged: Vec<Index> = recovered.damaged.iter().map(|damaged| damaged.id.index).collect();
        world.log(|| {
            let (start, state) = (recovered.log_start, recovered.hard_state);
            format!("{id:16x} starts (boot {boot}): log after {start:?} to {}, {state:?}", log.last())
        });
        world
            .trace
            .record(|recorded| recorded.mark(now, id.0, Kind::Up, boot, format!("follower, boot {boot}")));

        disk.evict_pages();
        if !world.faults_enabled {
            disk.keep_pages();
        }
        let is_damaged = member.damage.is_some();
        let start = || -> Result<_, Fatal> {
            let flushed = mvcc::Store::open(store.backend())?;
            let backend = Arc::new(Cold { inner: store.backend(), disk: member.disk.clone() });
            let node = Node::start(config, recovered, backend, clock.local(now))?;
            let checked = match state::check_flushed(model, id, &flushed.view(), node.progress().applied) {
                Err(_) if is_damaged && node.is_read_only() => Ok(()),
                checked => checked?,
            };
            Ok((node, checked))
        };
        let (node, checked) = start().inspect_err(|_| member.is_suspect |= store.is_damaged())?;
        if node.is_read_only() && !is_damaged {
            world.fail(Rule::Repair.violated(format!("{id:x} serves only reads, without any damage")));
        }
        let status = node.status();
        if node.is_repairing() {
            // The node has no Raft log yet. The recovered log starts after the last damaged entry that is
            // applied.
            let last_unneeded = damaged.iter().rfind(|index| **index <= status.applied);
            log.retain_range(last_unneeded.copied().unwrap_or(log.start()) + 1, log.last());
        } else if status.first - 1 > log.start() {
            // Either the log does not record an installed snapshot yet, or the damage covers only applied
            // entries.
            log.retain_range(status.first, status.last);
        }
        // A joining member gets the addresses of all members from the cluster.
        let known = if status.members.is_empty() && !is_lost {
            all_members.into_iter().collect()
        } else {
            BTreeSet::new()
        };
        member.paused = false;
        member.starts += 1;
        let process = member.process.insert(Process {
            member: id,
            boot,
            started: now,
            node,
            features,
            clock,
            event_loop: EventLoop::default(),
            storage: Storage::new(wal, store),
            reads: Reads::new(world.options.limits.reads),
            peers: Peers { known, ..Peers::default() },
            calls: Calls::default(),
            observed: ObservedProcess::new(log, promised, status.applied),
            is_unrepairable: false,
            before_repair,
            recent_activities: BTreeMap::new(),
        });
        process.schedule(world, 1);
        self.announce_all(world, id);
        self.release_stragglers(world);
        if let Err(violation) = checked {
            world.fail(violation);
        }
        Ok(())
    }

    /// Ends a process that has hit a fatal error.
    pub(super) fn exit(&mut self, world: &mut World, id: MemberId, error: &Fatal) {
        let Some(member) = self.members.get_mut(&id) else { return };
        member.is_suspect |=
            member.process.as_ref().is_some_and(|process| process.storage.store.is_damaged());
        // A dead disk simulates a kill in the middle of a write, so the process would never have seen the
        // error.
        if !member.disk.is_dead() {
            check_exit(world, member, error);
        }
        self.crash(world, id);
    }

    /// Runs a pass of the scrub, which ends the process if it finds damage.
    pub(crate) fn scrub(&mut self, world: &mut World, id: MemberId) {
        let Some(member) = self.members.get(&id) else { return };
        let Some(process) = &member.process else { return };
        if let Err(error) = process.storage.store.verify() {
            self.exit(world, id, &error);
        }
    }

    /// Kills a member's process, possibly with a power loss, and schedules its restart.
    pub(crate) fn crash(&mut self, world: &mut World, id: MemberId) {
        let loses_power = world.fault_rng.below(100) < world.options.power_loss;
        let Some(member) = self.members.get_mut(&id) else { return };
        let Some(mut process) = member.process.take() else { return };
        member.is_in_transition = member.is_in_transition && process.node.status().is_in_transition;
        world.stats.crashes += 1;
        world.log(|| format!("{id:16x} crashes{}", if loses_power { " and loses power" } else { "" }));
        world
            .trace
            .record(|recorded| recorded.mark(world.now, id.0, Kind::Down, u64::from(loses_power), "crash"));
        let was_idle = process.storage.storage_jobs.is_empty();
        if !member.disk.is_dead() {
            process.storage.interrupt(&member.disk, &mut world.fault_rng);
        }
        member.disk.end_process();
        if loses_power {
            world.coverage.hit(Point::PowerLost);
            world.runtime.power_off(&member.machine);
        }
        if was_idle
            && world.options.limits.lost_heads
            && world.fault_rng.chance(1, 4)
            && member.disk.lose_head()
        {
            world.log(|| format!("{id:16x} loses the newer head of its database"));
        }
        member.paused = false;
        let is_removed = member.removed;

        self.close_connections(world, id);
        for op in process.calls.pending.values() {
            if let Some(client) = op.client {
                world.schedule(MS, Event::ClientTimeout { client, number: op.number });
            }
        }
        for &watcher in process.calls.streams.values() {
            world.schedule(50 * MS, Event::WatchOpen { watcher });
        }
        let downtime_max = world.options.outage / 3 * if world.fault_rng.chance(1, 8) { 10 } else { 2 };
        let downtime = MS + world.fault_rng.below(downtime_max);
        if !is_removed {
            world.schedule(downtime, Event::Restart { member: id });
        }
    }

    /// Stops a member for good, after its process `boot` learned that the member was removed.
    pub(crate) fn stop_removed(&mut self, world: &mut World, id: MemberId, boot: u64) {
        if self.members.process(id).is_some_and(|process| process.boot != boot) {
            // The member has restarted and may have forgotten its removal. The operator stops it instead.
            return;
        }
        self.stop_for_good(world, id);
    }

    /// Kills a member's process, and never starts it again.
    pub(crate) fn stop_for_good(&mut self, world: &mut World, id: MemberId) {
        let Some(member) = self.members.get_mut(&id) else { return };
        member.removed = true;
        if member.process.is_some() {
            self.crash(world, id);
        }
    }

    pub(crate) fn pause(&mut self, id: MemberId) {
        if let Some(member) = self.members.get_mut(&id) {
            member.paused = true;
        }
    }

    pub(crate) fn resume(&mut self, world: &mut World, id: MemberId) {
        if let Some(member) = self.members.get_mut(&id)
            && std::mem::take(&mut member.paused)
            && let Some(process) = &mut member.process
        {
            process.schedule(world, 1);
        }
    }
}

/// Opens a member's database as the server does. A database that is suspect or cannot be used is examined first.
fn open_store(
    member: &mut Member,
    engine: Engine,
    generation: u64,
    ids: Metadata,
    log: &Recovered,
) -> Result<(Store, Option<Damage>), Fatal> {
    let (disk, memory) = (&member.disk, &member.memory);
    let open = || {
        let store = Store::open(engine, disk, generation, memory)?;
        check_continuity(store.backend(), log).map(|_| store)
    };
    let failure = match (!member.is_suspect).then(open) {
        Some(Ok(store)) => return Ok((store, None)),
        Some(Err(error)) => Some(error),
        None => None,
    };
    let damage = Store::diagnose(engine, disk, ids, log);
    let store = match (&damage, failure) {
        (Damage::Gone, Some(error)) => return Err(error),
        (Damage::Lost { .. }, _) => Store::empty(engine, disk, generation)?,
        _ => open()?,
    };
    member.is_suspect = true;
    Ok((store, Some(damage)))
}

/// Checks that a disk error or damage explains a fatal error, and marks the member as broken if a restart
/// cannot help.
fn check_exit(world: &mut World, member: &mut Member, error: &Fatal) {
    let (id, message) = (member.id, &error.message);
    world.log(|| format!("{id:16x} STOPS {message}"));
    let (injected, is_damaged) = (member.disk.errors(), member.damage.is_some());
    // The error must match its cause: a full disk does not explain an I/O error.
    let is_disk_full = error.kind == FatalKind::Full;
    let is_explained = if is_disk_full { injected.full } else { injected.io || is_damaged };
    if !is_explained {
        return world.fail(Rule::UnexpectedStop.violated(format!("{id:x} stops without a cause: {message}")));
    }
    // This condition deliberately reads the message, because it is all that an operator sees.
    if !FILE_NAMES.iter().any(|name| message.contains(name)) {
        return world
            .fail(Rule::UnexpectedStop.violated(format!("{id:x} does not name what failed: {message}")));
    }
    // A restart helps after an error of the disk, and it begins the repair of a database.
    let has_lost_database =
        member.damage.is_some_and(|damage| damage.directory == Directory::Snap && !damage.leaves_no_log);
    let is_repairable = has_lost_database && !member.is_in_transition;
    if is_disk_full || injected.io {
        world.coverage.excuse(Excuse::FailedOperation);
    } else if !is_repairable {
        world.coverage.hit(Point::DamageFound);
        member.give_up(world, message);
    }
}
