//! The load generator of `check`: many clients put random keys, and their latencies are recorded.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use cairn_client::Pool;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_core::rng::Rng;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tonic::codegen::Bytes;

use crate::client::Client;
use crate::error::Outcome;
use crate::progress::Progress;

/// A workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load<'a> {
    pub(super) prefix: &'a str,
    pub(super) clients: usize,
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
    pub(super) until: StopCondition,
}

/// When the workload ends.
#[derive(Clone, Copy, Debug)]
pub(super) enum StopCondition {
    /// After this many keys, written as fast as possible.
    Keys(u64),
    /// After this time, at this many writes per second.
    Time(Duration, u32),
}

/// The measurements of a run.
#[derive(Debug, Default)]
pub(super) struct Results {
    latencies: Vec<f64>,
    elapsed_seconds: f64,
    /// The number of occurrences of each error.
    pub(super) errors: BTreeMap<String, u64>,
}

impl Results {
    /// Returns the successful requests per second.
    pub(super) fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed_seconds.max(f64::MIN_POSITIVE)
    }

    /// Returns the highest latency, in seconds.
    pub(super) fn slowest(&self) -> f64 {
        self.latencies.iter().copied().fold(0.0, f64::max)
    }

    /// Returns the standard deviation of the latencies.
    pub(super) fn deviation(&self) -> f64 {
        let number = self.latencies.len().max(1) as f64;
        let mean = self.latencies.iter().sum::<f64>() / number;
        (self.latencies.iter().map(|time| (time - mean).powi(2)).sum::<f64>() / number).sqrt()
    }
}

impl Load<'_> {
    /// Runs the workload, with one connection per client.
    pub(super) async fn run(self, client: &Client) -> Outcome<Results> {
        let mut pools = Vec::new();
        for _ in 0..self.clients {
            pools.push(client.connect().await?);
        }
        let (keys, waiting) = mpsc::channel(self.clients);
        let waiting = std::sync::Arc::new(Mutex::new(waiting));
        let (done, mut finished) = mpsc::channel(self.clients);
        // Zeros would be compressed, and the check would try the disks with an eighth of its load.
        let mut rng = Rng::new(0);
        let value = Bytes::from_iter((0..self.value_bytes).map(|_| rng.next_u64() as u8));
        for pool in pools {
            tokio::spawn(work(pool, waiting.clone(), value.clone(), done.clone()));
        }
        drop(done);
        let start = Instant::now();
        let collect = async {
            let progress = match self.until {
                StopCondition::Keys(number) => Progress::counting(number),
                StopCondition::Time(time, _) => Progress::counting(time.as_secs()),
            };
            let mut results = Results::default();
            while let Some(result) = finished.recv().await {
                match result {
                    Ok(time) => results.latencies.push(Duration::as_secs_f64(&time)),
                    Err(error) => *results.errors.entry(error).or_default() += 1,
                }
                match self.until {
                    StopCondition::Keys(_) => progress.step(),
                    StopCondition::Time(..) => progress.set(start.elapsed().as_secs(), None),
                }
            }
            results
        };
        let (mut results, ()) = tokio::join!(collect, self.feed(keys));
        results.elapsed_seconds = start.elapsed().as_secs_f64();
        Ok(results)
    }

    /// Generates the keys for the clients.
    async fn feed(self, keys: mpsc::Sender<Bytes>) {
        let random = RandomState::new();
        let key = |number: u64| {
            let mut key = self.prefix.as_bytes().to_vec();
            key.extend(random.hash_one(number).to_be_bytes());
            key.resize(self.prefix.len() + self.key_bytes, 0);
            Bytes::from(key)
        };
        match self.until {
            StopCondition::Keys(number) => {
                for number in 0..number {
                    let _ = keys.send(key(number)).await;
                }
            }
            StopCondition::Time(time, rate) => {
                let start = Instant::now();
                let mut pace = interval(Duration::from_secs(1) / rate.max(1));
                // The timer is coarser than the interval, so missed ticks must be caught up.
                pace.set_missed_tick_behavior(MissedTickBehavior::Burst);
                let mut number = 0;
                while start.elapsed() < time {
                    pace.tick().await;
                    let _ = keys.send(key(number)).await;
                    number += 1;
                }
            }
        }
    }
}

async fn work(
    pool: Pool,
    keys: std::sync::Arc<Mutex<mpsc::Receiver<Bytes>>>,
    value: Bytes,
    done: mpsc::Sender<Result<Duration, String>>,
) {
    let mut kv = KvClient::new(pool);
    loop {
        let Some(key) = keys.lock().await.recv().await else { return };
        let start = Instant::now();
        let put = kv.put(pb::PutRequest { key, value: value.clone(), ..Default::default() }).await;
        let result = put.map(|_| start.elapsed()).map_err(|status| crate::error::status_text(&status));
        if done.send(result).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Results;

    #[test]
    fn statistics_cover_all_requests() {
        let results =
            Results { latencies: vec![1.0, 2.0, 3.0, 2.0], elapsed_seconds: 2.0, ..Results::default() };
        assert_eq!((results.rate(), results.slowest()), (2.0, 3.0));
        assert!((results.deviation() - 0.5f64.sqrt()).abs() < 1e-9);
    }
}
