//! The first start of a member, which creates the cluster that the flags describe or joins a running cluster.
//!
//! An empty data directory does not prove that the member is new, so the peers are asked. One peer's answer may be
//! outdated, and a peer without a state gives none.
//!
//! Invariant: a first start that the peers refuse leaves no file.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::dial::Dialer;
use cairn_client::peers::{fetch_member_lists, fetch_members};
use cairn_core::api::Member;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::backend::{Backend, Batch};
use cairn_core::cluster::Cluster;
use cairn_core::node::{bootstrap_batch, transition_rows};
use cairn_core::types::MemberId;
use cairn_core::wal::{END_FILE, LogStart, Metadata};
use cairn_datadir::backend_file::FileState;
use cairn_datadir::data_dir::{DataDir, sync_parent};
use cairn_datadir::peer_urls::{same_urls, same_without_lookup};
use cairn_datadir::reserve::Reserve;
use cairn_datadir::shadow::Marker;
use cairn_datadir::wal_disk::FsDisk;

use super::{InitialState, configured_cluster, create_wal, database, founder, shadow};
use crate::config::{ClusterState, Config};

/// The timeout for fetching the member list from one peer, as in etcd.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The same timeout when a cluster is created. It is short because the members start together: each has bound
/// its peer port, but serves it only after it has queried the others.
const CREATE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a joining member waits for its peers' member list to match its flags, and the delay between
/// attempts.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
const JOIN_RETRY: Duration = Duration::from_millis(100);
/// How long a joining member waits for peers that are still creating their cluster, and the delay between attempts.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
const QUORUM_RETRY: Duration = Duration::from_millis(500);

/// The error for a member whose peers have not run a cluster. The first clause is etcd's.
const NO_CLUSTER: &str = "incompatible with current running cluster: no peer that responds has ever had a quorum. If \
                          the cluster exists, start a member that has its data. After a restore, restore every \
                          member. To create an empty cluster, give all members --initial-cluster-state=new";

/// What a member without data does.
pub(super) enum Plan {
    /// The member creates the cluster that the flags describe, with this ID.
    Create(Cluster, MemberId),
    /// The member was added to a running cluster, whose leader will send the state.
    Join(Described),
}

/// Asks the peers how this member must start. Nothing is stored.
///
/// # Errors
/// The member has run before, was removed, or cannot join.
pub(super) async fn plan(config: &Config, dialer: &Dialer) -> Result<Plan, String> {
    let (cluster, local) = configured_cluster(config)?;
    if config.initial_cluster_state == ClusterState::New && !is_replaced(&cluster, &local, dialer).await? {
        return Ok(Plan::Create(cluster, local.id));
    }
    describe_cluster(&cluster, &local, dialer).await.map(Plan::Join)
}

/// Creates the member's files.
pub(super) async fn start(
    config: &Config,
    dir: &DataDir,
    disk: FsDisk,
    dialer: &Dialer,
) -> Result<InitialState, String> {
    match plan(config, dialer).await.inspect_err(|_| dir.remove_empty_member())? {
        Plan::Create(cluster, member_id) => {
            if cluster.members().len() == 1 {
                founder::record(dir)?;
            }
            let (batch, start) = bootstrap_batch(&cluster);
            let metadata = Metadata { cluster_id: cluster.id(), member_id };
            create_wal(config, disk, metadata, start, create_backend(config, dir, &batch)?)
        }
        Plan::Join(described) => join(config, dir, disk, described),
    }
}

/// Deletes the files that this process has created, after the peers refused a member that has served no client.
pub(crate) fn discard(dir: &DataDir) {
    // The WAL goes first. A database without a WAL is deleted by the next start if it was never used.
    let log = fs::read_dir(dir.wal()).into_iter().flatten().flatten().map(|entry| entry.path());
    let log = log.filter(|path| path.extension().is_some_and(|kind| kind == "wal" || kind == "spare"));
    let end = Some(dir.wal().join(END_FILE)).filter(|path| path.exists());
    for path in end.into_iter().chain(log).chain([dir.backend()]) {
        if let Err(error) = fs::remove_file(&path).and_then(|()| sync_parent(&path)) {
            return tracing::warn!(path = %path.display(), %error, "cannot delete a file of the refused start");
        }
    }
    // The next start deletes these records too.
    let _ = (founder::clear(dir), Marker::Absent.write(dir));
    Reserve::new(dir).release();
    dir.remove_empty_member();
}

/// Returns the error for a member whose flags yield the ID of a removed member.
pub(crate) fn removed_message(id: MemberId) -> String {
    format!(
        "member {id:x} has already been bootstrapped, and was removed from the cluster. Add its peer URLs with \
         \"cairnctl member add\", and start it again with the flags that this command prints"
    )
}

