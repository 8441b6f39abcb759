//! Measures the slowest put while the server processes an expensive request.
//!
//! One client puts a small value every few milliseconds while another client sends the expensive request. The
//! leader must keep responding and keep sending heartbeats, so that the term does not change. In the last
//! step, a member that was isolated with many pending writes rejoins the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb as pb;
use cairn_harness::client::{Client, Watch, prefix_range, prefix_watcher, revision};
use cairn_harness::figures::{Figures, ms};
use cairn_harness::{Binary, Cluster, Deadline, Error, Result, Signal, TIMEOUT, random_text, signal};

use super::shared::{LatencyBound, baseline, load_keys};

/// Concurrent requests while data is loaded.
const LOADERS: usize = 64;
/// The shortest time after which a server times a request out.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two probing puts.
const PACE: Duration = Duration::from_millis(2);
/// The timeout for loading data and for one expensive request.
const LONG_TIMEOUT: Duration = Duration::from_secs(900);

/// The flags of `stalls`.
#[derive(Clone, Debug, clap::Args)]
pub struct Stalls {
    /// Use the full sizes and ignore the size flags: 300 large values, 1,000 streams over 50,000 events,
    /// 1,000,000 versions and keys, and 50,000 pending writes.
    #[arg(long)]
    pub full: bool,
    /// Number of 1.2 MB values that a watcher replays.
    #[arg(long, default_value_t = 40)]
    pub large_values: usize,
    /// Number of watch streams that replay history.
    #[arg(long, default_value_t = 100)]
    pub streams: usize,
    /// Number of events in that history.
    #[arg(long, default_value_t = 5_000)]
    pub events: usize,
    /// Number of versions of the key that is read at its first revision.
    #[arg(long, default_value_t = 20_000)]
    pub versions: usize,
    /// Number of keys that one request deletes.
    #[arg(long, default_value_t = 50_000)]
    pub keys: usize,
    /// Number of pending writes at the isolated member.
    #[arg(long, default_value_t = 5_000)]
    pub waiting: usize,
    /// Maximum latency of a put in milliseconds. During the deletion, etcd's latency is the bound if it is
    /// higher. With `none`, every put must succeed instead.
    #[arg(long, default_value = "250")]
    pub put_ms: LatencyBound,
    /// Maximum time until the isolated member accepts a put again, in milliseconds, or `none`.
    #[arg(long, default_value = "1000")]
    pub resume_ms: LatencyBound,
    /// Do not measure the deletion on etcd for comparison.
    #[arg(long)]
    pub alone: bool,
}

