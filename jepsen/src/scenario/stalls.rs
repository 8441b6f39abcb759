//! Measures the slowest put while the server processes an expensive request.
//!
//! One client puts a small value every few milliseconds while another client sends the expensive request. The
//! leader must keep responding and keep sending heartbeats, so that the term does not change. In the last
//! step, a member that was isolated with many pending writes rejoins the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_net::proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::client::{Client, prefix_end, prefix_range, put_op, revision, watch_create};
use crate::cluster::{Cluster, EVENTUALLY};
use crate::process::{Binary, POLL, signal};
use crate::scenario::ms;
use crate::{Failure, Figures, report};

/// Operations per transaction. This is etcd's default limit.
const BATCH: usize = 128;
/// Concurrent requests while data is loaded.
const LOADERS: usize = 64;
/// The shortest time after which a server times a request out.
const TIMES_OUT: Duration = Duration::from_secs(5);
/// The pause between two probing puts.
const PACE: Duration = Duration::from_millis(2);
/// The timeout for loading data and for one expensive request.
const LONG: Duration = Duration::from_secs(900);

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
    /// higher.
    #[arg(long, default_value_t = 250)]
    pub put_ms: u64,
    /// Maximum time until the isolated member accepts a put again, in milliseconds.
    #[arg(long, default_value_t = 1_000)]
    pub resume_ms: u64,
    /// Do not measure the deletion on etcd for comparison.
    #[arg(long)]
    pub alone: bool,
}

impl Stalls {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A put takes too long, the leader changes, or a request fails.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, Failure> {
        let plan = if self.full { self.at_full_size() } else { self.clone() };
        let extra = ["--quota-backend-bytes", "8589934592"];
        let etcd = Binary::etcd().filter(|_| binary.cairn && !plan.alone);
        let mut figures = Figures::default();
        let mut deletion = Duration::from_millis(plan.put_ms);
        if let Some(etcd) = etcd {
            let cluster = Cluster::start(&etcd, 3, &extra).await?;
            let slowest = plan.delete_keys(&cluster).await.map_err(|failure| cluster.explain(failure))?;
            figures.add(format!("etcd: slowest put beside the deletion of {} keys", plan.keys), ms(slowest));
            deletion = deletion.max(slowest);
        }
        let cluster = Cluster::start(binary, 3, &extra).await?;
        let outcome = plan.steps(&cluster, deletion, &mut figures).await;
        outcome.map_err(|failure| cluster.explain(failure.note(figures.to_string())))?;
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

    async fn steps(
        &self,
        cluster: &Cluster,
        deletion: Duration,
        figures: &mut Figures,
    ) -> Result<(), Failure> {
        let limit = Duration::from_millis(self.put_ms);
        let (_, _, term) = cluster.leader(EVENTUALLY).await?;
        let mut slow = Vec::new();
        let mut note = |what: String, slowest: Duration, limit: Duration, figures: &mut Figures| {
            if slowest > limit {
                slow.push(format!("{what}: {}, allowed {}", ms(slowest), ms(limit)));
            }
            figures.add(format!("slowest put beside {what}"), ms(slowest));
        };
        let slowest = self.watch_large(cluster).await?;
        note(format!("a watcher over {} values of 1.2 MB", self.large_values), slowest, limit, figures);
        let slowest = self.catch_up(cluster).await?;
        note(format!("{} streams over {} events", self.streams, self.events), slowest, limit, figures);
        let slowest = self.read_old(cluster).await?;
        note(format!("a read {} versions back", self.versions), slowest, limit, figures);
        let slowest = self.delete_keys(cluster).await?;
        note(format!("the deletion of {} keys", self.keys), slowest, deletion, figures);
        let resumed = self.cut_off(cluster).await?;
        figures.add(format!("first put of a member with {} waiting writes", self.waiting), ms(resumed));
        if resumed > Duration::from_millis(self.resume_ms) {
            slow.push(format!("the member that was cut off answered after {}", ms(resumed)));
        }
        let (_, _, after) = cluster.leader(EVENTUALLY).await?;
        figures.add("term before and after", format!("{term}, {after}"));
        if term != after {
            slow.push(format!("a leader was lost: term {term} became {after}"));
        }
        if !slow.is_empty() {
            return Err(Failure::new(slow.join("; ")));
        }
        report::holds("no put waits for a long request, and no leader is lost", 4, "long requests");
        report::holds("a member that was cut off answers soon", self.waiting as u64, "waiting writes");
        Ok(())
    }

