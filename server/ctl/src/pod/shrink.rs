//! `pod leave` and `pod sync`, which remove the members beyond the number of replicas.
//!
//! `leave` keeps a departing pod running until its member is removed, because the remaining pods may be no quorum
//! before that. `sync` runs in every pod, and covers the pods that ended without their hook.
//!
//! `leave` also holds any pod that the quorum needs. A rollout ignores both the disruption budget and the pods with lower
//! ordinals, so nothing else keeps it from stopping a second member.

use std::io::Write as _;
use std::time::Duration;

use cairn_core::api::Member;
use tokio::time::{Instant, sleep};

use super::context::{Context, RETRY_PAUSE};
use super::plan::{Record, Spec, surplus};
use super::quorum::{Quorum, Voters};
use super::{conversion, volume};
use crate::error::{CtlError, EXIT_BAD_CONNECTION, EXIT_ERROR, Outcome};
use crate::member::replace;

const SYNC_INTERVAL: Duration = Duration::from_secs(10);
/// How often in a row `leave` asks Kubernetes in vain before it lets the pod stop as a member.
const API_FAILURES_MAX: u32 = 5;
/// Fewer pods never have a quorum without one of them, so waiting would not help.
const REDUNDANT_REPLICAS_MIN: u32 = 3;
/// How long `leave` waits for a quorum, which may only be electing a leader.
const ELECTION_WAIT: Duration = Duration::from_secs(15);
/// How long `leave` tries to remove a member that no quorum needs.
const REMOVAL_WAIT: Duration = Duration::from_secs(120);

/// Returns when the pod may stop. If the quorum needs the pod, the grace period limits the wait.
pub(super) async fn leave(context: &mut Context) -> Outcome {
    let own = context.pod.ordinal;
    let mut known = None;
    let mut voters = Voters::default();
    let mut last_needed = Instant::now();
    let mut is_announced = false;
    // A pod without data has no vote to contribute.
    while volume::has_log(&context.dir)? {
        let (spec, record) = read_or_recall(context, &mut known).await?;
        let is_surplus = spec.is_surplus(own);
        if !is_surplus && spec.replicas < REDUNDANT_REPLICAS_MIN {
            break;
        }
        let ordinals = (0..spec.replicas).chain(is_surplus.then_some(own));
        if is_surplus && has_left(context, ordinals.clone()).await {
            break;
        }
        let quorum = match context.ask(record, ordinals).await {
            Some(running) => voters.check(&context.pod, &running).await,
            None => Quorum::Lost,
        };
        let wait_max = if is_surplus { REMOVAL_WAIT } else { ELECTION_WAIT };
        match quorum {
            Quorum::NeedsPod => {
                last_needed = Instant::now();
                if !std::mem::replace(&mut is_announced, true) {
                    announce(
                        "waiting: the quorum needs this pod, so it stops only after another voter has returned",
                    );
                }
            }
            Quorum::Safe if !is_surplus => break,
            Quorum::Safe | Quorum::Lost if last_needed.elapsed() >= wait_max => break,
            Quorum::Safe | Quorum::Lost => {}
        }
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

/// Reads the StatefulSet and the record. During an outage of Kubernetes, their last values stand in. They do not after a
/// refusal, because deleting the manifests also deletes the pod's permissions.
async fn read_or_recall(context: &Context, known: &mut Option<(Spec, Record)>) -> Outcome<(Spec, Record)> {
    let mut failures = 0;
    loop {
        let read = async {
            let mut spec = context.api.spec().await?;
            if context.api.is_namespace_ending().await {
                spec.replicas = 0;
            }
            Outcome::Ok((spec, context.api.record().await?))
        };
        match (read.await, *known) {
            (Ok(current), _) => return Ok(*known.insert(current)),
            (Err(error), Some(last)) if error.code == EXIT_BAD_CONNECTION => return Ok(last),
            (Err(error), _) if failures == API_FAILURES_MAX => return Err(error),
            (Err(_), _) => failures += 1,
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Tries to remove the surplus members, and returns whether this pod's member was gone before that.
///
/// A successful removal is not enough: the last remaining voter may still have to learn from this member that the
/// removal is committed. A later list proves that the others work alone.
async fn has_left(context: &mut Context, ordinals: impl Iterator<Item = u32>) -> bool {
    let members = shrink(context, ordinals).await.inspect_err(|error| eprintln!("waiting: {error}"));
    let pod = &context.pod;
    members.is_ok_and(|members| members.iter().all(|member| pod.ordinal_of(member) != Some(pod.ordinal)))
}

/// Prints a line, and copies it to the server's log, because Kubernetes shows a hook's output only after a failure.
fn announce(line: &str) {
    eprintln!("{line}");
    if std::fs::read_link("/proc/1/exe").is_ok_and(|program| program.ends_with("cairn"))
        && let Ok(mut log) = std::fs::File::options().append(true).open("/proc/1/fd/2")
    {
        let _ = log.write_all(format!("{line}\n").as_bytes());
    }
}

/// Runs until the process is terminated.
pub(super) async fn sync(context: &mut Context) -> Outcome {
    loop {
        if !volume::has_log(&context.dir)? {
            sleep(RETRY_PAUSE).await;
            continue;
        }
        if let Err(error) = super::start::refuse_second_cluster(context).await {
            eprintln!("waiting: {error}");
        }
        if let Err(error) = conversion::promote(context).await {
            eprintln!("waiting: {error}");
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
