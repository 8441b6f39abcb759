//! Runs many watchers while two clients stop reading.
//!
//! Every stream has one watcher per key, so each put is sent once to each stream. One client in this process
//! does not read its stream. A second client runs as a separate process and is suspended with SIGSTOP. The
//! server must bound the memory that it uses for both. When they resume, they must receive every event or a
//! cancellation that reports a compaction.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb as pb;
use cairn_harness::client::{Client, Watch, revision, text};
use cairn_harness::figures::{Figures, mib, ms};
use cairn_harness::usage::Usage;
use cairn_harness::{Binary, Cluster, Error, Result, Signal, TIMEOUT, signal};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::{control, report};

const PREFIX: &str = "watched/";

/// The flags of `watchers`.
#[derive(Clone, Debug, clap::Args)]
pub struct Watchers {
    /// Number of streams, including the stalled stream.
    #[arg(long, default_value_t = 100)]
    pub streams: usize,
    /// Number of keys, which is also the number of watchers per stream.
    #[arg(long, default_value_t = 100)]
    pub keys: usize,
    /// Total number of puts.
    #[arg(long, default_value_t = 20_000)]
    pub events: usize,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = 1_024)]
    pub value_bytes: usize,
    /// Maximum growth of the server's memory in MiB.
    #[arg(long, default_value_t = 512)]
    pub growth_mib: u64,
    /// Compact before the stalled clients resume, so that their watchers may be cancelled.
    #[arg(long)]
    pub compact: bool,
}

impl Watchers {
    /// Runs the scenario. `own` is the path of `cairn-jepsen`, which runs the suspended client.
    ///
    /// # Errors
    /// An event is missing or out of order, or the server uses too much memory.
    pub async fn run(&self, binary: &Binary, own: &Path) -> Result<Figures> {
        let cluster = control::start_cluster(binary, 1, &[])?;
        let outcome = self.watch(&cluster, own).await;
        outcome.map_err(|error| control::with_logs(&cluster, error))
    }

    async fn watch(&self, cluster: &Cluster, own: &Path) -> Result<Figures> {
        let url = &cluster.members[0].client_url();
        let member = &cluster.members[0];
        let mut figures = Figures::default();
        let before = member.usage()?.rss_bytes;
        let seen = Arc::new(AtomicU64::new(0));
        let mut readers = Vec::new();
        for stream in 1..self.streams {
            let opened = Stream::open(&Client::new(url, TIMEOUT), self.keys).await?;
            let (each, seen) = (self.events / self.keys, seen.clone());
            readers.push(tokio::spawn(async move {
                let reading = opened.read_all(each, &seen).await;
                reading.map_err(|error| error.with(format!("stream {stream}")))
            }));
        }
        let stalled = Stream::open(&Client::with_small_windows(url, TIMEOUT), self.keys).await?;
        let mut stopped = SuspendedClient::start(own, url, self.keys, self.events).await?;
        control::fault(member, "two clients stop reading");
        let watching = member.usage()?.rss_bytes;

        let begin = Instant::now();
        let last = self.put_all(url).await?;
        let putting = begin.elapsed();
        for reader in readers {
            let read = reader.await??;
            if let Read::Compacted(at) = read {
                return Err(Error::new(format!("a reading client was cancelled, compacted at {at}")));
            }
        }
        let delivered = begin.elapsed();
        let Usage { rss_bytes: after, rss_peak_bytes: peak, .. } = member.usage()?;
        let rate = self.events as f64 / putting.as_secs_f64();
        figures.add("watchers on streams", format!("{} on {}", self.streams * self.keys, self.streams));
        figures.add("events put", format!("{} in {} ({rate:.0}/s)", self.events, ms(putting)));
        figures.add(
            "events delivered in order",
            format!("{} in {}", seen.load(Ordering::Relaxed), ms(delivered)),
        );
        figures.add("server RSS before, with the watchers", format!("{}, {}", mib(before), mib(watching)));
        figures.add("server RSS after, peak", format!("{}, {}", mib(after), mib(peak)));

        if self.compact {
            Client::new(url, TIMEOUT).compact(last).await.or_fail("compact")?;
        }
        let each = self.events / self.keys;
        figures.add("the stalled client", stalled.read_late(each, TIMEOUT).await?);
        figures.add("the suspended client", stopped.resume().await?);
        let growth = peak.saturating_sub(before);
        if growth > self.growth_mib << 20 {
            let what = format!("the server's memory grew by {} (limit {} MiB)", mib(growth), self.growth_mib);
            return Err(Error::new(what).with(figures.to_string()));
        }
        let delivered = seen.load(Ordering::Relaxed);
        report::holds("each watcher gets every event once, in order", delivered, "events");
        Ok(figures)
    }

    /// Sends all puts from several concurrent clients and returns the last revision.
    async fn put_all(&self, url: &str) -> Result<i64> {
        const PUTTERS: usize = 16;
        let mut putters = Vec::new();
        for putter in 0..PUTTERS {
            let (client, plan) = (Client::new(url, TIMEOUT), self.clone());
            putters.push(tokio::spawn(async move {
                let mut last = 0;
                for number in 1..=plan.events / plan.keys {
                    for key in (putter..plan.keys).step_by(PUTTERS) {
                        let value = format!("{number}:{:.<1$}", "", plan.value_bytes);
                        let put = client.put(&key_name(key), &value).await;
                        last = revision(&put.or_fail("put")?.header);
                    }
                }
                Ok::<i64, Error>(last)
            }));
        }
        let mut last = 0;
        for putter in putters {
            last = last.max(putter.await??);
        }
        Ok(last)
    }
}

