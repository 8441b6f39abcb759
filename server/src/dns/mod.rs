//! Service discovery over DNS: names of some domains are answered from keys, all others are forwarded.
//!
//! Records are SkyDNS's JSON under reversed names, as CoreDNS reads them: `web.example.org` is
//! `/skydns/org/example/web`. They are held in memory, which follows a watch, so a query never waits for the cluster,
//! and the last known names are answered while it is away.

mod answer;
mod options;
mod server;
mod service;
mod table;
#[cfg(test)]
mod tests;
mod udp;

use std::sync::Arc;

use cairn_net::follow::Change;
use cairn_net::name_servers::NameServers;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

pub use self::options::DnsOptions;

use self::answer::Zones;
use self::server::Sockets;
use self::table::Table;

/// Changes that wait for the table.
const CHANGES_QUEUED: usize = 1024;

/// Bound sockets that are not served yet.
#[derive(Debug)]
pub(crate) struct Dns {
    options: DnsOptions,
    sockets: Sockets,
}

/// A running name server; dropping it ends it.
#[derive(Debug)]
pub(crate) struct Serving {
    _tasks: JoinSet<()>,
    _threads: Threads,
}

/// Queries have a runtime of their own, so that expensive ones delay neither peers nor clients.
#[derive(Debug)]
struct Threads(Option<Runtime>);

impl Drop for Threads {
    fn drop(&mut self) {
        // A plain drop would block, which a task must not.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Dns {
    /// Binds what is to be listened on; `None` if that is nothing.
    pub(crate) fn bind(options: &DnsOptions) -> Result<Option<Self>, String> {
        if options.listen.is_empty() {
            return Ok(None);
        }
        Ok(Some(Self { sockets: Sockets::bind(&options.listen)?, options: options.clone() }))
    }

    /// Answers queries. `follow` is to follow the keys with the prefix that it is given.
    pub(crate) fn serve<F>(
        self,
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
        sockets.serve(Arc::new(zones), Arc::new(NameServers::new(options.forward)), &mut tasks)?;
        Ok(Serving { _tasks: tasks, _threads: threads })
    }
}
