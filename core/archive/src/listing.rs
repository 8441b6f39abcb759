//! Finds timelines, segments and bases. Objects with other names are ignored.

use std::ops::RangeInclusive;

use cairn_core::record::UnixMicros;
use cairn_core::types::{ClusterId, Index};

use crate::format::{self, Manifest, SUSPECT, Timeline, base_index};
use crate::{Bucket, Entry, Error, Result};

/// The number of segments in a directory directly below `log`.
pub(crate) const GROUP_SEGMENTS: u64 = 10_000;

/// A base that has a manifest. Only the manifest tells whether the base is complete or abandoned.
#[derive(Clone, Debug)]
pub struct Base {
    /// The base's name in its timeline.
    pub name: String,
    /// The index of its last command.
    pub index: Index,
    /// When the manifest was created, on the bucket's clock.
    pub created: UnixMicros,
    /// Whether a verification has found an unreadable object while this was the newest base.
    pub is_suspect: bool,
}

impl Base {
    /// Reads the manifest. Returns `None` for an abandoned base.
    ///
    /// # Errors
    /// The bucket has failed, or the manifest is unreadable.
    pub async fn manifest(&self, bucket: &impl Bucket, timeline: Timeline) -> Result<Option<Manifest>> {
        format::read(bucket, &timeline.manifest(&self.name)).await
    }

    /// Returns the bases that replace all suspect ones. An idle cluster replaces a base with one of the same index.
    pub fn trusted(bases: &[Self]) -> Vec<Self> {
        let first = bases.iter().rfind(|base| base.is_suspect).map_or(Index::ZERO, |base| base.index);
        bases.iter().filter(|base| !base.is_suspect && base.index >= first).cloned().collect()
    }
}

/// Returns the IDs of the directories that may have a cluster's timelines.
pub(crate) async fn clusters(bucket: &impl Bucket) -> Result<Vec<ClusterId>> {
    let parse =
        |name: &String| ClusterId::from_str_radix(name, 16).ok().filter(|id| format!("{id:x}") == *name);
    Ok(bucket.directories("").await?.iter().filter_map(parse).collect())
}

/// Checks that the bucket's keys open the end of some timeline, unless the archive has none.
///
/// # Errors
/// [`Error::Locked`] if they open none, or the error of a failed request.
pub async fn check_keys(bucket: &impl Bucket) -> Result<()> {
    let mut result = Ok(());
    for cluster in clusters(bucket).await? {
        for timeline in timelines(bucket, cluster).await?.into_iter().rev() {
            let Some((number, _)) = last_segment(bucket, timeline).await? else { continue };
            match bucket.get(&timeline.segment(number)).await {
                Err(error @ Error::Locked(..)) => result = Err(error),
                Err(error) if error.is_unreadable() => {}
                opened => return opened.map(drop),
            }
        }
    }
    result
}

/// Returns a cluster's timelines, oldest first.
pub(crate) async fn timelines(bucket: &impl Bucket, cluster: ClusterId) -> Result<Vec<Timeline>> {
    let names = bucket.directories(&format!("{cluster:x}")).await?;
    let mut found: Vec<_> = names.iter().filter_map(|name| Timeline::parse(cluster, name)).collect();
    found.sort();
    Ok(found)
}

/// Returns the number and the creation time of the last segment.
pub(crate) async fn last_segment(
    bucket: &impl Bucket,
    timeline: Timeline,
) -> Result<Option<(u64, UnixMicros)>> {
    for group in groups(bucket, timeline).await?.into_iter().rev() {
        for hundred in bucket.directories(&timeline.path(&format!("log/{group:06}"))).await?.iter().rev() {
            if let Some(last) = segments_in(bucket, timeline, &format!("{group:06}/{hundred}")).await?.pop() {
                return Ok(Some(last));
            }
        }
    }
    Ok(None)
}

/// Returns the numbers of the directories directly below `log`.
pub(crate) async fn groups(bucket: &impl Bucket, timeline: Timeline) -> Result<Vec<u64>> {
    let names = bucket.directories(&timeline.path("log")).await?;
    Ok(names.iter().filter(|name| name.len() == 6).filter_map(|name| name.parse().ok()).collect())
}

