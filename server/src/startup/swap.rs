//! Decides whether a takeover enters a transition, and checks what a member needs to vote beside etcd.
//!
//! A swapped member serves without waiting for a comparison with its peers. That comparison needs a leader of etcd and
//! perhaps a login, and the last member has neither.
//!
//! Invariant: a silent peer decides nothing. A member with peers enters a transition or is refused, unless a flag or a peer
//! shows that the cluster leaves etcd without one.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::peers::{PeerKind, fetch_member_lists, has_native_state, probe_peers, serves_cluster};
use cairn_core::api::Member;
use cairn_core::cluster::quorum;
use cairn_core::etcd_release::check_release;
use cairn_datadir::takeover::Takeover;
use cairn_rafthttp::peer;
use futures::future::join_all;

use super::preflight::{Report, Verdict};
use crate::config::Config;
use crate::shadow::check_access;

/// How long a peer may take to respond before it counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a login, which needs a quorum and a password check.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What follows a takeover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The member uses Cairn's formats at once, and cannot work with etcd.
    Native,
    /// The member enters a transition, which the operator ends.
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
    if found.is_alone() {
        report.add(Verdict::Passed, "this member can be swapped, and needs no peer");
        return Ok(Mode::Native);
    }
    let mut members: Vec<Vec<String>> = found.peers().map(|member| member.peer_urls.clone()).collect();
    let (urls, cluster) = (members.concat(), found.ids().cluster_id);
    if config.force_new_cluster {
        check_forced(report, serves_cluster(dialer, &urls, cluster, PROBE_TIMEOUT).await);
        return Ok(Mode::Native);
    }
    members.push(found.own_peer_urls());
    let (peers, ()) =
        tokio::join!(probe_peers(dialer, &urls, PROBE_TIMEOUT), report.check_paths(dialer, &members));
    peers.iter().for_each(|(url, kind)| describe(report, url, kind));
    let urls_of = |wanted: PeerKind| -> Vec<&str> {
        peers.iter().filter(|(_, kind)| *kind == wanted).map(|(url, _)| url.as_str()).collect()
    };
    let is_native = |url| has_native_state(dialer, url, cluster, PROBE_TIMEOUT);
    let has_native_peer = join_all(urls_of(PeerKind::Other).into_iter().map(is_native)).await.contains(&true);
    let (etcd, swapped) = (urls_of(PeerKind::Etcd), urls_of(PeerKind::Transition));

    if config.takeover_whole_cluster || has_native_peer {
        let cause = match has_native_peer {
            true => "another member has been taken over without a transition",
            false => "--takeover-whole-cluster is set",
        };
        let failure = |url, state| format!("{cause}, but the peer at {url} {state}, or swap all members");
        match (etcd.first(), swapped.first()) {
            (_, Some(url)) => report.add(
                Verdict::Failed,
                failure(url, "is in a conversion. Stop it and run \"cairnctl revert\" on it"),
            ),
            (Some(url), _) if !report.running => {
                report.add(Verdict::Failed, failure(url, "runs etcd. Stop etcd on all members"))
            }
            _ => report.add(
                Verdict::Passed,
                format!("{cause}, so this member leaves etcd's formats; etcd must be stopped on all members"),
            ),
        }
        return Ok(Mode::Native);
    }

    let mut reasons = Vec::from_iter(obstacle(config, found).map(str::to_owned));
    reasons.extend(check_etcd(dialer, found, &etcd).await?);
    if !reasons.is_empty() {
        let advice = "Correct that, or stop etcd on all members and start each with --takeover-whole-cluster";
        report
            .add(Verdict::Failed, format!("this member cannot be swapped: {}. {advice}", reasons.join("; ")));
        return Ok(Mode::Swap);
    }
    let voters_at = |urls: &[&str]| -> Vec<&Member> {
        let is_there = |member: &&Member| member.peer_urls.iter().any(|url| urls.contains(&url.as_str()));
        found.peers().filter(|member| !member.is_learner).filter(is_there).collect()
    };
    check_quorum(report, found, &voters_at(&[&etcd[..], &swapped].concat()));
    // Without authentication the result is at most a warning, for which a stopped member should not wait.
    if report.running || found.has_auth()? {
        check_login(report, config, dialer, found, &voters_at(&etcd)).await;
    }
    // A running etcd changes its database while the hash is computed.
    if config.gates.enabled("InitialCorruptCheck") && !report.running && !etcd.is_empty() {
        compare_hashes(report, dialer, found, &etcd).await?;
    }
    if report.result().is_ok() {
        report.add(Verdict::Passed, "this member can be swapped");
    }
    Ok(Mode::Swap)
}

