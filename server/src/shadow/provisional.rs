//! Tells the takeover of a stopped cluster from a rolling swap. Both begin with a *provisional* transition if no peer responds.
//!
//! A member that hears of a running etcd, directly or from a peer, records that, and the operator then ends the transition.
//! If every member says that it has heard of none, the cluster was stopped as a whole, and the leader ends the transition.
//!
//! A peer that runs Cairn 0.4.0 ignores `db.provisional`, so its cluster needs `convert finish`. Such a peer also
//! reaches a reverted member only after its own restart.
//!
//! Invariant: a silent member keeps the transition open, because it may still run etcd.

use std::time::Duration;

use cairn_client::peers::{PeerKind, probe_peers};
use cairn_core::api::Request;
use cairn_core::error::Fatal;
use cairn_core::feature::Feature;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::takeover;
use futures::future::join_all;
use tokio::time::sleep;

use super::compare::Verifier;

/// How often the member's own knowledge is checked, and the pause after the peers were asked.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Records that this member was swapped beside a running etcd.
pub(crate) fn confirm_swap(dir: &DataDir) -> Result<(), Fatal> {
    let outdated = takeover::confirm_swap(dir)?;
    tracing::info!(
        "outdated-files" = outdated.iter().map(|path| path.to_string_lossy()).collect::<Vec<_>>().join(", "),
        advice = "remove the outdated files, and run cairnctl convert finish once all members run Cairn",
        "this member has taken its place beside etcd; cairnctl revert is the way back"
    );
    Ok(())
}

/// Runs until the transition is known to be a rolling swap. The caller drops the future when the transition ends.
pub(super) async fn settle(verifier: &Verifier) {
    tracing::info!(
        "the takeover finishes by itself once every member runs Cairn; remove a member that will not return"
    );
    while verifier.transport.is_provisional() {
        let has_asked = ask_peers(verifier).await;
        sleep(if has_asked { RETRY_DELAY } else { CHECK_INTERVAL }).await;
    }
    let dir = verifier.dir.clone();
    if let Ok(Err(fatal)) = tokio::task::spawn_blocking(move || confirm_swap(&dir)).await {
        tracing::warn!(error = fatal.message, "cannot record the swap; the next start tries again");
    }
}

/// Asks the peers what they have heard, once all of them run Cairn. Returns whether it has asked.
async fn ask_peers(Verifier { status, transport, dialer, handle, .. }: &Verifier) -> bool {
    let status = status.borrow().clone();
    let peers = || status.members.iter().filter(|member| member.id != status.member_id);
    if status.leader.is_none() || peers().any(|peer| transport.may_be_etcd(peer.id)) {
        return false;
    }
    let answers = join_all(peers().map(|peer| probe_peers(dialer, &peer.peer_urls, PROBE_TIMEOUT))).await;
    if answers.iter().flatten().any(|(_, kind)| matches!(kind, PeerKind::Etcd | PeerKind::Transition)) {
        transport.set_provisional(false);
    }
    let is_unanimous = answers.iter().all(|urls| urls.iter().any(|(_, kind)| *kind == PeerKind::Provisional));
    if is_unanimous && transport.is_provisional() && status.leader == status.member_id {
        let finished = handle.request(Request::EnableFeature(Feature::Converted), None).await;
        if let Err(error) = finished {
            tracing::warn!(%error, "cannot finish the takeover yet");
        }
    }
    true
}