/// Returns the numbers of a group's segments.
pub(crate) async fn segments(bucket: &impl Bucket, timeline: Timeline, group: u64) -> Result<Vec<u64>> {
    Ok(segments_in(bucket, timeline, &format!("{group:06}"))
        .await?
        .into_iter()
        .map(|(number, _)| number)
        .collect())
}

/// Returns when a segment was created.
pub(crate) async fn created(bucket: &impl Bucket, timeline: Timeline, number: u64) -> Result<UnixMicros> {
    let below = format!("{:06}/{:02}", number / GROUP_SEGMENTS, number / 100 % 100);
    let found = segments_in(bucket, timeline, &below).await?.into_iter().find(|(other, _)| *other == number);
    found.map(|(_, created)| created).ok_or_else(|| Error::Missing(timeline.segment(number)))
}

async fn segments_in(
    bucket: &impl Bucket,
    timeline: Timeline,
    below: &str,
) -> Result<Vec<(u64, UnixMicros)>> {
    let directory = timeline.path(&format!("log/{below}"));
    let parse = |Entry { name, created }| {
        let number = format!("{below}{name}").replace('/', "").parse().ok()?;
        (timeline.segment(number) == format!("{directory}/{name}")).then_some((number, created))
    };
    Ok(bucket.objects(&directory).await?.into_iter().filter_map(parse).collect())
}

/// Returns the runs of consecutive segments up to `last`. A listing may miss a later segment that is created meanwhile and
/// include the next one, which would look like a gap.
pub(crate) async fn runs(
    bucket: &impl Bucket,
    timeline: Timeline,
    last: u64,
    progress: &impl Fn(u64, u64),
) -> Result<Vec<RangeInclusive<u64>>> {
    let mut runs: Vec<RangeInclusive<u64>> = Vec::new();
    let groups = groups(bucket, timeline).await?;
    for (done, &group) in (0..).zip(&groups) {
        progress(done * GROUP_SEGMENTS, groups.len() as u64 * GROUP_SEGMENTS);
        for number in segments(bucket, timeline, group).await? {
            match runs.last_mut() {
                _ if number > last => {}
                Some(run) if *run.end() + 1 == number => *run = *run.start()..=number,
                _ => runs.push(number..=number),
            }
        }
    }
    Ok(runs)
}

/// Fails if one of these segments is missing.
pub(crate) async fn check_segments(
    bucket: &impl Bucket,
    timeline: Timeline,
    numbers: RangeInclusive<u64>,
) -> Result<()> {
    let mut next = *numbers.start();
    while next <= *numbers.end() {
        // The smallest directories suit a few numbers, and the groups need fewer requests for many.
        let mut directory = format!("{:06}", next / GROUP_SEGMENTS);
        if numbers.end() - next < 1000 {
            directory += &format!("/{:02}", next / 100 % 100);
        }
        let first = next;
        for (number, _) in segments_in(bucket, timeline, &directory).await? {
            next += u64::from(number == next);
        }
        if next == first {
            return Err(Error::Missing(timeline.segment(next)));
        }
    }
    Ok(())
}

/// Returns the bases of a timeline, oldest first.
pub(crate) async fn bases(bucket: &impl Bucket, timeline: Timeline) -> Result<Vec<Base>> {
    let found = bucket.objects(&timeline.path("bases")).await?;
    let suspects: Vec<_> = found.iter().filter_map(|entry| entry.name.strip_suffix(SUSPECT)).collect();
    let base = |Entry { name, created }: &Entry| {
        let is_suspect = suspects.contains(&name.as_str());
        Some(Base { name: name.clone(), index: base_index(name)?, created: *created, is_suspect })
    };
    Ok(found.iter().filter_map(base).collect())
}

/// Fails if a part of a base is missing.
pub(crate) async fn check_parts(
    bucket: &impl Bucket,
    timeline: Timeline,
    base: &str,
    manifest: &Manifest,
) -> Result<()> {
    let directory = timeline.parts(base);
    let found: Vec<_> =
        bucket.objects(&directory).await?.iter().map(|entry| format!("{directory}/{}", entry.name)).collect();
    let mut names = (0..manifest.parts).map(|number| timeline.part(base, number));
    names.find(|name| found.binary_search(name).is_err()).map_or(Ok(()), |name| Err(Error::Missing(name)))
}