/// After a forced start, etcd's other members would exit. They cannot reach Cairn, and would continue as a second cluster.
fn check_forced(report: &mut Report, has_running_peer: bool) {
    const EFFECT: &str = "--force-new-cluster removes the other members";
    match has_running_peer {
        true => report
            .add(Verdict::Failed, format!("{EFFECT}, but one of them runs. Remove that flag, or stop them")),
        false => report.add(Verdict::Warning, EFFECT),
    }
}

/// Returns what rules out a transition, whatever the peers say.
fn obstacle(config: &Config, found: &Takeover) -> Option<&'static str> {
    if found.has_v2_data() {
        Some("the cluster has keys or users of the v2 API")
    } else if config.enable_v2 {
        Some("--enable-v2 is set, which must be off on all members")
    } else if found.has_never_run() {
        Some("etcd has not yet run on this restored or new directory")
    } else if found.lacks_cluster_version() {
        Some("the cluster's version is undecided or below 3.4")
    } else {
        None
    }
}

/// Checks that the `responding` voters can serve while this member is down. Once etcd is stopped, a refusal would only
/// prolong the outage.
fn check_quorum(report: &mut Report, found: &Takeover, responding: &[&Member]) {
    let voters = BTreeSet::from_iter(found.voters().map(|member| member.id));
    let missing = voters.iter().filter(|id| **id != found.ids().member_id).count() - responding.len();
    let text = format!("{} of the {} voters respond beside this member", responding.len(), voters.len());
    if responding.len() >= quorum(voters.len()) {
        report.add(Verdict::Passed, format!("{text}, which is a quorum"));
    } else if missing > 0 && report.running {
        report.add(
            Verdict::Failed,
            format!("{text}, so the swap would stop the cluster. Start the other members first"),
        );
    } else {
        report.add(Verdict::Warning, format!("{text}, so the cluster does not serve during the import"));
    }
}

/// Connects to etcd's `voters` as the comparisons do.
async fn check_login(
    report: &mut Report,
    config: &Config,
    dialer: &Dialer,
    found: &Takeover,
    voters: &[&Member],
) {
    const EFFECT: &str = "this member cannot compare its whole state with etcd's";
    if voters.is_empty() {
        return report
            .add(Verdict::Unchecked, "the comparison with etcd, because no other voter of etcd responds");
    }
    // The database of etcd 3.4 has no client URLs.
    let (cluster, urls) =
        (found.ids().cluster_id, Vec::from_iter(voters.iter().flat_map(|it| it.peer_urls.clone())));
    let lists = fetch_member_lists(dialer, &urls, PROBE_TIMEOUT).await;
    let listed = || lists.iter().filter(|(id, _)| *id == cluster).flat_map(|(_, members)| members);
    let voters =
        Vec::from_iter(voters.iter().map(|voter| listed().find(|it| it.id == voter.id).unwrap_or(voter)));
    match tokio::time::timeout(LOGIN_TIMEOUT, check_access(config, cluster, &voters)).await {
        Ok(Ok(())) => {
            report.add(Verdict::Passed, "this member may fetch etcd's snapshots for its comparisons")
        }
        Ok(Err(problem)) => {
            let verdict = if problem.is_lasting { Verdict::Failed } else { Verdict::Warning };
            report.add(verdict, format!("{EFFECT}: {}", problem.text));
        }
        Err(_) => report.add(Verdict::Warning, format!("{EFFECT}: no client port responds in time")),
    }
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
