//! Deletes the objects that no point inside the window needs.
//!
//! Ages are measured back from the newest segment, so an archive that has stalled never ages out. An object is old only
//! if both the bucket's clock and the members' clocks say so. For a local directory these are one clock, so `ages`
//! allows for its jumps.
//!
//! **Invariant:** manifests are deleted before the objects that they need, so an interruption leaves no false promise.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::record::{Counters, Mark, UnixMicros};
use cairn_core::time::Time;

use crate::ages::Ages;
use crate::format::{self, Manifest, Part, Segment, Timeline, is_base_name, micros};
use crate::listing::{self, GROUP_SEGMENTS};
use crate::member::Tail;
use crate::windows::Windows;
use crate::{Base, Bucket, Error, Event, Member, Options, Result, idle};

/// The number of bases before the window that stay. The window needs one. Its predecessor serves a restore that began
/// just before, and replaces the base if that is damaged.
const OLD_BASES: usize = 2;
/// A base that is due may take this long, or a quarter of its interval, without suggesting a jump of the clock.
const BASE_DELAY_MAX: Duration = Duration::from_secs(5);

/// One round of deletions by the leader.
pub(crate) struct Retention<'a, M, B> {
    pub(crate) member: &'a M,
    pub(crate) bucket: &'a B,
    pub(crate) options: &'a Options,
    /// `None` if the bucket has no room for the start of this member's timeline.
    pub(crate) tail: Option<Tail>,
    pub(crate) window: Duration,
    /// Whether the bucket refuses new objects. The window then applies to every timeline, because the restart that
    /// shortens it can also start a new one.
    pub(crate) needs_room: bool,
}

/// When this leader has seen other clusters extend their timelines. No wall clock can make such a timeline old.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// The timeline that had the end of the window in the previous round.
    own: Option<Timeline>,
    last_segments: BTreeMap<Timeline, u64>,
    extended: BTreeMap<Timeline, Time>,
}

/// The listing of a timeline.
struct Stock {
    timeline: Timeline,
    bases: Vec<Base>,
    /// The number of the last segment, and when it was created.
    last: u64,
    ended: UnixMicros,
    windows: Windows,
}

/// The border between the old and the recent objects of a timeline.
struct Horizon {
    /// The number of old objects on the bucket's clock, among the bases and then the last segment.
    old: usize,
    /// The end of the window on the members' clocks, and its length.
    time: UnixMicros,
    window: UnixMicros,
}

/// A base before the window, and the end of its timeline. It makes the timelines before it unnecessary.
struct Cover {
    timeline: Timeline,
    base: String,
    parts: u64,
    end: Counters,
    is_read: bool,
}

impl Activity {
    /// Takes the timelines of a round, starting with the one that has the end of the window.
    fn observe(&mut self, stocks: &[Stock], now: Time, window: Duration) {
        for Stock { timeline, last, .. } in stocks {
            let is_extended = self.last_segments.insert(*timeline, *last) != Some(*last);
            if is_extended && self.own.is_some_and(|own| own != *timeline) {
                self.extended.insert(*timeline, now);
            }
        }
        self.own = stocks.first().map(|stock| stock.timeline);
        self.extended.retain(|timeline, at| Some(*timeline) != self.own && now.since(*at) < window);
    }
}

impl Horizon {
    /// Returns whether the members' clocks put a state outside the window. After a step back, old states are in the future.
    fn excludes(&self, mark: Mark) -> bool {
        self.time.saturating_sub(mark.time).saturating_abs() >= self.window
    }
}

