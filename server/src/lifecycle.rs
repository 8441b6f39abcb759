//! The lifecycle of a member process: binds the ports, opens the data directory, starts the member, waits for
//! a signal, and shuts down in order.

use std::process::ExitCode;
use std::time::Duration;

use cairn_core::error::Fatal;
use cairn_core::node::{Damage, NodeEvent};
use cairn_core::start::{Refusal, Refused};
use cairn_core::wal::Metadata;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::records;
use cairn_datadir::unused;

use crate::config::{ClusterState, Config};
use crate::damage;
use crate::discovery::{self, Found};
use crate::dns::Dns;
use crate::driver::Notice;
use crate::events;
use crate::guards::{Guards, Role};
use crate::log::hex;
use crate::member::Member;
use crate::ports::{Listeners, Ports};
use crate::proxy;
use crate::readiness::{Gate, Trigger};
use crate::security::Security;
use crate::settings_log;
use crate::signals::{self, Signals};
use crate::startup;

/// How long a removed member keeps running, so that its peers learn the commit index from it.
const REMOVED_LINGER: Duration = Duration::from_secs(1);
/// How often a founder in Kubernetes looks for a refusal from `cairnctl pod sync`, which shares only its volume, and how often
/// a member that has lost data looks for a volume that was mounted late.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The reason for a shutdown.
enum End {
    Signal(i32),
    Removed,
    /// A witness has shown that this member lacks data that it once had.
    Refused(Refused),
    Fatal(Fatal),
}

/// Runs a member until it stops, and returns the exit code that etcd would use. If a signal stopped the
/// member, the signal is raised again and this function does not return.
pub(crate) async fn run(config: Config) -> ExitCode {
    match start(config).await {
        Ok(End::Signal(signal)) => signals::reraise(signal),
        Ok(_) => ExitCode::SUCCESS,
        Err(text) => {
            tracing::error!(zap_level = "fatal", error = text, "failed to start etcd");
            ExitCode::FAILURE
        }
    }
}

