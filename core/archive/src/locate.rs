//! Chooses the state for a time or a revision.
//!
//! **Invariant:** if the archive lacks that state, or several states qualify, the result is an error that names the
//! alternatives.

use std::ops::RangeInclusive;

use cairn_core::record::{Mark, UnixMicros};
use cairn_core::types::Index;

use crate::clocks::Verdict;
use crate::format::{self, Segment, TOLERANCE, show_mark, show_time};
use crate::{Bucket, Catalog, Error, Period, Result, TimelineInfo, clocks, idle, listing};

/// The state that an operator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The end of the newest timeline.
    Latest,
    /// The state at this time.
    Time(UnixMicros),
    /// The last state with this revision.
    Revision(i64),
    /// The state after this log entry. Changes of users, leases and v2 keys have no revision of their own.
    Index(Index),
}

impl Target {
    /// Returns whether a state comes after the target.
    pub fn is_before(self, mark: Mark) -> bool {
        match self {
            Self::Latest => false,
            Self::Time(time) => time < mark.time,
            Self::Revision(revision) => revision < mark.counters.revision,
            Self::Index(index) => index < mark.index,
        }
    }

    fn is_after(self, mark: Mark) -> bool {
        match self {
            Self::Latest => false,
            Self::Time(time) => time > mark.time,
            Self::Revision(revision) => revision > mark.counters.revision,
            Self::Index(index) => index > mark.index,
        }
    }
}

/// A restorable state.
#[derive(Clone, Debug)]
pub struct Point {
    /// The period that has the state.
    pub period: Period,
    /// The state.
    pub mark: Mark,
    /// The last segment that a replay may need.
    pub segment: u64,
}

impl Catalog {
    /// Returns the only state that a target names.
    ///
    /// # Errors
    /// No state or several states qualify, or the bucket has failed.
    pub async fn locate(&self, bucket: &impl Bucket, target: Target) -> Result<Point> {
        let newest = self.newest_period()?;
        if target == Target::Latest {
            return self.check_latest(newest).map(|()| newest.end());
        }
        let mut points: Vec<Point> = Vec::new();
        for period in self.periods() {
            if !period.covers(bucket, target).await {
                continue;
            }
            if !matches!(target, Target::Time(_)) {
                // Revisions never decrease within a timeline, so a later period has a later state with this revision.
                points.pop_if(|earlier| earlier.period.timeline == period.timeline);
            }
            points.push(period.locate(bucket, target).await?);
        }
        if let Target::Time(_) = target {
            self.remove_misdated(bucket, &mut points).await;
        }
        match (points.as_slice(), target) {
            ([], _) => Err(self.not_covered(target)),
            ([point], Target::Time(time)) => {
                self.check_clock(bucket, point, time).await?;
                point.check_time(bucket, time).await.map(|()| point.clone())
            }
            ([point], _) => Ok(point.clone()),
            _ => Err(ambiguous(&points)),
        }
    }

    /// Keeps only one state of a timeline for a repeated time, if the bucket's clock confirms it and refutes the others.
    async fn remove_misdated(&self, bucket: &impl Bucket, points: &mut Vec<Point>) {
        if points.len() < 2 || points.iter().any(|point| point.period.timeline != points[0].period.timeline) {
            return;
        }
        let mut possible = Vec::new();
        for (at, point) in points.iter().enumerate() {
            match clocks::judge(bucket, point.period.timeline, point.segment).await {
                Verdict::Ahead | Verdict::Behind => {}
                verdict => possible.push((at, verdict)),
            }
        }
        if let [(at, Verdict::Confirmed)] = possible[..] {
            *points = vec![points.swap_remove(at)];
        }
    }

