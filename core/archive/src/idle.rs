//! Tells an idle cluster from a lost one. The leader of an idle cluster leaves a *note* at every check: an empty object
//! whose name has the index of the timeline's last command, and a time until which no other command was committed.

use bytes::Bytes;
use cairn_core::record::UnixMicros;
use cairn_core::types::Index;

use crate::format::{TOLERANCE, Timeline, micros};
use crate::member::Tail;
use crate::{Bucket, Member, Options, Result};

/// A member that may not delete its notes stops writing them at this number.
const NOTES_MAX: usize = 8;

struct Note {
    name: String,
    index: Index,
    until: UnixMicros,
}

/// Replaces the note, if the cluster has been idle since the previous check.
pub(crate) async fn record(
    member: &impl Member,
    bucket: &impl Bucket,
    options: &Options,
    Tail { timeline, head }: Tail,
) -> Result<()> {
    let until = member.with_node(move |node| node.feed().idle_until(&head.end)).await;
    let is_long = |until: &UnixMicros| until - head.end.mark.time >= micros(options.check_interval() / 2);
    let Some(until) = until.filter(is_long) else { return Ok(()) };
    let name = timeline.path(&format!("idle/{}-{until}", head.end.mark.index));
    let old: Vec<_> = list(bucket, timeline).await?.into_iter().map(|note| note.name).collect();
    if old.contains(&name) {
        return Ok(());
    }
    if old.len() < NOTES_MAX {
        bucket.create(&name, Bytes::new()).await?;
    }
    // The next check repeats a failed deletion.
    let _ = bucket.delete(&old).await;
    Ok(())
}

/// Returns whether the state after `index` is known to have lasted until `time`.
pub(crate) async fn lasts_until(
    bucket: &impl Bucket,
    timeline: Timeline,
    index: Index,
    time: UnixMicros,
) -> bool {
    until(bucket, timeline, index).await.is_some_and(|until| until >= time)
}

/// Returns the time until which the state after `index` is known to have lasted.
pub(crate) async fn until(bucket: &impl Bucket, timeline: Timeline, index: Index) -> Option<UnixMicros> {
    let mut notes = list(bucket, timeline).await.unwrap_or_default();
    notes.sort_by_key(|note| note.until);
    for note in notes.iter().rev().filter(|note| note.index == index) {
        // Only the contents prove that a member has chosen the name.
        if bucket.get(&note.name).await.is_ok() {
            return Some(note.until);
        }
    }
    None
}

pub(crate) async fn delete(bucket: &impl Bucket, timeline: Timeline) -> Result<()> {
    bucket.delete(&list(bucket, timeline).await?.into_iter().map(|note| note.name).collect::<Vec<_>>()).await
}

async fn list(bucket: &impl Bucket, timeline: Timeline) -> Result<Vec<Note>> {
    let directory = timeline.path("idle");
    let entries = bucket.objects(&directory).await?;
    let notes = entries.iter().filter_map(|entry| {
        let (index, until) = entry.name.split_once('-')?;
        // A member whose clock is ahead cannot vouch for the future.
        let until = until.parse::<UnixMicros>().ok()?.min(entry.created + TOLERANCE);
        Some(Note { name: format!("{directory}/{}", entry.name), index: Index(index.parse().ok()?), until })
    });
    Ok(notes.collect())
}
