//! Tests a restore: replays one base up to the next and compares the two states.
//!
//! The comparison also finds a release that applies old entries differently, and a member whose state had diverged.

use bytes::Bytes;
use cairn_core::bolt::write::Plan;
use cairn_core::error::Fatal;
use cairn_core::export::Snapshot;
use cairn_core::record::Mark;
use cairn_core::state::Replayer;
use cairn_core::types::ClusterId;

use crate::format::{self, Timeline, show_mark};
use crate::{Base, Bucket, Error, Period, Replay, Result, Workspace};

/// Replays the first of `bases` to the end of their period, and compares the state with each later base. Returns the
/// first state. The bases must be complete.
///
/// # Errors
/// An object is unreadable, two states differ, a state does not fit into a snapshot, or the bucket or the database has
/// failed.
pub async fn verify(
    bucket: &impl Bucket,
    workspace: &impl Workspace,
    period: &Period,
    bases: &[Base],
) -> Result<Mark> {
    let timeline = period.timeline;
    let read = async |base: &Base| {
        base.manifest(bucket, timeline).await?.ok_or_else(|| Error::Missing(timeline.manifest(&base.name)))
    };
    let (first, later) =
        bases.split_first().ok_or_else(|| Error::Refused("the period has no base".to_owned()))?;
    let mut replay = Replay::open(bucket, workspace, timeline, first, &read(first).await?).await?;
    let start = replay.mark;
    for base in later {
        let manifest = read(base).await?;
        let mark = manifest.end.mark;
        replay.advance(mark, manifest.segment.number).await?;
        let stored = Replay::open(bucket, workspace, timeline, base, &manifest).await?.state.checksums()?;
        if let Some((table, _)) = replay.state.checksums()?.iter().find(|sum| !stored.contains(sum)) {
            return Err(Error::Refused(format!(
                "the replay differs from the base {} ({}) in the table {table:?}",
                timeline.manifest(&base.name),
                show_mark(mark)
            )));
        }
    }
    replay.advance(period.last, *period.segments.end()).await?;
    replay.state.checksums()?;
    let context = format!("{} cannot be exported", show_mark(period.last));
    lay_out_snapshot(replay.state).map_err(|error| error.context(context))?;
    Ok(start)
}

/// Runs the steps of an export that precede the writing of its file.
fn lay_out_snapshot(state: Replayer) -> std::result::Result<(), Fatal> {
    let rows = Snapshot::new(state.finish()?)?;
    Plan::new(&rows.buckets(), &rows)?;
    Ok(())
}

/// Asks the leader for a base that replaces `newest`, because a verification has found an unreadable object.
///
/// # Errors
/// The request cannot be created.
pub async fn request_base(bucket: &impl Bucket, timeline: Timeline, newest: &Base) -> Result<()> {
    match bucket.create(&timeline.suspicion(&newest.name), Bytes::new()).await {
        Err(Error::Exists(_)) => Ok(()),
        result => result,
    }
}

/// Records a successful verification for the members' metrics, and deletes the earlier receipts.
///
/// # Errors
/// The receipt cannot be created.
pub async fn leave_receipt(bucket: &impl Bucket, cluster: ClusterId, random: u64) -> Result<()> {
    let directory = format::receipts(cluster);
    let old: Vec<_> =
        bucket.objects(&directory).await?.iter().map(|entry| format!("{directory}/{}", entry.name)).collect();
    bucket.create(&format!("{directory}/{random:016x}"), Bytes::new()).await?;
    // The members use the newest receipt, so a verifier needs no permission to delete.
    let _ = bucket.delete(&old).await;
    Ok(())
}
