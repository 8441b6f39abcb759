//! The lifecycle of a member process: binds the ports, opens the data directory, starts the member, waits for
//! a signal, and shuts down in order.

use std::process::ExitCode;
use std::time::Duration;

use cairn_core::error::Fatal;
use cairn_core::node::NodeEvent;
use cairn_net::follow;

use crate::boot;
use crate::bootstrap::{self, Found};
use crate::config::{Config, ProxyMode};
use crate::data_dir::DataDir;
use crate::dns::Dns;
use crate::driver::{Notice, hex};
use crate::events;
use crate::member::Member;
use crate::ports::{Ports, Served};
use crate::proxy;
use crate::ready;
use crate::security::Security;

/// How long a removed member keeps running, so that its peers learn the commit index from it.
const REMOVED_LINGER: Duration = Duration::from_secs(1);

/// The reason for a shutdown.
enum End {
    Signal(i32),
    Removed,
    Fatal(Fatal),
}

/// Runs a member until it stops, and returns the exit code that etcd would use. If a signal stopped the
/// member, the signal is raised again and this function does not return.
pub async fn run(config: Config) -> ExitCode {
    match start(config).await {
        Ok(End::Signal(signal)) => die_of(signal),
        Ok(_) => ExitCode::SUCCESS,
        Err(text) => {
            tracing::error!(zap_level = "fatal", error = text, "failed to start etcd");
            ExitCode::FAILURE
        }
    }
}

async fn start(config: Config) -> Result<End, String> {
    let dir = DataDir::new(&config.data_dir, config.wal_dir.as_deref());
    boot::take_over(&config, &dir).await?;
    if dir.is_of_proxy() || (config.proxy.mode != ProxyMode::Off && !dir.is_of_member()) {
        return proxy::run_http(&config, None).await.map(End::Signal);
    }
    let locked = dir.open()?;
    // Bind the ports first, so that a second server with the same flags fails before it changes any data.
    let ports = Ports::bind(&config)?;
    let dns = Dns::bind(&config.dns)?;
    let security = Security::open(&config, &dir)?;
    let config = match boot::is_new(&dir)? {
        false => config,
        true => match bootstrap::find(config.clone()).await? {
            Found::Members(config) => *config,
            Found::Full(members) => {
                drop((ports, dns, locked));
                return go_on_as_proxy(&config, &dir, members).await;
            }
        },
    };
    let mut served = Served::new(ports, &config, security.clone());
    let booted = boot::boot(&config, &dir, &security.dialer).await?;
    tracing::info!(
        "local-member-id" = hex(booted.metadata.member_id),
        "cluster-id" = hex(booted.metadata.cluster_id),
        "name" = config.name,
        "starting member"
    );
    let mut member = Member::start(&config, &dir, booted, &security).await?;
    served.serve_peers(&member.peers, &member.offer.handle)?;
    let handle = member.offer.handle.clone();
    let dns =
        dns.map(|dns| dns.serve(|prefix, out| follow::member(handle, prefix.into(), out))).transpose()?;
    let end = wait(&mut member, &mut served).await?;
    match &end {
        End::Signal(signal) => {
            tracing::info!(signal = signal_name(*signal), "received signal; shutting down");
            tracing::info!("closing etcd server");
            member.resign(Duration::from_millis(config.election_ms)).await;
        }
        End::Removed => tokio::time::sleep(REMOVED_LINGER).await,
        End::Fatal(fatal) => {
            tracing::error!(zap_level = "fatal", error = fatal.0, "the member cannot go on");
            // Exit without a graceful shutdown, so that open connections do not look healthy.
            std::process::exit(1);
        }
    }
    // Peers are stopped after clients, because requests in flight need them to complete.
    drop(dns);
    member.end_streams();
    served.stop_clients().await;
    member.peers.transport().stop();
    served.stop_peers().await;
    member.stop().await;
    drop(locked);
    tracing::info!("closed etcd server");
    Ok(end)
}

/// Runs the HTTP proxy instead of a member, after discovery found the cluster full.
async fn go_on_as_proxy(config: &Config, dir: &DataDir, members: String) -> Result<End, String> {
    if !config.discovery.falls_back_to_proxy {
        return Err(format!(
            "discovery: cluster is full; it has {members}. Add this member with etcdctl member add, or start it with \
             --discovery-fallback=proxy"
        ));
    }
    tracing::info!("discovery cluster full, falling back to proxy");
    dir.leave_to_proxy();
    proxy::run_http(config, Some(members)).await.map(End::Signal)
}

/// Logs the node's events until there is a reason to stop. Starts serving clients once the member has
/// published its attributes.
async fn wait(member: &mut Member, served: &mut Served) -> Result<End, String> {
    let mut signals = Signals::new().map_err(|error| format!("cannot listen for signals: {error}"))?;
    let (member_id, cluster_id) = (member.member_id, member.cluster_id);
    loop {
        let event = tokio::select! {
            notice = member.notices.recv() => match notice {
                None => return Ok(End::Fatal(Fatal("the node's thread ended".to_owned()))),
                Some(Notice::Fatal(fatal)) => return Ok(End::Fatal(fatal)),
                Some(Notice::Missed(events)) => {
                    tracing::warn!(events, "more happened than could be written down");
                    continue;
                }
                Some(Notice::Node(event)) => event,
            },
            signal = signals.next() => return Ok(End::Signal(signal)),
        };
        member.offer.metrics.event(&event);
        events::log(&event, member_id, cluster_id);
        match event {
            NodeEvent::Published { .. } if served.serve_clients(&member.offer)? => {
                tracing::info!("ready to serve client requests");
                ready::announce();
            }
            NodeEvent::RemovedSelf => return Ok(End::Removed),
            _ => {}
        }
    }
}

/// The signals that stop the process: SIGTERM and SIGINT.
pub(crate) struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl Signals {
    pub(crate) fn new() -> std::io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for the next signal and returns its number.
    pub(crate) async fn next(&mut self) -> i32 {
        tokio::select! {
            _ = self.terminate.recv() => 15,
            _ = self.interrupt.recv() => 2,
        }
    }
}

fn signal_name(signal: i32) -> &'static str {
    if signal == 15 { "terminated" } else { "interrupt" }
}

/// Terminates the process with the given signal. Service managers treat death by SIGTERM as a clean stop, but
/// exit status 143 as a failure.
fn die_of(signal: i32) -> ExitCode {
    let _ = signal_hook::low_level::emulate_default_handler(signal);
    ExitCode::from(128 + u8::try_from(signal).unwrap_or(0))
}
