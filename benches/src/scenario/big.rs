//! Measures a store with a million keys: memory, disk space, restart time, and the latency of small puts
//! during a range over all keys.
//!
//! Unless `--alone` is given, etcd runs the same steps for comparison. While a server processes the large
//! range, it must keep sending heartbeats, so that the term does not change. The p99 of small puts must stay
//! within `--p99-ratio-max`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb as pb;
use cairn_harness::client::{Client, Outcome, prefix_range};
use cairn_harness::figures::{Figures, mib, ms, percentile};
use cairn_harness::usage::Usage;
use cairn_harness::{Binary, Cluster, Error, Leader, Result, TIMEOUT};

use super::shared::{LatencyBound, baseline, key_name, load_keys, spawn_isolated};

const PREFIX: &str = "big/";

/// Concurrent transactions while the keys are loaded.
const LOADERS: usize = 16;

/// The timeout for loading the keys and for one range over all keys.
const LONG_TIMEOUT: Duration = Duration::from_secs(900);

/// The flags of `big`.
#[derive(Clone, Debug, clap::Args)]
pub struct Big {
    /// Number of keys to load.
    #[arg(long, default_value_t = 1_000_000)]
    pub keys: usize,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = 256)]
    pub value_bytes: usize,
    /// Number of members.
    #[arg(long, default_value_t = 3)]
    pub members: usize,
    /// Seconds of small puts in each phase, with and without the range.
    #[arg(long, default_value_t = 20)]
    pub seconds: u64,
    /// Number of clients that send small puts.
    #[arg(long, default_value_t = 4)]
    pub putters: usize,
    /// Maximum factor by which the range may raise the p99 of Cairn's small puts, or `none` to skip this
    /// check.
    #[arg(long, default_value = "2")]
    pub p99_ratio_max: LatencyBound,
    /// Do not run etcd for comparison.
    #[arg(long)]
    pub alone: bool,
}

