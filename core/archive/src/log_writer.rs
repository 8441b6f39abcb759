//! Finds the timeline that a member can continue, and extends it. As a rule the leader uploads. A follower does if
//! the timeline stands still or lacks entries of an earlier leader, because a leader that has restarted lacks those
//! entries or their times.
//!
//! No lease is needed: a deposed leader can upload only committed entries, and each number has one winner. After any
//! failure, the writer reads the end of the timeline again.

use std::time::Duration;

use bytes::Bytes;
use cairn_core::node::{Node, Progress, Role};
use cairn_core::record::{Anchor, Mark, Record, UnixMicros};
use cairn_core::time::Time;
use cairn_core::types::Index;

use crate::catalog::is_gap;
use crate::format::{self, Head, Segment, TOLERANCE, Timeline};
use crate::member::{TICK, Tail};
use crate::{Bucket, Error, Event, Member, Result, Shared, backlog, clocks, listing};

/// A follower with unarchived entries reads the end of the timeline this often.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(10);
/// A follower with older entries looks more often, and uploads them unless the timeline has grown meanwhile.
const STALE_AGE: Duration = Duration::from_secs(12);
const STALE_INTERVAL: Duration = Duration::from_secs(3);
/// How long a leader leaves its followers to do so, before it accepts a gap.
const FOLLOWER_WAIT: Duration = Duration::from_secs(25);
/// An election delays an entry by less than this, so a peer probably knows the time of a later entry better.
const LATENESS_MAX: UnixMicros = 2 * TOLERANCE;
/// The number of ticks for which a member leaves such an entry to its peers while the bucket responds.
const DEFERRALS_MAX: u32 = 3;
/// A timeline that lacks no older entries is the one that the leader writes.
const LIVE_AGE_MAX: Duration = Duration::from_secs(2);
/// The number of times per tick at which a member checks whether it has become the leader.
const POLLS_PER_TICK: u32 = 4;

/// The task that writes segments.
#[derive(Debug)]
pub struct LogWriter<'a, M, B> {
    member: &'a M,
    bucket: &'a B,
    shared: &'a Shared,
    has_probed: bool,
    /// When the end of the timeline was last read; `None` if it is in doubt.
    surveyed_at: Option<Time>,
    /// How long this leader has waited for its followers while the bucket responded.
    waited: Duration,
    /// How often this member has left the entries after this index to its peers.
    deferrals: Option<(Index, u32)>,
    /// The state before the last gap that was reported.
    gap_after: Option<Mark>,
    /// The start of a timeline whose creation has failed, and may still succeed.
    attempt: Option<Tail>,
    /// The timeline whose note of a fork is still to be written.
    unnoted_fork: Option<Timeline>,
}

impl<'a, M: Member, B: Bucket> LogWriter<'a, M, B> {
    /// Creates the task.
    pub fn new(member: &'a M, bucket: &'a B, shared: &'a Shared) -> Self {
        Self {
            member,
            bucket,
            shared,
            has_probed: false,
            surveyed_at: None,
            waited: Duration::ZERO,
            deferrals: None,
            gap_after: None,
            attempt: None,
            unnoted_fork: None,
        }
    }

    /// Runs until the future is dropped.
    pub async fn run(&mut self) {
        let (mut led, mut due, mut conflict) = (false, Time(0), None);
        loop {
            let leads = self.member.leads().await;
            if leads && !led {
                (self.surveyed_at, due) = (None, Time(0));
            }
            led = leads;
            let now = self.member.now();
            if now < due {
                self.member.sleep(due.since(now).min(TICK / POLLS_PER_TICK)).await;
                continue;
            }
            due = now + TICK;
            let Err(error) = self.step(leads).await else { continue };
            self.surveyed_at = None;
            match error {
                // Another member was faster, or an earlier request has completed late.
                Error::Exists(name) if conflict.as_ref() != Some(&name) => {
                    (conflict, due) = (Some(name), now)
                }
                error => self.member.report(Event::Failed(error)),
            }
        }
    }

    /// Uploads the last entries of a member that stops, whatever its role. A follower whose times disagree with the
    /// timeline leaves the current leader's entries to its peers.
    ///
    /// # Errors
    /// The bucket has failed, or the entries would need a new timeline.
    pub async fn finish(&mut self) -> Result<()> {
        let anchor = self.member.with_node(|node| node.feed().anchor()).await;
        while anchor.is_some_and(|anchor| !self.shared.status().tail.is_some_and(|tail| tail.covers(&anchor)))
        {
            self.survey(false).await?;
            let Some(tail) = self.shared.status().tail else {
                return Err(Error::Refused("this member cannot continue any timeline".to_owned()));
            };
            if !self.member.leads().await
                && !self.has_inherited_entries().await
                && clocks::disagrees(self.member, tail.head.end).await
            {
                return Ok(());
            }
            match self.upload(false).await {
                Err(Error::Exists(_)) => {}
                result => return result.map(drop),
            }
        }
        Ok(())
    }

