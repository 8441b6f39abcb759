//! The scenario's flags.

use std::fmt;
use std::num::{NonZeroU16, NonZeroU64};
use std::path::PathBuf;

/// Generated requests of every method that writes to the log, sent to etcd and to a Cairn voter.
#[derive(Clone, Debug, clap::Args)]
pub struct OddRequests {
    /// The etcd binary.
    #[arg(long, value_name = "FILE", default_value = "etcd")]
    pub etcd: PathBuf,
    /// Number of generated requests.
    #[arg(long, default_value_t = 200_000)]
    pub requests: u64,
    /// Seed of the requests.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Number of requests in flight. With 1, a seed always gives the same requests.
    #[arg(long, default_value = "16")]
    pub concurrency: NonZeroU16,
    /// Number of requests between two comparisons of the whole state.
    #[arg(long, default_value = "2000")]
    pub check_every: NonZeroU64,
    /// Compare the whole state after this request and after each later one.
    #[arg(long, value_name = "NUMBER")]
    pub check_from: Option<u64>,
    /// Never enable authentication, as etcd before 3.4.44, 3.5.30 and 3.6.11 requires.
    #[arg(long)]
    pub no_auth: bool,
    /// Do not replay a failure to find the request that causes it.
    #[arg(long)]
    pub no_replay: bool,
}

/// Prints the flags that repeat a run.
impl fmt::Display for OddRequests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { etcd, requests, seed, concurrency, check_every, .. } = self;
        write!(f, "--etcd {} --requests {requests} --seed {seed}", etcd.display())?;
        write!(f, " --concurrency {concurrency} --check-every {check_every}")?;
        if let Some(number) = self.check_from {
            write!(f, " --check-from {number}")?;
        }
        f.write_str(if self.no_auth { " --no-auth" } else { "" })
    }
}
