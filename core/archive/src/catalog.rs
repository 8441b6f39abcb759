//! Finds the restorable periods of an archive.
//!
//! For a restore, the catalog reads only the two ends of each period, and a missing object in between appears in the
//! replay that needs it. A thorough catalog also lists all names. Damage inside an object appears only in a replay.
//!
//! **Invariant:** a failure in one timeline is a problem of that timeline, and hides no other one.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use cairn_core::record::{Mark, UnixMicros};
use cairn_core::types::ClusterId;

use crate::format::{self, Manifest, Segment, Timeline};
use crate::{Base, Bucket, Error, Result, idle, listing};

/// The margin of a revision bump, for writes that were acknowledged but not archived.
const BUMP_MARGIN: i64 = 1_000_000_000;
/// After this many unreadable segments in a row, the catalog assumes that the earlier ones are unreadable too.
const UNREADABLE_MAX: usize = 100;

/// The part of an archive that a command reads.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// The only cluster.
    pub cluster: Option<ClusterId>,
    /// The name of the only timeline.
    pub timeline: Option<String>,
    /// Whether to look for missing objects, which takes one request for 1,000 segments.
    pub is_thorough: bool,
}

/// The contents of an archive.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// The selected timelines, sorted by cluster and age.
    pub timelines: Vec<TimelineInfo>,
}

/// The contents of a timeline.
#[derive(Clone, Debug)]
pub struct TimelineInfo {
    /// The timeline.
    pub timeline: Timeline,
    /// The restorable periods, in the order of the log.
    pub periods: Vec<Period>,
    /// The end of the last segment, if that is readable. A gap or the lack of a base may make it unrestorable.
    pub end: Option<Mark>,
    /// When its cluster last noted that it was idle. Only read if the cluster has several timelines.
    pub idle_until: Option<UnixMicros>,
    /// The objects that are known to be missing or unreadable.
    pub problems: Vec<Error>,
    /// Whether the timeline is known to continue no earlier one.
    is_fork: bool,
    /// The segments that are not worth another request.
    unreadable: BTreeSet<u64>,
}

/// A time between two timelines that cannot be restored.
#[derive(Clone, Copy, Debug)]
pub struct Break {
    /// The last state before that time.
    pub before: Mark,
    /// The first state after it.
    pub after: Mark,
    /// Whether the cluster is known to have made changes in between. Otherwise it was idle, restored or cloned.
    pub is_gap: bool,
}

/// A restorable stretch of a timeline without a gap, in which the time never decreases.
#[derive(Clone, Debug)]
pub struct Period {
    /// The timeline.
    pub timeline: Timeline,
    /// The first restorable state.
    pub first: Mark,
    /// The last restorable state.
    pub last: Mark,
    /// The segments that have these states.
    pub segments: RangeInclusive<u64>,
    /// The bases from which the last state can be replayed, oldest first. Unless the catalog is thorough, some of them
    /// may be abandoned or incomplete.
    pub bases: Vec<Base>,
}

impl Catalog {
    /// Reads the catalog. `progress` receives the number of listed segments and their approximate total.
    ///
    /// # Errors
    /// The timelines cannot be listed.
    pub async fn read(bucket: &impl Bucket, scope: &Scope, progress: impl Fn(u64, u64)) -> Result<Self> {
        let clusters = match scope.cluster {
            Some(cluster) => vec![cluster],
            None => listing::clusters(bucket).await?,
        };
        let mut timelines = Vec::new();
        for &cluster in &clusters {
            let mut found =
                listing::timelines(bucket, cluster).await.map_err(|error| match clusters.len() {
                    1 => error,
                    _ => Error::Refused(format!("{error}; to read only one cluster, pass --cluster")),
                })?;
            found.retain(|timeline| scope.timeline.as_ref().is_none_or(|name| *name == timeline.to_string()));
            let has_several = found.len() > 1;
            for timeline in found {
                let mut info = TimelineInfo::new(timeline);
                if let Err(error) = info.read(bucket, scope.is_thorough, &progress).await {
                    info.problems.push(error);
                }
                if let Some(end) = info.end.filter(|_| has_several) {
                    info.idle_until = idle::until(bucket, timeline, end.index).await;
                    info.is_fork = bucket.get(&timeline.fork_note()).await.is_ok();
                }
                if info.end.is_some() || !info.problems.is_empty() {
                    timelines.push(info);
                }
            }
        }
        Ok(Self { timelines })
    }