fn bootstrapped_message(id: MemberId) -> String {
    format!(
        "member {id:x} has already been bootstrapped. Is the data directory mounted? If the data is lost, remove this \
         member and add it again with an empty data directory"
    )
}

fn join(config: &Config, dir: &DataDir, disk: FsDisk, described: Described) -> Result<InitialState, String> {
    let Described { cluster, own, runs_etcd } = described;
    let metadata = Metadata { cluster_id: cluster.id(), member_id: own };
    let peers = cluster.members().filter(|member| member.id != own).cloned().collect();
    let marker = if runs_etcd { Marker::Following } else { Marker::Absent };
    marker.write(dir)?;
    let backend = create_backend(
        config,
        dir,
        &Batch { changes: if runs_etcd { transition_rows(None) } else { Vec::new() } },
    )?;
    Ok(InitialState { peers, marker, ..create_wal(config, disk, metadata, LogStart::default(), backend)? })
}

/// A running cluster, as a joining member finds it.
pub(super) struct Described {
    pub(super) cluster: Cluster,
    own: MemberId,
    pub(super) runs_etcd: bool,
}

/// Queries the peers in turn until one reports a running cluster that matches the flags. Retries briefly, because
/// a peer may not have applied the latest membership change yet.
async fn describe_cluster(cluster: &Cluster, local: &Member, dialer: &Dialer) -> Result<Described, String> {
    let urls = &other_urls(cluster, local);
    let start = Instant::now();
    loop {
        let may_await_quorum = start.elapsed() < QUORUM_TIMEOUT;
        let (mut refused, mut has_run_as, mut has_empty_peer) = (None, None, false);
        let mut last_error =
            "--initial-cluster names no other member. Is the data directory mounted?".to_owned();
        for url in urls {
            match fetch_members(dialer, std::slice::from_ref(url), FETCH_TIMEOUT).await {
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
                            has_run_as = Some(own.id);
                            continue;
                        }
                        let runs_etcd = shadow::joins_etcd(dialer, url, &cluster, own).await?;
                        return Ok(Described { own: own.id, cluster, runs_etcd });
                    }
                    Err(error) => {
                        let listed: Vec<String> = members.iter().map(describe).collect();
                        refused = Some((id, listed, error));
                    }
                },
            }
        }
        let error = match (has_run_as, refused) {
            (Some(id), _) => bootstrapped_message(id),
            (None, Some((id, listed, error))) => format!(
                "error validating peerURLs {{ClusterID:{id:x} Members:[{}] RemovedMemberIDs:[]}}: {error}",
                listed.join(" ")
            ),
            (None, None) if has_empty_peer => NO_CLUSTER.to_owned(),
            (None, None) => return Err(format!("cannot fetch cluster info from peer urls: {last_error}")),
        };
        if start.elapsed() >= JOIN_TIMEOUT && !(has_empty_peer && may_await_quorum) {
            return Err(error);
        }
        if has_empty_peer {
            tracing::info!("waiting for the peers to form their first quorum");
        }
        tokio::time::sleep(if has_empty_peer { QUORUM_RETRY } else { JOIN_RETRY }).await;
    }
}

/// Creates the database with its first commit.
fn create_backend(
    config: &Config,
    dir: &DataDir,
    batch: &Batch,
) -> Result<(Arc<TreeBackend>, FileState), String> {
    let (backend, backend_file) = database::open(config, dir)?;
    // The WAL has no copy of the first commit, so sealing writes it to both heads of the database.
    backend.commit(batch).and_then(|()| backend.seal())?;
    Ok((backend, backend_file))
}

/// Returns whether the cluster that the flags describe is running, and has added this member's peer URLs under a new ID.
///
/// # Errors
/// That cluster knows that this member has run, or has removed it.
async fn is_replaced(cluster: &Cluster, local: &Member, dialer: &Dialer) -> Result<bool, String> {
    // No response is the normal case: the peers have not started yet.
    let lists = fetch_member_lists(dialer, &other_urls(cluster, local), CREATE_TIMEOUT).await;
    let lists: Vec<_> =
        lists.into_iter().filter(|(id, _)| *id == cluster.id()).map(|(_, list)| list).collect();
    let members = || lists.iter().flatten();
    let is_successor =
        |member: &Member| member.id != local.id && same_urls(&member.peer_urls, &local.peer_urls).is_ok();
    // Every state of the cluster lists an initial member until that member is removed.
    if lists.iter().any(|list| list.iter().all(|member| member.id != local.id)) {
        return if members().any(is_successor) { Ok(true) } else { Err(removed_message(local.id)) };
    }
    if members().any(|member| member.id == local.id && has_run(member)) {
        return Err(bootstrapped_message(local.id));
    }
    Ok(false)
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
