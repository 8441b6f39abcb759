//! Restores points with the production readers, and compares them with the model.
//!
//! A restore never yields a wrong state. Unless an object was damaged, every listed point restores, and stays listed
//! while it is inside the window. A restore also succeeds if all older objects and all other timelines are cold.

use std::sync::Arc;

use cairn_archive::format::{self, Part, Segment, TOLERANCE, Timeline};
use cairn_archive::{Base, Catalog, Error, Period, Point, Replay, Scope, Target, Workspace, verify};
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::{Backend, Table};
use cairn_core::error::Fatal;
use cairn_core::lease::Lease;
use cairn_core::mvcc::StoreView;
use cairn_core::record::{Mark, UnixMicros};
use cairn_core::types::{ClusterId, Index};

use super::bucket::{Access, Client, at_once};
use super::truth::{Commit, CommitId, Contents, Truth};

pub(super) type Check<T = ()> = Result<T, String>;

/// The truth sees a commit up to one step late.
const SLACK: UnixMicros = 200_000;

pub(super) struct Auditor {
    pub(super) truth: Truth,
    pub(super) has_damage: bool,
    pub(super) has_clock_step: bool,
    bucket: Client,
    cluster: ClusterId,
    window: UnixMicros,
    /// The points that earlier audits saw listed, each with the creation time of its segment.
    promises: Vec<(Point, UnixMicros)>,
    /// A restore that lasts from one audit to the next, with the window's start at the first of them.
    slow_restore: Option<(Point, UnixMicros)>,
}

pub(super) struct InMemory;

impl Workspace for InMemory {
    const FLUSH_BYTES: usize = 4096;

    fn database(&self) -> Result<Arc<dyn Backend>, Fatal> {
        Ok(Arc::new(MemBackend::new()))
    }

    fn progress(&self, _step: &'static str, done: u64, total: u64) {
        assert!(done <= total);
    }

    fn skipped_base(&self, error: &Error) {
        assert!(error.is_unreadable() || error.to_string().ends_with("is denied"));
    }
}

impl Auditor {
    pub(super) fn new(bucket: Client, cluster: ClusterId, window: UnixMicros) -> Self {
        Self {
            truth: Truth::default(),
            has_damage: false,
            has_clock_step: false,
            bucket,
            cluster,
            window,
            promises: Vec::new(),
            slow_restore: None,
        }
    }

    pub(super) fn catalog(&self) -> Catalog {
        self.read_catalog(true)
    }

    pub(super) fn read_catalog(&self, is_thorough: bool) -> Catalog {
        let scope = Scope { cluster: Some(self.cluster), timeline: None, is_thorough };
        at_once(Catalog::read(&self.bucket, &scope, |_, _| {})).expect("a perfect client does not fail")
    }

    pub(super) fn audit(&mut self) -> Check {
        let catalog = self.catalog();
        if !self.has_damage {
            if let Some(problem) = catalog.timelines.iter().find_map(|info| info.problems.first()) {
                return Err(format!("the listing reports that {problem}"));
            }
            self.check_retention(&catalog)?;
        }
        for period in catalog.periods() {
            self.try_restore(&period.start())?;
            self.try_restore(&period.end())?;
            self.restore_any(period)?;
            self.check_time(&catalog, period)?;
        }
        // The catalog of a restore knows less, but must not choose a wrong state either.
        let quick = self.read_catalog(false);
        let Some(period) = quick.periods().nth(self.between(0, 3) as usize) else { return Ok(()) };
        if self.has_damage {
            self.restore_any(period).map(drop)
        } else {
            self.restore_among_cold_objects(period)
        }
    }