    /// Returns the slowest put while a watcher replays large values.
    async fn watch_large(&self, cluster: &Cluster) -> Result<Duration, Failure> {
        let url = leader_url(cluster).await?;
        let value = "v".repeat(1_200_000);
        let client = Client::new(&url, LONG);
        let mut first = 0;
        for number in 0..self.large_values {
            let put = client.put(&format!("large/{number}"), &value).await.or_fail("put a large value")?;
            first = if first == 0 { revision(&put.header) } else { first };
        }
        beside(&url, async {
            let mut stream = Watching::open(&client, "large/", first).await?;
            let mut left = self.large_values;
            while left > 0 {
                left = left.saturating_sub(stream.read().await?);
            }
            Ok(())
        })
        .await
    }

    /// Returns the slowest put while many streams start far in the past. Each stream reads only its first
    /// events.
    async fn catch_up(&self, cluster: &Cluster) -> Result<Duration, Failure> {
        let url = leader_url(cluster).await?;
        let first = Client::new(&url, LONG).put("event/", "first").await.or_fail("put")?;
        let first = revision(&first.header);
        load(&url, self.events, "event/", 300).await?;
        beside(&url, async {
            let mut streams = Vec::new();
            for _ in 0..self.streams {
                // Each stream has its own connection, because unread events would block the other streams of
                // a connection.
                let client = Client::with_small_windows(&url, LONG);
                streams.push(Watching::open(&client, "event/", first).await?);
            }
            for stream in &mut streams {
                stream.read().await?;
            }
            Ok(())
        })
        .await
    }

    /// Returns the slowest put while a key with many versions is read at its first revision.
    async fn read_old(&self, cluster: &Cluster) -> Result<Duration, Failure> {
        let url = leader_url(cluster).await?;
        let client = Client::new(&url, LONG);
        let first = revision(&client.put("hot", "first").await.or_fail("put")?.header);
        let mut writers = Vec::new();
        for writer in 0..LOADERS {
            let (client, count) = (client.clone(), (writer..self.versions).step_by(LOADERS).len());
            writers.push(tokio::spawn(async move {
                for _ in 0..count {
                    client.put("hot", "later").await.or_fail("put a version")?;
                }
                Ok::<(), Failure>(())
            }));
        }
        finish(writers).await?;
        beside(&url, async {
            let request = pb::RangeRequest { key: "hot".into(), revision: first, ..Default::default() };
            let found = client.range(request).await.or_fail("read the first version")?;
            let value = found.kvs.first().map(|kv| kv.value.clone());
            if value.as_deref() == Some(b"first") {
                Ok(())
            } else {
                Err(Failure::new(format!("the first version is {value:?}")))
            }
        })
        .await
    }

    /// Returns the slowest put while one request deletes many keys.
    async fn delete_keys(&self, cluster: &Cluster) -> Result<Duration, Failure> {
        let url = leader_url(cluster).await?;
        load(&url, self.keys, "key/", 20).await?;
        let client = Client::new(&url, LONG);
        beside(&url, async {
            let (key, range_end) = ("key/".into(), prefix_end("key/").into());
            let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
            // The request may time out and still be applied, so poll for its effect.
            let _ = client.kv().delete_range(delete).await;
            let deadline = Instant::now() + LONG;
            while Instant::now() < deadline {
                let count = pb::RangeRequest { count_only: true, ..prefix_range("key/") };
                if client.range(count).await.ok().is_some_and(|found| found.count == 0) {
                    return Ok(());
                }
                tokio::time::sleep(POLL).await;
            }
            Err(Failure::new("the keys were not deleted"))
        })
        .await
    }