    /// Returns the periods of the selected timelines.
    pub fn periods(&self) -> impl DoubleEndedIterator<Item = &Period> {
        self.timelines.iter().flat_map(|info| &info.periods)
    }

    /// Returns the times between the timelines of each cluster.
    pub fn breaks(&self) -> Vec<Break> {
        let before = |info: &TimelineInfo| {
            let after = info.periods.first()?.first;
            let is_earlier = |other: &&TimelineInfo| {
                other.timeline.cluster == info.timeline.cluster && other.timeline < info.timeline
            };
            // Beside a clone, the predecessor need not have the previous number.
            let ends =
                self.timelines.iter().filter(is_earlier).filter_map(|other| Some(other.periods.last()?.last));
            let before = ends.max_by_key(|end| end.time)?;
            let is_gap = is_gap(before, after) && !info.is_fork;
            (is_gap || before.time < after.time).then_some(Break { before, after, is_gap })
        };
        self.timelines.iter().filter_map(before).collect()
    }

    /// Returns the timeline on which a cluster was seen last. After a clone has used the URL, that is not the newest.
    pub fn last_used(&self) -> Option<Timeline> {
        let candidates = self.timelines.iter().filter(|info| !self.is_abandoned(info));
        candidates.max_by_key(|info| info.last_seen()).map(|info| info.timeline)
    }

    /// Returns whether a timeline has no base, and its cluster has taken all its changes into a later one. The times
    /// cannot tell, because a clock may have been set back in between.
    fn is_abandoned(&self, info: &TimelineInfo) -> bool {
        let Some(end) = info.end.filter(|_| info.periods.is_empty()) else { return false };
        let continues = |later: &TimelineInfo| {
            later.timeline.cluster == info.timeline.cluster
                && later.timeline > info.timeline
                && !later.is_fork
                && later
                    .periods
                    .first()
                    .is_some_and(|next| is_gap(end, next.first) || end.counters == next.first.counters)
        };
        self.timelines.iter().any(continues)
    }

    /// Returns the `--bump-revision` with which a restored state is ahead of every revision that a client has seen. A
    /// fixed bump would let a second restore go backwards. The bump also covers the timelines that were not selected,
    /// except those whose errors are passed to `skipped`.
    pub async fn revision_bump(&self, bucket: &impl Bucket, restored: Mark, skipped: impl Fn(Error)) -> i64 {
        let ends = self
            .timelines
            .iter()
            .flat_map(|info| info.periods.iter().map(|period| period.last).chain(info.end));
        let mut highest =
            ends.fold(restored.counters.revision, |highest, end| highest.max(end.counters.revision));
        for cluster in listing::clusters(bucket).await.map_err(&skipped).unwrap_or_default() {
            for timeline in listing::timelines(bucket, cluster).await.map_err(&skipped).unwrap_or_default() {
                if self.timelines.iter().all(|info| info.timeline != timeline) {
                    highest =
                        highest.max(last_revision(bucket, timeline).await.map_err(&skipped).unwrap_or(0));
                }
            }
        }
        highest - restored.counters.revision + BUMP_MARGIN
    }
}

/// Returns whether one cluster may have gone from one state to another by changes of clients. A restore starts the indexes
/// again, and its bump raises the revision by more than one for each entry.
pub(crate) fn is_gap(before: Mark, after: Mark) -> bool {
    let entries = after.index.saturating_since(before.index);
    after.counters.is_ahead_of(before.counters)
        && !before.counters.is_ahead_of(after.counters)
        && after.term >= before.term
        && after.counters.revision.abs_diff(before.counters.revision).max(1) <= entries
}

