//! Rebuilds a state from a base and the segments after it.
//!
//! **Invariant:** each segment continues the history of its predecessor, and the first one has the base's last command.

use std::sync::Arc;

use cairn_core::backend::{Backend, Batch, Table};
use cairn_core::error::Fatal;
use cairn_core::record::{Anchor, Mark, Record};
use cairn_core::state::Replayer;

use crate::format::{self, Manifest, Part, Segment, Timeline, show_mark};
use crate::{Base, Bucket, Error, Point, Result};

/// The local resources of a replay.
pub trait Workspace {
    /// The size of the changes that stay in memory.
    const FLUSH_BYTES: usize;

    /// Creates an empty, temporary database.
    ///
    /// # Errors
    /// The database cannot be created.
    fn database(&self) -> std::result::Result<Arc<dyn Backend>, Fatal>;

    /// Reports how many objects of a step have been read.
    fn progress(&self, step: &'static str, done: u64, total: u64);

    /// Reports that an older base replaces an unreadable one.
    fn skipped_base(&self, error: &Error);
}

/// A replay in progress.
#[derive(Debug)]
pub struct Replay<'a, B, W> {
    /// The replayed state.
    pub state: Replayer,
    /// Describes that state.
    pub mark: Mark,
    bucket: &'a B,
    workspace: &'a W,
    timeline: Timeline,
    first_segment: u64,
    next_segment: u64,
    /// The command that the next segment must start at or contain.
    anchor: Anchor,
    records: std::vec::IntoIter<Record>,
}

impl<'a, B: Bucket, W: Workspace> Replay<'a, B, W> {
    /// Rebuilds a point from the newest readable base.
    ///
    /// # Errors
    /// An object that the point needs is unreadable, or the bucket or the database has failed.
    pub async fn to(bucket: &'a B, workspace: &'a W, point: &Point) -> Result<Self> {
        let mut failure = None;
        let timeline = point.period.timeline;
        for base in point.period.bases.iter().rev().filter(|base| base.index <= point.mark.index) {
            let Some(manifest) = base.manifest(bucket, timeline).await.transpose() else { continue };
            failure.iter().for_each(|error| workspace.skipped_base(error));
            match async { Self::open(bucket, workspace, timeline, base, &manifest?).await }.await {
                Ok(mut replay) => return replay.advance(point.mark, point.segment).await.map(|()| replay),
                Err(error @ Error::Database(_)) => return Err(error),
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(|| Error::Refused("no base precedes this point".to_owned())))
    }

    pub(crate) async fn open(
        bucket: &'a B,
        workspace: &'a W,
        timeline: Timeline,
        base: &Base,
        manifest: &Manifest,
    ) -> Result<Self> {
        let database = workspace.database()?;
        let mut last = None;
        for number in 0..manifest.parts {
            workspace.progress("reading the base", number, manifest.parts);
            bucket.read_ahead((number..manifest.parts).map(|number| timeline.part(&base.name, number)));
            let (name, mut batch) = (timeline.part(&base.name, number), Batch::default());
            for (table, key, value) in format::read::<Part>(bucket, &name).await? {
                let Some(&table) = Table::ALL.get(usize::from(table)) else {
                    return Err(Error::Locked(name, "its tables need a later release of Cairn".to_owned()));
                };
                if last.replace((table, key.clone())) >= last {
                    return Err(Error::Damaged(name, "its rows are out of order".to_owned()));
                }
                batch.changes.push((table, key, Some(value)));
            }
            database.commit(&batch)?;
        }
        let (anchor, first_segment) = (manifest.end, manifest.segment.number);
        Ok(Self {
            state: Replayer::open(database, timeline.cluster, anchor.mark, W::FLUSH_BYTES)?,
            mark: anchor.mark,
            bucket,
            workspace,
            timeline,
            first_segment,
            next_segment: first_segment,
            anchor,
            records: Vec::new().into_iter(),
        })
    }

    pub(crate) async fn advance(&mut self, goal: Mark, last_segment: u64) -> Result<()> {
        while self.mark.index < goal.index {
            self.step(last_segment).await?;
        }
        Ok(())
    }

    /// Applies the next record and returns it. Reads ahead up to `last_segment`.
    ///
    /// # Errors
    /// As [`Replay::to`].
    pub async fn step(&mut self, last_segment: u64) -> Result<Record> {
        loop {
            if let Some(record) = self.records.next() {
                self.state.apply(&record)?;
                self.mark = record.mark;
                return Ok(record);
            }
            match self.read_segment(last_segment).await {
                Err(error) if error.is_unreadable() => {
                    return Err(Error::Interrupted(error.into(), show_mark(self.mark)));
                }
                result => result?,
            }
        }
    }

    async fn read_segment(&mut self, last: u64) -> Result<()> {
        let (timeline, first, number) = (self.timeline, self.first_segment, self.next_segment);
        self.workspace.progress("replaying the log", number - first, last.saturating_sub(first) + 1);
        self.bucket.read_ahead((number..=last).map(|number| timeline.segment(number)));
        let Segment { head, start, mut records } =
            format::read(self.bucket, &timeline.segment(number)).await?;
        let applied =
            records.partition_point(|record| number == first && record.mark.index <= self.mark.index);
        let start = records.drain(..applied).next_back().map_or(Some(start), |record| record.anchor());
        if !start.is_some_and(|start| start.matches(&self.anchor)) {
            return Err(Error::Damaged(timeline.segment(number), "it belongs to another history".to_owned()));
        }
        (self.anchor, self.records, self.next_segment) = (head.end, records.into_iter(), number + 1);
        Ok(())
    }
}