    async fn step(&mut self, leads: bool) -> Result<()> {
        let before = self.shared.status();
        let interval = self.shared.options.check_interval().min(match before.lag {
            lag if leads || lag.is_zero() => Duration::MAX,
            lag if lag < STALE_AGE && before.is_crowded => TICK,
            lag if lag < STALE_AGE => FOLLOW_INTERVAL,
            _ => STALE_INTERVAL,
        });
        // The interval also keeps a writer that was paused from creating a name that retention has deleted.
        let is_due = self.surveyed_at.is_none_or(|at| self.member.now().since(at) >= interval);
        if is_due || !leads && self.has_inherited_entries().await {
            self.survey(leads).await?;
        }
        let stands_still = is_due && before.lag >= STALE_AGE && self.shared.status().end() == before.end();
        if leads || stands_still || self.has_inherited_entries().await {
            let end = self.shared.status().end().map(|(_, mark)| mark.index);
            let deferrals =
                self.deferrals.take().filter(|(index, _)| Some(*index) == end).map_or(0, |(_, count)| count);
            if self.upload(deferrals < DEFERRALS_MAX).await? == Upload::Deferred {
                (self.deferrals, self.surveyed_at) = (end.map(|end| (end, deferrals + 1)), None);
            }
        }
        if !leads && stands_still && self.shared.status().end() != before.end() {
            self.member.report(Event::FollowerUploaded);
        }
        self.note_fork().await
    }

