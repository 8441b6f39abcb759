//! Simulates the continuous archive. Clusters of production nodes run the production writers against one faulty
//! bucket, while members crash, pause and are cut off, clocks step or disagree, and operators restore, wipe and clone
//! clusters. `faults` has the list.
//!
//! `audit` checks the archive every few seconds. When the faults end, each cluster's writes must be restorable within
//! two seconds again, every gap must have been reported, and old bases must disappear, also from a full bucket.

mod audit;
mod bucket;
mod faults;
mod load;
mod site;
#[cfg(test)]
mod tests;
mod truth;

use std::cell::RefMut;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cairn_archive::format::micros;
use cairn_archive::{Base, Catalog, Options, Period, Target};
use cairn_checkers::Violation;
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::{Backend, Batch, Table};
use cairn_core::caller::Caller;
use cairn_core::mvcc::{Store, StoreView};
use cairn_core::node::force_new_cluster;
use cairn_core::rng::Rng;
use cairn_core::testing::{bootstrap, membership};
use cairn_core::time::Time;
use cairn_core::types::Index;
use cairn_core::wal::Metadata;

use self::audit::{Auditor, Check};
use self::bucket::{Client, Server, at_once};
use self::faults::Fault;
use self::site::{Settings, Site};
use crate::planted::{self, Bug};
use crate::random::{pick, sometimes};
use crate::rule::Rule;

const STEPS_PER_SECOND: u32 = 10;
const FAULT_SECONDS: u64 = 50;
/// This covers an election, the wait of a leader for its followers' entries, and a base.
const RECOVERY_SECONDS: u64 = 45;
/// The documented time for which a shorter retention waits in a full bucket.
const DEFENCE_SECONDS: u64 = 30;
const HOUR: i64 = 3_600_000_000;
/// This much memory or disk holds all entries of a run.
const AMPLE_BYTES: u64 = 1 << 20;

/// Runs one seed, and returns the notable situations that it reached.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64, bug: Option<Bug>, verbose: bool) -> Result<BTreeSet<&'static str>, Violation> {
    planted::plant(bug);
    let mut rng = Rng::derive(seed, &[0x6172_6368]);
    let mut world = World::new(draw_settings(&mut rng), rng, verbose);
    let result = world.run_faults().and_then(|()| world.recover()).and_then(|()| world.shorten_retention());
    let server = world.server();
    match result {
        Ok(()) => Ok(server.reached.clone()),
        Err(problem) => Rule::Archive.fail(format!("{problem} at {:?}", server.now.since(Time(0)))),
    }
}

fn draw_settings(rng: &mut Rng) -> Settings {
    let size = pick(rng, &[1, 3, 3, 3]);
    let options = Options {
        cluster: membership(size).id(),
        retention: Duration::from_secs(10 + rng.below(15)),
        base_interval: Duration::from_secs(4 + rng.below(10)),
        object_bytes: pick(rng, &[600, 2000, 1 << 20]),
        release: String::new(),
    };
    Settings {
        options,
        size,
        log_bytes_max: pick(rng, &[12_000, 1 << 20]),
        flush_entries_max: pick(rng, &[4, 50, 1000]),
        disk_bytes: pick(rng, &[0, 8000, 24_000, AMPLE_BYTES, AMPLE_BYTES]),
    }
}

struct World {
    rng: Rng,
    settings: Settings,
    bucket: Client,
    auditor: Auditor,
    sites: Vec<Site>,
    is_idle: bool,
    may_fork: bool,
    /// The kinds of faults that this run may have, and those that it has had.
    faults: Vec<Fault>,
    injected: Vec<Fault>,
    /// How far the bucket's clock jumps, and whether the members' clocks jump with it.
    storage_jump: Option<(i64, bool)>,
}

impl World {
    fn new(settings: Settings, mut rng: Rng, verbose: bool) -> Self {
        let mut server = Server::new(Rng::new(rng.next_u64()), verbose);
        server.clock_offset = pick(&mut rng, &[0, HOUR, -HOUR]);
        server.note("start", &settings);
        let bucket = Client { server: Rc::new(server.into()), is_perfect: true };
        let auditor =
            Auditor::new(bucket.clone(), settings.options.cluster, micros(settings.options.retention));
        let may_fork = settings.disk_bytes.max(settings.log_bytes_max as u64) < AMPLE_BYTES;
        let mut world = Self {
            rng,
            settings,
            bucket,
            auditor,
            sites: Vec::new(),
            is_idle: false,
            may_fork,
            faults: Vec::new(),
            injected: Vec::new(),
            storage_jump: None,
        };
        world.bootstrap(None);
        world
    }

