//! Asks the peers of a member without data what they know about it. Nothing is stored.
//!
//! An empty data directory does not prove that the member is new. One peer's answer may be outdated, and a peer without a
//! state gives none.

use std::time::{Duration, Instant};

use cairn_client::dial::Dialer;
use cairn_client::peers::{
    PeerKind, fetch_member_lists, fetch_members, has_removed, probe_peers, serves_cluster,
};
use cairn_core::api::Member;
use cairn_core::cluster::Cluster;
use cairn_core::error::Fatal;
use cairn_core::start::{Peers, Plan, Record, Refused};
use cairn_core::types::MemberId;
use cairn_core::wal::Metadata;
use cairn_datadir::peer_urls::{same_urls, same_without_lookup};
use cairn_datadir::shadow::Marker;
use cairn_datadir::start::Findings;
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;

use super::{configured_cluster, shadow};
use crate::config::{ClusterState, Config};

/// The timeout for fetching the member list from one peer, as in etcd.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The same timeout when a cluster is created. It is short because the members start together: each has bound
/// its peer port, but serves it only after it has queried the others.
const CREATE_TIMEOUT: Duration = Duration::from_secs(1);
/// The same timeout for this member's own peer URL, which it spends in each start that heals.
const OWN_URL_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a joining member waits for its peers' member list to match its flags, and the delay between
/// attempts.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
const JOIN_RETRY: Duration = Duration::from_millis(100);
/// How long a joining member waits for peers that are still creating their cluster, and the delay between attempts.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
const QUORUM_RETRY: Duration = Duration::from_millis(500);

/// What the peers know about a member.
pub(super) struct Answer {
    pub(super) peers: Peers,
    /// An objection in words. The first clause is etcd's.
    detail: String,
    /// The member's cluster, unless the peers object.
    pub(super) described: Option<Described>,
    /// The objecting peers know a member that the flags lack.
    pub(super) has_unlisted_member: bool,
    /// The objecting peers run etcd, or are in a transition.
    is_in_transition: bool,
}

/// The cluster that a member would create or join.
pub(super) struct Described {
    pub(super) cluster: Cluster,
    pub(super) ids: Metadata,
    pub(super) marker: Marker,
}

impl Answer {
    /// Decides the next step of the start.
    pub(super) fn decide(&self, findings: &Findings) -> Result<Plan, Refused> {
        let plan = findings.with_peers(self.peers, self.detail.clone()).decide();
        plan.map_err(|refused| Refused { is_in_transition: self.is_in_transition, ..refused })
    }

    fn objection(peers: Peers, detail: String) -> Self {
        Self { peers, detail, described: None, has_unlisted_member: false, is_in_transition: false }
    }

    fn consent(peers: fn(Metadata) -> Peers, cluster: Cluster, member_id: MemberId, marker: Marker) -> Self {
        let ids = Metadata { cluster_id: cluster.id(), member_id };
        let described = Some(Described { cluster, ids, marker });
        Self { described, ..Self::objection(peers(ids), String::new()) }
    }

    fn has_run(ids: Metadata) -> Self {
        Self::objection(
            Peers::KnowRun(ids),
            format!("member {:x} has already been bootstrapped", ids.member_id),
        )
    }
}

/// Asks the peers that the flags name.
///
/// # Errors
/// The flags describe no cluster, or the member cannot follow the cluster's members of etcd.
pub(super) async fn ask(config: &Config, findings: &Findings, dialer: &Dialer) -> Result<Answer, Fatal> {
    let (cluster, local) = configured_cluster(config)?;
    let mut answer = ask_cluster(config, findings, dialer, &cluster, &local).await?;
    if matches!(answer.peers, Peers::KnowRun(_)) {
        let urls = other_urls(&cluster, &local);
        let kinds = probe_peers(dialer, &urls, CREATE_TIMEOUT).await;
        answer.is_in_transition =
            kinds.iter().any(|(_, kind)| matches!(kind, PeerKind::Etcd | PeerKind::Transition));
    }
    Ok(answer)
}