    /// Restores a random entry while only its base and the later objects of its timeline are readable.
    fn restore_among_cold_objects(&self, period: &Period) -> Check {
        let timeline = period.timeline;
        let index = Index(self.between(period.first.index.0 as i64, period.last.index.0 as i64) as u64);
        let mut bases = period.bases.iter().rev().filter(|base| base.index <= index);
        let complete =
            |base: &Base| Some((base.name.clone(), at_once(base.manifest(&self.bucket, timeline)).ok()??));
        let (base, manifest) = bases.find_map(complete).ok_or("a period has no base")?;
        let needed = [
            timeline.manifest(&base)..timeline.path("bases0"),
            timeline.parts(&base)..timeline.path("parts0"),
            timeline.segment(manifest.segment.number)..timeline.path("log0"),
        ];
        let set_access = |others| {
            for (name, object) in &mut self.bucket.server.borrow_mut().objects {
                if !needed.iter().any(|names| names.contains(name)) && object.access != Access::Denied {
                    object.access = others;
                }
            }
        };
        set_access(Access::Cold);
        let restored = match at_once(self.read_catalog(false).locate(&self.bucket, Target::Index(index))) {
            Ok(point) if point.mark.index == index => self.try_restore(&point).map(drop),
            other => Err(format!("entry {index} is located as {:?}", other.map(|point| point.mark))),
        };
        set_access(Access::Open);
        restored.map_err(|error| format!("a restore needs an object of another point: {error}"))
    }

    /// Restores a random revision of a period.
    pub(super) fn restore_any(&self, period: &Period) -> Check<Option<(CommitId, StoreView)>> {
        let revision = self.between(period.first.counters.revision, period.last.counters.revision);
        match at_once(period.locate(&self.bucket, Target::Revision(revision))) {
            Ok(point) if point.mark.counters.revision == revision => self.try_restore(&point),
            Err(_) if self.has_damage => Ok(None),
            other => Err(format!("revision {revision} is located as {:?}", other.map(|point| point.mark))),
        }
    }

    /// Returns the last command of a point and its state, or `None` if damage explains a failure.
    pub(super) fn try_restore(&self, point: &Point) -> Check<Option<(CommitId, StoreView)>> {
        let (timeline, index) = (point.period.timeline, point.mark.index);
        let view = match at_once(Replay::to(&self.bucket, &InMemory, point)) {
            Ok(replay) => replay.state.finish()?,
            Err(error) if self.has_damage => {
                self.bucket.server.borrow_mut().note("refused restore", error);
                return Ok(None);
            }
            Err(error) => {
                return Err(format!(
                    "a listed point does not restore: {error} (entry {index} of {timeline})"
                ));
            }
        };
        let (expected, found) = (self.commit_at(timeline, point.mark), Contents::of_view(&view)?);
        if found != expected.contents {
            return Err(format!(
                "entry {index} of {timeline} restores to a wrong state\n{found:?}\n{:?}",
                expected.contents
            ));
        }
        Ok(Some((expected.id, view)))
    }

    /// Returns the last command up to a mark.
    pub(super) fn commit_at(&self, timeline: Timeline, mark: Mark) -> &Commit {
        self.history(timeline)
            .find(|commit| commit.entry.index <= mark.index)
            .expect("a timeline starts with a command")
    }

    /// Checks that a period passes its verification, and that it fails once its newest base has an additional lease.
    pub(super) fn check_verification(&self, period: &Period) -> Check {
        let run = || at_once(verify(&self.bucket, &InMemory, period, &period.bases));
        run().map_err(|error| format!("the verification fails: {error}"))?;
        let [_, .., base] = period.bases.as_slice() else { return Ok(()) };
        let manifest = at_once(base.manifest(&self.bucket, period.timeline)).ok().flatten();
        let mut intact = None;
        for name in (0..manifest.expect("the base was verified").parts)
            .map(|number| period.timeline.part(&base.name, number))
        {
            let mut part: Part = at_once(format::read(&self.bucket, &name)).expect("the base was verified");
            let Some(at) = part.iter().position(|(table, ..)| *table > Table::Leases as u8) else { continue };
            let (table, key, value) = Lease { id: i64::MAX, ttl: 5, remaining_ttl: 0 }.row();
            part.insert(at, (table as u8, key, value.unwrap_or_default()));
            let mut server = self.bucket.server.borrow_mut();
            server.note("diverged base", &name);
            let data = &mut server.objects.get_mut(&name).expect("the part was read").data;
            intact = Some((name, data.replace(format::encode(&part, 0))));
            break;
        }
        let result = run();
        if let Some((name, data)) = intact {
            self.bucket.server.borrow_mut().objects.get_mut(&name).expect("the part was read").data = data;
        }
        if result.is_ok() {
            Err("the verification accepts a base that differs from the replay".to_owned())
        } else {
            Ok(())
        }
    }

