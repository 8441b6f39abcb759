//! Assembles a running member: the node and its inbox, the worker threads, the peer transport, background
//! tasks, and the handle that services use to reach the node. This module starts and stops them; `driver` has
//! the event loop.

use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use cairn_core::error::{Error, Fatal};
use cairn_core::mvcc::Store;
use cairn_core::node::{self, Damage, Node, Status};
use cairn_core::time::Time;
use cairn_core::types::MemberId;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::reserve::Reserve;
use cairn_datadir::takeover::undo;
use cairn_net::admission::Admission;
use cairn_net::audit::Audit;
use cairn_net::auth::{AuthOptions, Authenticator, Jwt};
use cairn_net::budget::Budget;
use cairn_net::fair::RateLimits;
use cairn_net::handle::{Handle, MemberStatus, Phase};
use cairn_net::http::client_port::Scraper;
use cairn_net::peer::{PeerConfig, Transport};
use cairn_net::services::{Reports, ServerInfo};
use cairn_net::trace::Tracer;
use futures::future::OptionFuture;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use crate::audit::AuditLog;
use crate::backup::Backups;
use crate::call_log::SlowCalls;
use crate::config::Config;
use crate::corruption::Checks;
use crate::damage::Scrubber;
use crate::driver::peer_calls;
use crate::driver::{
    self, Driver, Event, Inbox, Notice, Peers, ReadPool, Receiver, Roster, SlownessMonitor, Stopped, Storage,
    Transfers, WalQueue, Workers,
};
use crate::metrics::Metrics;
use crate::ports::{self, ClientServices};
use crate::promote;
use crate::security::Security;
use crate::shadow::{Shadow, Verifier};
use crate::startup::InitialState;
use crate::ui;
use crate::version::{API_VERSION, CLUSTER_VERSION};
use crate::views::StoreViews;

/// How often the JWT key files are checked for changes.
const JWT_KEY_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The timeout for exporting the remaining traces at shutdown.
const TRACE_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a scrape waits for a busy node before it reports the last published status.
const SCRAPE_STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a stopping member waits for its last flush.
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(20);

