//! Moves unarchived entries from the feed to temporary files, so that a burst or an outage leaves no gap.
//!
//! The member's log cannot serve for this: it is released a few flushes later, and it lacks the entries' times.
//!
//! **Invariant:** the files are bounded, take only a part of the disk's spare space, and are given up when the member
//! needs that space. The feed never waits for them.

use std::sync::Arc;

use cairn_core::node::Node;
use cairn_core::record::{Anchor, Record};
use cairn_core::time::Time;
use cairn_core::types::Index;

use crate::member::{Chunk, TICK};
use crate::{Event, Member, Result, Shared, format};

/// The files may be this many times as large as the feed.
const FEEDS_MAX: u64 = 8;
/// The files take at most this fraction of the space that would be spare without them.
const SPACE_FRACTION: u64 = 4;

/// Keeps the feed below half of its limit, for as long as the disk allows. Runs until the future is dropped.
pub async fn spill_backlog(member: &impl Member, shared: &Shared) {
    loop {
        match spill_chunk(member, shared).await {
            Ok(true) => {}
            Ok(false) => member.sleep(TICK / 4).await,
            Err(error) => {
                member.report(Event::Failed(error));
                member.sleep(TICK).await;
            }
        }
    }
}

/// Returns the rest of the chunk that has this command, or `None` if no chunk has it.
pub(crate) fn records_after(member: &impl Member, shared: &Shared, end: &Anchor) -> Option<Vec<Record>> {
    let index = end.mark.index;
    let chunk = shared.chunks().iter().find(|chunk| (chunk.first..chunk.last).contains(&index)).cloned()?;
    let mut records =
        match chunk.file.read().and_then(|data| format::decode::<Vec<Record>>("of a burst", &data)) {
            Ok(records) => records,
            Err(error) => {
                member.report(Event::Failed(error));
                shared.chunks().retain(|other| !Arc::ptr_eq(&other.file, &chunk.file));
                return None;
            }
        };
    let later = records.split_off(records.partition_point(|record| record.mark.index <= index));
    records.last()?.anchor()?.matches(end).then_some(later)
}

/// Drops the records before a command that the archive has.
pub(crate) async fn release(member: &impl Member, shared: &Shared, end: Anchor) {
    let since = {
        let mut chunks = shared.chunks();
        chunks.retain(|chunk| chunk.last > end.mark.index);
        chunks.front().filter(|chunk| chunk.first <= end.mark.index).map(|chunk| chunk.since)
    };
    let release = move |node: &mut Node| {
        node.feed().release(&end);
        if let Some(since) = since {
            node.feed().release_before(since);
        }
    };
    member.with_node(release).await;
}

/// The state of the feed.
struct Look {
    first: Option<Index>,
    bytes: usize,
    bytes_max: usize,
}

/// Returns whether the feed has become smaller.
async fn spill_chunk(member: &impl Member, shared: &Shared) -> Result<bool> {
    let look = |node: &mut Node| {
        let feed = node.feed();
        let first = feed.after(Index::ZERO).next().map(|record| record.mark.index);
        Look { first, bytes: feed.bytes(), bytes_max: feed.bytes_max() }
    };
    let feed = member.with_node(look).await;
    let is_needed = feed.bytes > feed.bytes_max / 2;
    let spare = if is_needed || !shared.chunks().is_empty() { member.spare_bytes() } else { 0 };
    let held = {
        let mut chunks = shared.chunks();
        let is_continued =
            chunks.back().is_some_and(|chunk| feed.first.is_some_and(|first| first <= chunk.last));
        if !is_continued || chunks.iter().map(|chunk| chunk.bytes).sum::<u64>() > spare {
            chunks.clear();
        }
        chunks.iter().map(|chunk| chunk.bytes).sum::<u64>()
    };
    {
        let mut status = shared.lock();
        status.spilled_bytes = held;
        status.is_crowded = held > 0 || feed.bytes > feed.bytes_max / 4;
    }
    let room = (spare.saturating_add(held) / SPACE_FRACTION).min(FEEDS_MAX * feed.bytes_max as u64);
    // The feed fills its other half before the oldest chunk makes room, and the disk is not used for a trifle.
    let is_short = held + (feed.bytes_max / 8) as u64 > room;
    if !is_needed || is_short && (held == 0 || feed.bytes < feed.bytes_max / 8 * 7) {
        return Ok(false);
    }
    let bytes_max = shared.options.object_bytes.min(feed.bytes_max / 8);
    let (mut records, since) = member.with_node(move |node| oldest_records(node, bytes_max)).await;
    let Some(last) = records.iter().skip(1).rposition(|record| record.anchor().is_some()) else {
        return Ok(false);
    };
    records.truncate(last + 2);
    let data = format::encode(&records, records.iter().map(Record::size).sum());
    let bytes = data.len() as u64;
    make_room(shared, room.saturating_sub(bytes));
    let term = records[1..].iter().find(|record| !record.data.is_empty()).unwrap_or(&records[1]).mark.term;
    let last = records[last + 1].mark.index;
    let chunk = Chunk { first: records[0].mark.index, last, term, since, bytes, file: member.spill(data)? };
    // The log's writer must find each record at any moment, so the chunk exists before the feed drops its records.
    shared.chunks().push_back(chunk);
    member.with_node(move |node| node.feed().hand_over(last)).await;
    Ok(true)
}

/// Returns the feed's first record and at least one later command, with the time at which that command was applied.
fn oldest_records(node: &mut Node, bytes_max: usize) -> (Vec<Record>, Time) {
    let feed = node.feed();
    let mut all = feed.after(Index::ZERO);
    let mut records: Vec<_> = all.next().into_iter().cloned().collect();
    let age = records.first().map(|first| feed.age_after(first.mark.index));
    let mut bytes = 0;
    for record in all {
        records.push(record.clone());
        bytes += record.size();
        if bytes >= bytes_max && !record.data.is_empty() {
            break;
        }
    }
    (records, feed.now() - age.unwrap_or_default())
}

/// Drops the oldest chunks until the rest have at most this size.
fn make_room(shared: &Shared, bytes_max: u64) {
    let mut chunks = shared.chunks();
    while chunks.iter().map(|chunk| chunk.bytes).sum::<u64>() > bytes_max {
        chunks.pop_front();
    }
}
