//! Chooses the state for a time or a revision.
//!
//! **Invariant:** if the archive lacks that state, or several states qualify, the result is an error that names the
//! alternatives.

use cairn_core::record::{Mark, UnixMicros};

use crate::format::{self, Segment, TOLERANCE, show_mark, show_time};
use crate::{Bucket, Catalog, Error, Period, Result, TimelineInfo};

/// The state that an operator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The end of the newest timeline.
    Latest,
    /// The state at this time.
    Time(UnixMicros),
    /// The last state with this revision.
    Revision(i64),
}

impl Target {
    /// Returns whether a state comes after the target.
    pub fn is_before(self, mark: Mark) -> bool {
        match self {
            Self::Latest => false,
            Self::Time(time) => time < mark.time,
            Self::Revision(revision) => revision < mark.counters.revision,
        }
    }

    fn is_after(self, mark: Mark) -> bool {
        match self {
            Self::Latest => false,
            Self::Time(time) => time > mark.time,
            Self::Revision(revision) => revision > mark.counters.revision,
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
        for period in
            self.periods().filter(|period| !target.is_before(period.first) && !target.is_after(period.last))
        {
            let point = period.locate(bucket, target).await?;
            if let Target::Time(time) = target {
                point.check_time(bucket, time).await?;
            } else {
                // Revisions never decrease within a timeline, so a later period has a later state with this revision.
                points.pop_if(|earlier| earlier.period.timeline == period.timeline);
            }
            points.push(point);
        }
        match points.as_slice() {
            [] => Err(self.not_covered(target)),
            [point] => Ok(point.clone()),
            _ => Err(ambiguous(&points)),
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
                if let Some(problem @ Error::Locked(..)) = info.problems.first() {
                    return Err(problem.clone());
                }
                let problem = info.problems.last().map(ToString::to_string).unwrap_or_default();
                let revision = last.counters.revision;
                return Err(Error::Refused(format!(
                    "{problem}; {ends}, so pass --revision {revision} to accept the loss"
                )));
            }
            let rivals =
                |end: &Mark| end.counters.is_ahead_of(last.counters) || end.time > start.time + TOLERANCE;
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
        let before =
            self.periods().rfind(|period| target.is_after(period.last)).map(|period| show_mark(period.last));
        let after = self
            .periods()
            .find(|period| target.is_before(period.first))
            .map(|period| show_mark(period.first));
        let reason = match (before, after) {
            (Some(before), Some(after)) => format!("the archive has a gap between {before} and {after}"),
            (Some(before), None) => {
                format!("the archive ends with {before}; pass that revision to restore that state")
            }
            (None, after) => format!("the archive starts with {}", after.unwrap_or_default()),
        };
        let problem = self.problem().map(|problem| format!(" ({problem})")).unwrap_or_default();
        Error::Refused(format!("this point is not restorable: {reason}{problem}"))
    }
}

fn ambiguous(points: &[Point]) -> Error {
    let show = |point: &Point| {
        format!("revision {} of timeline {}", point.mark.counters.revision, point.period.timeline)
    };
    let advice = if points.iter().all(|point| point.period.timeline == points[0].period.timeline) {
        "a clock was set back, so choose one with --revision"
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
        let (mut low, mut high) = self.segments.clone().into_inner();
        'search: while low < high {
            let middle = low.midpoint(high);
            let candidates = middle..=high;
            for number in candidates {
                match read(number).await {
                    Ok(segment) if !target.is_before(segment.head.end.mark) => low = number + 1,
                    Ok(segment) if number > middle && !target.is_before(segment.start.mark) => {
                        (low, high) = (number, number)
                    }
                    Ok(_) => break,
                    Err(error) if error.is_unreadable() => continue,
                    Err(error) => return Err(error),
                }
                continue 'search;
            }
            high = middle;
        }
        let Segment { start, records, .. } = match read(low).await {
            Ok(segment) => segment,
            // The last revision before a damaged segment is still restorable.
            Err(error) if error.is_unreadable() && low > *self.segments.start() => {
                let previous = read(low - 1).await?;
                if target != Target::Revision(previous.head.end.mark.counters.revision) {
                    return Err(error);
                }
                previous
            }
            Err(error) => return Err(error),
        };
        // A request that completes late can put a shorter segment in the place of a lost one.
        if low > *self.segments.start() && target.is_before(start.mark) {
            let reason = "it ends before the next segment starts".to_owned();
            return Err(Error::Damaged(self.timeline.segment(low - 1), reason));
        }
        let mark =
            records.iter().map(|record| record.mark).take_while(|mark| !target.is_before(*mark)).last();
        Ok(Point { period: self.clone(), mark: mark.unwrap_or(start.mark), segment: low })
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
            let segment: Segment = format::read(bucket, &self.period.timeline.segment(number)).await?;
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
             from {} to {}; choose one with --revision",
            show_time(time),
            self.mark.counters.revision,
            latest.counters.revision
        )))
    }
}
