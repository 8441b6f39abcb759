//! Many clients list all keys at once from a server with little memory.
//!
//! The server must survive, and every list must be complete. The latency of small puts is compared with a
//! control run, in which the lists go to a second server on the same machine and so use the same CPU time.
//! The listing clients count rows and bytes as they arrive and store nothing.
//!
//! The memory limit is a cgroup, which requires root.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::client::{Client, prefix_range};
use cairn_harness::figures::{Figures, mib, ms, percentile};
use cairn_harness::{Binary, Cluster, Error, Result, TIMEOUT};
use http_body_util::{BodyExt, Full};
use tonic::body::Body;
use tower::Service;

use super::shared::{LatencyBound, baseline, load_keys, spawn_isolated};
use crate::connection::{Access, RANGE, connect_with_frame_size};
use crate::frames::grpc_message;

const PREFIX: &str = "lists/";

/// Concurrent transactions while the keys are loaded. They mostly wait for the disk.
const LOADERS: usize = 16;
/// The clients share the cores with the server, and large frames save CPU time for both.
const FRAME_BYTES_MAX: u32 = 1 << 20;

/// The flags of `lists`.
#[derive(Clone, Debug, clap::Args)]
pub struct Lists {
    /// Number of clients that list all keys at the same time.
    #[arg(long, default_value_t = 300)]
    pub clients: usize,
    /// Number of keys.
    #[arg(long, default_value_t = 300_000)]
    pub keys: usize,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = 1024)]
    pub value_bytes: usize,
    /// The server's memory limit in MiB.
    #[arg(long, default_value_t = 256)]
    pub memory_mib: u64,
    /// Timeout of the lists in seconds.
    #[arg(long, default_value_t = 900)]
    pub seconds_max: u64,
    /// Maximum ratio of the small puts' p99 to that of the control run, or `none` to skip this check.
    #[arg(long, default_value = "2")]
    pub p99_ratio_max: LatencyBound,
    /// Do not run etcd for comparison.
    #[arg(long)]
    pub alone: bool,
}

/// The result of one round of lists.
struct ListResults {
    complete: usize,
    first_error: Option<String>,
    elapsed: Duration,
    puts: Vec<Duration>,
}