async fn start(mut config: Config) -> Result<End, String> {
    // The cluster may have grown since the operator forced it.
    config.force_new_cluster &= !damage::has_restarted();
    let dir = config.dir();
    // A configuration file that was a pipe is empty the second time, and the defaults would start an empty cluster.
    if damage::has_restarted() && !dir.is_suspect() {
        return Err(format!(
            "the configuration changed during the restart for a repair: {} is not the damaged data directory",
            dir.root().display()
        ));
    }
    // A restart for a repair continues a start that has passed this check.
    if !config.runs_as_proxy(&dir) && !damage::has_restarted() {
        startup::check_backups(&config, &dir).await?;
    }
    startup::take_over(&config, &dir).await?;
    if config.runs_as_proxy(&dir) {
        return proxy::run_http(&config, None).await.map(End::Signal);
    }
    startup::defragment_above(config.bootstrap_defrag_bytes, &dir);
    let locked = dir.open()?;
    let dir = dir.pinned(&locked);
    // Bind the ports first, so that a second server with the same flags fails before it changes any data.
    let ports = Ports::bind(&config)?;
    let dns = Dns::bind(&config.dns).map_err(|error| error.message)?;
    let security = Security::open(&config, &dir)?;
    // The operator may have changed the flags since the member began to wait.
    if unused::awaits_data(&dir) {
        unused::remove(&dir)?;
    }
    let is_new = startup::is_new(&dir)?;
    settings_log::write(&config, !is_new);
    let config = match is_new {
        false => config,
        true => match discovery::find(config.clone()).await? {
            Found::Members(config) => *config,
            Found::Full(members) => {
                drop((ports, dns, locked));
                return fall_back_to_proxy(&config, &dir, members).await;
            }
        },
    };
    let mut listeners =
        Listeners::new(ports, &config, security.clone(), Guards::new(Role::Member, dns.is_some()))?;
    let initial_state = startup::open_member(&config, &dir, &security.dialer).await?;
    tracing::info!(
        "local-member-id" = hex(initial_state.metadata.member_id),
        "cluster-id" = hex(initial_state.metadata.cluster_id),
        "name" = config.name,
        "starting member"
    );
    let ids = initial_state.metadata;
    let is_first_start = !initial_state.restarted;
    let has_lost_data =
        initial_state.has_lost_data || initial_state.recovered.is_half_healed(initial_state.identity);
    let lacks_state = has_lost_data || matches!(initial_state.damage, Some(Damage::Lost { .. }));
    let watched = (initial_state.damage != Some(Damage::ReadOnly)).then(|| initial_state.backend.clone());
    let restart_if_damaged = |error: String| match watched.as_ref().and_then(|backend| backend.damage()) {
        Some(_) => damage::restart(&dir, &Fatal::corrupt(error)),
        None => error,
    };
    let mut member =
        Member::start(&config, &dir, initial_state, &security).await.map_err(restart_if_damaged)?;
    member.client_services.top.gatherer.census.track_connections(&listeners.guards.clients);
    listeners.serve_peers(&member.peers, &member.client_services)?;
    listeners.serve_metrics(&member.client_services)?;
    listeners.serve_clients(&member.client_services)?;
    tracing::info!("local-member-id" = hex(member.member_id), "now serving peer/client/metrics");
    let mut gate = Gate::start(&member, &mut listeners, dns, lacks_state)?;
    let end = wait(&mut member, &mut listeners, &mut gate, &dir, has_lost_data).await?;
    signals::limit_stop();
    let awaits_data = unused::awaits_data(&dir);
    let has_stored_nothing = awaits_data || is_first_start && gate.is_closed();
    match &end {
        End::Signal(signal) => {
            tracing::info!(signal = signals::name(*signal), "received signal; shutting down");
            tracing::info!("closing etcd server");
            member.resign(Duration::from_millis(config.election_ms)).await;
        }
        End::Removed
            if awaits_data || has_stored_nothing && config.initial_cluster_state == ClusterState::New =>
        {
            refuse(&dir, ids, &Refusal::Removed.because(startup::removed_detail(ids.member_id)), true)
        }
        End::Removed => tokio::time::sleep(REMOVED_LINGER).await,
        End::Refused(refused) => refuse(&dir, ids, refused, has_stored_nothing),
        End::Fatal(fatal) => abort(&restart_if_damaged(fatal.message.clone())),
    }
    // Peers are stopped after clients, because requests in flight need them to complete.
    drop(gate);
    member.end_streams();
    listeners.stop_clients().await;
    member.peers.stop();
    listeners.stop_peers().await;
    member.stop().await;
    // Without the empty files, the operator can copy the lost files back. The member may have returned while it stopped.
    if awaits_data && unused::awaits_data(&dir) {
        startup::discard(&dir);
    }
    drop(locked);
    tracing::info!("closed etcd server");
    Ok(end)
}

/// Exits after a refusal, which the next start repeats if it is proven.
fn refuse(dir: &DataDir, ids: Metadata, refused: &Refused, has_stored_nothing: bool) -> ! {
    // The record comes first, or a crash could leave an empty directory that nothing refuses.
    startup::store_refusal(dir, ids, refused);
    if has_stored_nothing {
        startup::discard(dir);
    }
    abort(&refused.to_string())
}

/// Exits without a graceful shutdown, so that open connections do not look healthy.
fn abort(error: &str) -> ! {
    tracing::error!(zap_level = "fatal", error, "the member cannot continue");
    std::process::exit(1)
}

