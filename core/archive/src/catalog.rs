//! Finds the restorable periods of an archive.
//!
//! The catalog lists all names, but reads only the manifests and the segments at the ends of periods. Damage inside
//! another object appears in a replay.

use std::ops::RangeInclusive;

use cairn_core::record::Mark;
use cairn_core::types::ClusterId;

use crate::format::{self, Manifest, Segment, Timeline};
use crate::{Bucket, Error, Result, listing};

/// The margin of a revision bump, for writes that were acknowledged but not archived.
const BUMP_MARGIN: i64 = 1_000_000_000;
/// After this many unreadable segments in a row, the catalog assumes that the earlier ones are unreadable too.
const UNREADABLE_MAX: usize = 100;

/// The contents of an archive.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// The selected timelines, sorted by cluster and age.
    pub timelines: Vec<TimelineInfo>,
    /// The highest revision of any timeline, selected or not.
    highest_revision: i64,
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
    /// The objects that are known to be missing or unreadable.
    pub problems: Vec<Error>,
}

/// A complete base.
#[derive(Clone, Debug)]
pub struct Base {
    /// The base's name in its timeline.
    pub name: String,
    /// The base's description.
    pub manifest: Manifest,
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
    /// The bases from which the last state can be replayed, oldest first.
    pub bases: Vec<Base>,
}

impl Catalog {
    /// Reads the catalog of all clusters in a bucket.
    ///
    /// # Errors
    /// The bucket has failed.
    pub async fn read(bucket: &impl Bucket) -> Result<Self> {
        let mut timelines = Vec::new();
        for name in bucket.directories("").await? {
            let Ok(cluster) = ClusterId::from_str_radix(&name, 16) else { continue };
            for timeline in listing::timelines(bucket, cluster).await? {
                let mut info =
                    TimelineInfo { timeline, periods: Vec::new(), end: None, problems: Vec::new() };
                info.read(bucket).await?;
                if info.end.is_some() || !info.problems.is_empty() {
                    timelines.push(info);
                }
            }
        }
        let ends =
            timelines.iter().flat_map(|info| info.periods.iter().map(|period| period.last).chain(info.end));
        let highest_revision = ends.map(|mark| mark.counters.revision).max().unwrap_or(0);
        Ok(Self { timelines, highest_revision })
    }

    /// Returns the periods of the selected timelines.
    pub fn periods(&self) -> impl DoubleEndedIterator<Item = &Period> {
        self.timelines.iter().flat_map(|info| &info.periods)
    }

    /// Returns the `--bump-revision` with which a restored state is ahead of every revision that a client has seen. A
    /// fixed bump would let a second restore go backwards.
    pub fn revision_bump(&self, restored: Mark) -> i64 {
        self.highest_revision - restored.counters.revision + BUMP_MARGIN
    }
}

impl TimelineInfo {
    async fn read(&mut self, bucket: &impl Bucket) -> Result<()> {
        let timeline = self.timeline;
        // A manifest is created after its segments and deleted before them. It is therefore listed before them and read
        // after them.
        let manifests = listing::manifests(bucket, timeline).await?;
        let (runs, mut bases) = (listing::runs(bucket, timeline).await?, Vec::new());
        for entry in manifests {
            let manifest =
                match format::read::<Option<Manifest>>(bucket, &timeline.manifest(&entry.name)).await {
                    Err(Error::Missing(_)) => None,
                    // A lasting read error of one base must not prevent a restore from another.
                    Err(error @ Error::Unavailable(_)) => {
                        self.problems.push(error);
                        None
                    }
                    result => self.tolerate(result)?.flatten(),
                };
            if let Some(manifest) = manifest
                && self
                    .tolerate(listing::check_parts(bucket, timeline, &entry.name, &manifest).await)?
                    .is_some()
            {
                bases.push(Base { name: entry.name, manifest });
            }
        }
        let last = runs.last().map(|run| *run.end());
        if let Some(last) = last {
            self.end = self.segment(bucket, last).await?.map(|segment| segment.head.end.mark);
        }
        while let Some(first) = bases.first().map(|base| base.manifest.clone()) {
            let start = first.segment.number;
            let end = runs.iter().find(|run| run.contains(&start)).map(|run| *run.end());
            if end.is_none() || end != last {
                self.problems.push(Error::Missing(timeline.segment(end.map_or(start, |end| end + 1))));
            }
            let mut periods = match end {
                Some(end) => self.read_run(bucket, &first, end).await?,
                None => Vec::new(),
            };
            if periods.is_empty() {
                periods.push(self.period(first.end.mark, first.end.mark, start..=start));
            }
            for period in &mut periods {
                let usable = bases.partition_point(|base| base.manifest.end.mark.index <= period.last.index);
                period.bases = bases[..usable].to_vec();
            }
            bases.drain(..periods[0].bases.len().max(1));
            self.periods.extend(periods.into_iter().rev());
        }
        Ok(())
    }

    /// Returns the periods from a base to the segment `end`, newest first.
    async fn read_run(&mut self, bucket: &impl Bucket, base: &Manifest, end: u64) -> Result<Vec<Period>> {
        let (start, mut periods, mut unreadable) = (base.segment.number, Vec::new(), 0);
        let mut numbers = start..=end;
        while let Some(number) = numbers.next_back().filter(|_| unreadable < UNREADABLE_MAX) {
            let Some(Segment { head, .. }) = self.segment(bucket, number).await? else {
                unreadable += 1;
                continue;
            };
            if head.epoch <= start {
                periods.push(self.period(base.end.mark, head.end.mark, start..=number));
                break;
            }
            for first in head.epoch..=number {
                if let Some(record) =
                    self.segment(bucket, first).await?.and_then(|it| it.records.into_iter().next())
                {
                    periods.push(self.period(record.mark, head.end.mark, first..=number));
                    break;
                }
            }
            numbers = start..=head.epoch.min(number) - 1;
        }
        Ok(periods)
    }

    fn period(&self, first: Mark, last: Mark, segments: RangeInclusive<u64>) -> Period {
        Period { timeline: self.timeline, first, last, segments, bases: Vec::new() }
    }

    async fn segment(&mut self, bucket: &impl Bucket, number: u64) -> Result<Option<Segment>> {
        self.tolerate(format::read(bucket, &self.timeline.segment(number)).await)
    }

    /// Records an unreadable object as a problem.
    fn tolerate<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.is_unreadable() => {
                if !self.problems.iter().any(|known| known.to_string() == error.to_string()) {
                    self.problems.push(error);
                }
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}
