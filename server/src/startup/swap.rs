//! Decides whether a takeover enters a transition, and checks what a member needs to vote beside etcd.
//!
//! A swapped member serves without waiting for a comparison with its peers. That comparison needs a leader of etcd and
//! perhaps a login, and the last member has neither.
//!
//! Invariant: a silent peer decides nothing. A member with peers enters a transition, unless its own files or flags rule
//! that out, or a peer shows that the cluster has left etcd without one.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::peers::{PeerKind, has_native_state, probe_peers};
use cairn_core::etcd_release::check_release;
use cairn_datadir::takeover::Takeover;
use cairn_rafthttp::peer;
use futures::future::join_all;

use super::preflight::{Report, Verdict};
use crate::config::Config;

/// How long a peer may take to respond before it counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// What follows a takeover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The member uses Cairn's formats at once, and cannot work with etcd.
    Native,
    /// The member enters a transition, which ends by itself unless etcd appears (`shadow::provisional`).
    Provisional,
    /// The member enters the transition of a running cluster, which the operator ends.
    Swap,
}

/// Asks the peers, and adds the results of the checks to the report.
///
/// # Errors
/// etcd's database cannot be read.
pub(super) async fn choose_mode(
    report: &mut Report,
    config: &Config,
    dialer: &Dialer,
    found: &Takeover,
) -> Result<Mode, String> {
    if config.force_new_cluster || found.is_alone() {
        report.add(Verdict::Passed, "this member can be swapped, and needs no peer");
        return Ok(Mode::Native);
    }
    let mut members: Vec<Vec<String>> = found.peers().map(|member| member.peer_urls.clone()).collect();
    let urls = members.concat();
    members.push(found.own_peer_urls());
    let (peers, ()) =
        tokio::join!(probe_peers(dialer, &urls, PROBE_TIMEOUT), report.check_paths(dialer, &members));
    peers.iter().for_each(|(url, kind)| describe(report, url, kind));
    let urls_of = |wanted: PeerKind| -> Vec<&str> {
        peers.iter().filter(|(_, kind)| *kind == wanted).map(|(url, _)| url.as_str()).collect()
    };

    let is_native = |url| has_native_state(dialer, url, found.ids().cluster_id, PROBE_TIMEOUT);
    let has_native_peer = join_all(urls_of(PeerKind::Other).into_iter().map(is_native)).await.contains(&true);
    let has_provisional_peer = !urls_of(PeerKind::Provisional).is_empty();
    let etcd = urls_of(PeerKind::Etcd);
    let witness = match (etcd.first(), urls_of(PeerKind::Transition).first()) {
        (Some(url), _) => Some(format!("the peer at {url} runs etcd")),
        (None, url) => url.map(|url| format!("the peer at {url} is in a transition from etcd")),
    };
    let obstacle = if has_native_peer {
        Some("another member has been taken over without a transition")
    } else if found.has_v2_data() {
        Some("the cluster has keys or users of the v2 API")
    } else if has_provisional_peer && witness.is_none() {
        // The other obstacles end with that peer's transition.
        None
    } else if config.enable_v2 {
        Some("--enable-v2 is set, which must be off on all members")
    } else if found.has_never_run() {
        // The members of a restore must choose alike, whether or not they find the earlier cluster running.
        Some("etcd has not yet run on this restored or new directory")
    } else if found.lacks_cluster_version() {
        Some("the cluster's version is undecided or below 3.4")
    } else {
        None
    };

    let Some(witness) = witness else {
        return Ok(match obstacle {
            Some(_) => Mode::Native,
            // A revert before each start must not turn a restart of all members into the finish.
            None if found.was_swapped => Mode::Swap,
            None => Mode::Provisional,
        });
    };
    let mut reasons = Vec::from_iter(obstacle.map(str::to_owned));
    reasons.extend(check_etcd(dialer, found, &etcd).await?);
    if !reasons.is_empty() {
        // After a dry run, the operator may still stop the whole cluster.
        let verdict = if report.running { Verdict::Warning } else { Verdict::Failed };
        let reasons = reasons.join("; ");
        report.add(
            verdict,
            format!("{witness}, and this member cannot be swapped: {reasons}. Correct that, or stop etcd on all members first"),
        );
        return Ok(Mode::Swap);
    }
    report.add(Verdict::Passed, "this member can be swapped while the others run");
    // A running etcd changes its database while the hash is computed.
    if config.gates.enabled("InitialCorruptCheck") && !report.running && !etcd.is_empty() {
        compare_hashes(report, dialer, found, &etcd).await?;
    }
    Ok(Mode::Swap)
}

fn describe(report: &mut Report, url: &str, kind: &PeerKind) {
    match kind {
        PeerKind::Etcd => report.add(Verdict::Passed, format!("the peer at {url} runs etcd")),
        PeerKind::Silent(why) => {
            report.add(Verdict::Unchecked, format!("the peer at {url} cannot be reached: {why}"))
        }
        _ => report.add(Verdict::Passed, format!("the peer at {url} does not run etcd")),
    }
}

/// Returns the reasons why Cairn must not vote in the running cluster. `urls` are those of its members of etcd.
async fn check_etcd(dialer: &Dialer, found: &Takeover, urls: &[&str]) -> Result<Vec<String>, String> {
    let mut reasons = Vec::new();
    // Under an alarm, the peers may have suspended their checks of permissions, which no file records.
    if found.has_alarm() {
        reasons.push("an alarm is active".to_owned());
    }
    let has_auth = found.has_auth()?;
    for release in join_all(urls.iter().map(|url| peer::release(dialer, url))).await.into_iter().flatten() {
        let version = &release.server;
        let explain = |why| format!("authentication is enabled, and a member runs etcd {version:?}, {why}");
        let checked = release.check().and_then(|()| check_release(version, has_auth).map_err(explain));
        reasons.extend(checked.err());
    }
    reasons.dedup();
    Ok(reasons)
}

/// Makes etcd's initial corruption check. As in etcd, only a different hash of the same revisions fails it.
async fn compare_hashes(
    report: &mut Report,
    dialer: &Dialer,
    found: &Takeover,
    urls: &[&str],
) -> Result<(), String> {
    let Some(ours) = found.hash()? else { return Ok(()) };
    let (ids, revision) = (found.ids(), ours.hash_revision);
    let hashes = join_all(urls.iter().map(|url| peer::hash(dialer, url, ids.cluster_id, revision))).await;
    for (url, theirs) in urls.iter().zip(hashes) {
        let subject = format!("the hash of the peer at {url} at revision {revision}");
        match theirs.ok().filter(|theirs| theirs.compact_revision == ours.compact_revision) {
            None => report.add(Verdict::Unchecked, subject),
            Some(theirs) if theirs.hash == ours.hash => {
                report.add(Verdict::Passed, format!("{subject} is equal"))
            }
            Some(_) => report.add(
                Verdict::Failed,
                format!("{:x} found data inconsistency with peers: {subject} differs", ids.member_id),
            ),
        }
    }
    Ok(())
}