async fn last_revision(bucket: &impl Bucket, timeline: Timeline) -> Result<i64> {
    let Some((last, _)) = listing::last_segment(bucket, timeline).await? else { return Ok(0) };
    let segment: Segment = format::read(bucket, &timeline.segment(last)).await?;
    Ok(segment.head.end.mark.counters.revision)
}

impl TimelineInfo {
    fn new(timeline: Timeline) -> Self {
        Self {
            timeline,
            periods: Vec::new(),
            end: None,
            idle_until: None,
            problems: Vec::new(),
            is_fork: false,
            unreadable: BTreeSet::new(),
        }
    }

    /// Returns the last time at which a cluster is known to have run on this timeline.
    pub fn last_seen(&self) -> Option<UnixMicros> {
        self.end.map(|end| end.time).max(self.idle_until)
    }

    async fn read(
        &mut self,
        bucket: &impl Bucket,
        is_thorough: bool,
        progress: &impl Fn(u64, u64),
    ) -> Result<()> {
        let timeline = self.timeline;
        // A manifest is created after its segments and deleted before them. It is therefore listed before them and read
        // after them.
        let mut bases = listing::bases(bucket, timeline).await?;
        let last = listing::last_segment(bucket, timeline).await?.map(|(last, _)| last);
        let runs = match last {
            Some(last) if is_thorough => listing::runs(bucket, timeline, last, progress).await?,
            last => last.map(|last| 0..=last).into_iter().collect(),
        };
        if is_thorough {
            bases = self.complete_bases(bucket, bases).await;
        }
        if let Some(last) = last {
            self.end = self.segment(bucket, last).await.map(|segment| segment.head.end.mark);
        }
        while let Some(base) = bases.first() {
            let Some(first) = self.manifest(bucket, base).await else {
                bases.remove(0);
                continue;
            };
            let start = first.segment.number;
            let end = runs.iter().find(|run| run.contains(&start)).map(|run| *run.end());
            if end.is_none() || end != last {
                self.problems.push(Error::Missing(timeline.segment(end.map_or(start, |end| end + 1))));
            }
            let mut periods = match end {
                Some(end) => self.read_run(bucket, &first, end).await,
                None => Vec::new(),
            };
            if periods.is_empty() {
                periods.push(self.period(first.end.mark, first.end.mark, start..=start));
            }
            for period in &mut periods {
                let usable = bases.partition_point(|base| base.index <= period.last.index);
                period.bases = bases[..usable].to_vec();
            }
            bases.drain(..periods[0].bases.len().max(1));
            self.periods.extend(periods.into_iter().rev());
        }
        Ok(())
    }

    async fn complete_bases(&mut self, bucket: &impl Bucket, bases: Vec<Base>) -> Vec<Base> {
        let mut complete = Vec::new();
        for base in bases {
            let Some(manifest) = self.manifest(bucket, &base).await else { continue };
            let checked = listing::check_parts(bucket, self.timeline, &base.name, &manifest).await;
            complete.extend(self.tolerate(checked).map(|()| base));
        }
        complete
    }

    /// Returns the periods from a base to the segment `end`, newest first.
    async fn read_run(&mut self, bucket: &impl Bucket, base: &Manifest, end: u64) -> Vec<Period> {
        let (start, mut periods, mut unreadable) = (base.segment.number, Vec::new(), 0);
        let mut numbers = start..=end;
        while let Some(number) = numbers.next_back().filter(|_| unreadable < UNREADABLE_MAX) {
            let Some(Segment { head, .. }) = self.segment(bucket, number).await else {
                // Each request to a bucket that fails may take minutes.
                if !self.problems.last().is_some_and(Error::is_unreadable) {
                    break;
                }
                unreadable += 1;
                continue;
            };
            if head.epoch <= start {
                periods.push(self.period(base.end.mark, head.end.mark, start..=number));
                break;
            }
            if let Some((first, mark)) = self.first_readable(bucket, head.epoch..=number).await {
                periods.push(self.period(mark, head.end.mark, first..=number));
            }
            numbers = start..=head.epoch.min(number) - 1;
        }
        periods
    }

