//! The lifecycle of a member process: binds the ports, opens the data directory, starts the member, waits for
//! a signal, and shuts down in order.

use std::process::ExitCode;
use std::time::Duration;

use cairn_core::error::Fatal;
use cairn_core::node::{Damage, NodeEvent};
use cairn_datadir::data_dir::DataDir;
use cairn_net::follow;

use crate::config::{ClusterState, Config};
use crate::damage;
use crate::discovery::{self, Found};
use crate::dns::Dns;
use crate::driver::Notice;
use crate::events;
use crate::log::hex;
use crate::member::Member;
use crate::ports::{Listeners, Ports};
use crate::proxy;
use crate::sd_notify;
use crate::security::Security;
use crate::settings_log;
use crate::signals::{self, Signals};
use crate::startup;

/// How long a removed member keeps running, so that its peers learn the commit index from it.
const REMOVED_LINGER: Duration = Duration::from_secs(1);
/// How long a member without a state keeps its client ports closed. Clients do not notice a shorter repair, and
/// probes learn the reason for a longer one.
const REPAIR_QUIET_TIME: Duration = Duration::from_secs(1);
/// The interval of the warning of a member that is not ready yet, as in etcd.
const NOT_READY_INTERVAL: Duration = Duration::from_secs(7);

/// The reason for a shutdown.
enum End {
    Signal(i32),
    Removed,
    /// A peer has shown that this member lost an earlier data directory.
    AlreadyBootstrapped(Fatal),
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
    startup::take_over(&config, &dir).await?;
    if config.runs_as_proxy(&dir) {
        return proxy::run_http(&config, None).await.map(End::Signal);
    }
    startup::defragment_above(config.bootstrap_defrag_bytes, &dir);
    let locked = dir.open()?;
    // Bind the ports first, so that a second server with the same flags fails before it changes any data.
    let ports = Ports::bind(&config)?;
    let dns = Dns::bind(&config.dns).map_err(|error| error.message)?;
    let security = Security::open(&config, &dir)?;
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
    let mut listeners = Listeners::new(ports, &config, security.clone())?;
    let initial_state = startup::open_member(&config, &dir, &security.dialer).await?;
    tracing::info!(
        "local-member-id" = hex(initial_state.metadata.member_id),
        "cluster-id" = hex(initial_state.metadata.cluster_id),
        "name" = config.name,
        "starting member"
    );
    let is_first_start = !initial_state.restarted;
    let lacks_state = matches!(initial_state.damage, Some(Damage::Lost { .. }));
    let watched = (initial_state.damage != Some(Damage::ReadOnly)).then(|| initial_state.backend.clone());
    let restart_if_damaged = |error: String| match watched.as_ref().and_then(|backend| backend.damage()) {
        Some(_) => damage::restart(&dir, &Fatal::corrupt(error)),
        None => error,
    };
    let mut member =
        Member::start(&config, &dir, initial_state, &security).await.map_err(restart_if_damaged)?;
    listeners.serve_peers(&member.peers, &member.client_services.handle)?;
    listeners.serve_metrics(&member.client_services)?;
    tracing::info!("local-member-id" = hex(member.member_id), "now serving peer/client/metrics");
    let handle = member.client_services.handle.clone();
    let in_transition = member.client_services.started_in_transition;
    // A voter serves only after it has caught up, like any member.
    if handle.status().borrow().is_shadow {
        listeners.serve_clients(&member.client_services)?;
        tracing::info!(
            "the cluster may have members of etcd; this member is a shadow and serves only its status"
        );
        sd_notify::ready();
    }
    let (mut bound_dns, mut dns) = (dns, None);
    let mut serve_dns = || -> Result<(), String> {
        if let Some(bound) = bound_dns.take() {
            dns = Some(bound.serve(|prefix, out| follow::member(handle.clone(), prefix.into(), out))?);
        }
        Ok(())
    };
    if !in_transition {
        serve_dns()?;
    }
    let end = wait(&mut member, &mut listeners, &dir, lacks_state, &mut serve_dns).await?;
    let has_stored_nothing = is_first_start && !listeners.serves_clients();
    match &end {
        End::Signal(signal) => {
            tracing::info!(signal = signals::name(*signal), "received signal; shutting down");
            tracing::info!("closing etcd server");
            member.resign(Duration::from_millis(config.election_ms)).await;
        }
        End::Removed if has_stored_nothing && config.initial_cluster_state == ClusterState::New => {
            startup::discard(&dir);
            abort(&startup::removed_message(member.member_id));
        }
        End::Removed => tokio::time::sleep(REMOVED_LINGER).await,
        End::AlreadyBootstrapped(fatal) => {
            if has_stored_nothing {
                startup::discard(&dir);
            } else {
                startup::record_refusal(&dir);
            }
            abort(&fatal.message);
        }
        End::Fatal(fatal) => abort(&restart_if_damaged(fatal.message.clone())),
    }
    // Peers are stopped after clients, because requests in flight need them to complete.
    drop(dns);
    member.end_streams();
    listeners.stop_clients().await;
    member.peers.stop();
    listeners.stop_peers().await;
    member.stop().await;
    drop(locked);
    tracing::info!("closed etcd server");
    Ok(end)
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

/// Logs the node's events until there is a reason to stop. Starts serving clients once the member has
/// published its attributes, or earlier to report a slow repair.
async fn wait(
    member: &mut Member,
    listeners: &mut Listeners,
    dir: &DataDir,
    mut lacks_state: bool,
    serve_dns: &mut impl FnMut() -> Result<(), String>,
) -> Result<End, String> {
    let quiet_until = tokio::time::Instant::now() + REPAIR_QUIET_TIME;
    let mut signals = Signals::new()?;
    let (member_id, cluster_id) = (member.member_id, member.cluster_id);
    let mut reminders =
        tokio::time::interval_at(tokio::time::Instant::now() + NOT_READY_INTERVAL, NOT_READY_INTERVAL);
    let mut fatal_end: fn(Fatal) -> End = End::Fatal;
    loop {
        let event = tokio::select! {
            notice = member.notices.recv() => match notice {
                None => return Ok(End::Fatal(Fatal::other("the node's thread exited".to_owned()))),
                Some(Notice::Fatal(fatal)) => return Ok(fatal_end(fatal)),
                Some(Notice::Missed(events)) => {
                    tracing::warn!(events, "events were not logged because the queue was full");
                    continue;
                }
                Some(Notice::Node(event)) => event,
            },
            signal = signals.next() => return Ok(End::Signal(signal)),
            _ = reminders.tick(), if !listeners.serves_clients() => {
                tracing::warn!(
                    "local-member-id" = hex(member_id),
                    "failed to publish local member to cluster through raft; it serves no clients until it has caught up \
                     with a leader"
                );
                continue;
            }
            () = tokio::time::sleep_until(quiet_until), if lacks_state => {
                lacks_state = false;
                listeners.serve_clients(&member.client_services)?;
                // A service manager would otherwise kill a long repair, which would then start over.
                sd_notify::ready();
                continue;
            }
        };
        member.client_services.metrics.event(&event);
        events::log(&event, member_id, cluster_id);
        match event {
            NodeEvent::DatabaseRepaired { .. } => {
                if let Err(error) = dir.set_suspect(false) {
                    tracing::warn!(%error, "cannot record the repair; the next start verifies the database again");
                }
            }
            NodeEvent::Published { .. } => {
                listeners.serve_clients(&member.client_services)?;
                serve_dns()?;
                tracing::info!("ready to serve client requests");
                sd_notify::ready();
            }
            NodeEvent::AlreadyBootstrapped => fatal_end = End::AlreadyBootstrapped,
            NodeEvent::RemovedSelf => return Ok(End::Removed),
            _ => {}
        }
    }
}