/// A running member with its threads and tasks.
pub(crate) struct Member {
    pub(crate) member_id: MemberId,
    pub(crate) cluster_id: u64,
    pub(crate) peers: Arc<Peers>,
    pub(crate) client_services: ClientServices,
    /// Notifications from the event loop.
    pub(crate) notices: mpsc::Receiver<Notice>,
    inbox: Inbox,
    status: watch::Sender<MemberStatus>,
    serving: watch::Sender<bool>,
    threads: Vec<thread::JoinHandle<()>>,
    /// The scrub thread stops when this sender is dropped.
    scrubbing: Option<crossbeam_channel::Sender<()>>,
    tasks: Vec<JoinHandle<()>>,
    /// The trace exporter's task, which stops when the sender is dropped.
    exporter: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Member {
    /// Starts the member from its opened files. No port is served yet.
    pub(crate) async fn start(
        config: &Config,
        dir: &DataDir,
        initial_state: InitialState,
        security: &Security,
    ) -> Result<Self, String> {
        let (member_id, cluster_id) = (initial_state.metadata.member_id, initial_state.metadata.cluster_id);
        let metrics = Arc::new(Metrics::new(API_VERSION, config.metrics_extensive, &config.features));
        metrics.track_certificates(security.clone());
        let inbox = Inbox::new();
        let incoming = Arc::new(Mutex::new(Transfers::default()));
        let roster = Arc::new(RwLock::new(Roster::default()));
        let receiver = Arc::new(Receiver {
            events: inbox.clone(),
            dir: dir.clone(),
            incoming: incoming.clone(),
            ids: initial_state.metadata,
            roster: roster.clone(),
            metrics: metrics.clone(),
            report: ui::report,
        });
        let runtime = tokio::runtime::Handle::current();
        let peer_config = PeerConfig {
            dialer: security.dialer.clone(),
            created_at: undo::created_at(dir)?,
            undone_at: undo::undone_at(dir, cluster_id),
            ..PeerConfig::new(cluster_id, member_id)
        };
        let (created_at, undone_at) = (peer_config.created_at, peer_config.undone_at);
        let transport = Transport::new(peer_config, receiver.clone(), runtime.clone());
        let urls: Vec<String> = config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
        transport.set_own_urls(urls.clone());
        let shadow = initial_state.shadow.as_deref().map(|marker| {
            let shadow = Arc::new(Shadow::new(receiver, transport.clone(), cluster_id, marker));
            let (ids, dialer) = (initial_state.metadata, security.dialer.clone());
            let options = cairn_rafthttp::Options { ids, urls, dialer, bcrypt_cost: config.bcrypt_cost };
            (shadow.clone(), cairn_rafthttp::Transport::new(options, shadow, runtime))
        });
        let etcd = shadow.as_ref().map(|(_, transport)| transport.clone());
        let peers = Arc::new(Peers::new(transport, inbox.clone(), metrics.clone()).with_etcd(etcd));
        for member in &initial_state.peers {
            peers.set_peer(member.id, member.peer_urls.clone());
        }

        let started = Instant::now();
        let node_config = node::Config { created_at, undone_at, ..node_config(config, &initial_state) };
        let reserve = Reserve::new(dir);
        let node_config = fit_flushes(node_config, &reserve);
        let node = Node::start(node_config, initial_state.recovered, initial_state.backend.clone(), Time(0))
            .map_err(|Fatal { message: what, .. }| match initial_state.backend.damaged_head() {
                Some(damage) => format!("{}: {damage}; {what}", dir.backend().display()),
                None => what,
            })?;
        let (status_sender, status) = watch::channel(node.status());
        let checks =
            Checks { peers: peers.clone(), status: status.clone(), timeout: config.request_timeout() };
        if initial_state.restarted
            && initial_state.damage.is_none()
            && shadow.is_none()
            && config.features.enabled("InitialCorruptCheck")
        {
            for member in &status.borrow().members {
                peers.set_peer(member.id, member.peer_urls.clone());
            }
            let store = Store::open(initial_state.backend.clone());
            checks.initial(&store?.view()).await?;
        }

        let spawned = |error: std::io::Error| format!("cannot start a thread: {error}");
        let (lane, log, wal_thread) =
            driver::spawn_wal(initial_state.wal, inbox.clone(), initial_state.wal_times, metrics.clone())
                .map_err(spawned)?;
        let (storage, storage_jobs) = crossbeam_channel::unbounded();
        let (notice_sender, notices) = mpsc::channel(driver::NOTICES_MAX);
        if initial_state.damage.is_some() {
            metrics.damage().found();
        }
        let (backend, interval) = (initial_state.backend.clone(), config.scrub_interval);
        let scrubber = (initial_state.damage != Some(Damage::ReadOnly))
            .then(|| Scrubber { backend, interval, metrics: metrics.clone() }.spawn(inbox.clone()));
        let (scrubbing, scrub_thread) = scrubber.transpose().map_err(spawned)?.unzip();
        let disk = Storage {
            backend: initial_state.backend,
            file: initial_state.backend_file,
            fsync: !config.unsafe_no_fsync,
            dir: dir.clone(),
            reserve,
            incoming,
            compaction_rows_max: usize::try_from(config.compaction_batch_limit).unwrap_or(1000).max(1),
            compaction_pause: config.compaction_sleep_interval,
            metrics: metrics.clone(),
        };
        let auth = Arc::new(authenticator(config)?);
        let budget = Budget::new(config.response_bytes_max);
        let workers = Workers {
            auth: auth.clone(),
            log,
            storage,
            reads: ReadPool::start_threads(2, budget.clone(), &inbox, &metrics).map_err(spawned)?,
            peers: peers.clone(),
            slowness: SlownessMonitor::new(metrics.clone(), config),
            notices: notice_sender,
            status: status_sender,
        };
        let mut threads = vec![
            wal_thread,
            driver::spawn_storage(disk, storage_jobs, inbox.clone()).map_err(spawned)?,
            inbox.start("node", Driver::new(node, started, workers, metrics.clone())).map_err(spawned)?,
        ];
        threads.extend(scrub_thread);

        let (member_status, handle) = handle(&inbox, &lane);
        let limits = RateLimits::new(config.client_rates, metrics.held_back().clone());
        let mut audit: Option<Arc<dyn Audit>> = None;
        if let Some(path) = &config.audit_log {
            let log = AuditLog::open(path, metrics.clone())
                .map_err(|error| format!("cannot open the audit log {}: {error}", path.display()))?;
            audit = Some(Arc::new(log));
        }
        publish(&status.borrow(), &member_status, &roster, &peers);
        let (serving, serving_status) = watch::channel(true);
        let (tracer, exporter) = config.tracing.as_ref().map(Tracer::new).transpose()?.unzip();
        if let Some(tracer) = &tracer {
            tracing::info!("distributed tracing setup enabled");
            metrics.track_tracer(tracer.clone());
        }
        let reports = Reports {
            slow_after: config.warning_request_duration,
            log: Arc::new(SlowCalls::new(metrics.clone())),
            tracer,
        };
        let views = store_views(&inbox, &metrics);
        let info = server_info(config, views.clone(), serving_status, auth.clone(), budget, reports);
        let admission = Admission::new(handle.clone(), auth.clone(), limits, audit);
        let client_services = ClientServices {
            http: ports::pages(
                config,
                admission,
                scraper(&inbox, &status, &metrics),
                metrics.clone(),
                status.clone(),
            ),
            ui: ui::Ui::new(config, &peers, &status, &metrics, views),
            started_in_transition: shadow.is_some(),
            info,
            handle,
            metrics,
        };
        let keys = config.jwt.is_some().then(|| tokio::spawn(reload_keys(auth)));
        let (handle, metrics) = (client_services.handle.clone(), client_services.metrics.clone());
        let verified = shadow.map(|(shadow, transport)| {
            shadow.run(Verifier {
                config: config.clone(),
                dir: dir.clone(),
                dialer: security.dialer.clone(),
                transport,
                handle: handle.clone(),
                status: status.clone(),
                metrics: metrics.clone(),
                snapshot_bytes: 0.into(),
            })
        });
        let checked = checks.run(config.clone(), handle);
        // Cairn's own corruption checks raise alarms, so they wait for the end of a transition.
        let checked = async {
            if OptionFuture::from(verified).await != Some(false) {
                checked.await;
            }
        };
        let mut tasks = vec![
            tokio::spawn(checked),
            tokio::spawn(peer_calls::probe(peers.clone(), status.clone(), metrics)),
        ];
        tasks.push(tokio::spawn(follow_status(
            status,
            member_status.clone(),
            roster,
            peers.clone(),
            client_services.metrics.clone(),
        )));
        tasks.extend(keys);
        let exporter = exporter.map(|exporter| {
            let (stop, stopped) = oneshot::channel();
            let stopped = Box::pin(async {
                // Dropping the sender is the stop signal.
                let _: Result<(), _> = stopped.await;
            });
            (stop, tokio::spawn(exporter.run(stopped)))
        });
        if config.auto_promote {
            tasks.push(tokio::spawn(promote::run(client_services.handle.clone())));
        }
        if let Some(options) = config.backup.clone() {
            let metrics = client_services.metrics.clone();
            tasks.push(tokio::spawn(Backups::open(options, &client_services.handle, metrics)?.run()));
        }
        Ok(Self {
            member_id,
            cluster_id,
            peers,
            client_services,
            notices,
            inbox,
            status: member_status,
            serving,
            threads,
            scrubbing,
            tasks,
            exporter,
        })
    }

    /// Transfers leadership if this member is the leader and another member can take over. Waits at most
    /// `limit`.
    pub(crate) async fn resign(&self, limit: Duration) {
        self.status.send_modify(|status| status.phase = Phase::Stopping);
        let (done, resigned) = oneshot::channel();
        if self.inbox.send(Event::Resign(done)).is_ok() {
            let _ = tokio::time::timeout(limit, resigned).await;
        }
    }

    /// Ends all client streams. Unary requests can still complete.
    pub(crate) fn end_streams(&self) {
        self.status.send_modify(|status| status.phase = Phase::Stopping);
        self.serving.send_replace(false);
    }

    /// Flushes the database, then stops the node, its threads and its tasks, in that order.
    pub(crate) async fn stop(self) {
        let (done, flushed) = oneshot::channel();
        let _ = self.inbox.send(Event::FinalFlush(done));
        if !matches!(tokio::time::timeout(FINAL_FLUSH_TIMEOUT, flushed).await, Ok(Ok(()))) {
            tracing::warn!("stopping without a final flush; the last writes are only in the log");
        }
        let _ = self.inbox.send(Event::Stop);
        drop(self.scrubbing);
        if let Some((stop, mut exporter)) = self.exporter {
            drop(stop);
            if tokio::time::timeout(TRACE_FLUSH_TIMEOUT, &mut exporter).await.is_err() {
                exporter.abort();
            }
        }
        for task in self.tasks {
            task.abort();
            let _ = task.await;
        }
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

/// Creates the handle through which services send calls to the node, and the channel that publishes its
/// status to them.
fn handle(inbox: &Inbox, log: &WalQueue) -> (watch::Sender<MemberStatus>, Handle) {
    let (sender, receiver) =
        watch::channel(MemberStatus { phase: Phase::Starting, ..MemberStatus::default() });
    let (calls, call_log) = (inbox.clone(), log.clone());
    let submit = move |call| {
        let mut sent = Ok(());
        call_log.with_inline_write(|| sent = calls.send(Event::Call(call)));
        sent.map_err(|Stopped| Error::Stopped)
    };
    let (batches, batch_log) = (inbox.clone(), log.clone());
    let batch = move |work: &mut dyn FnMut()| batch_log.with_inline_write(|| batches.batch(work));
    (sender, Handle::new(Arc::new(submit), receiver).with_batching(Arc::new(batch)))
}

fn store_views(inbox: &Inbox, metrics: &Arc<Metrics>) -> StoreViews {
    let inbox = inbox.clone();
    let on_fatal = Arc::new(move |fatal| {
        let _ = inbox.send(Event::ReadFailed { id: None, fatal });
    });
    StoreViews::new(on_fatal, metrics.clone())
}

fn server_info(
    config: &Config,
    views: StoreViews,
    serving: watch::Receiver<bool>,
    auth: Arc<Authenticator>,
    budget: Budget,
    reports: Reports,
) -> ServerInfo {
    ServerInfo {
        api_version: API_VERSION.to_owned(),
        storage_version: CLUSTER_VERSION.to_owned(),
        max_request_bytes: usize::try_from(config.max_request_bytes).unwrap_or(usize::MAX),
        election_timeout: Duration::from_millis(config.election_ms),
        budget,
        views: Arc::new(views),
        serving,
        auth,
        reports,
    }
}

fn authenticator(config: &Config) -> Result<Authenticator, String> {
    Ok(Authenticator::new(AuthOptions {
        jwt: config.jwt.clone().map(Jwt::open).transpose()?,
        token_ttl: config.auth_token_ttl,
        bcrypt_cost: config.bcrypt_cost,
        certificate_names: config.certificate_names,
    }))
}

/// Periodically reloads the JWT keys if their files have changed.
async fn reload_keys(auth: Arc<Authenticator>) {
    loop {
        tokio::time::sleep(JWT_KEY_CHECK_INTERVAL).await;
        let auth = auth.clone();
        // This fails only when the runtime is shutting down.
        let _ = tokio::task::spawn_blocking(move || auth.reload()).await;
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
        has_diverged: initial_state.shadow.as_ref().is_some_and(|report| !report.is_empty()),
        founder_wait: initial_state.founder_wait,
        etcd_encoder: cairn_rafthttp::encode_command,
        ..node::Config::new(ids.member_id, ids.cluster_id, initial_state.boot, initial_state.boot)
    }
}

/// Returns the number of changes after which a member flushes. It varies by member, because all members apply
/// the same changes, and a quorum is slow if they all flush at once.
fn flush_entries_max(member: MemberId) -> usize {
    50_000 - 5_000 * (member % 4) as usize
}

/// Makes the flushes smaller on a small volume, so that the log fits on it and the unflushed changes fit in the reserve.
fn fit_flushes(config: node::Config, reserve: &Reserve) -> node::Config {
    let bytes = reserve.flush_bytes_max().min(config.flush_bytes_max as u64);
    let flush_appends_max = config.flush_appends_max * bytes / config.flush_bytes_max as u64;
    node::Config { flush_bytes_max: bytes as usize, flush_appends_max, ..config }
}

/// Forwards each status of the node until the node stops.
async fn follow_status(
    mut status: watch::Receiver<Status>,
    member: watch::Sender<MemberStatus>,
    roster: Arc<RwLock<Roster>>,
    peers: Arc<Peers>,
    metrics: Arc<Metrics>,
) {
    while status.changed().await.is_ok() {
        let status = {
            // The borrow keeps this status current, so it cannot replace a newer one that a scrape has stored.
            let current = status.borrow_and_update();
            metrics.observe(&current);
            current.clone()
        };
        publish(&status, &member, &roster, &peers);
    }
}

/// Returns the function that renders `/metrics`. It first asks the node for its status, so that the counters
/// include every acknowledged request.
fn scraper(inbox: &Inbox, status: &watch::Receiver<Status>, metrics: &Arc<Metrics>) -> Scraper {
    let shared = (inbox.clone(), status.clone(), metrics.clone());
    Arc::new(move || {
        let (inbox, mut status, metrics) = shared.clone();
        Box::pin(async move {
            status.mark_unchanged();
            if inbox.send(Event::PublishStatus).is_ok() {
                let _ = tokio::time::timeout(SCRAPE_STATUS_TIMEOUT, status.changed()).await;
            }
            metrics.observe(&status.borrow());
            metrics.encode()
        })
    })
}

/// Publishes a status to the services, and gives the transport the membership and this member's peer
/// URLs.
fn publish(status: &Status, member: &watch::Sender<MemberStatus>, roster: &RwLock<Roster>, peers: &Peers) {
    if let Some(own) = status.members.iter().find(|member| member.id == status.member_id) {
        peers.transport().set_own_urls(own.peer_urls.clone());
    }
    let mut next = MemberStatus {
        cluster_id: status.cluster_id,
        member_id: status.member_id,
        leader: status.leader,
        term: status.term,
        is_learner: status.role == node::Role::Learner || status.is_shadow,
        is_in_transition: status.is_in_transition,
        is_shadow: status.is_shadow,
        is_recovering: status.is_recovering,
        is_migrating: status.is_migrating,
        stall: status.stall,
        cluster_version: status.cluster_version.clone().unwrap_or_default(),
        alarms: status.alarms.clone(),
        members: status.members.clone(),
        removed_members: status.removed_members.clone(),
        leader_since: member.borrow().leader_since,
        phase: Phase::Running,
    };
    member.send_if_modified(|current| {
        if next.leader == 0 || current.phase == Phase::Stopping {
            next.phase = current.phase;
        }
        if current.leader != next.leader {
            next.leader_since = Some(SystemTime::now());
        }
        let changed = *current != next;
        *current = next;
        changed
    });
    *roster.write().unwrap_or_else(PoisonError::into_inner) = Roster::from(status);
}