impl Lists {
    /// Runs the scenario on `binary` and, for comparison, on etcd.
    ///
    /// # Errors
    /// The server dies, a list is incomplete, or the latency bound is exceeded.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let mut figures = Figures::default();
        if let Some(etcd) = baseline(binary, self.alone)? {
            // etcd may run out of memory. That is reported as a figure and is not a error.
            let (limit, mut cluster) = self.start_limited(&etcd)?;
            match self.load(&cluster.client_url(0)).await {
                Ok(()) => {
                    let listed = self.list(&cluster, &cluster).await?;
                    self.add_figures("etcd", &mut cluster, &listed, &mut figures);
                }
                Err(error) => figures.add("etcd: the keys could not be written", error.to_string()),
            }
            drop((cluster, limit));
        }
        // The cluster is dropped before the limit, so the cgroup is empty when it is removed.
        let (_limit, mut cluster) = self.start_limited(binary)?;
        self.load(&cluster.client_url(0)).await?;
        let control = {
            let other = Cluster::start(&binary.path, 1, &[])?;
            self.load(&other.client_url(0)).await?;
            self.list(&other, &cluster).await?
        };
        let listed = self.list(&cluster, &cluster).await?;
        self.add_figures(binary.label(), &mut cluster, &listed, &mut figures);
        let (mut loaded, mut without) = (listed.puts, control.puts);
        let (p99, control) = (percentile(&mut loaded, 99), percentile(&mut without, 99));
        let ratio = p99.as_secs_f64() / control.as_secs_f64().max(1e-9);
        figures.add("p99 of small puts in the control run (ratio)", format!("{} ({ratio:.2})", ms(control)));
        let fault = if !cluster.members[0].is_running() {
            "the server died".to_owned()
        } else if listed.complete < self.clients {
            format!(
                "only {} of {} lists are complete: {:?}",
                listed.complete, self.clients, listed.first_error
            )
        } else if self.p99_ratio_max.is_exceeded(ratio, &mut figures) {
            format!("the lists multiply the p99 of small puts by {ratio:.2}")
        } else {
            return Ok(figures);
        };
        Err(Error::new(fault).with(figures).with(cluster.log_tails()))
    }

    fn add_figures(&self, label: &str, cluster: &mut Cluster, listed: &ListResults, figures: &mut Figures) {
        let seconds = listed.elapsed.as_secs_f64();
        figures.add(format!("{label}: complete lists"), format!("{} in {seconds:.1} s", listed.complete));
        if let Some(error) = &listed.first_error {
            figures.add(format!("{label}: first error"), error.clone());
        }
        let state = match (cluster.members[0].is_running(), cluster.members[0].usage()) {
            (true, Ok(usage)) => format!("{}, peak {}", mib(usage.rss_bytes), mib(usage.rss_peak_bytes)),
            _ => "killed".to_owned(),
        };
        figures.add(format!("{label}: memory"), state);
        let mut puts = listed.puts.clone();
        let (p50, p99) = (percentile(&mut puts, 50), percentile(&mut puts, 99));
        figures.add(format!("{label}: {} puts, p50, p99", puts.len()), format!("{}, {}", ms(p50), ms(p99)));
    }

    /// Starts a server with the memory limit.
    fn start_limited(&self, binary: &Binary) -> Result<(MemoryLimit, Cluster)> {
        let mut cluster = Cluster::start(&binary.path, 1, &[])?;
        let limit = MemoryLimit::new(cluster.members[0].process().pid(), self.memory_mib << 20)?;
        Ok((limit, cluster))
    }

    async fn load(&self, url: &str) -> Result<()> {
        load_keys(url, PREFIX, self.keys, self.value_bytes, LOADERS).await
    }

    /// Runs all lists against `listed` while sending small puts to `put`.
    async fn list(&self, listed: &Cluster, put: &Cluster) -> Result<ListResults> {
        let stop = Arc::new(AtomicBool::new(false));
        let putting = {
            let (client, stop) = (Client::new(&put.client_url(0), TIMEOUT), stop.clone());
            tokio::spawn(async move {
                let mut latencies = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let begin = Instant::now();
                    // Puts fail if the server has died.
                    if client.put("small", "value").await.ok().is_none() && stop.load(Ordering::Relaxed) {
                        break;
                    }
                    latencies.push(begin.elapsed());
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
                latencies
            })
        };
        let begin = Instant::now();
        let url = listed.client_url(0);
        let (clients, keys, seconds) = (self.clients, self.keys, self.seconds_max);
        let lists = spawn_isolated(async move {
            let mut lists = tokio::task::JoinSet::new();
            for _ in 0..clients {
                let list = tokio::time::timeout(Duration::from_secs(seconds), list_all(url.clone(), keys));
                lists.spawn(async move {
                    list.await.unwrap_or_else(|_| Err(format!("the list timed out after {seconds} s")))
                });
            }
            lists.join_all().await
        })?;
        let lists = lists.await?;
        let elapsed = begin.elapsed();
        stop.store(true, Ordering::Relaxed);
        let puts = putting.await?;
        let complete = lists.iter().filter(|list| list.is_ok()).count();
        let first_error = lists.into_iter().find_map(|list| list.err());
        Ok(ListResults { complete, first_error, elapsed, puts })
    }
}

/// Requests all keys and counts the rows as they arrive.
async fn list_all(url: String, keys: usize) -> std::result::Result<(), String> {
    let text = |error: &dyn std::error::Error| error.to_string();
    let connection = connect_with_frame_size(&url, &Access::default(), FRAME_BYTES_MAX).await;
    let mut connection = connection.map_err(|error| text(&error))?;
    let body = Bytes::from(grpc_message(&prefix_range(PREFIX)));
    let request = http::Request::post(RANGE)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Body::new(Full::new(body)))
        .expect("the parts are valid");
    let mut response = connection.call(request).await.map_err(|error| text(&error))?;
    let (mut rows, mut status) = (Rows::default(), response.headers().get("grpc-message").cloned());
    while let Some(frame) = response.frame().await {
        let frame = frame.map_err(|error| text(&error))?;
        match frame.into_data() {
            Ok(data) => rows.count(&data),
            Err(frame) => {
                status = frame.trailers_ref().and_then(|trailers| trailers.get("grpc-message").cloned())
            }
        }
    }
    match status {
        Some(message) => Err(format!("{message:?}")),
        None if rows.rows == keys && rows.left == 0 => Ok(()),
        None => Err(format!("{} rows of {keys}, and {} bytes are missing", rows.rows, rows.left)),
    }
}

