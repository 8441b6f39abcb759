//! `pod leave` and `pod sync`, which remove the members beyond the number of replicas.
//!
//! `leave` keeps a departing pod running until its member is removed, because the remaining pods may be no quorum
//! before that. `sync` runs in every pod, and covers the pods that ended without their hook.

use std::time::Duration;

use cairn_core::api::Member;
use tokio::time::sleep;

use super::context::{Context, RETRY_PAUSE};
use super::plan::{Record, surplus};
use super::volume;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::member::replace;

const SYNC_INTERVAL: Duration = Duration::from_secs(10);
/// How often `leave` asks Kubernetes in vain before it lets the pod stop as a member.
const API_FAILURES_MAX: u32 = 5;

/// Returns when the pod may stop. The pod's grace period limits the wait.
///
/// A successful removal is not enough: the last remaining voter may still have to learn from this member that the
/// removal is committed. A later list proves that the others work alone.
pub(super) async fn leave(context: &mut Context) -> Outcome {
    let (own, mut failures) = (context.pod.ordinal, 0);
    // A pod without data has no vote to contribute.
    while volume::has_log(&context.dir)? {
        match context.api.spec().await {
            Ok(spec) if !spec.is_surplus(own) => break,
            Ok(spec) => match shrink(context, (0..spec.replicas).chain([own])).await {
                Ok(members) if members.iter().all(|member| context.pod.ordinal_of(member) != Some(own)) => {
                    break;
                }
                Ok(_) => {}
                Err(error) => eprintln!("waiting: {error}"),
            },
            Err(error) if failures == API_FAILURES_MAX => return Err(error),
            Err(_) => failures += 1,
        }
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

/// Runs until the process is terminated.
pub(super) async fn sync(context: &mut Context) -> Outcome {
    loop {
        if !volume::has_log(&context.dir)? {
            sleep(RETRY_PAUSE).await;
            continue;
        }
        if let Err(error) = shrink(context, std::iter::once(context.pod.ordinal)).await {
            eprintln!("waiting: {error}");
        }
        sleep(SYNC_INTERVAL).await;
    }
}

/// Tries once to remove each surplus member, through one of the given pods. Returns the members before that.
async fn shrink(context: &mut Context, ordinals: impl Iterator<Item = u32>) -> Outcome<Vec<Member>> {
    let record = ensure_record(context).await?;
    let running = context.ask(record, ordinals).await;
    let running = running.ok_or_else(|| CtlError::new(EXIT_ERROR, "no quorum responds"))?;
    let mut remaining = running.members.clone();
    // The replicas are read after the members, or a member that has joined in between would look surplus.
    for id in surplus(&context.pod, context.api.spec().await?, &running.members) {
        match replace::remove(&running.client, &remaining, id).await {
            Ok(()) => remaining.retain(|member| member.id != id),
            // The cluster refuses a removal that endangers its quorum. Another member may have to leave first.
            Err(error) => eprintln!("cannot remove member {id:x} yet: {error}"),
        }
    }
    Ok(running.members)
}

/// Returns the record, after writing it if it has no ID. The ID comes from the volume, so that needs no quorum.
async fn ensure_record(context: &Context) -> Outcome<Record> {
    if let record @ Record::Cluster(_) = context.api.record().await? {
        return Ok(record);
    }
    let id = volume::owner(&context.dir)?.cluster_id;
    context.api.write_record(id).await?;
    eprintln!("recorded cluster {id:x} in the ConfigMap {}", context.api.record_name);
    Ok(Record::Cluster(id))
}