    fn check_time(&self, catalog: &Catalog, period: &Period) -> Check {
        let time = self.between(period.first.time, period.last.time);
        let point = match at_once(catalog.locate(&self.bucket, Target::Time(time))) {
            Ok(point) => point,
            Err(Error::Refused(reason)) if reason.contains("ambiguous") => {
                self.bucket.server.borrow_mut().note("ambiguous time", reason);
                return Ok(());
            }
            Err(_) if self.has_damage => return Ok(()),
            Err(error) => return Err(format!("a listed time is refused: {error}")),
        };
        if (point.period.timeline, point.period.first) != (period.timeline, period.first) {
            // Only the bucket's clock may decide between two periods, and only within a timeline.
            let other = at_once(period.locate(&self.bucket, Target::Time(time)))
                .map_err(|error| error.to_string())?;
            let is_proven = point.period.timeline == period.timeline
                && self.clock_difference(&point) <= 2 * TOLERANCE
                && self.clock_difference(&other) > 60_000_000;
            self.bucket.server.borrow_mut().note("refuted time", time);
            return if is_proven { Ok(()) } else { Err("a time in two periods is not refused".to_owned()) };
        }
        let restored = self.commit_at(period.timeline, point.mark);
        let mut later = self.history(period.timeline).take_while(|commit| commit.id != restored.id);
        let omits = later.any(|commit| {
            commit.contents.revision > restored.contents.revision
                && commit.times[1] < time - TOLERANCE - SLACK
        });
        if !self.has_clock_step && !self.has_damage && (omits || restored.times[0] > time + SLACK) {
            return Err(format!(
                "a time restores the state of another time: {time} in {} gives {:?}",
                period.timeline, point.mark
            ));
        }
        Ok(())
    }

    /// Returns how far the bucket's time for a point's segment is from the member's time.
    fn clock_difference(&self, point: &Point) -> UnixMicros {
        let name = point.period.timeline.segment(point.segment);
        let segment: Segment = at_once(format::read(&self.bucket, &name)).expect("the segment was judged");
        (self.bucket.server.borrow().objects[&name].stamp - segment.head.end.mark.time).abs()
    }

    fn check_retention(&mut self, catalog: &Catalog) -> Check {
        let server = self.bucket.server.borrow();
        let horizon = server.last_segment_at - self.window;
        let mut oldest = None;
        for (Point { period, mark, segment }, created) in &self.promises {
            let own = || catalog.periods().filter(|listed| listed.timeline == period.timeline);
            let listed = own().find(|listed| (listed.first.index..=listed.last.index).contains(&mark.index));
            if *created >= horizon {
                let lost = || {
                    format!("a point inside the window is gone: entry {} of {}", mark.index, period.timeline)
                };
                oldest.get_or_insert(Point {
                    period: listed.ok_or_else(lost)?.clone(),
                    mark: *mark,
                    segment: *segment,
                });
            }
            if catalog.periods().all(|listed| mark.counters.is_ahead_of(listed.last.counters)) {
                return Err(format!(
                    "timeline {} is gone, although no other timeline has reached it",
                    period.timeline
                ));
            }
        }
        let created =
            |period: &Period| server.objects[&period.timeline.segment(*period.segments.end())].created;
        self.promises.extend(catalog.periods().map(|period| (period.end(), created(period))));
        if let Some((point, then)) =
            std::mem::replace(&mut self.slow_restore, oldest.map(|point| (point, horizon)))
            && server.manifests_at.iter().filter(|at| (then..horizon).contains(at)).count() <= 1
            && catalog
                .periods()
                .any(|period| period.timeline == point.period.timeline && created(period) >= horizon)
        {
            self.try_restore(&point)
                .map_err(|error| format!("retention has overtaken a restore: {error}"))?;
        }
        Ok(())
    }

    fn history(&self, timeline: Timeline) -> impl Iterator<Item = &Commit> {
        let tip = self.bucket.server.borrow().tips[&timeline.path("")];
        self.truth.ancestors(Some((tip.id, tip.mark.index, tip.mark.term)))
    }

    fn between(&self, low: i64, high: i64) -> i64 {
        low + self.bucket.server.borrow_mut().rng.below(high.abs_diff(low) + 1) as i64
    }
}