/// Counts the rows of a `RangeResponse` that arrives in chunks.
#[derive(Default)]
struct Rows {
    rows: usize,
    /// Bytes of the message that have not arrived yet.
    left: usize,
    /// Remaining bytes of the current field.
    skip: usize,
    /// The received part of the gRPC prefix or of a field's header.
    head: Vec<u8>,
    prefix_read: bool,
}

impl Rows {
    fn count(&mut self, data: &Bytes) {
        let mut data = &data[..];
        while let Some((first, rest)) = data.split_first() {
            if self.skip > 0 {
                let skipped = self.skip.min(data.len());
                (self.skip, self.left) = (self.skip - skipped, self.left - skipped);
                data = &data[skipped..];
                continue;
            }
            self.head.push(*first);
            data = rest;
            if !self.prefix_read {
                if let [_, a, b, c, d] = self.head[..] {
                    self.left = u32::from_be_bytes([a, b, c, d]) as usize;
                    (self.prefix_read, self.head) = (true, Vec::new());
                }
                continue;
            }
            self.left -= 1;
            // The tag takes one byte. The varint after the tag ends with a byte below 128.
            if self.head.len() > 1 && *first < 128 {
                let number =
                    self.head[1..].iter().rev().fold(0, |sum, byte| sum << 7 | usize::from(byte & 127));
                if self.head[0] & 7 == 2 {
                    self.skip = number;
                    self.rows += usize::from(self.head[0] >> 3 == 2);
                }
                self.head.clear();
            }
        }
    }
}

/// A cgroup that limits the memory of one process. Dropping the value removes the cgroup.
struct MemoryLimit(PathBuf);

impl MemoryLimit {
    fn new(pid: u32, bytes: u64) -> Result<Self> {
        let name = format!("cairn-lists-{pid}");
        let (first, second) = (PathBuf::from("/sys/fs/cgroup/memory"), PathBuf::from("/sys/fs/cgroup"));
        let (group, file) = if first.is_dir() {
            (first.join(name), "memory.limit_in_bytes")
        } else {
            (second.join(name), "memory.max")
        };
        let limit = Self(group);
        let write = || {
            std::fs::create_dir(&limit.0)?;
            std::fs::write(limit.0.join(file), bytes.to_string())?;
            std::fs::write(limit.0.join("cgroup.procs"), pid.to_string())
        };
        write().map_err(|error| {
            Error::new(format!("cannot limit the memory with {}: {error}", limit.0.display()))
                .with("this scenario needs root and writable cgroups")
        })?;
        Ok(limit)
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // Removal fails if the process is still alive. The leftover cgroup is harmless.
        let _ = std::fs::remove_dir(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use cairn_client::proto::etcdserverpb as pb;

    use super::*;

    #[test]
    fn rows_are_counted_for_any_chunk_size() {
        let row =
            |len| cairn_client::proto::mvccpb::KeyValue { value: vec![1; len].into(), ..Default::default() };
        let kvs = vec![row(0), row(10), row(1000), row(100_000)];
        let header = Some(pb::ResponseHeader { revision: 1 << 40, ..Default::default() });
        let response = pb::RangeResponse { header, kvs, count: 300, ..Default::default() };
        let message = grpc_message(&response);
        for size in [1, 3, 7, 4096, message.len()] {
            let mut rows = Rows::default();
            message.chunks(size).for_each(|part| rows.count(&Bytes::copy_from_slice(part)));
            assert_eq!((rows.rows, rows.left, rows.skip), (4, 0, 0), "in pieces of {size}");
        }
    }
}