impl Stalls {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A put takes too long, the leader changes, or a request fails.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let plan = if self.full { self.at_full_size() } else { self.clone() };
        let extra = ["--quota-backend-bytes", "8589934592"];
        let etcd = baseline(binary, plan.alone || plan.put_ms.0.is_none())?;
        let mut figures = Figures::default();
        plan.put_ms.report("a put, in ms", &mut figures);
        plan.resume_ms.report("the first put after the isolation, in ms", &mut figures);
        let mut deletion = duration_max(plan.put_ms);
        if let Some(etcd) = etcd {
            let cluster = Cluster::start(&etcd.path, 3, &extra)?;
            let slowest =
                plan.delete_keys(&cluster).await.map_err(|error| error.with(cluster.log_tails()))?;
            figures.add(format!("etcd: slowest put during the deletion of {} keys", plan.keys), ms(slowest));
            deletion = deletion.max(slowest);
        }
        let cluster = Cluster::start(&binary.path, 3, &extra)?;
        let outcome = plan.steps(&cluster, deletion, &mut figures).await;
        outcome.map_err(|error| error.with(&figures).with(cluster.log_tails()))?;
        Ok(figures)
    }

    fn at_full_size(&self) -> Self {
        Self {
            large_values: 300,
            streams: 1_000,
            events: 50_000,
            versions: 1_000_000,
            keys: 1_000_000,
            waiting: 50_000,
            ..self.clone()
        }
    }

    async fn steps(&self, cluster: &Cluster, deletion: Duration, figures: &mut Figures) -> Result<()> {
        let limit = duration_max(self.put_ms);
        let term = cluster.leader_async().await?.term;
        let mut slow = Vec::new();
        let mut record = |what: String, slowest: Duration, limit: Duration, figures: &mut Figures| {
            if slowest > limit {
                slow.push(format!("{what}: {}, allowed {}", ms(slowest), ms(limit)));
            }
            figures.add(format!("slowest put during {what}"), ms(slowest));
        };
        let slowest = self.watch_large(cluster).await?;
        record(format!("a replay of {} values of 1.2 MB", self.large_values), slowest, limit, figures);
        let slowest = self.catch_up(cluster).await?;
        record(format!("{} replays of {} events", self.streams, self.events), slowest, limit, figures);
        let slowest = self.read_old(cluster).await?;
        record(format!("a read {} versions back", self.versions), slowest, limit, figures);
        let slowest = self.delete_keys(cluster).await?;
        record(format!("the deletion of {} keys", self.keys), slowest, deletion, figures);
        let resumed = self.isolate_member(cluster).await?;
        figures.add(format!("first put of a member with {} pending writes", self.waiting), ms(resumed));
        if resumed > duration_max(self.resume_ms) {
            slow.push(format!("the isolated member accepted a put only after {}", ms(resumed)));
        }
        let after = cluster.leader_async().await?.term;
        figures.add("term before and after", format!("{term}, {after}"));
        if term != after {
            slow.push(format!("the leader changed: term {term} became {after}"));
        }
        if !slow.is_empty() {
            return Err(Error::new(slow.join("; ")));
        }

        Ok(())
    }

    /// Returns the slowest put while a watcher replays large values.
    async fn watch_large(&self, cluster: &Cluster) -> Result<Duration> {
        let url = leader_url(cluster).await?;
        let value = random_text(1_200_000);
        let client = Client::new(&url, LONG_TIMEOUT);
        let mut first = 0;
        for number in 0..self.large_values {
            let put = client.put(&format!("large/{number}"), &value).await.or_fail("put a large value")?;
            first = if first == 0 { revision(&put.header) } else { first };
        }
        self.slowest_put_during(&url, async {
            let mut stream = client.watch(vec![prefix_watcher("large/", first)]).await?;
            let mut left = self.large_values;
            while left > 0 {
                left = left.saturating_sub(count_events(&mut stream).await?);
            }
            Ok(())
        })
        .await
    }

    /// Returns the slowest put while many streams start far in the past. Each stream reads only its first
    /// events.
    async fn catch_up(&self, cluster: &Cluster) -> Result<Duration> {
        let url = leader_url(cluster).await?;
        let first = Client::new(&url, LONG_TIMEOUT).put("event/", "first").await.or_fail("put")?;
        let first = revision(&first.header);
        load_keys(&url, "event/", self.events, 300, LOADERS).await?;
        self.slowest_put_during(&url, async {
            let mut streams = Vec::new();
            for _ in 0..self.streams {
                // Each stream has its own connection, because unread events would block the other streams of
                // a connection.
                let client = Client::with_small_windows(&url, LONG_TIMEOUT);
                streams.push(client.watch(vec![prefix_watcher("event/", first)]).await?);
            }
            for stream in &mut streams {
                count_events(stream).await?;
            }
            Ok(())
        })
        .await
    }

    /// Returns the slowest put while a key with many versions is read at its first revision.
    async fn read_old(&self, cluster: &Cluster) -> Result<Duration> {
        let url = leader_url(cluster).await?;
        let client = Client::new(&url, LONG_TIMEOUT);
        let first = revision(&client.put("hot", "first").await.or_fail("put")?.header);
        let mut writers = Vec::new();
        for writer in 0..LOADERS {
            let (client, count) = (client.clone(), (writer..self.versions).step_by(LOADERS).len());
            writers.push(tokio::spawn(async move {
                for _ in 0..count {
                    client.put("hot", "later").await.or_fail("put a version")?;
                }
                Ok::<(), Error>(())
            }));
        }
        join_all(writers).await?;
        self.slowest_put_during(&url, async {
            let request = pb::RangeRequest { key: "hot".into(), revision: first, ..Default::default() };
            let found = client.range(request).await.or_fail("read the first version")?;
            let value = found.kvs.first().map(|kv| kv.value.clone());
            if value.as_deref() == Some(b"first") {
                Ok(())
            } else {
                Err(Error::new(format!("the first version is {value:?}")))
            }
        })
        .await
    }

    /// Returns the slowest put while one request deletes many keys.
    async fn delete_keys(&self, cluster: &Cluster) -> Result<Duration> {
        let url = leader_url(cluster).await?;
        load_keys(&url, "key/", self.keys, 20, LOADERS).await?;
        let client = Client::new(&url, LONG_TIMEOUT);
        self.slowest_put_during(&url, async {
            // The request may time out and still be applied, so poll for its effect.
            client.delete_prefix("key/").await;
            let deadline = Deadline::after(LONG_TIMEOUT);
            let count = pb::RangeRequest { count_only: true, ..prefix_range("key/") };
            while client.range(count.clone()).await.ok().is_none_or(|found| found.count > 0) {
                deadline.pause_async("the deletion of the keys").await?;
            }
            Ok(())
        })
        .await
    }

    /// Suspends all members but one, and returns how long that member takes to accept a put after they
    /// resume.
    async fn isolate_member(&self, cluster: &Cluster) -> Result<Duration> {
        let leader = cluster.leader_async().await?.index;
        let left = (leader + 1) % cluster.members.len();
        let others: Vec<u32> = (0..cluster.members.len())
            .filter(|at| *at != left)
            .filter_map(|at| cluster.members[at].pid())
            .collect();
        let url = cluster.client_url(left);
        others.iter().for_each(|pid| signal(*pid, Signal::STOP));

        let mut writers = Vec::new();
        for writer in 0..LOADERS {
            let (client, waiting) = (Client::new(&url, TIMEOUT), self.waiting);
            writers.push(tokio::spawn(async move {
                let mut requests = tokio::task::JoinSet::new();
                for number in (writer..waiting).step_by(LOADERS) {
                    let client = client.clone();
                    // The outcome of a write without a quorum is undefined.
                    requests
                        .spawn(async move { drop(client.put(&format!("waiting/{number}"), "value").await) });
                }
                while requests.join_next().await.is_some() {}
                Ok::<(), Error>(())
            }));
        }
        // The isolation lasts longer than the server's request timeout.
        tokio::time::sleep(Duration::from_secs(8)).await;
        others.iter().for_each(|pid| signal(*pid, Signal::CONT));
        let begin = Instant::now();
        let client = Client::new(&url, Duration::from_millis(500));
        while client.put("back", "value").await.ok().is_none() {
            if begin.elapsed() > TIMEOUT {
                let states: Vec<String> = others.iter().map(|pid| process_state(*pid)).collect();
                return Err(Error::new(format!(
                    "the isolated member accepts no put; its peers are {states:?}"
                )));
            }
        }
        let resumed = begin.elapsed();
        join_all(writers).await?;
        Ok(resumed)
    }

    /// Sends small puts while `work` runs, and returns the highest latency.
    async fn slowest_put_during(
        &self,
        url: &str,
        work: impl Future<Output = Result<()>>,
    ) -> Result<Duration> {
        let stop = Arc::new(AtomicBool::new(false));
        let putting = {
            let (client, stop) = (Client::new(url, TIMEOUT), stop.clone());
            let has_bound = self.put_ms.0.is_some();
            tokio::spawn(async move {
                let mut slowest = Duration::ZERO;
                while !stop.load(Ordering::Relaxed) {
                    let begin = Instant::now();
                    let put = client.put("probe", "value").await;
                    let elapsed = begin.elapsed();
                    // Under a bound, a put that the server timed out is not an error. Its waiting time counts as
                    // its latency.
                    if elapsed < SERVER_TIMEOUT || !has_bound {
                        put.or_fail("a small put")?;
                    }
                    slowest = slowest.max(elapsed);
                    tokio::time::sleep(PACE).await;
                }
                Ok::<_, Error>(slowest)
            })
        };
        let done = work.await;
        stop.store(true, Ordering::Relaxed);
        let slowest = putting.await?;
        done?;
        slowest
    }
}

/// Converts a bound in milliseconds.
fn duration_max(bound: LatencyBound) -> Duration {
    bound.0.map_or(Duration::MAX, |millis| Duration::from_micros((millis * 1e3) as u64))
}

/// Returns the kernel's description of a process's state, such as `T (stopped)` or `Z (zombie)`.
fn process_state(pid: u32) -> String {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().find_map(|line| line.strip_prefix("State:")).unwrap_or("gone").trim().to_owned()
}

async fn leader_url(cluster: &Cluster) -> Result<String> {
    let leader = cluster.leader_async().await?.index;
    Ok(cluster.client_url(leader))
}

async fn join_all(tasks: Vec<tokio::task::JoinHandle<Result<()>>>) -> Result<()> {
    for task in tasks {
        task.await??;
    }
    Ok(())
}

/// Waits for the next response with events and returns their number.
async fn count_events(watch: &mut Watch) -> Result<usize> {
    let events = tokio::time::timeout(LONG_TIMEOUT, watch.next_events()).await;
    Ok(events.map_err(|_| Error::new("no event arrived"))??.len())
}
