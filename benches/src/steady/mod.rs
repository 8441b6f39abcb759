//! The steady load, which has the shape of Kubernetes' requests, and the measurements that are built on it.
//!
//! The client has one connection to each member. It updates objects in an open loop with compare-and-swap
//! transactions, six in seven on small objects and the others on large ones. Each connection also carries one
//! prefix watcher per kind of object, with `prev_kv`. At the start of each interval, the client compacts to the
//! revision of one interval before.
//!
//! - `objects` has the keys, their values and the updates, and `list` reads them in pages.
//! - `watchers` checks the events, and `load` puts the parts together.
//! - `search` finds the highest rate, [`Soak`] runs the load for long, and [`Scale`] runs it on a large database.
//! - `archive` tests the continuous archive under the load.

mod archive;
mod list;
mod load;
mod objects;
mod scale;
mod search;
mod soak;
mod watchers;

use std::time::Duration;

use clap::Args;

pub use self::archive::{ArchiveCost, ArchivePoints, ArchiveRestore};
pub(crate) use self::list::list;
pub use self::load::{Compaction, Run};
pub(crate) use self::load::{INTERVALS, RATE, SteadyLoad};
pub(crate) use self::objects::{Class, Objects, Reader, Updater};
pub use self::scale::Scale;
pub(crate) use self::scale::add_member;
pub(crate) use self::search::{highest_rate, sustained_rate};
pub use self::soak::{Soak, SoakOutcome};
pub(crate) use self::watchers::Watcher;
use crate::access::AccessOptions;
use crate::error::BenchError;
use crate::options::{LoadOptions, seconds};

/// The flags of `steady`.
#[derive(Args, Clone, Debug)]
pub struct SteadyOptions {
    /// Client addresses of the members; each member gets one connection.
    #[arg(long, value_delimiter = ',', default_values_t = LoadOptions::default().endpoints)]
    pub endpoints: Vec<String>,
    /// Updates per second.
    #[arg(long, default_value_t = RATE)]
    pub rate: f64,
    /// Duration in seconds.
    #[arg(long, value_parser = seconds, default_value = "90")]
    pub duration: Duration,
    /// Seconds between compactions. A shorter load does not compact.
    #[arg(long, value_parser = seconds, default_value = "30")]
    pub compaction_interval: Duration,
    /// Number of keys of each kind.
    #[arg(long, default_value_t = 100_000)]
    pub keys: usize,
    /// Continue on the keys and the history of an earlier run with the same --keys, instead of writing them.
    #[arg(long)]
    pub filled: bool,
    /// Also report the summed CPU time, memory and dirtied pages of these server processes.
    #[arg(long = "server-pid", value_delimiter = ',')]
    pub server_pids: Vec<u32>,
    /// Print the report as JSON.
    #[arg(long)]
    pub json: bool,
    /// The client's credentials.
    #[command(flatten)]
    pub access: AccessOptions,
}

impl SteadyOptions {
    /// Runs the steady load on a running cluster.
    ///
    /// # Errors
    /// The load could not start, a compaction failed, or a watcher missed an event. Failed updates are counted in
    /// the report.
    pub async fn run(&self) -> Result<Run, BenchError> {
        let cluster = LoadOptions {
            endpoints: self.endpoints.clone(),
            rate: Some(self.rate),
            server_pids: self.server_pids.clone(),
            access: self.access.clone(),
            ..LoadOptions::default()
        };
        let members = load::connect(&cluster).await?;
        let objects = match self.filled {
            true => list::read_objects(&members.of(0), self.keys).await?,
            false => Objects::create(&members, self.keys).await?,
        };
        let mut load = SteadyLoad::open(cluster, objects.into(), self.compaction_interval).await?;
        if !self.filled && self.duration >= self.compaction_interval {
            load.build_history(self.rate).await?;
        }
        load.run(self.rate, self.duration).await
    }
}
