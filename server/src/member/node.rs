//! Configures the node, loads it from the member's files, and starts its event loop.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use cairn_core::error::Fatal;
use cairn_core::mvcc::Store;
use cairn_core::node::{self, Node, Status};
use cairn_core::time::Time;
use cairn_core::types::MemberId;
use cairn_datadir::miniature::{in_memory, on_disk};
use cairn_datadir::reserve::Reserve;
use cairn_net::admit::auth::Authenticator;
use crossbeam_channel::Sender;
use tokio::sync::{mpsc, watch};

use super::Context;
use super::peers::Network;
use super::status::Publisher;
use crate::config::Config;
use crate::corruption::Checks;
use crate::driver::{self, Driver, Notice, Peers, ReadPool, SlownessMonitor, StorageJob, WalSender, Workers};
use crate::startup::InitialState;
use crate::version::CLUSTER_VERSION;

/// A node that has not handled any input yet.
pub(super) struct LoadedNode {
    node: Node,
    /// The zero of the node's clock.
    started: Instant,
    status: watch::Sender<Status>,
}

impl LoadedNode {
    /// Creates the node, which takes the recovered log out of `initial_state`.
    pub(super) fn load(
        context: &Context<'_>,
        initial_state: &mut InitialState,
        network: &Network,
        reserve: &Reserve,
    ) -> Result<Self, String> {
        let (started, unix) = (Instant::now(), driver::unix_nanos());
        let Network { created_at, undone_at, .. } = *network;
        let config = node::Config { created_at, undone_at, ..node_config(context.config, initial_state) };
        let (recovered, backend) = (mem::take(&mut initial_state.recovered), &initial_state.backend);
        let mut node = Node::start(shrink(fit_flushes(config, reserve)), recovered, backend.clone(), Time(0))
            .map_err(|Fatal { message: what, .. }| match backend.damaged_head() {
                Some(damage) => format!("{}: {damage}; {what}", context.dir.backend().display()),
                None => what,
            })?;
        if context.config.archive.is_some() {
            node.start_feed(unix);
        }
        Ok(Self { status: watch::Sender::new(node.status()), node, started })
    }

    /// Returns a receiver of the node's status, for which every later status is a change.
    pub(super) fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Returns the task that watches the event loop.
    pub(super) fn watchdog(
        &self,
        config: &Config,
        peers: Arc<Peers>,
        publisher: Publisher,
    ) -> impl Future<Output = ()> + use<> {
        super::watchdog::run(self.status.clone(), peers, publisher, Duration::from_millis(config.election_ms))
    }

    /// Compares the stored keys with those of the peers, if the gate `InitialCorruptCheck` asks for that.
    pub(super) async fn check_against_peers(
        &self,
        context: &Context<'_>,
        initial_state: &InitialState,
        network: &Network,
    ) -> Result<(), String> {
        let is_comparable =
            initial_state.restarted && initial_state.damage.is_none() && network.transition.is_none();
        if !is_comparable || !context.config.gates.enabled("InitialCorruptCheck") {
            return Ok(());
        }
        for member in &self.status.borrow().members {
            network.peers.set_peer(member.id, member.peer_urls.clone());
        }
        let checks = Checks {
            peers: network.peers.clone(),
            status: self.status(),
            timeout: context.config.request_timeout(),
        };
        let store = Store::open(initial_state.backend.clone());
        checks.initial(&store?.view(), context.config.peer_dial_timeout()).await
    }

    /// Starts the read threads and the event loop. Returns the loop's notices and its thread.
    pub(super) fn run(
        self,
        context: &Context<'_>,
        log: WalSender,
        storage: Sender<StorageJob>,
        peers: Arc<Peers>,
        auth: Arc<Authenticator>,
        publisher: Publisher,
    ) -> io::Result<(mpsc::Receiver<Notice>, thread::JoinHandle<()>)> {
        let Context { config, metrics, inbox, budget, .. } = context;
        let (notice_sender, notices) = mpsc::channel(driver::NOTICES_MAX);
        let reads = ReadPool::start(config.request_timeout(), budget.clone(), inbox, metrics)?;
        super::warm_up::spawn(context.dir.backend(), reads.clone());
        let workers = Workers {
            auth,
            meter: context.meter.clone(),
            log,
            storage,
            reads,
            peers,
            slowness: SlownessMonitor::new(metrics.clone(), config),
            notices: notice_sender,
            status: self.status,
            publish: Box::new(move |status| publisher.publish(status)),
        };
        let thread = inbox.start("node", Driver::new(self.node, self.started, workers, metrics.clone()))?;
        Ok((notices, thread))
    }
}