impl<M: Member, B: Bucket> Retention<'_, M, B> {
    /// Prunes every timeline that it can, and returns the first failure.
    pub(crate) async fn prune(&self, activity: &mut Activity) -> Result<()> {
        let Some(own) = self.member.with_node(|node| node.feed().anchor()).await else { return Ok(()) };
        let mut result = Ok(());
        let mut stocks = Vec::new();
        for timeline in listing::timelines(self.bucket, self.options.cluster).await?.into_iter().rev() {
            match self.list(timeline).await {
                Ok(stock) => stocks.extend(stock),
                Err(error) => result = result.and(Err(error)),
            }
        }
        // A timeline is deleted only in favour of one that precedes it here, so this member's timeline stays.
        stocks.sort_by_key(|stock| self.tail_of(stock).is_none());
        let Some(newest) =
            stocks.first().filter(|stock| self.tail.is_none() || self.tail_of(stock).is_some())
        else {
            return result;
        };
        if self.tail.is_some() {
            // A full bucket must not stop retention. The next round repeats the change.
            let _ = newest.windows.replace(self.bucket, self.window).await;
        }
        let time = self.end(newest).await?.time;
        let window = micros(self.window);
        let mut ages = Ages::new(window, micros(self.step_max()));
        let mut cover = None;
        activity.observe(&stocks, self.member.now(), self.window);
        for stock in stocks.iter().filter(|stock| !activity.extended.contains_key(&stock.timeline)) {
            let times: Vec<_> = stock.bases.iter().map(|base| base.created).chain([stock.ended]).collect();
            let horizon = Horizon { old: ages.count_old(&times), time, window };
            let pruned = match self.end(stock).await {
                // That timeline may have data which the cluster has lost.
                Ok(end) if end.counters.is_ahead_of(own.mark.counters) => Ok(()),
                Ok(end) if !self.needs_room && self.is_in_longer_window(stock, end, newest, time) => Ok(()),
                Ok(end) => self.prune_timeline(stock, end, &horizon, &mut cover).await,
                Err(error) if error.is_unreadable() => Ok(()),
                Err(error) => Err(error),
            };
            result = result.and(pruned);
        }
        result
    }

    async fn list(&self, timeline: Timeline) -> Result<Option<Stock>> {
        let Some((last, ended)) = listing::last_segment(self.bucket, timeline).await? else {
            return Ok(None);
        };
        let bases = listing::bases(self.bucket, timeline).await?;
        let windows = Windows::list(self.bucket, timeline).await?;
        Ok(Some(Stock { timeline, bases, last, ended, windows }))
    }

    fn tail_of(&self, stock: &Stock) -> Option<Tail> {
        self.tail.filter(|tail| tail.timeline == stock.timeline)
    }

    async fn end(&self, stock: &Stock) -> Result<Mark> {
        if let Some(tail) = self.tail_of(stock) {
            return Ok(tail.head.end.mark);
        }
        let segment: Segment = format::read(self.bucket, &stock.timeline.segment(stock.last)).await?;
        Ok(segment.head.end.mark)
    }

    /// Returns whether another timeline was written under a longer window, which has not passed on one of the clocks.
    /// `end` and `time` are the ends of the two timelines on the members' clocks.
    fn is_in_longer_window(&self, stock: &Stock, end: Mark, newest: &Stock, time: UnixMicros) -> bool {
        let window = stock.windows.longest();
        let age = newest.ended.saturating_sub(stock.ended).min(time.saturating_sub(end.time));
        stock.timeline != newest.timeline && window > self.window && age < micros(window)
    }

    /// Returns the longest time between two bases that does not suggest a jump of the clock.
    fn step_max(&self) -> Duration {
        let interval = self.options.base_interval;
        interval.saturating_add(BASE_DELAY_MAX.max(interval / 4)).max(self.window / 8)
    }

    async fn prune_timeline(
        &self,
        stock: &Stock,
        end: Mark,
        horizon: &Horizon,
        cover: &mut Option<Cover>,
    ) -> Result<()> {
        let timeline = stock.timeline;
        if let Some(cover) = cover
            && horizon.old > stock.bases.len()
            && horizon.excludes(end)
            && !end.counters.is_ahead_of(cover.end)
        {
            self.read_back(cover).await?;
            delete_before(self.bucket, timeline, None, stock.last).await?;
            idle::delete(self.bucket, timeline).await?;
            self.bucket.delete(&[timeline.fork_note()]).await?;
            stock.windows.delete_except(self.bucket, None).await?;
            // The last segment shows that the timeline may be deleted, so it stays until the end.
            self.bucket.delete(&[timeline.segment(stock.last)]).await?;
            self.member.report(Event::TimelineDeleted(timeline));
            return Ok(());
        }
        let kept = self.old_bases(stock, horizon).await?;
        let (Some((needed, manifest)), Some((oldest, first))) = (kept.first(), kept.last()) else {
            return Ok(());
        };
        let base = (*needed).to_owned();
        let mut own = Cover { timeline, base, parts: manifest.parts, end: end.counters, is_read: false };
        if stock.bases[0].name != *oldest {
            self.read_back(&mut own).await?;
        }
        cover.get_or_insert(own);
        delete_before(self.bucket, timeline, Some(oldest), first.segment.number).await
    }

    /// Returns the bases before the window that stay, newest first.
    async fn old_bases<'a>(&self, stock: &'a Stock, horizon: &Horizon) -> Result<Vec<(&'a str, Manifest)>> {
        let mut kept = Vec::new();
        for base in stock.bases.iter().take(horizon.old).rev() {
            match base.manifest(self.bucket, stock.timeline).await {
                // A base before an old one is old, whatever its time.
                Ok(Some(manifest)) if !kept.is_empty() || horizon.excludes(manifest.end.mark) => {
                    kept.push((base.name.as_str(), manifest))
                }
                Err(error) if !error.is_unreadable() => return Err(error),
                _ => {}
            }
            if kept.len() == OLD_BASES {
                break;
            }
        }
        Ok(kept)
    }

    async fn read_back(&self, cover: &mut Cover) -> Result<()> {
        for number in (0..cover.parts).filter(|_| !cover.is_read) {
            match format::read::<Part>(self.bucket, &cover.timeline.part(&cover.base, number)).await {
                // A rule that moves old objects offline would otherwise stop retention for good.
                Ok(_) | Err(Error::Cold(_)) => {}
                Err(error) => return Err(error),
            }
        }
        cover.is_read = true;
        Ok(())
    }
}

