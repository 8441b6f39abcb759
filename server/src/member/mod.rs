//! Assembles a running member from its parts, and stops it again. `driver` has the event loop.
//!
//! The parts start in this order: `peers`, `storage`, `node`, `services` and `tasks`. The node is loaded and checked before
//! any storage thread starts. `status` passes the node's status on to the other parts, and `watchdog` reports a
//! node that is blocked.

mod node;
mod peers;
mod services;
mod status;
mod storage;
mod tasks;
mod warm_up;
mod watchdog;

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use cairn_core::types::MemberId;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::reserve::Reserve;
use cairn_net::respond::budget::Budget;
use cairn_net::respond::meter::Meter;
use tokio::sync::{mpsc, oneshot, watch};

use self::node::LoadedNode;
use self::peers::Network;
use self::services::Services;
use self::status::Publisher;
use self::storage::StorageThreads;
use self::tasks::Tasks;
use crate::archive::Archiver;
use crate::config::Config;
use crate::driver::{Event, Inbox, Notice, Peers};
use crate::metrics::Metrics;
use crate::ports::ClientServices;
use crate::security::Security;
use crate::startup::InitialState;
use crate::version::API_VERSION;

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
    publisher: Publisher,
    serving: watch::Sender<bool>,
    threads: Vec<thread::JoinHandle<()>>,
    /// The scrub thread stops when this sender is dropped.
    scrubbing: Option<crossbeam_channel::Sender<()>>,
    tasks: Tasks,
    archiver: Option<Archiver>,
}

/// What the parts of a member share.
struct Context<'a> {
    config: &'a Config,
    dir: &'a DataDir,
    security: &'a Security,
    metrics: Arc<Metrics>,
    inbox: Inbox,
    /// The memory for large responses.
    budget: Budget,
    meter: Arc<Meter>,
}

impl Member {
    /// Starts the member from its opened files. No port is served yet.
    pub(crate) async fn start(
        config: &Config,
        dir: &DataDir,
        mut initial_state: InitialState,
        security: &Security,
    ) -> Result<Self, String> {
        let ids = initial_state.metadata;
        let context = Context::new(config, dir, security);
        let network = Network::connect(&context, &initial_state)?;
        let reserve = Reserve::new(dir);
        let node = LoadedNode::load(&context, &mut initial_state, &network, &reserve)?;
        let status = node.status();
        // The status is published before the check dials the peers, because each connection announces it.
        let publisher = Publisher::new(&status.borrow(), &network, context.metrics.clone());
        node.check_against_peers(&context, &initial_state, &network).await?;
        let auth = services::authenticator(config)?;
        context.metrics.track_auth(auth.clone());

        let StorageThreads { log, jobs, mut threads, scrubbing } =
            StorageThreads::start(&context, initial_state, reserve, network.incoming.clone())
                .map_err(thread_error)?;
        let watchdog = node.watchdog(config, network.peers.clone(), publisher.clone());
        let (notices, node_thread) = node
            .run(&context, log, jobs, network.peers.clone(), auth.clone(), publisher.clone())
            .map_err(thread_error)?;
        threads.push(node_thread);

        let Services { client_services, serving, exporter } =
            Services::build(&context, &network, &status, &publisher, auth)?;
        let peers = network.peers.clone();
        let tasks =
            Tasks::spawn(&context, network, status, publisher.clone(), &client_services, exporter, watchdog)?;
        let archiver = config.archive.as_ref().map(|options| {
            let handle = client_services.handle.clone();
            Archiver::start(
                options,
                dir,
                ids.cluster_id,
                context.inbox.clone(),
                handle,
                context.metrics.clone(),
            )
        });
        Ok(Self {
            member_id: ids.member_id,
            cluster_id: ids.cluster_id,
            peers,
            client_services,
            notices,
            inbox: context.inbox,
            publisher,
            serving,
            threads,
            scrubbing,
            tasks,
            archiver: archiver.transpose()?,
        })
    }

    /// Transfers leadership if this member is the leader and another member can take over, and finishes the
    /// writes that peers have passed on. Each step waits at most `limit`.
    pub(crate) async fn resign(&self, limit: Duration) {
        self.publisher.announce_stop();
        let (done, resigned) = oneshot::channel();
        if self.inbox.send(Event::Resign(done)).is_ok() {
            let _ = tokio::time::timeout(limit, resigned).await;
        }
        let _ = tokio::time::timeout(limit, self.client_services.passed_calls.finish_writes()).await;
    }

    /// Returns whether the published membership has another member, or has had one.
    pub(crate) fn has_had_peers(&self) -> bool {
        let status = self.publisher.subscribe();
        let status = status.borrow();
        status.members.len() + status.removed_members.len() > 1
    }

    /// Ends all client streams. Unary requests can still complete.
    pub(crate) fn end_streams(&self) {
        self.publisher.announce_stop();
        self.serving.send_replace(false);
    }

    /// Flushes the database and the archive, then stops the node, its threads and its tasks, in that order.
    pub(crate) async fn stop(self) {
        let (done, flushed) = oneshot::channel();
        let _ = self.inbox.send(Event::FinalFlush(done));
        if !matches!(tokio::time::timeout(FINAL_FLUSH_TIMEOUT, flushed).await, Ok(Ok(()))) {
            tracing::warn!("stopping without a final flush; the last writes are only in the log");
        }
        if let Some(archiver) = self.archiver {
            archiver.finish().await;
        }
        let _ = self.inbox.send(Event::Stop);
        drop(self.scrubbing);
        self.tasks.stop().await;
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

impl<'a> Context<'a> {
    fn new(config: &'a Config, dir: &'a DataDir, security: &'a Security) -> Self {
        let metrics = Arc::new(Metrics::new(API_VERSION, config.metrics_extensive, &config.gates));
        metrics.track_certificates(security.clone());
        metrics.set_peer_urls(&config.initial_advertise_peer_urls, &config.listen_peer_urls);
        Self {
            config,
            dir,
            security,
            metrics,
            inbox: Inbox::new(),
            budget: Budget::new(config.response_bytes_max),
            meter: Arc::new(Meter::new(config.warning_apply_duration)),
        }
    }
}

fn thread_error(error: io::Error) -> String {
    format!("cannot start a thread: {error}")
}