fn node_config(config: &Config, initial_state: &InitialState) -> node::Config {
    let ids = initial_state.metadata;
    let size = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
    node::Config {
        name: config.name.clone(),
        client_urls: config.advertise_client_urls.iter().map(ToString::to_string).collect(),
        heartbeat: Duration::from_millis(config.heartbeat_ms),
        election_ticks: size(config.election_ms / config.heartbeat_ms.max(1)),
        initial_election_tick_advance: config.initial_election_tick_advance,
        pre_vote: config.pre_vote,
        allows_missing_founders: config.initial_cluster_allow_missing,
        compresses_new_cluster: true,
        snapshot_count: config.snapshot_count,
        catchup_entries: config.snapshot_catchup_entries,
        quota_bytes: config.quota_backend_bytes,
        txn_ops_max: size(config.max_txn_ops),
        request_bytes_max: size(config.max_request_bytes),
        strict_reconfig: config.strict_reconfig_check,
        learners_max: usize::try_from(config.max_learners).unwrap_or(0),
        auto_compaction: config.auto_compaction,
        auto_defrag: config.auto_defrag.then(node::AutoDefrag::default),
        watch_progress_interval: config.watch_progress_notify_interval,
        cluster_version: CLUSTER_VERSION.to_owned(),
        flush_entries_max: flush_entries_max(ids.member_id),
        damage: initial_state.damage.clone(),
        stop_reason: initial_state.marker.report().map(|report| report.reason.clone()),
        founder_wait: initial_state.founder_wait,
        has_lost_data: initial_state.has_lost_data,
        has_unlisted_member: initial_state.has_unlisted_member,
        cluster_of_flags: crate::startup::cluster_of_flags(config),
        identity: initial_state.identity,
        etcd_encoder: cairn_rafthttp::encode_command,
        ..node::Config::new(ids.member_id, ids.cluster_id, initial_state.boot, initial_state.boot)
    }
}

/// Returns the number of changes after which a member flushes. It varies by member, because all members apply
/// the same changes, and a quorum is slow if they all flush at once.
///
/// It does not grow with the index. With ten million keys, larger flushes save at most a tenth of a put's CPU time,
/// need 60 MiB more memory, and would not fit in the reserve.
fn flush_entries_max(member: MemberId) -> usize {
    50_000 - 5_000 * (member.0 % 4) as usize
}

/// Makes the flushes smaller on a small volume, so that the log fits on it and the unflushed changes fit in the reserve.
fn fit_flushes(config: node::Config, reserve: &Reserve) -> node::Config {
    let bytes = reserve.flush_bytes_max().min(config.flush_bytes_max as u64);
    let flush_appends_max = config.flush_appends_max * bytes / config.flush_bytes_max as u64;
    node::Config { flush_bytes_max: bytes as usize, flush_appends_max, ..config }
}

/// Applies the limits of a simulation, if the process runs in one.
fn shrink(config: node::Config) -> node::Config {
    node::Config {
        log_bytes_max: in_memory(config.log_bytes_max),
        log_shared_bytes_max: in_memory(config.log_shared_bytes_max),
        unflushed_bytes_max: in_memory(config.unflushed_bytes_max),
        flush_bytes_max: in_memory(config.flush_bytes_max),
        apply_rows_max: in_memory(config.apply_rows_max),
        inline_rows_max: in_memory(config.inline_rows_max),
        flush_entries_max: in_memory(config.flush_entries_max),
        flush_appends_max: on_disk(config.flush_appends_max),
        ..config
    }
}
