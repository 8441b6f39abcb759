//! `--source-stopped` and `--release-leases`: end the target's hold on copied leases after the switch.
//!
//! Invariant: an unreachable source releases nothing, because its clients may still reach it.

use std::time::Duration;

use cairn_client::convert::switch_step;
use cairn_core::api::{MigrationStatus, SwitchOp};
use cairn_core::switch::SourceLeases;
use tokio::time::sleep;

use super::retry::{now, retry};
use super::source::Source;
use super::target::Target;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::print_line;

const POLL_PERIOD: Duration = Duration::from_millis(250);
/// The number of leases that are read and released per batch.
const BATCH_LEASES: usize = 1000;

/// Prints the remaining manual steps after the target has opened.
pub(super) fn print_next_steps(status: &MigrationStatus) {
    eprintln!(
        "Next: point clients at the target and stop every member of the source. Connected clients stay there until it stops"
    );
    if status.held_leases > 0 {
        eprintln!(
            "Warning: copied leases ({}) do not expire at the target yet. When the source is stopped, run `cairnctl migrate \
             --to URL --source-stopped`. Until then, `--release-leases` releases the leases that end at the source",
            status.held_leases
        );
    }
}

/// Releases all leases.
pub(super) async fn source_stopped(mut target: Target) -> Outcome {
    while held(&target).await? > 0 {
        target.send(switch_step(SwitchOp::ReleaseAll)).await?;
    }
    print_line("The target holds no copied leases: each expires after its TTL unless it is renewed there")
}

/// Releases each lease when it has ended at the source, until none is held.
pub(super) async fn follow(source: &Source, mut target: Target) -> Outcome {
    let advise = |error: CtlError| {
        CtlError::new(
            error.code,
            format!("{error}; if every member of the source is stopped, use --source-stopped"),
        )
    };
    print_line(&format!("Waiting for leases to end at the source: {} held", held(&target).await?))?;
    let mut live = SourceLeases::new(retry(async || source.lease_ids().await).await.map_err(advise)?);
    while !live.is_empty() && held(&target).await? > 0 {
        for ids in live.due(now()).chunks(BATCH_LEASES) {
            let mut ended = retry(async || source.lease_readings(ids).await).await.map_err(advise)?;
            ended.retain(|reading| live.handle_reading(*reading));
            if !ended.is_empty() {
                let leases = ended.iter().map(|reading| reading.id).collect();
                let status = target.send(switch_step(SwitchOp::Release { leases })).await?;
                print_line(&format!("Released leases: {}, still held: {}", ended.len(), status.held_leases))?;
            }
        }
        sleep(POLL_PERIOD).await;
    }
    // Any lease that is still held no longer exists at the source.
    source_stopped(target).await
}

async fn held(target: &Target) -> Outcome<u64> {
    let status = retry(async || target.status().await).await?;
    if !status.open {
        return Err(CtlError::new(EXIT_ERROR, "no migration has switched to the target: run --switch first"));
    }
    Ok(status.held_leases)
}