async fn ask_cluster(
    config: &Config,
    findings: &Findings,
    dialer: &Dialer,
    cluster: &Cluster,
    local: &Member,
) -> Result<Answer, Fatal> {
    let was_waiting = findings.evidence().record.is_some_and(Record::awaits_data);
    if config.initial_cluster_state == ClusterState::New
        && let Some(answer) = ask_founders(cluster, local, dialer, was_waiting).await
    {
        return Ok(answer);
    }
    let may_return = config.initial_cluster_state != ClusterState::New;
    let answer = describe_cluster(cluster, local, dialer, may_return).await.map_err(Fatal::other)?;
    // This process has bound its peer ports, but does not serve them yet.
    if let Peers::Miss(ids) = answer.peers
        && serves_cluster(dialer, &local.peer_urls, ids.cluster_id, OWN_URL_TIMEOUT).await
    {
        let mut answer = Answer::has_run(ids);
        answer.detail.push_str(", and another process serves its peer URL; stop that process first");
        return Ok(answer);
    }
    Ok(answer)
}

/// Describes a member whose flags yield the ID of a removed member.
pub(crate) fn removed_detail(id: MemberId) -> String {
    format!("member {id:x} has already been bootstrapped, and was removed from the cluster")
}

/// Queries the peers until one reports a running cluster that matches the flags. Retries briefly, because
/// a peer may not have applied the latest membership change yet.
async fn describe_cluster(
    cluster: &Cluster,
    local: &Member,
    dialer: &Dialer,
    may_return: bool,
) -> Result<Answer, String> {
    let urls = &other_urls(cluster, local);
    let start = Instant::now();
    loop {
        let may_await_quorum = start.elapsed() < QUORUM_TIMEOUT;
        let (mut refused, mut has_run_as, mut has_empty_peer) = (None, None, false);
        let mut disagreeing = Vec::new();
        let mut last_error = "--initial-cluster names no other member".to_owned();
        let fetch = async |url| (url, fetch_members(dialer, std::slice::from_ref(url), FETCH_TIMEOUT).await);
        let mut fetches: FuturesUnordered<_> = urls.iter().map(fetch).collect();
        // Once a peer has answered, a silent one may be another wiped member, which waits for this one.
        let wait = |is_answered| if is_answered { CREATE_TIMEOUT } else { Duration::MAX };
        while let Ok(Some((url, fetched))) =
            tokio::time::timeout(wait(has_run_as.is_some()), fetches.next()).await
        {
            match fetched {
                Err(error) => last_error = error.to_string(),
                // Comparing each member with each other one would take two look-ups per pair.
                Ok((id, members)) => match cluster
                    .join(id, &members, same_without_lookup)
                    .or_else(|_| cluster.join(id, &members, same_urls))
                {
                    // This peer may be a wiped member, and the two would form a quorum without data.
                    Ok(_) if !members.iter().any(has_run) => has_empty_peer = true,
                    Ok(cluster) => {
                        let own = cluster.members().find(|member| member.peer_urls == local.peer_urls);
                        let own = own.ok_or("this member's peer URLs are not among the cluster's members")?;
                        if has_run(own) {
                            // This peer may not have applied the member's replacement yet.
                            let ids = Metadata { cluster_id: cluster.id(), member_id: own.id };
                            let returns = may_return
                                && shadow::marker_of_joiner(dialer, url, &cluster, own).await
                                    == Ok(Marker::Absent);
                            has_run_as = Some(match returns {
                                true => Answer::consent(Peers::Miss, cluster, ids.member_id, Marker::Absent),
                                false => Answer::has_run(ids),
                            });
                            continue;
                        }
                        let marker = shadow::marker_of_joiner(dialer, url, &cluster, own).await?;
                        let own = own.id;
                        return Ok(Answer::consent(Peers::Await, cluster, own, marker));
                    }
                    Err(error) => {
                        let listed: Vec<String> = members.iter().map(describe).collect();
                        refused = Some((id, listed, error));
                        disagreeing.push((id, url));
                    }
                },
            }
        }
        // Of two peers that disagree, either may be outdated. But a removal is final.
        if let Some(Answer { peers: Peers::Miss(ids) | Peers::KnowRun(ids), .. }) = has_run_as {
            let own_cluster = disagreeing.iter().filter(|(id, _)| *id == ids.cluster_id);
            let asked = own_cluster.map(|(_, url)| has_removed(dialer, url, ids.member_id, CREATE_TIMEOUT));
            if join_all(asked).await.contains(&true) {
                has_run_as = None;
            }
        }
        let answer = match (has_run_as, refused) {
            // If all responding peers have missed a replacement, the old ID learns of its removal, and the next start joins.
            (Some(answer @ Answer { peers: Peers::Miss(_), .. }), None) => return Ok(answer),
            (Some(answer), _) => answer,
            (None, Some((id, listed, error))) => {
                let listed = listed.join(" ");
                let detail = format!(
                    "error validating peerURLs {{ClusterID:{id:x} Members:[{listed}] RemovedMemberIDs:[]}}: {error}"
                );
                Answer::objection(Peers::OtherUrls, detail)
            }
            (None, None) if has_empty_peer => {
                let detail =
                    "incompatible with current running cluster: no peer that responds has ever had a quorum";
                Answer::objection(Peers::NeverRan, detail.to_owned())
            }
            (None, None) => {
                let detail = format!("cannot fetch cluster info from peer urls: {last_error}");
                return Ok(Answer::objection(Peers::Silent, detail));
            }
        };
        if start.elapsed() >= JOIN_TIMEOUT && !(has_empty_peer && may_await_quorum) {
            return Ok(answer);
        }
        if has_empty_peer {
            tracing::info!("waiting for the peers to form their first quorum");
        }
        tokio::time::sleep(if has_empty_peer { QUORUM_RETRY } else { JOIN_RETRY }).await;
    }
}