    /// Suspends all members but one, and returns how long that member takes to accept a put after they
    /// resume.
    async fn cut_off(&self, cluster: &Cluster) -> Result<Duration, Failure> {
        let (leader, ..) = cluster.leader(EVENTUALLY).await?;
        let left = (leader + 1) % cluster.members.len();
        let others: Vec<u32> =
            (0..cluster.members.len()).filter(|at| *at != left).map(|at| cluster.members[at].pid()).collect();
        let url = cluster.members[left].client_url.clone();
        others.iter().for_each(|pid| signal(*pid, "STOP"));
        cluster.members[left].fault("cut off: all others are stopped");
        let mut writers = Vec::new();
        for writer in 0..LOADERS {
            let (client, waiting) = (Client::new(&url, EVENTUALLY), self.waiting);
            writers.push(tokio::spawn(async move {
                let mut asked = tokio::task::JoinSet::new();
                for number in (writer..waiting).step_by(LOADERS) {
                    let client = client.clone();
                    // The outcome of a write without a quorum is undefined.
                    asked.spawn(async move { drop(client.put(&format!("waiting/{number}"), "value").await) });
                }
                while asked.join_next().await.is_some() {}
                Ok::<(), Failure>(())
            }));
        }
        // The isolation lasts longer than the server's request timeout.
        tokio::time::sleep(Duration::from_secs(8)).await;
        others.iter().for_each(|pid| signal(*pid, "CONT"));
        let begin = Instant::now();
        let client = Client::new(&url, Duration::from_millis(500));
        while client.put("back", "value").await.ok().is_none() {
            if begin.elapsed() > EVENTUALLY {
                return Err(Failure::new("the member that was cut off answers no put"));
            }
        }
        let resumed = begin.elapsed();
        finish(writers).await?;
        Ok(resumed)
    }
}

async fn leader_url(cluster: &Cluster) -> Result<String, Failure> {
    let (leader, ..) = cluster.leader(EVENTUALLY).await?;
    Ok(cluster.members[leader].client_url.clone())
}

/// Sends small puts while `work` runs, and returns the highest latency.
async fn beside(url: &str, work: impl Future<Output = Result<(), Failure>>) -> Result<Duration, Failure> {
    let stop = Arc::new(AtomicBool::new(false));
    let putting = {
        let (client, stop) = (Client::new(url, EVENTUALLY), stop.clone());
        tokio::spawn(async move {
            let mut slowest = Duration::ZERO;
            while !stop.load(Ordering::Relaxed) {
                let begin = Instant::now();
                let put = client.put("probe", "value").await;
                let took = begin.elapsed();
                // A put that the server timed out is not an error here. Its waiting time counts as its
                // latency.
                if took < TIMES_OUT {
                    put.or_fail("a small put")?;
                }
                slowest = slowest.max(took);
                tokio::time::sleep(PACE).await;
            }
            Ok::<_, Failure>(slowest)
        })
    };
    let done = work.await;
    stop.store(true, Ordering::Relaxed);
    let slowest = putting.await.map_err(|error| Failure::new(format!("the putter panicked: {error}")))?;
    done?;
    slowest
}

/// Writes `keys` keys in transactions.
async fn load(url: &str, keys: usize, prefix: &'static str, value_bytes: usize) -> Result<(), Failure> {
    let mut loaders = Vec::new();
    for loader in 0..LOADERS {
        let client = Client::new(url, EVENTUALLY);
        loaders.push(tokio::spawn(async move {
            let value = "v".repeat(value_bytes);
            for batch in (loader..keys.div_ceil(BATCH)).step_by(LOADERS) {
                let numbers = batch * BATCH..((batch + 1) * BATCH).min(keys);
                let success =
                    numbers.map(|number| put_op(&format!("{prefix}{number:010}"), &value)).collect();
                client.txn(pb::TxnRequest { success, ..Default::default() }).await.or_fail("load a batch")?;
            }
            Ok::<(), Failure>(())
        }));
    }
    finish(loaders).await
}

async fn finish(tasks: Vec<tokio::task::JoinHandle<Result<(), Failure>>>) -> Result<(), Failure> {
    for task in tasks {
        task.await.map_err(|error| Failure::new(format!("a client panicked: {error}")))??;
    }
    Ok(())
}

/// A watch on a prefix.
struct Watching {
    // Dropping the sender would end the stream.
    _requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl Watching {
    async fn open(client: &Client, prefix: &str, start_revision: i64) -> Result<Self, Failure> {
        let (requests, outgoing) = mpsc::channel(1);
        let (key, range_end) = (prefix.to_owned().into(), prefix_end(prefix).into());
        let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let failed = |what: String| Failure::new(format!("open a watch stream: {what}"));
        requests.send(watch_create(create)).await.map_err(|error| failed(error.to_string()))?;
        let answer = client.watch().watch(ReceiverStream::new(outgoing)).await;
        let responses = answer.map_err(|status| failed(status.to_string()))?.into_inner();
        Ok(Self { _requests: requests, responses })
    }

    /// Waits for the next response with events and returns their number.
    async fn read(&mut self) -> Result<usize, Failure> {
        loop {
            let next = tokio::time::timeout(LONG, self.responses.message()).await;
            let next = next.map_err(|_| Failure::new("no event came"))?;
            let response = next.map_err(|status| Failure::new(format!("watch stream: {status}")))?;
            match response {
                Some(response) if response.canceled => return Err(Failure::new("a watcher was cancelled")),
                Some(response) if response.events.is_empty() => {}
                Some(response) => return Ok(response.events.len()),
                None => return Err(Failure::new("the watch stream ended")),
            }
        }
    }
}