    /// Fails if the members' clock has left the bucket's clock: by a jump forward just after the point, or by the step
    /// back that starts its period.
    async fn check_clock(&self, bucket: &impl Bucket, point: &Point, time: UnixMicros) -> Result<()> {
        let Point { period, mark, segment } = point;
        let is_before_step = |other: &&Period| {
            other.timeline == period.timeline
                && other.last.index < period.first.index
                && other.last.time > period.first.time
        };
        let last_right = match clocks::judge(bucket, period.timeline, *segment).await {
            Verdict::Ahead if mark.index < period.last.index => segment.checked_sub(1),
            Verdict::Behind => self.periods().rfind(is_before_step).map(|other| *other.segments.end()),
            _ => None,
        };
        match last_right {
            Some(number) if clocks::judge(bucket, period.timeline, number).await == Verdict::Confirmed => {
                Err(Error::Refused(format!(
                    "the time {} is ambiguous: the archiving member's clock had left the bucket's clock; on the member's \
                     clock, that time has the state of --index {}",
                    show_time(time),
                    mark.index
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the last period of the newest timeline that has one.
    ///
    /// # Errors
    /// There is no period, or the timelines belong to several clusters.
    pub fn newest_period(&self) -> Result<&Period> {
        let clusters: Vec<_> =
            self.timelines.chunk_by(|one, other| one.timeline.cluster == other.timeline.cluster).collect();
        if clusters.len() > 1 {
            let show = |timelines: &[TimelineInfo]| {
                let end = timelines.iter().filter_map(|info| Some(info.end?.time)).max();
                format!(
                    "{:x} (until {})",
                    timelines[0].timeline.cluster,
                    end.map_or("an unknown time".to_owned(), show_time)
                )
            };
            let clusters = clusters.into_iter().map(show).collect::<Vec<_>>().join(", ");
            return Err(Error::Refused(format!(
                "the archive has the clusters {clusters}; choose one with --cluster"
            )));
        }
        self.periods().next_back().ok_or_else(|| {
            self.problem()
                .unwrap_or_else(|| Error::Refused("the archive has no complete base yet".to_owned()))
        })
    }

    fn problem(&self) -> Option<Error> {
        self.timelines.iter().rev().find_map(|info| info.problems.last()).cloned()
    }

    /// Fails if the archive may have later data than a period.
    fn check_latest(&self, newest: &Period) -> Result<()> {
        let (timeline, last) = (newest.timeline, newest.last);
        let start =
            self.periods().find(|period| period.timeline == timeline).map_or(last, |period| period.first);
        let ends = format!("timeline {timeline} is restorable up to {}", show_mark(last));
        for info in self.timelines.iter().rev() {
            let is_complete =
                info.end.is_some_and(|end| info.timeline != timeline || end.index == last.index);
            if !is_complete && info.timeline >= timeline {
                // The data may be intact, so a loss is no remedy.
                let is_curable =
                    |problem: &&Error| matches!(problem, Error::Locked(..) | Error::Unavailable(_));
                if let Some(problem) = info.problems.first().filter(is_curable) {
                    return Err(problem.clone());
                }
                let problem = info.problems.last().map(ToString::to_string).unwrap_or_default();
                let revision = last.counters.revision;
                return Err(Error::Refused(format!(
                    "{problem}; {ends}, so pass --revision {revision} to accept the loss"
                )));
            }
            let rivals = |end: &Mark| {
                end.counters.is_ahead_of(last.counters)
                    || info.last_seen().unwrap_or(end.time) > start.time + TOLERANCE
            };
            if info.timeline != timeline
                && let Some(end) = info.end.or(info.periods.last().map(|period| period.last)).filter(rivals)
            {
                let (other, state) =
                    (info.timeline, if info.periods.is_empty() { ", which has no base," } else { "" });
                return Err(Error::Refused(format!(
                    "the newest {ends}, but timeline {other}{state} reaches {}; choose one with --timeline",
                    show_mark(end)
                )));
            }
        }
        Ok(())
    }

    fn not_covered(&self, target: Target) -> Error {
        let before = self.periods().rfind(|period| target.is_after(period.last)).map(|period| period.last);
        let after = self
            .periods()
            .find(|period| target.is_before(period.first))
            .map(|period| show_mark(period.first));
        let reason = match (before, after) {
            (Some(before), Some(after)) => format!(
                "the archive has a gap between {} and {after}; --index {} is the last state before the gap",
                show_mark(before),
                before.index
            ),
            (Some(before), None) => {
                format!(
                    "the archive ends with {}; pass that revision to restore that state",
                    show_mark(before)
                )
            }
            (None, after) => format!("the archive starts with {}", after.unwrap_or_default()),
        };
        let problem = self.problem().map(|problem| format!(" ({problem})")).unwrap_or_default();
        Error::Refused(format!("this point is not restorable: {reason}{problem}"))
    }
}

fn ambiguous(points: &[Point]) -> Error {
    let show = |point: &Point| {
        let Mark { index, counters, .. } = point.mark;
        format!("revision {} of timeline {} (index {index})", counters.revision, point.period.timeline)
    };
    let advice = if points.iter().all(|point| point.period.timeline == points[0].period.timeline) {
        "a clock was set back, so choose one with --index"
    } else {
        "choose one with --timeline"
    };
    let candidates = points.iter().map(show).collect::<Vec<_>>().join(" or ");
    Error::Refused(format!("this point is ambiguous: it may be {candidates}; {advice}"))
}

impl Period {
    /// Returns the period's first state.
    pub fn start(&self) -> Point {
        Point { period: self.clone(), mark: self.first, segment: *self.segments.start() }
    }

    /// Returns the period's last state.
    pub fn end(&self) -> Point {
        Point { period: self.clone(), mark: self.last, segment: *self.segments.end() }
    }

    /// Returns the period's last state that does not come after a target, or else its first state.
    ///
    /// # Errors
    /// The bucket has failed, or the segment with that state is unreadable.
    pub async fn locate(&self, bucket: &impl Bucket, target: Target) -> Result<Point> {
        if target.is_before(self.first) {
            return Ok(self.start());
        }
        if !target.is_before(self.last) {
            return Ok(self.end());
        }
        let read = async |number| format::read::<Segment>(bucket, &self.timeline.segment(number)).await;
        let (floor, numbers) = self.between_bases(bucket, target).await;
        let (mut low, mut high) = numbers.clone().into_inner();
        while low < high {
            let middle = low.midpoint(high);
            match read(middle).await {
                Ok(segment) if !target.is_before(segment.head.end.mark) => low = middle + 1,
                Err(error) if !error.is_unreadable() => return Err(error),
                // A state after an unreadable segment would need a later base.
                _ => high = middle,
            }
        }
        let Segment { start, records, head } = match read(low).await {
            Ok(segment) => segment,
            // The last revision before a damaged segment is still restorable.
            Err(error) if error.is_unreadable() => {
                let segment = low.saturating_sub(1).max(*numbers.start());
                let mark = if segment < low { read(segment).await?.head.end.mark } else { floor };
                if target != Target::Revision(mark.counters.revision) && target != Target::Index(mark.index) {
                    return Err(error);
                }
                return Ok(Point { period: self.clone(), mark, segment });
            }
            Err(error) => return Err(error),
        };
        // A request that completes late can put a shorter segment in the place of a lost one.
        let shortened = |number| {
            Error::Damaged(self.timeline.segment(number), "it ends before the next segment starts".to_owned())
        };
        if low > *self.segments.start() && target.is_before(start.mark) {
            return Err(shortened(low - 1));
        }
        if !target.is_before(head.end.mark) {
            return Err(shortened(low));
        }
        let mark =
            records.iter().map(|record| record.mark).take_while(|mark| !target.is_before(*mark)).last();
        Ok(Point { period: self.clone(), mark: mark.unwrap_or(start.mark), segment: low })
    }

    /// Returns whether all segments exist that a replay between two targets needs.
    pub async fn is_whole(&self, bucket: &impl Bucket, from: Target, to: Target) -> bool {
        let first = *self.between_bases(bucket, from).await.1.start();
        let last = *self.between_bases(bucket, to).await.1.end();
        listing::check_segments(bucket, self.timeline, first..=last).await.is_ok()
    }

    /// Returns whether the period has a state for a target. The last state lasts while the cluster is known to be idle.
    async fn covers(&self, bucket: &impl Bucket, target: Target) -> bool {
        match target {
            _ if target.is_before(self.first) => false,
            Target::Time(time) if time > self.last.time => {
                idle::lasts_until(bucket, self.timeline, self.last.index, time).await
            }
            _ => !target.is_after(self.last),
        }
    }

    /// Returns the last readable base that does not come after a target, or else the first state, and the segments from
    /// there to the next base. The search therefore reads no older segment.
    async fn between_bases(&self, bucket: &impl Bucket, target: Target) -> (Mark, RangeInclusive<u64>) {
        let mut floor = self.first;
        let (mut low, mut high) = self.segments.clone().into_inner();
        let mut bases = &self.bases[self.bases.partition_point(|base| base.index <= self.first.index)..];
        while !bases.is_empty() {
            let (earlier, mut later) = bases.split_at(bases.len() / 2);
            bases = earlier;
            while let Some(base) = later.split_off_first() {
                let Ok(Some(manifest)) = base.manifest(bucket, self.timeline).await else { continue };
                let number = manifest.segment.number.clamp(low, high);
                if target.is_before(manifest.end.mark) {
                    high = number;
                } else {
                    floor = manifest.end.mark;
                    low = number;
                    bases = later;
                }
                break;
            }
        }
        (floor, low..=high)
    }
}

impl Point {
    /// Fails if the next change may have been acknowledged well before `time`, and was only applied later.
    async fn check_time(&self, bucket: &impl Bucket, time: UnixMicros) -> Result<()> {
        if self.mark.index == self.period.last.index {
            return Ok(());
        }
        let mut latest = self.mark;
        for number in self.segment..=*self.period.segments.end() {
            let segment = match format::read::<Segment>(bucket, &self.period.timeline.segment(number)).await {
                // The point does not need this segment.
                Err(error) if error.is_unreadable() && number > self.segment => break,
                result => result?,
            };
            let marks =
                segment.records.iter().map(|record| record.mark).filter(|mark| mark.index > self.mark.index);
            latest = marks.take_while(|mark| mark.earliest < time - TOLERANCE).last().unwrap_or(latest);
            if latest.index < segment.head.end.mark.index {
                break;
            }
        }
        if latest.counters == self.mark.counters {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "the time {} is ambiguous: the archiving member applied the next changes late, so the cluster had a revision \
             from {} to {}; choose a state with --index, from {} to {}",
            show_time(time),
            self.mark.counters.revision,
            latest.counters.revision,
            self.mark.index,
            latest.index
        )))
    }
}