    /// The note follows the first segment, because retention finds only timelines with a segment.
    async fn note_fork(&mut self) -> Result<()> {
        let own = self.shared.status().tail.map(|tail| tail.timeline);
        let Some(timeline) = own.filter(|_| own == self.unnoted_fork) else { return Ok(()) };
        match self.create(&timeline.fork_note(), Bytes::new()).await {
            Ok(()) | Err(Error::Exists(_)) => self.unnoted_fork = None,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns whether the timeline is not known to have all commands of earlier leaders.
    async fn has_inherited_entries(&self) -> bool {
        let Some((_, end)) = self.shared.status().end() else { return false };
        let spilled =
            self.shared.chunks().iter().find(|chunk| chunk.last > end.index).map(|chunk| chunk.term);
        let check = move |node: &mut Node| {
            let term = node.progress().term;
            let mut earlier = node.feed().after(end.index).take_while(|record| record.mark.term < term);
            spilled.is_some_and(|spilled| spilled < term) || earlier.any(|record| record.anchor().is_some())
        };
        self.member.with_node(check).await
    }

    /// Finds the timeline that reaches furthest into this member's history. A leader starts a new timeline if there is
    /// none.
    async fn survey(&mut self, leads: bool) -> Result<()> {
        self.probe().await?;
        let started = self.member.now();
        let timelines = listing::timelines(self.bucket, self.shared.options.cluster).await?;
        let mut best = None::<Tail>;
        let mut is_newest = true;
        // Whether a later survey may find a timeline to continue.
        let mut may_be_filled = false;
        let mut previous = None;
        let mut locked = None;
        // The number of timelines that may end with a command of this member's history.
        let mut related = 0;
        for &timeline in timelines.iter().rev() {
            let Some(found) = self.read_end(timeline).await.transpose() else { continue };
            related += 1;
            let was_newest = std::mem::take(&mut is_newest);
            let (head, created) = match found {
                Ok(found) => found,
                Err(error) if !was_newest => {
                    may_be_filled |= !error.is_unreadable();
                    continue;
                }
                Err(error @ (Error::Damaged(..) | Error::Cold(_))) => {
                    self.member.report(Event::Failed(error));
                    continue;
                }
                Err(error @ Error::Locked(..)) => {
                    locked = Some(error);
                    continue;
                }
                Err(error) => return Err(error),
            };
            if was_newest {
                previous = Some(head.end.mark);
            }
            // The read round follows the read of the segment, or a deposed leader would take it for a foreign one.
            let (end, applied) = (head.end, self.member.with_node(|node| node.progress().applied).await);
            if leads && end.mark.index > applied && !self.member.read_round().await {
                self.surveyed_at = None;
                return Ok(());
            }
            let age = self.member.with_node(move |node| {
                node.feed().holds(&end).then(|| node.feed().age_after(end.mark.index))
            });
            let spilled = || backlog::records_after(self.member, self.shared, &end).map(|_| Duration::MAX);
            let Some(age) = age.await.or_else(spilled) else {
                related -= usize::from(self.member.with_node(move |node| is_foreign(node, &end)).await);
                may_be_filled |= was_newest
                    && self.member.with_node(move |node| followers_may_hold(node, end.mark.index)).await;
                continue;
            };
            if best.is_none_or(|best| !best.covers(&end)) {
                best = Some(Tail { timeline, head });
                clocks::align(self.member, end, created).await;
            }
            if age <= LIVE_AGE_MAX {
                break;
            }
        }
        // A member with a wrong key must not start a timeline that the other members cannot read.
        if let Some(error) = locked.filter(|_| best.is_none()) {
            return Err(error);
        }
        if best.is_none() && leads {
            self.shared.lock().tail = None;
            if may_be_filled && self.waited < FOLLOWER_WAIT {
                self.waited += self.member.now().since(started).max(TICK);
                self.surveyed_at = None;
                return Ok(());
            }
            let number = timelines.last().map_or(1, |last| last.number.saturating_add(1));
            best = self.start_timeline(number, previous, previous.is_some() && related == 0).await?;
        }
        if best.is_some() {
            self.waited = Duration::ZERO;
            self.attempt = None;
        }
        self.surveyed_at = (best.is_some() || !leads).then_some(started);
        self.set_tail(best).await;
        Ok(())
    }

    /// Returns the head of a timeline's last segment, and when that segment was created.
    async fn read_end(&self, timeline: Timeline) -> Result<Option<(Head, UnixMicros)>> {
        let Some((number, created)) = listing::last_segment(self.bucket, timeline).await? else {
            return Ok(None);
        };
        let segment: Segment = format::read(self.bucket, &timeline.segment(number)).await?;
        Ok(Some((segment.head, created)))
    }

    /// Checks that the bucket refuses to replace an object.
    async fn probe(&mut self) -> Result<()> {
        if self.has_probed {
            return Ok(());
        }
        let name = format!("{:x}/probe", self.shared.options.cluster);
        for _ in 0..2 {
            match self.create(&name, Bytes::new()).await {
                Err(Error::Exists(_)) => {
                    self.has_probed = true;
                    return Ok(());
                }
                result => result?,
            }
        }
        Err(Error::Refused(
            "the storage server ignores conditional writes (If-None-Match), so two leaders could overwrite each other's \
             objects; nothing is archived"
                .to_owned(),
        ))
    }

    /// Starts a timeline after one that ends with `previous`. A fork continues the history of no earlier timeline.
    async fn start_timeline(
        &mut self,
        number: u32,
        previous: Option<Mark>,
        is_fork: bool,
    ) -> Result<Option<Tail>> {
        if !self.member.read_round().await || !self.member.leads().await {
            return Ok(None);
        }
        self.attempt = self.choose_start(number).await;
        let Some(Tail { timeline, head }) = self.attempt else { return Ok(None) };
        let end = head.end;
        let first = Segment { head, start: end, records: Vec::new() };
        // The gap is reported first, because a creation that seems to fail may succeed.
        if let Some(previous) = previous.filter(|previous| !is_fork && is_gap(*previous, end.mark)) {
            let now = self.member.with_node(|node| node.feed().time()).await;
            self.shared.lock().gap = Some(now);
            if self.gap_after.replace(previous) != Some(previous) {
                self.member.report(Event::Gap(previous, end.mark));
            }
        }
        self.unnoted_fork = is_fork.then_some(timeline);
        self.create(&timeline.segment(0), format::encode(&first, 0)).await?;
        self.member.report(Event::TimelineStarted(timeline, end.mark));
        Ok(Some(Tail { timeline, head }))
    }

    /// Repeats a failed start if possible. Under a new name, its late completion would leave two timelines with a gap.
    async fn choose_start(&self, number: u32) -> Option<Tail> {
        if let Some(attempt) = self.attempt.filter(|attempt| attempt.timeline.number == number)
            && self.member.with_node(move |node| node.feed().holds(&attempt.head.end)).await
        {
            return Some(attempt);
        }
        let (end, _) = self.member.with_node(|node| node.anchored_view()).await?;
        let timeline =
            Timeline { cluster: self.shared.options.cluster, number, random: self.member.random() as u32 };
        Some(Tail { timeline, head: Head { number: 0, end, epoch: 0, log_bytes: 0 } })
    }

    /// Uploads the commands that are applied at this moment.
    async fn upload(&mut self, may_defer: bool) -> Result<Upload> {
        let goal = self.member.with_node(|node| node.progress().applied).await;
        while self.surveyed_at.is_some() {
            let tail = self.shared.status().tail;
            let Some(Tail { timeline, head }) = tail.filter(|tail| tail.head.end.mark.index < goal) else {
                break;
            };
            let Some((records, upload)) = self.next_records(head.end, may_defer).await else {
                self.surveyed_at = None;
                break;
            };
            let Some(segment) = next_segment(head, records) else { return Ok(upload) };
            let data = format::encode(&segment, (segment.head.log_bytes - head.log_bytes) as usize);
            self.create(&timeline.segment(segment.head.number), data).await?;
            self.set_tail(Some(Tail { timeline, head: segment.head })).await;
        }
        Ok(Upload::Done)
    }

    /// Returns the records for the segment after `end`, or `None` if the member has dropped some of them.
    async fn next_records(&self, end: Anchor, may_defer: bool) -> Option<(Vec<Record>, Upload)> {
        let bytes_max = self.shared.options.object_bytes;
        let from_feed = move |node: &mut Node| {
            let progress = node.progress();
            let feed = node.feed();
            feed.holds(&end)
                .then(|| take_records(feed.after(end.mark.index), &progress, bytes_max, may_defer))
        };
        // Records reach the disk before they leave the feed, so the feed is asked first.
        if let Some(found) = self.member.with_node(from_feed).await {
            return Some(found);
        }
        let records = backlog::records_after(self.member, self.shared, &end)?;
        let progress = self.member.with_node(|node| node.progress()).await;
        Some(take_records(records.iter(), &progress, bytes_max, may_defer))
    }

    async fn create(&self, name: &str, data: Bytes) -> Result<()> {
        let result = self.bucket.create(name, data).await;
        self.shared.lock().cannot_create = !matches!(result, Ok(()) | Err(Error::Exists(_)));
        result
    }

    async fn set_tail(&self, tail: Option<Tail>) {
        self.shared.lock().tail = tail;
        if let Some(tail) = tail {
            backlog::release(self.member, self.shared, tail.head.end).await;
        }
    }
}

/// How an upload ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Upload {
    Done,
    /// The next command is left to a peer that has applied it in time.
    Deferred,
}

/// Returns whether a peer probably knows the time of a command much better than this member.
fn is_late(Record { mark, data, .. }: &Record, progress: &Progress) -> bool {
    let is_own = progress.alone || progress.role == Role::Leader && mark.term == progress.term;
    !is_own && !data.is_empty() && mark.earliest < mark.time - LATENESS_MAX
}

/// Returns whether the history of an up-to-date member lacks a command: the feed reaches back to its index without it.
fn is_foreign(node: &mut Node, end: &Anchor) -> bool {
    let feed = node.feed();
    let first = feed.after(Index::ZERO).next();
    first.is_some_and(|first| first.mark.index <= end.mark.index) && !feed.holds(end)
}

/// Returns whether this member has applied an entry and dropped it, and has peers.
fn followers_may_hold(node: &mut Node, index: Index) -> bool {
    let progress = node.progress();
    let first = node.feed().after(Index::ZERO).next().map_or(progress.applied, |record| record.mark.index);
    !progress.alone && index < first
}

/// Returns the first records, as many as belong into one segment.
fn take_records<'a>(
    available: impl Iterator<Item = &'a Record>,
    progress: &Progress,
    bytes_max: usize,
    may_defer: bool,
) -> (Vec<Record>, Upload) {
    let (mut records, mut bytes, mut time) = (Vec::<Record>::new(), 0, 0);
    for record in available {
        let is_complete = bytes >= bytes_max || record.mark.time < time - TOLERANCE;
        if is_complete && records.iter().rev().any(|record| record.anchor().is_some()) {
            break;
        }
        if may_defer && is_late(record, progress) {
            return (records, Upload::Deferred);
        }
        (bytes, time) = (bytes + record.size(), record.mark.time);
        records.push(record.clone());
    }
    (records, Upload::Done)
}

/// Returns the segment that ends with the last anchor among the records.
fn next_segment(previous: Head, mut records: Vec<Record>) -> Option<Segment> {
    records.truncate(records.iter().rposition(|record| record.anchor().is_some())? + 1);
    let (number, first) = (previous.number + 1, records.iter().position(|record| record.anchor().is_some())?);
    // The entries before the first anchor change no data, and may have been applied before a step of the clock.
    let (start, mut time, mut epoch) = (records[first].mark.time, previous.end.mark.time, previous.epoch);
    records[..first].iter_mut().for_each(|record| record.mark.time = record.mark.time.min(start));
    if start < time - TOLERANCE {
        (time, epoch) = (start, number);
    }
    for record in &mut records {
        time = time.max(record.mark.time);
        record.mark.time = time;
    }
    let log_bytes = previous.log_bytes + records.iter().map(Record::size).sum::<usize>() as u64;
    let head = Head { number, end: records.last()?.anchor()?, epoch, log_bytes };
    Some(Segment { head, start: previous.end, records })
}
