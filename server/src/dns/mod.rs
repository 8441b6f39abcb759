//! A DNS server for service discovery. It answers queries for the configured domains from keys, and forwards
//! all others.
//!
//! Records use SkyDNS's JSON format under reversed names, as CoreDNS reads them: `web.example.org` is
//! `/skydns/org/example/web`. A watch keeps an in-memory copy up to date. A query therefore never waits for
//! the cluster, and the last known records are served while the cluster is unavailable.

mod answer;
mod forwarder;
mod options;
mod server;
mod service;
mod table;
#[cfg(test)]
mod tests;
mod udp;

use std::sync::Arc;

use cairn_client::follow::Change;
use cairn_net::listener::BindError;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

pub(crate) use self::options::DnsOptions;

use self::answer::Zones;
use self::forwarder::Forwarder;
use self::server::Sockets;
use self::table::Table;
use crate::guards::Guards;

/// The capacity of the queue from the watch to the table.
const CHANGES_QUEUED: usize = 1024;

/// Bound sockets that are not served yet.
#[derive(Debug)]
pub(crate) struct Dns {
    options: DnsOptions,
    sockets: Sockets,
}

/// A running DNS server, which stops when this is dropped.
#[derive(Debug)]
pub(crate) struct Serving {
    _tasks: JoinSet<()>,
    _threads: Threads,
}

/// A separate runtime for queries, so that expensive queries delay neither peers nor clients.
#[derive(Debug)]
struct Threads(Option<Runtime>);

impl Drop for Threads {
    fn drop(&mut self) {
        // Dropping a runtime blocks, which is not allowed inside a task.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Dns {
    /// Binds the configured addresses. Returns `None` if there are none.
    pub(crate) fn bind(options: &DnsOptions) -> Result<Option<Self>, BindError> {
        if options.listen.is_empty() {
            return Ok(None);
        }
        Ok(Some(Self { sockets: Sockets::bind(&options.listen)?, options: options.clone() }))
    }

    /// Starts serving. `follow` must watch the given key prefix and send its changes to the channel.
    pub(crate) fn serve<F>(
        self,
        guards: &Guards,
        follow: impl FnOnce(String, mpsc::Sender<Change>) -> F,
    ) -> Result<Serving, String>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let Self { options, sockets } = self;
        let mut tasks = JoinSet::new();
        let (out, mut changes) = mpsc::channel(CHANGES_QUEUED);
        let prefix = options.prefix.clone();
        tasks.spawn(follow(format!("{prefix}/"), out));
        let runtime = Builder::new_multi_thread().thread_name("dns").enable_all().build();
        let runtime =
            runtime.map_err(|error| format!("cannot start the threads of the DNS server: {error}"))?;
        let (handle, threads) = (runtime.handle().clone(), Threads(Some(runtime)));
        let _entered = handle.enter();
        let table = Arc::new(Table::new(prefix));
        let zones = Zones::new(options.domains, table.clone());
        tasks.spawn(async move {
            while let Some(change) = changes.recv().await {
                table.change(change);
            }
        });
        sockets.serve(Arc::new(zones), Arc::new(Forwarder::new(options.forward)), guards, &mut tasks)?;
        Ok(Serving { _tasks: tasks, _threads: threads })
    }
}