/// Runs the HTTP proxy instead of a member, after discovery found the cluster full.
async fn fall_back_to_proxy(config: &Config, dir: &DataDir, members: String) -> Result<End, String> {
    if !config.discovery.falls_back_to_proxy {
        return Err(format!(
            "discovery: cluster is full; it has {members}. Add this member with etcdctl member add, or start it with \
             --discovery-fallback=proxy"
        ));
    }
    tracing::info!("discovery cluster full, falling back to proxy");
    dir.remove_empty_member();
    proxy::run_http(config, Some(members)).await.map(End::Signal)
}

/// Logs the node's events and drives the `gate`, until there is a reason to stop.
async fn wait(
    member: &mut Member,
    listeners: &mut Listeners,
    gate: &mut Gate,
    dir: &DataDir,
    mut has_lost_data: bool,
) -> Result<End, String> {
    let mut signals = Signals::new()?;
    let (member_id, cluster_id) = (member.member_id, member.cluster_id);
    let mut is_founder = records::is_founder(dir);
    let is_in_pod = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    let mut refusal_checks = tokio::time::interval(CHECK_INTERVAL);
    let mut mount_checks = tokio::time::interval(CHECK_INTERVAL);
    loop {
        let event = tokio::select! {
            notice = member.notices.recv() => match notice {
                None => return Ok(End::Fatal(Fatal::other("the node's thread exited".to_owned()))),
                Some(Notice::Fatal(fatal)) => return Ok(End::Fatal(fatal)),
                Some(Notice::Missed(events)) => {
                    tracing::warn!(events, "events were not logged because the queue was full");
                    continue;
                }
                Some(Notice::Node(event)) => event,
            },
            signal = signals.next() => return Ok(End::Signal(signal)),
            trigger = gate.timer() => {
                gate.handle(trigger, member, listeners)?;
                continue;
            }
            _ = refusal_checks.tick(), if is_founder && is_in_pod => match records::refusal(dir) {
                Ok(Some((record, detail))) if record.refusal == Refusal::OtherCluster => {
                    return Ok(End::Refused(record.refusal.because(detail)));
                }
                _ => continue,
            },
            _ = mount_checks.tick(), if has_lost_data => match dir.check_in_place() {
                Ok(()) => continue,
                Err(fatal) => return Ok(End::Fatal(fatal)),
            },
        };
        member.client_services.metrics.event(&event);
        events::log(&event, member_id, cluster_id);
        // Once the cluster has had another member, that member's state may repair this one.
        if is_founder && (matches!(event, NodeEvent::MemberAdded { .. }) || member.has_had_peers()) {
            is_founder = false;
            if let Err(error) = records::set_founder(dir, false) {
                tracing::warn!(error = error.message, "cannot record that the cluster has grown");
            }
        }
        match event {
            NodeEvent::DatabaseRepaired { .. } => {
                if let Err(error) = dir.set_suspect(false) {
                    tracing::warn!(%error, "cannot record the repair; the next start verifies the database again");
                }
            }
            NodeEvent::Published { .. } => gate.handle(Trigger::Published, member, listeners)?,
            NodeEvent::OtherHistory { .. } => gate.handle(Trigger::OtherHistory, member, listeners)?,
            NodeEvent::Identified(identity) => {
                if let Err(error) = records::store_identity(dir, identity) {
                    tracing::warn!(
                        error = error.message,
                        "cannot record the identity; the next start tries again"
                    );
                }
            }
            NodeEvent::Refused(refused) => return Ok(End::Refused(refused)),
            NodeEvent::Withdrawn(refused) => {
                has_lost_data = true;
                startup::store_refusal(dir, Metadata { cluster_id, member_id }, &refused);
                gate.handle(Trigger::Withdrawn, member, listeners)?;
            }
            NodeEvent::UnlistedMember => startup::record_unlisted_member(dir),
            NodeEvent::Returned => {
                if let Err(error) = records::clear_refusal(dir) {
                    tracing::warn!(
                        error = error.message,
                        "cannot record the return; the next start may repeat it"
                    );
                }
            }
            NodeEvent::RemovedSelf => return Ok(End::Removed),
            _ => {}
        }
    }
}