/// Deletes the bases before `base`, or all bases, and then the segments before `segment`.
async fn delete_before(
    bucket: &impl Bucket,
    timeline: Timeline,
    base: Option<&str>,
    segment: u64,
) -> Result<()> {
    let is_old = |name: &String| is_base_name(name) && base.is_none_or(|base| name.as_str() < base);
    for base in listing::bases(bucket, timeline).await?.into_iter().filter(|base| is_old(&base.name)) {
        if base.is_suspect {
            bucket.delete(&[timeline.suspicion(&base.name)]).await?;
        }
        bucket.delete(&[timeline.manifest(&base.name)]).await?;
    }
    for name in bucket.directories(&timeline.path("parts")).await?.into_iter().filter(is_old) {
        delete_parts(bucket, timeline, &name).await?;
    }
    for group in
        listing::groups(bucket, timeline).await?.into_iter().filter(|group| group * GROUP_SEGMENTS < segment)
    {
        let old =
            listing::segments(bucket, timeline, group).await?.into_iter().filter(|number| *number < segment);
        bucket.delete(&old.map(|number| timeline.segment(number)).collect::<Vec<_>>()).await?;
    }
    Ok(())
}

/// Deletes the parts of unfinished bases. Each first gets an empty manifest, so that a late writer cannot complete it.
pub(crate) async fn delete_leftovers(bucket: &impl Bucket, timeline: Timeline) -> Result<()> {
    let manifests = listing::bases(bucket, timeline).await?;
    for base in
        bucket.directories(&timeline.path("parts")).await?.iter().rev().filter(|name| is_base_name(name))
    {
        let (name, parts) = (timeline.manifest(base), parts(bucket, timeline, base).await?);
        if parts.is_empty() {
            continue;
        }
        if !manifests.iter().any(|entry| entry.name == *base) {
            match bucket.create(&name, format::encode(&None::<Manifest>, 0)).await {
                Err(Error::Exists(_)) => {}
                result => result?,
            }
        }
        match format::read::<Option<Manifest>>(bucket, &name).await {
            Ok(None) => bucket.delete(&parts).await?,
            Err(error) if !error.is_unreadable() => return Err(error),
            // The writer of this base has deleted the earlier leftovers.
            _ => break,
        }
    }
    Ok(())
}

pub(crate) async fn delete_parts(bucket: &impl Bucket, timeline: Timeline, base: &str) -> Result<()> {
    bucket.delete(&parts(bucket, timeline, base).await?).await
}

async fn parts(bucket: &impl Bucket, timeline: Timeline, base: &str) -> Result<Vec<String>> {
    let entries = bucket.objects(&timeline.parts(base)).await?;
    Ok(entries.iter().filter_map(|entry| Some(timeline.part(base, entry.name.parse().ok()?))).collect())
}