    /// Returns the first of these segments with its first state. If that segment is unreadable, as in cold storage, a
    /// bisection finds the start of the readable ones.
    async fn first_readable(
        &mut self,
        bucket: &impl Bucket,
        numbers: RangeInclusive<u64>,
    ) -> Option<(u64, Mark)> {
        let (mut low, mut high) = numbers.into_inner();
        let mut number = low;
        let mut found = None;
        while low <= high {
            match self.segment(bucket, number).await.and_then(|segment| segment.records.into_iter().next()) {
                Some(record) => {
                    found = Some((number, record.mark));
                    high = number - 1;
                }
                None => low = number + 1,
            }
            number = low.midpoint(high);
        }
        found
    }

    fn period(&self, first: Mark, last: Mark, segments: RangeInclusive<u64>) -> Period {
        Period { timeline: self.timeline, first, last, segments, bases: Vec::new() }
    }

    async fn manifest(&mut self, bucket: &impl Bucket, base: &Base) -> Option<Manifest> {
        match base.manifest(bucket, self.timeline).await {
            // Retention has deleted the base since the listing.
            Err(Error::Missing(_)) => None,
            result => self.tolerate(result).flatten(),
        }
    }

    async fn segment(&mut self, bucket: &impl Bucket, number: u64) -> Option<Segment> {
        if self.unreadable.contains(&number) {
            return None;
        }
        let segment = self.tolerate(format::read(bucket, &self.timeline.segment(number)).await);
        if segment.is_none() {
            self.unreadable.insert(number);
        }
        segment
    }

    /// Records a failure as a problem.
    fn tolerate<T>(&mut self, result: Result<T>) -> Option<T> {
        if let Err(error) = &result
            && !self.problems.iter().any(|known| known.to_string() == error.to_string())
        {
            self.problems.push(error.clone());
        }
        result.ok()
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::record::Counters;
    use cairn_core::types::{Index, Term};

    use super::*;

    /// Returns a timeline without a base that ends at the given index and time.
    fn timeline(number: u32, index: u32, time: UnixMicros) -> TimelineInfo {
        let counters = Counters { revision: index.into(), auth_revision: 1, v2_index: 0 };
        let end = Mark { index: Index(index.into()), term: Term(2), time, earliest: time, counters };
        TimelineInfo { end: Some(end), ..TimelineInfo::new(Timeline { cluster: 7, number, random: 0 }) }
    }

    fn with_base(mut info: TimelineInfo) -> TimelineInfo {
        let (timeline, end) = (info.timeline, info.end.unwrap());
        info.periods.push(Period { timeline, first: end, last: end, segments: 0..=0, bases: Vec::new() });
        info
    }

    #[test]
    fn a_clock_that_was_set_back_does_not_revive_a_timeline_without_a_base() {
        let last_used =
            |later| Catalog { timelines: vec![timeline(1, 50, 900), later] }.last_used().unwrap().number;
        assert_eq!(last_used(with_base(timeline(2, 60, 100))), 2);
        assert_eq!(last_used(with_base(timeline(2, 50, 100))), 2);
        // A clone, a state that lacks changes, and one that cannot be restored replace nothing.
        assert_eq!(last_used(TimelineInfo { is_fork: true, ..with_base(timeline(2, 60, 100)) }), 1);
        assert_eq!(last_used(with_base(timeline(2, 40, 100))), 1);
        assert_eq!(last_used(timeline(2, 60, 100)), 1);
    }
}
