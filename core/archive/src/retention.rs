//! Deletes the objects that no point inside the window needs.
//!
//! Ages are measured on the bucket's clock, back from the timeline's last segment. An archive that has stalled
//! therefore never ages out, and neither does one whose member has a wrong clock.
//!
//! **Invariant:** manifests are deleted before the objects that they need, so an interruption leaves no false promise.

use std::time::Duration;

use cairn_core::record::UnixMicros;

use crate::format::{self, Manifest, Part, Segment, Timeline, is_base_name, micros};
use crate::listing::{self, GROUP_SEGMENTS};
use crate::member::Tail;
use crate::{Bucket, Error, Event, Member, Result};

/// The number of bases before the window that stay. The window needs one. Its predecessor serves a restore that began
/// just before, and replaces the base if that is damaged.
const OLD_BASES: usize = 2;

/// One round of deletions by the leader.
pub(crate) struct Retention<'a, M, B> {
    pub(crate) member: &'a M,
    pub(crate) bucket: &'a B,
    pub(crate) tail: Tail,
    pub(crate) window: Duration,
}

impl<M: Member, B: Bucket> Retention<'_, M, B> {
    pub(crate) async fn prune(&self) -> Result<()> {
        let (bucket, own) = (self.bucket, self.tail.timeline);
        let Some((_, newest)) = listing::last_segment(bucket, own).await? else { return Ok(()) };
        let horizon = newest.saturating_sub(micros(self.window));
        let (manifests, mut kept) = (listing::manifests(bucket, own).await?, Vec::new());
        let old = manifests.iter().take_while(|entry| entry.created < horizon).count();
        for entry in manifests[..old].iter().rev() {
            match format::read::<Option<Manifest>>(bucket, &own.manifest(&entry.name)).await {
                Ok(manifest) => kept.extend(manifest.map(|manifest| (entry.name.as_str(), manifest))),
                Err(error) if error.is_unreadable() => {}
                Err(error) => return Err(error),
            }
            if kept.len() == OLD_BASES {
                break;
            }
        }
        let (Some((needed, manifest)), Some((oldest, first))) = (kept.first(), kept.last()) else {
            return Ok(());
        };
        let expired = self.expired_timelines(horizon).await?;
        if manifests[0].name != *oldest || !expired.is_empty() {
            for number in 0..manifest.parts {
                format::read::<Part>(bucket, &own.part(needed, number)).await?;
            }
        }
        delete_before(bucket, own, Some(oldest), first.segment.number).await?;
        for (timeline, last) in expired {
            // The last segment shows that the timeline may be deleted, so it stays until the end.
            delete_before(bucket, timeline, None, last).await?;
            bucket.delete(&[timeline.segment(last)]).await?;
            self.member.report(Event::TimelineDeleted(timeline));
        }
        Ok(())
    }

    /// Returns the other timelines that end before the window and have no data that this cluster lacks, each with its
    /// last segment.
    async fn expired_timelines(&self, horizon: UnixMicros) -> Result<Vec<(Timeline, u64)>> {
        let (Tail { timeline: own, head }, mut expired) = (self.tail, Vec::new());
        for timeline in
            listing::timelines(self.bucket, own.cluster).await?.into_iter().filter(|other| *other != own)
        {
            let last = listing::last_segment(self.bucket, timeline).await?;
            let Some((last, _)) = last.filter(|(_, created)| *created < horizon) else { continue };
            match format::read::<Segment>(self.bucket, &timeline.segment(last)).await {
                Ok(other) if other.head.end.mark.counters.is_ahead_of(head.end.mark.counters) => {}
                Ok(_) => expired.push((timeline, last)),
                Err(error) if error.is_unreadable() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(expired)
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
    for name in listing::manifests(bucket, timeline).await?.into_iter().map(|entry| entry.name).filter(is_old)
    {
        bucket.delete(&[timeline.manifest(&name)]).await?;
    }
    for name in bucket.directories(&timeline.path("parts")).await?.into_iter().filter(is_old) {
        bucket.delete(&parts(bucket, timeline, &name).await?).await?;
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
    let manifests = listing::manifests(bucket, timeline).await?;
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

async fn parts(bucket: &impl Bucket, timeline: Timeline, base: &str) -> Result<Vec<String>> {
    let entries = bucket.objects(&timeline.parts(base)).await?;
    Ok(entries.iter().filter_map(|entry| Some(timeline.part(base, entry.name.parse().ok()?))).collect())
}
