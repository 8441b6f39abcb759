//! Starts and stops the background tasks that run beside the node.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::node::Status;
use cairn_net::admit::auth::Authenticator;
use cairn_net::dispatch::handle::Handle;
use cairn_net::respond::trace::Exporter;
use futures::future::OptionFuture;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::Context;
use super::peers::Network;
use super::status::Publisher;
use crate::backup::Backups;
use crate::corruption::Checks;
use crate::driver::peer_calls;
use crate::ports::ClientServices;
use crate::shadow::Verifier;
use crate::{promote, root_password};

/// How often the JWT key files are checked for changes.
const JWT_KEY_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The timeout for exporting the remaining traces at shutdown.
const TRACE_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The running tasks.
pub(super) struct Tasks {
    tasks: Vec<JoinHandle<()>>,
    /// The trace exporter's task, which stops when the sender is dropped.
    exporter: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Tasks {
    pub(super) fn spawn(
        context: &Context<'_>,
        network: Network,
        status: watch::Receiver<Status>,
        publisher: Publisher,
        services: &ClientServices,
        exporter: Option<Exporter>,
        watchdog: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Self, String> {
        let Context { config, metrics, .. } = context;
        let (handle, peers) = (&services.handle, network.peers.clone());
        let mut tasks = vec![
            spawn_comparisons(context, network, &status, handle),
            tokio::spawn(peer_calls::probe(peers.clone(), status, metrics.clone())),
            tokio::spawn(publisher.clone().choose_peers(services.dispatcher.clone())),
            tokio::spawn(publisher.log_referrals()),
            tokio::spawn(watchdog),
            tokio::spawn(metrics.clone().sampler(config, [context.dir.snap(), context.dir.wal().to_owned()])),
            tokio::spawn(services.top.gatherer.clone().end_periods()),
            tokio::spawn(services.top.gatherer.census.clone().sample()),
            tokio::spawn(root_password::reset(context.dir.clone(), handle.clone())),
        ];
        if config.jwt.is_some() {
            tasks.push(tokio::spawn(reload_keys(services.info.auth.clone())));
        }
        let exporter = exporter.map(|exporter| {
            let (stop, stopped) = oneshot::channel();
            let stopped = Box::pin(async {
                // Dropping the sender is the stop signal.
                let _: Result<(), _> = stopped.await;
            });
            (stop, tokio::spawn(exporter.run(stopped)))
        });
        if config.auto_promote {
            tasks.push(tokio::spawn(promote::run(handle.clone())));
        }
        if let Some(options) = config.backup.clone() {
            tasks.push(tokio::spawn(Backups::open(options, handle, peers, metrics.clone())?.run()));
        }
        Ok(Self { tasks, exporter })
    }

    /// Exports the remaining traces, and cancels the other tasks.
    pub(super) async fn stop(self) {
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
    }
}

/// Compares this member's state with that of etcd's members during a transition, and with its peers' afterwards.
fn spawn_comparisons(
    context: &Context<'_>,
    network: Network,
    status: &watch::Receiver<Status>,
    handle: &Handle,
) -> JoinHandle<()> {
    let Context { config, dir, security, ref metrics, .. } = *context;
    let verified = network.transition.map(|(shadow, transport)| {
        shadow.run(Verifier {
            config: config.clone(),
            dir: dir.clone(),
            dialer: security.dialer.clone(),
            transport,
            handle: handle.clone(),
            status: status.clone(),
            metrics: metrics.clone(),
            snapshot_bytes: 0.into(),
            snapshots: 0.into(),
        })
    });
    let checks = Checks { peers: network.peers, status: status.clone(), timeout: config.request_timeout() };
    let checked = checks.run(config.clone(), handle.clone());
    tokio::spawn(async {
        // Cairn's own corruption checks raise alarms, so they wait for the end of a transition.
        if OptionFuture::from(verified).await != Some(false) {
            checked.await;
        }
    })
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
