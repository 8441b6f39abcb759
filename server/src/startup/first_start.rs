//! The first start of a member, which creates the cluster that the flags describe or joins a running cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::dial::Dialer;
use cairn_client::peers::fetch_members;
use cairn_core::api::Member;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::backend::{Backend, Batch};
use cairn_core::cluster::Cluster;
use cairn_core::node::{bootstrap_batch, transition_rows};
use cairn_core::types::MemberId;
use cairn_core::wal::{LogStart, Metadata};
use cairn_datadir::backend_file::FileState;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::peer_urls::same_urls;
use cairn_datadir::shadow::write_marker;
use cairn_datadir::wal_disk::FsDisk;

use super::{InitialState, configured_cluster, create_wal, database, shadow};
use crate::config::Config;

/// The timeout for fetching the member list from one peer.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The same timeout when a cluster is created. It is short because the members start together: each has bound
/// its peer port, but serves it only after it has queried the others.
const CREATE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a joining member waits for its peers' member list to match its flags, and the delay between
/// attempts.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
const JOIN_RETRY: Duration = Duration::from_millis(100);

/// Handles the first start of a member of a new cluster.
pub(super) async fn create_cluster(
    config: &Config,
    dir: &DataDir,
    disk: FsDisk,
    dialer: &Dialer,
) -> Result<InitialState, String> {
    let (cluster, local) = configured_cluster(config)?;
    if cluster.members().len() > 1 {
        refuse_second_bootstrap(&cluster, &local, dialer).await?;
    }
    let (batch, start) = bootstrap_batch(&cluster);
    let metadata = Metadata { cluster_id: cluster.id(), member_id: local.id };
    create_wal(config, disk, metadata, start, create_backend(config, dir, &batch)?)
}

/// Handles the first start of a member that was added to a running cluster. The leader will send its state.
pub(super) async fn join(
    config: &Config,
    dir: &DataDir,
    disk: FsDisk,
    dialer: &Dialer,
) -> Result<InitialState, String> {
    let (cluster, local) = configured_cluster(config)?;
    let Described { cluster, own, runs_etcd } = describe_cluster(&cluster, &local, dialer).await?;
    let metadata = Metadata { cluster_id: cluster.id(), member_id: own };
    let peers = cluster.members().filter(|member| member.id != own).cloned().collect();
    let shadow = runs_etcd.then(String::new);
    write_marker(dir, shadow.as_deref())?;
    let backend = create_backend(
        config,
        dir,
        &Batch { changes: if runs_etcd { transition_rows(None) } else { Vec::new() } },
    )?;
    Ok(InitialState { peers, shadow, ..create_wal(config, disk, metadata, LogStart::default(), backend)? })
}

/// A running cluster, as a joining member finds it.
pub(super) struct Described {
    cluster: Cluster,
    own: MemberId,
    pub(super) runs_etcd: bool,
}

/// Queries the peers in turn until one reports a member list that matches the flags. Retries briefly, because
/// a peer may not have applied the latest membership change yet.
pub(super) async fn describe_cluster(
    cluster: &Cluster,
    local: &Member,
    dialer: &Dialer,
) -> Result<Described, String> {
    let urls = &other_urls(cluster, local);
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        let mut refused = None;
        let mut last_error = String::new();
        for url in urls {
            match fetch_members(dialer, std::slice::from_ref(url), FETCH_TIMEOUT).await {
                Err(error) => last_error = error.to_string(),
                Ok((id, members)) => match cluster.join(id, &members, same_urls) {
                    Ok(cluster) => {
                        let own = cluster.members().find(|member| member.peer_urls == local.peer_urls);
                        let own = own.ok_or("this member's peer URLs are not among the cluster's members")?;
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
        let Some((id, listed, error)) = refused else {
            return Err(format!("cannot fetch cluster info from peer urls: {last_error}"));
        };
        if Instant::now() >= deadline {
            return Err(format!(
                "error validating peerURLs {{ClusterID:{id:x} Members:[{}] RemovedMemberIDs:[]}}: {error}",
                listed.join(" ")
            ));
        }
        tokio::time::sleep(JOIN_RETRY).await;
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
    backend.commit(batch).and_then(|()| backend.seal()).map_err(|fatal| fatal.0)?;
    Ok((backend, backend_file))
}

/// Fails if the cluster is already running with this member, which must then rejoin instead of creating it
/// again.
pub(super) async fn refuse_second_bootstrap(
    cluster: &Cluster,
    local: &Member,
    dialer: &Dialer,
) -> Result<(), String> {
    let urls = other_urls(cluster, local);
    // No response is the normal case: the peers have not started yet.
    let Ok((id, members)) = fetch_members(dialer, &urls, CREATE_TIMEOUT).await else { return Ok(()) };
    let known = members.iter().find(|member| member.id == local.id);
    if id == cluster.id() && known.is_some_and(|member| !member.client_urls.is_empty()) {
        return Err(format!("member {:x} has already been bootstrapped", local.id));
    }
    Ok(())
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
