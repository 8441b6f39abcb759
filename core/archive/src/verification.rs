//! Tests a restore: replays one base up to the next and compares the two states.
//!
//! The comparison also finds a release that applies old entries differently, and a member whose state had diverged.

use bytes::Bytes;
use cairn_core::types::ClusterId;

use crate::format::{self, show_mark};
use crate::{Base, Bucket, Error, Period, Replay, Result, Workspace};

/// Replays the first of `bases` to the end of their period, and compares the state with each later base.
///
/// # Errors
/// An object is unreadable, two states differ, or the bucket or the database has failed.
pub async fn verify(
    bucket: &impl Bucket,
    workspace: &impl Workspace,
    period: &Period,
    bases: &[Base],
) -> Result<()> {
    let (first, later) =
        bases.split_first().ok_or_else(|| Error::Refused("the period has no base".to_owned()))?;
    let mut replay = Replay::open(bucket, workspace, period.timeline, first).await?;
    for base in later {
        let mark = base.manifest.end.mark;
        replay.advance(mark, base.manifest.segment.number).await?;
        let stored = Replay::open(bucket, workspace, period.timeline, base).await?.state.checksums()?;
        if let Some((table, _)) = replay.state.checksums()?.iter().find(|sum| !stored.contains(sum)) {
            return Err(Error::Refused(format!(
                "the replay differs from the base {} ({}) in the table {table:?}",
                period.timeline.manifest(&base.name),
                show_mark(mark)
            )));
        }
    }
    replay.advance(period.last, *period.segments.end()).await?;
    replay.state.checksums()?;
    Ok(())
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
