//! Code that several scenarios use.

use std::num::ParseFloatError;
use std::str::FromStr;

use cairn_client::proto::etcdserverpb::TxnRequest;
use cairn_harness::client::{Client, put_op};
use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Error, Result, TIMEOUT};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// Operations per transaction while keys are loaded. This is etcd's default limit.
const BATCH: usize = 128;

/// An optional upper bound on a latency, or on the ratio of two. Its flag takes a number or `none`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LatencyBound(pub Option<f64>);

impl LatencyBound {
    /// Returns whether `ratio` exceeds the bound, and reports the bound or its absence in `figures`.
    pub(super) fn is_exceeded(self, ratio: f64, figures: &mut Figures) -> bool {
        self.report("the p99 ratio", figures);
        self.0.is_some_and(|max| ratio > max)
    }

    /// Reports the bound on `what`, or its absence, in `figures`.
    pub(super) fn report(self, what: &str, figures: &mut Figures) {
        figures
            .add(format!("bound on {what}"), self.0.map_or("NOT CHECKED".to_owned(), |max| max.to_string()));
    }
}

impl FromStr for LatencyBound {
    type Err = ParseFloatError;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        Ok(Self(if text == "none" { None } else { Some(text.parse()?) }))
    }
}

/// Returns the etcd to compare `binary` with, unless `--alone` is given or `binary` is etcd itself.
pub(super) fn baseline(binary: &Binary, alone: bool) -> Result<Option<Binary>> {
    if alone || !binary.cairn {
        return Ok(None);
    }
    Binary::etcd().map(Some).map_err(|error| error.with("use --alone to run without etcd"))
}

/// Returns the key that [`load_keys`] writes for `number`.
pub(super) fn key_name(prefix: &str, number: usize) -> String {
    format!("{prefix}{number:010}")
}

/// Writes `keys` keys in transactions, from `loaders` concurrent clients.
pub(super) async fn load_keys(
    url: &str,
    prefix: &'static str,
    keys: usize,
    value_bytes: usize,
    loaders: usize,
) -> Result<()> {
    let mut tasks = JoinSet::new();
    for loader in 0..loaders {
        let client = Client::new(url, TIMEOUT);
        tasks.spawn(async move {
            for first in (loader * BATCH..keys).step_by(loaders * BATCH) {
                let put = |number| put_op(&key_name(prefix, number), &format!("{number:=<value_bytes$}"));
                let success = (first..(first + BATCH).min(keys)).map(put).collect();
                client.txn(TxnRequest { success, ..Default::default() }).await.or_fail("load a batch")?;
            }
            Ok::<_, Error>(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

/// Runs a client on its own low-priority thread, as if it ran on another machine. Decoding its responses then delays
/// neither the other clients nor, as far as the scheduler allows, the server.
pub(super) fn spawn_isolated<T: Send + 'static>(
    client: impl Future<Output = T> + Send + 'static,
) -> Result<impl Future<Output = Result<T>>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().name("isolated".to_owned()).spawn(move || {
        // On Linux the priority is per thread. If it cannot be lowered, the measurement is only noisier.
        let _ = rustix::process::setpriority_process(None, 19);
        // The receiver is gone if the scenario has already failed.
        let _ = done.send(runtime.block_on(client));
    })?;
    Ok(async { result.await.map_err(|_| Error::new("a client panicked")) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_latency_bound_is_reported_as_not_checked() {
        let check = |flag: &str, ratio| {
            let mut figures = Figures::default();
            let exceeded = flag.parse::<LatencyBound>().unwrap().is_exceeded(ratio, &mut figures);
            (exceeded, figures.to_string().contains("NOT CHECKED"))
        };
        assert_eq!(check("2", 1.9), (false, false));
        assert_eq!(check("2", 2.1), (true, false));
        assert_eq!(check("none", 100.0), (false, true));
    }
}