fn key_name(key: usize) -> String {
    format!("{PREFIX}{key:05}")
}

/// One watch stream with a watcher for every key.
struct Stream {
    watch: Watch,
    keys: usize,
}

impl Stream {
    async fn open(client: &Client, keys: usize) -> Result<Self> {
        let watcher = |key| pb::WatchCreateRequest { key: key_name(key).into(), ..Default::default() };
        let mut watch = client.watch((0..keys).map(watcher).collect()).await?;
        for _ in 0..keys {
            let response = watch.next_response().await?;
            if !response.created {
                return Err(Error::new(format!("a watcher was not created: {response:?}")));
            }
        }
        Ok(Self { watch, keys })
    }

    /// Reads until every key has had `each` events, in order and without gaps, or until a watcher is
    /// cancelled because its events were compacted.
    async fn read_all(mut self, each: usize, seen: &AtomicU64) -> Result<Read> {
        let mut keys: BTreeMap<String, (usize, i64)> = BTreeMap::new();
        let mut left = each * self.keys;
        while left > 0 {
            let next = tokio::time::timeout(TIMEOUT, self.watch.next_response()).await;
            let response = next.map_err(|_| Error::new(format!("{left} events did not arrive")))??;
            match (response.canceled, response.compact_revision) {
                (false, _) => {}
                // A cancellation without a compact revision means that the server lost the watcher.
                (true, 0) => return Err(Error::new(format!("cancelled: {}", response.cancel_reason))),
                (true, compacted) => return Ok(Read::Compacted(compacted)),
            }
            for kv in response.events.iter().filter_map(|event| event.kv.as_ref()) {
                let (count, last) = keys.entry(text(&kv.key)).or_default();
                let number = text(&kv.value);
                let number = number.split(':').next().unwrap_or_default();
                if number != (*count + 1).to_string() || kv.mod_revision <= *last {
                    let key = text(&kv.key);
                    return Err(Error::new(format!(
                        "{key}: put {number} arrived after put {count} at revision {last}"
                    )));
                }
                (*count, *last) = (*count + 1, kv.mod_revision);
                left -= 1;
                seen.fetch_add(1, Ordering::Relaxed);
            }
        }
        Ok(Read::All)
    }

    /// Starts reading after all puts are done. Expects either every event or a cancellation that reports a
    /// compaction.
    async fn read_late(self, each: usize, limit: Duration) -> Result<String> {
        let seen = AtomicU64::new(0);
        let reading = tokio::time::timeout(limit, self.read_all(each, &seen)).await;
        let count = seen.load(Ordering::Relaxed);
        match reading {
            Ok(Ok(Read::All)) => Ok(format!("caught up: {count} events in order")),
            Ok(Ok(Read::Compacted(at))) => Ok(format!("{count} events in order, then compacted at {at}")),
            Ok(Err(error)) => Err(error.with(format!("after {count} events"))),
            Err(_) => Err(Error::new(format!("the stalled client got {count} events within {limit:?}"))),
        }
    }
}

/// How reading a stream ended.
enum Read {
    /// Every event arrived.
    All,
    /// A watcher was cancelled because the store is compacted up to this revision.
    Compacted(i64),
}

/// The hidden subcommand that the suspended client runs. It reads all events and prints the result.
#[derive(Clone, Debug, clap::Args)]
pub struct CountEvents {
    /// The member's client address.
    #[arg(long)]
    pub url: String,
    /// Number of keys to watch.
    #[arg(long)]
    pub keys: usize,
    /// Number of events to expect.
    #[arg(long)]
    pub events: usize,
}

impl CountEvents {
    /// Reads the events. The parent process suspends and resumes this process meanwhile.
    ///
    /// # Errors
    /// An event is missing or out of order.
    pub async fn run(&self) -> Result<()> {
        let stream = Stream::open(&Client::with_small_windows(&self.url, TIMEOUT), self.keys).await?;
        println!("ready");
        println!("{}", stream.read_late(self.events / self.keys, 2 * TIMEOUT).await?);
        Ok(())
    }
}

struct SuspendedClient {
    process: Child,
    lines: tokio::io::Lines<BufReader<tokio::process::ChildStdout>>,
}

impl SuspendedClient {
    async fn start(own: &Path, url: &str, keys: usize, events: usize) -> Result<Self> {
        let mut command = Command::new(own);
        command.args(["count-events", "--url", url]).args(["--keys", &keys.to_string()]);
        command.args(["--events", &events.to_string()]).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn()?;
        let stdout = process.stdout.take().ok_or_else(|| Error::new("the client has no output"))?;
        let mut client = Self { process, lines: BufReader::new(stdout).lines() };
        let ready = client.line().await?;
        if ready != "ready" {
            return Err(Error::new(format!("the client printed {ready:?}")));
        }
        signal(client.process.id().unwrap_or(0), Signal::STOP);
        Ok(client)
    }

    async fn resume(&mut self) -> Result<String> {
        signal(self.process.id().unwrap_or(0), Signal::CONT);
        let result = self.line().await?;
        match tokio::time::timeout(TIMEOUT, self.process.wait()).await {
            Ok(Ok(status)) if status.success() => Ok(result),
            other => Err(Error::new(format!("the suspended client did not exit cleanly: {other:?}"))),
        }
    }

    async fn line(&mut self) -> Result<String> {
        let line = tokio::time::timeout(2 * TIMEOUT, self.lines.next_line()).await;
        let line = line.map_err(|_| Error::new("the suspended client printed nothing"))??;
        line.ok_or_else(|| Error::new("the suspended client exited early; see its standard error"))
    }
}
