//! Restores points with the production readers, and compares them with the model.
//!
//! A restore never yields a wrong state. Unless an object was damaged, every listed point restores, and stays listed
//! while it is inside the window.

use std::sync::Arc;

use cairn_archive::format::{self, Part, TOLERANCE, Timeline};
use cairn_archive::{Catalog, Error, Period, Point, Replay, Target, Workspace, verify};
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::{Backend, Table};
use cairn_core::error::Fatal;
use cairn_core::lease::Lease;
use cairn_core::mvcc::StoreView;
use cairn_core::record::{Mark, UnixMicros};

use super::bucket::{Client, at_once};
use super::truth::{Commit, CommitId, Contents, Truth};

pub(super) type Check<T = ()> = Result<T, String>;

/// The truth sees a commit up to one step late.
const SLACK: UnixMicros = 200_000;

pub(super) struct Auditor {
    pub(super) truth: Truth,
    pub(super) has_damage: bool,
    pub(super) has_clock_step: bool,
    bucket: Client,
    window: UnixMicros,
    /// The points that earlier audits saw listed, each with the creation time of its segment.
    promises: Vec<(Point, UnixMicros)>,
    /// A restore that lasts from one audit to the next, with the window's start at the first of them.
    slow_restore: Option<(Point, UnixMicros)>,
}

struct InMemory;

impl Workspace for InMemory {
    const FLUSH_BYTES: usize = 4096;

    fn database(&self) -> Result<Arc<dyn Backend>, Fatal> {
        Ok(Arc::new(MemBackend::new()))
    }

    fn progress(&self, _step: &'static str, done: u64, total: u64) {
        assert!(done <= total);
    }

    fn skipped_base(&self, error: &Error) {
        assert!(error.is_unreadable());
    }
}

impl Auditor {
    pub(super) fn new(bucket: Client, window: UnixMicros) -> Self {
        Self {
            truth: Truth::default(),
            has_damage: false,
            has_clock_step: false,
            bucket,
            window,
            promises: Vec::new(),
            slow_restore: None,
        }
    }

    pub(super) fn catalog(&self) -> Catalog {
        at_once(Catalog::read(&self.bucket)).expect("a perfect client does not fail")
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
        Ok(())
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
        for name in (0..base.manifest.parts).map(|number| period.timeline.part(&base.name, number)) {
            let mut part: Part = at_once(format::read(&self.bucket, &name)).expect("the base was verified");
            let Some(at) = part.iter().position(|(table, ..)| *table > Table::Leases as u8) else { continue };
            let (table, key, value) = Lease { id: i64::MAX, ttl: 5, remaining_ttl: 0 }.row();
            part.insert(at, (table as u8, key, value.unwrap_or_default()));
            let mut server = self.bucket.server.borrow_mut();
            server.objects.get_mut(&name).expect("the part was read").data = Some(format::encode(&part, 0));
            server.note("diverged base", name);
            break;
        }
        if run().is_ok() {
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
            return Err("a time in two periods is not refused".to_owned());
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