    fn server(&self) -> RefMut<'_, Server> {
        self.bucket.server.borrow_mut()
    }

    fn run_faults(&mut self) -> Check {
        self.server().has_conditions = !self.rng.chance(1, 30);
        if self.rng.chance(2, 3) {
            self.run(5)?;
        }
        self.may_fork |= self.auditor.catalog().timelines.is_empty();
        self.server().loss_percent = sometimes(&mut self.rng, 8);
        self.faults = Fault::draw(&mut self.rng);
        for second in 0..FAULT_SECONDS {
            if !self.faults.is_empty() && self.rng.chance(1, 4) {
                let fault = pick(&mut self.rng, &self.faults);
                self.inject(fault)?;
            } else if self.rng.chance(1, 5) {
                self.heal();
            }
            self.run(1)?;
            if second % 4 == 0 {
                self.auditor.audit()?;
            }
        }
        Ok(())
    }

    fn heal(&mut self) {
        self.server().note("healing", ());
        self.is_idle = false;
        self.server().capacity = usize::MAX;
        self.sites.iter_mut().for_each(Site::heal);
    }

    fn run(&mut self, seconds: u64) -> Check {
        let step = Duration::from_secs(1) / STEPS_PER_SECOND;
        for _ in 0..seconds * u64::from(STEPS_PER_SECOND) {
            self.server().advance(step);
            let now = self.server().wall_clock();
            for site in &mut self.sites {
                let ids = site.cluster.borrow().ids();
                if !self.is_idle && !ids.is_empty() && self.rng.chance(1, 3) {
                    let request = load::request(&mut self.rng, site.branch.model.revision, now);
                    site.cluster.borrow_mut().enqueue(
                        pick(&mut self.rng, &ids),
                        Caller::Anonymous,
                        request,
                        None,
                    );
                }
                site.step(step, &mut self.auditor.truth);
                let limit = self.settings.log_bytes_max;
                if site
                    .cluster
                    .borrow_mut()
                    .members
                    .values_mut()
                    .any(|member| member.node.feed().bytes() > limit)
                {
                    return Err("the unarchived entries exceed their limit".to_owned());
                }
            }
        }
        self.server().offence.take().map_or(Ok(()), Err)
    }

    /// Starts a cluster with the same ID and a new log.
    fn bootstrap(&mut self, restored: Option<(truth::CommitId, StoreView)>) {
        let (members, (last, view)) = (membership(self.settings.size), restored.unzip());
        let disk = || {
            let backend = copy(view.as_ref(), &[Table::Members, Table::Removed]);
            // A restore begins another history, as in the real tools.
            let changes = vec![(Table::Meta, "lineage".into(), None)];
            backend.commit(&Batch { changes }).expect("memory does not fail");
            (bootstrap(&members, &*backend).into(), backend)
        };
        let disks = members.members().map(|member| (member.id, disk())).collect();
        let start = Index(self.settings.size as u64);
        self.sites.push(Site::new(
            &self.settings,
            &self.bucket,
            self.auditor.truth.branch(last),
            start,
            disks,
        ));
    }

    /// Starts a copy of all disks, or of one disk with `--force-new-cluster`.
    fn clone_site(&mut self, at: usize) {
        let (site, mut disks) = (&self.sites[at], BTreeMap::new());
        let is_forced = self.rng.chance(1, 2);
        for (&id, member) in site.cluster.borrow().members.iter().chain(&site.paused) {
            let view = Store::open(member.backend.clone()).expect("the disk is intact").view();
            let (mut log, backend) = (member.log.recovered(), copy(Some(&view), &[]));
            if is_forced && member.node.progress().applied == site.committed {
                let ids = Metadata { member_id: id, cluster_id: self.settings.options.cluster };
                force_new_cluster(ids, self.rng.next_u64(), &mut log, backend.clone())
                    .expect("the disk is intact");
                disks = [(id, (log.into(), backend))].into();
                break;
            }
            disks.insert(id, (log.into(), backend));
        }
        let branch = self.auditor.truth.branch(site.branch.last);
        let mut settings = self.settings.clone();
        // Before the first claim, nothing tells a clone of the original's retention.
        let is_claimed = self.server().objects.keys().any(|name| name.contains("/retention/"));
        if is_claimed {
            settings.options.retention =
                pick(&mut self.rng, &[settings.options.retention, Duration::from_secs(4)]);
        }
        self.sites.push(Site::new(&settings, &self.bucket, branch, site.committed, disks));
    }

    fn recover(&mut self) -> Check {
        if !self.server().has_conditions {
            return Ok(());
        }
        self.heal();
        self.server().down_until = Time(0);
        self.server().throttled_until = Time(0);
        self.server().loss_percent = 0;
        for _ in 0..5 {
            self.run(RECOVERY_SECONDS / 5)?;
            self.auditor.audit()?;
        }
        let goals: Vec<_> = self.sites.iter().map(|site| site.branch.last).collect();
        self.run(2)?;
        let (auditor, catalog) = (&self.auditor, self.auditor.catalog());
        if !self.may_fork && self.server().tips.len() > 1 {
            return Err("a leader has started a timeline without need".to_owned());
        }
        let includes = |timeline, mark, goal| {
            auditor
                .truth
                .ancestors(Some(auditor.commit_at(timeline, mark).id))
                .any(|commit| Some(commit.id) == goal)
        };
        if let (Ok(latest), false) =
            (at_once(catalog.locate(&self.bucket, Target::Latest)), auditor.has_clock_step)
            && !goals.iter().all(|goal| includes(latest.period.timeline, latest.mark, *goal))
        {
            return Err("the latest point lacks writes of a running cluster".to_owned());
        }
        for goal in goals {
            let period = catalog.periods().find(|period| includes(period.timeline, period.last, goal));
            let period = period.ok_or("a write is not archived within two seconds")?;
            auditor.try_restore(&period.end())?.ok_or("the archive has not recovered from damage")?;
            if !auditor.has_damage {
                let horizon = self.server().last_segment_at - 2 * micros(self.settings.options.retention);
                let is_old = |name| self.server().objects[&period.timeline.manifest(name)].created < horizon;
                if period.bases.iter().filter(|base| is_old(&base.name)).count() > 2 {
                    return Err("retention keeps old bases".to_owned());
                }
                auditor.check_verification(period)?;
            }
        }
        self.check_gaps(&catalog)
    }

    /// Checks that the members and the catalog report the gaps of a cluster with a single history.
    fn check_gaps(&self, catalog: &Catalog) -> Check {
        let is_forked = self.injected.iter().any(|fault| matches!(fault, Fault::Restore | Fault::Clone));
        if is_forked || self.auditor.has_damage {
            return Ok(());
        }
        let server = self.server();
        if server.has_skipped_revisions && !server.reached.contains("gap") {
            return Err("no member has reported a gap".to_owned());
        }
        let breaks = catalog.breaks();
        let mut reached = None;
        for Period { first, last, timeline, .. } in catalog.periods() {
            let is_first = catalog.periods().find(|period| period.timeline == *timeline).map(|it| it.first)
                == Some(*first);
            let is_reported = breaks.iter().any(|found| found.is_gap && found.after == *first);
            if is_first && reached.is_some_and(|reached| reached < first.counters.revision) && !is_reported {
                return Err(format!("the catalog omits the gap before timeline {timeline}"));
            }
            reached = reached.max(Some(last.counters.revision));
        }
        Ok(())
    }

    /// Fills the bucket, and restarts the only cluster with a shorter retention, which must delete old bases.
    fn shorten_retention(&mut self) -> Check {
        if self.sites.len() > 1 || self.auditor.has_damage || !self.server().has_conditions {
            return Ok(());
        }
        let window = Duration::from_secs(2);
        let site = &mut self.sites[0];
        let ends = site.shared.values().filter_map(|shared| shared.status().end());
        let (timeline, _) = ends.max_by_key(|(_, mark)| mark.index).ok_or("no member has a timeline")?;
        self.bucket.server.borrow_mut().capacity = 0;
        site.settings.options.retention = window;
        let ids = site.cluster.borrow().ids();
        ids.into_iter().for_each(|id| site.restart(id));
        // These members could as well be clones, so they must give the original time to defend its retention.
        self.is_idle = true;
        self.run(DEFENCE_SECONDS)?;
        self.is_idle = false;
        self.run(10)?;
        let catalog = self.auditor.catalog();
        let period =
            catalog.periods().rfind(|period| period.timeline == timeline).ok_or("the timeline is gone")?;
        self.auditor.try_restore(&period.end())?;
        let server = self.server();
        let is_old = |base: &&Base| {
            server.objects[&timeline.manifest(&base.name)].created
                < server.last_segment_at - 2 * micros(window)
        };
        // Without its own timeline, a member measures from the newest one, which may be a clone's.
        if period.bases.iter().filter(is_old).count() > 2
            && catalog.timelines.last().is_some_and(|it| it.timeline == timeline)
        {
            return Err("retention deletes nothing from a full bucket".to_owned());
        }
        Ok(())
    }
}

/// Returns a database with the rows of a view, except for some tables.
fn copy(view: Option<&StoreView>, except: &[Table]) -> Arc<dyn Backend> {
    let rows =
        view.into_iter().flat_map(|view| view.rows(None)).map(|row| row.expect("memory does not fail"));
    let changes = rows
        .filter(|row| !except.contains(&row.0))
        .map(|(table, key, value)| (table, key, Some(value)))
        .collect();
    let backend = Arc::new(MemBackend::new());
    backend.commit(&Batch { changes }).expect("memory does not fail");
    backend
}