impl Big {
    /// Runs the scenario on `binary` and, for comparison, on etcd.
    ///
    /// # Errors
    /// A step fails, a key is missing, the leader changes during the range, or the latency bound is exceeded.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let etcd = baseline(binary, self.alone)?;
        let mut figures = self.run_on(binary).await?;
        if let Some(etcd) = etcd {
            figures.extend(self.run_on(&etcd).await?);
        }
        Ok(figures)
    }

    async fn run_on(&self, binary: &Binary) -> Result<Figures> {
        // A transaction has only 40 kB, so the default quota of 2 GiB would suffice. The quota is raised
        // because it is not under test.
        let extra = ["--quota-backend-bytes", "8589934592"];
        let mut cluster = Cluster::start(&binary.path, self.members, &extra)?;
        let outcome = self.steps(&mut cluster, binary).await;
        outcome.map_err(|error| error.with(cluster.log_tails()))
    }

    async fn steps(&self, cluster: &mut Cluster, binary: &Binary) -> Result<Figures> {
        let label = binary.label();
        let mut figures = Figures::default();
        let leader = cluster.leader_async().await?.index;
        let begin = Instant::now();
        load_keys(&cluster.client_url(leader), PREFIX, self.keys, self.value_bytes, LOADERS).await?;
        let elapsed = begin.elapsed();
        let rate = self.keys as f64 / elapsed.as_secs_f64();
        figures
            .add(format!("{label}: {} keys loaded in", self.keys), format!("{} ({rate:.0}/s)", ms(elapsed)));
        for index in 0..self.members {
            cluster.wait_caught_up(index, leader, LONG_TIMEOUT).await?;
            let Usage { rss_bytes: resident, rss_peak_bytes: peak, .. } = cluster.members[index].usage()?;
            let role = if index == leader { "leader" } else { "follower" };
            let disk = mib(disk_bytes(&cluster.members[index].data_dir));
            let memory = format!("{}, {}, {disk}", mib(resident), mib(peak));
            figures.add(format!("{label}: {role} RSS, peak, disk"), memory);
        }
        let restarted = (leader + 1) % self.members;
        for hard in [false, true] {
            let member = &mut cluster.members[restarted];
            if hard {
                member.kill();
            } else {
                member.terminate()?;
            }
            let begin = Instant::now();
            member.spawn()?;
            first_get(&member.client_url(), self.keys).await?;
            let how = if hard { "SIGKILL" } else { "SIGTERM" };
            let first = format!("{label}: exec to first get after {how}");
            figures.add(first, ms(begin.elapsed()));
            member.wait_healthy_async(TIMEOUT).await?;
            cluster.wait_caught_up(restarted, (restarted + 1) % self.members, LONG_TIMEOUT).await?;
            let resident = cluster.members[restarted].usage()?.rss_bytes;
            figures.add(format!("{label}: RSS after the restart"), mib(resident));
        }
        let ratio = self.puts_during_range(cluster, label, &mut figures).await?;
        if binary.cairn && self.p99_ratio_max.is_exceeded(ratio, &mut figures) {
            let what = format!("the range multiplies the p99 of small puts by {ratio:.2}");
            return Err(Error::new(what).with(figures.to_string()));
        }
        Ok(figures)
    }

    /// Measures small puts without and with the range, and returns the ratio of their p99 latencies.
    async fn puts_during_range(&self, cluster: &Cluster, label: &str, figures: &mut Figures) -> Result<f64> {
        let Leader { index: leader, id, term } = cluster.leader_async().await?;
        let url = cluster.client_url(leader);
        let mut idle = self.small_puts(&url).await?;
        let stop = Arc::new(AtomicBool::new(false));
        let ranges = Arc::new(AtomicU64::new(0));
        let ranging = {
            let (client, stop, ranges, keys) =
                (Client::new(&url, LONG_TIMEOUT), stop.clone(), ranges.clone(), self.keys);
            spawn_isolated(async move {
                let mut longest = Duration::ZERO;
                while !stop.load(Ordering::Relaxed) {
                    let begin = Instant::now();
                    let request = pb::RangeRequest { serializable: true, ..prefix_range(PREFIX) };
                    let response = client.range(request).await.or_fail("the range over all keys")?;
                    if response.kvs.len() != keys || response.count != keys as i64 {
                        let found = (response.kvs.len(), response.count);
                        return Err(Error::new(format!(
                            "the range returned (rows, count) {found:?} for {keys} keys"
                        )));
                    }
                    longest = longest.max(begin.elapsed());
                    ranges.fetch_add(1, Ordering::Relaxed);
                }
                Ok::<_, Error>(longest)
            })?
        };
        let loaded = self.small_puts(&url).await;
        stop.store(true, Ordering::Relaxed);
        let longest = ranging.await??;
        let mut loaded = loaded?;
        let counts = format!("{} and {} puts", idle.len(), loaded.len());
        let (p99_idle, p99_loaded) = (percentile(&mut idle, 99), percentile(&mut loaded, 99));
        let (p50_idle, p50_loaded) = (percentile(&mut idle, 50), percentile(&mut loaded, 50));
        let ratio = p99_loaded.as_secs_f64() / p99_idle.as_secs_f64().max(1e-9);
        figures.add(
            format!("{label}: put p50 without, with the range"),
            format!("{}, {}", ms(p50_idle), ms(p50_loaded)),
        );
        let p99 = format!("{}, {} (ratio {ratio:.1}; {counts})", ms(p99_idle), ms(p99_loaded));
        figures.add(format!("{label}: put p99 without, with the range"), p99);
        let count = ranges.load(Ordering::Relaxed);
        figures.add(format!("{label}: full ranges, longest"), format!("{count}, {}", ms(longest)));

        let Usage { rss_bytes: resident, rss_peak_bytes: peak, .. } = cluster.members[leader].usage()?;
        figures.add(
            format!("{label}: leader RSS, peak after the ranges"),
            format!("{}, {}", mib(resident), mib(peak)),
        );
        let Leader { id: id_after, term: term_after, .. } = cluster.leader_async().await?;
        if (id, term) != (id_after, term_after) {
            let what =
                format!("{label}: the leader changed during the range: term {term} became {term_after}");
            return Err(Error::new(what).with(figures.to_string()));
        }
        figures.add(format!("{label}: term before and after"), format!("{term}, {term_after}"));
        Ok(ratio)
    }

    /// Sends small puts for `--seconds` and returns their latencies.
    async fn small_puts(&self, url: &str) -> Result<Vec<Duration>> {
        let end = Instant::now() + Duration::from_secs(self.seconds);
        let mut putters = Vec::new();
        for putter in 0..self.putters {
            let client = Client::new(url, TIMEOUT);
            putters.push(tokio::spawn(async move {
                let mut latencies = Vec::new();
                while Instant::now() < end {
                    let begin = Instant::now();
                    client.put(&format!("small/{putter}"), "value").await.or_fail("a small put")?;
                    latencies.push(begin.elapsed());
                    // The puts are paced because they are a probe, not the load.
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
                Ok::<_, Error>(latencies)
            }));
        }
        let mut all = Vec::new();
        for putter in putters {
            all.extend(putter.await??);
        }
        Ok(all)
    }
}

/// Returns the disk space that a directory tree occupies.
fn disk_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
            // Count blocks, because a log segment may be longer than its contents.
            Ok(metadata) => metadata.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}

/// Polls one member with serializable reads until it returns the last key.
async fn first_get(url: &str, keys: usize) -> Result<()> {
    let client = Client::new(url, TIMEOUT);
    let deadline = Instant::now() + LONG_TIMEOUT;
    while Instant::now() < deadline {
        let request = pb::RangeRequest {
            key: key_name(PREFIX, keys - 1).into(),
            serializable: true,
            ..Default::default()
        };
        if let Outcome::Ok(response) = client.range(request).await
            && response.count == 1
        {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Err(Error::new(format!("no response from {url} within {LONG_TIMEOUT:?}")))
}