/// Asks the other members of the cluster that the flags describe. Returns `None` if that cluster is running, and has added this
/// member's peer URLs under a new ID. A member that `was_waiting` for its return continues to wait, because etcd would have a log
/// by then, and would restart from it.
async fn ask_founders(
    cluster: &Cluster,
    local: &Member,
    dialer: &Dialer,
    was_waiting: bool,
) -> Option<Answer> {
    let ids = Metadata { cluster_id: cluster.id(), member_id: local.id };
    // No response is the normal case: the peers have not started yet.
    let lists = fetch_member_lists(dialer, &other_urls(cluster, local), CREATE_TIMEOUT).await;
    let lists: Vec<_> =
        lists.into_iter().filter(|(id, _)| *id == cluster.id()).map(|(_, list)| list).collect();
    let members = || lists.iter().flatten();
    let is_successor =
        |member: &Member| member.id != local.id && same_urls(&member.peer_urls, &local.peer_urls).is_ok();
    // Every state of the cluster lists an initial member until that member is removed.
    if lists.iter().any(|list| list.iter().all(|member| member.id != local.id)) {
        let removed = Answer::objection(Peers::Removed(ids), removed_detail(local.id));
        return (!members().any(is_successor)).then_some(removed);
    }
    if !was_waiting && members().any(|member| member.id == local.id && has_run(member)) {
        let is_listed = |url| cluster.members().any(|member| member.peer_urls.contains(url));
        let has_unlisted_member = !members().flat_map(|member| &member.peer_urls).all(is_listed);
        return Some(Answer { has_unlisted_member, ..Answer::has_run(ids) });
    }
    let peers = if cluster.members().len() == 1 { |_| Peers::Alone } else { |_| Peers::NoObjection };
    Some(Answer::consent(peers, cluster.clone(), local.id, Marker::Absent))
}

/// Returns whether a member has published its attributes, which it does only with a durable log.
fn has_run(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

fn other_urls(cluster: &Cluster, local: &Member) -> Vec<String> {
    cluster
        .members()
        .filter(|member| member.id != local.id)
        .flat_map(|member| member.peer_urls.clone())
        .collect()
}

fn describe(member: &Member) -> String {
    format!(
        "&{{ID:{:x} RaftAttributes:{{PeerURLs:[{}] IsLearner:{}}} Attributes:{{Name:{} ClientURLs:[{}]}}}}",
        member.id,
        member.peer_urls.join(" "),
        member.is_learner,
        member.name,
        member.client_urls.join(" ")
    )
}
