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

use bytes::{BufMut, Bytes, BytesMut};
use cairn_net::proto::etcdserverpb as pb;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;

use crate::client::{Client, prefix_range, put_op};
use crate::cluster::{Cluster, EVENTUALLY};
use crate::process::Binary;
use crate::scenario::{apart, mib, ms, percentile};
use crate::{Failure, Figures};

const PREFIX: &str = "lists/";
/// Operations per transaction. This is etcd's default limit.
const BATCH: usize = 128;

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
    /// Fail if the p99 of small puts exceeds that of the control run by more than this factor.
    #[arg(long, default_value_t = 2.0)]
    pub p99_ratio_max: f64,
    /// Do not run etcd for comparison.
    #[arg(long)]
    pub alone: bool,
}

/// The result of one round of lists.
struct Listed {
    whole: usize,
    first_error: Option<String>,
    took: Duration,
    puts: Vec<Duration>,
}

impl Lists {
    /// Runs the scenario on `binary` and, for comparison, on etcd.
    ///
    /// # Errors
    /// The server dies, a list is incomplete, or the latency bound is exceeded.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, Failure> {
        let mut figures = Figures::default();
        if !self.alone
            && binary.cairn
            && let Some(etcd) = Binary::etcd()
        {
            // etcd may run out of memory. That is reported as a figure and is not a failure.
            let (limit, mut cluster) = self.limited(&etcd).await?;
            match self.load(&cluster.members[0].client_url).await {
                Ok(()) => {
                    let listed = self.list(&cluster, &cluster).await?;
                    self.note("etcd", &mut cluster, &listed, &mut figures);
                }
                Err(failure) => figures.add("etcd: the keys could not be written", failure.to_string()),
            }
            drop((cluster, limit));
        }
        // The cluster is dropped before the limit, so the cgroup is empty when it is removed.
        let (_limit, mut cluster) = self.limited(binary).await?;
        self.load(&cluster.members[0].client_url).await?;
        let control = {
            let other = Cluster::start(binary, 1, &[]).await?;
            self.load(&other.members[0].client_url).await?;
            self.list(&other, &cluster).await?
        };
        let listed = self.list(&cluster, &cluster).await?;
        self.note(binary.label(), &mut cluster, &listed, &mut figures);
        let (mut beside, mut without) = (listed.puts, control.puts);
        let (p99, control) = (percentile(&mut beside, 99), percentile(&mut without, 99));
        let ratio = p99.as_secs_f64() / control.as_secs_f64().max(1e-9);
        figures.add("p99 of small puts, with the lists elsewhere", format!("{} ({ratio:.2})", ms(control)));
        let fault = if !cluster.members[0].running() {
            "the server died".to_owned()
        } else if listed.whole < self.clients {
            format!("{} lists of {} are whole: {:?}", listed.whole, self.clients, listed.first_error)
        } else if ratio > self.p99_ratio_max {
            format!("the lists make the p99 of small puts {ratio:.2} times as long")
        } else {
            return Ok(figures);
        };
        Err(cluster.explain(Failure::new(fault).note(figures.to_string())))
    }

    fn note(&self, label: &str, cluster: &mut Cluster, listed: &Listed, figures: &mut Figures) {
        let seconds = listed.took.as_secs_f64();
        figures.add(format!("{label}: lists that are whole"), format!("{} in {seconds:.1} s", listed.whole));
        if let Some(error) = &listed.first_error {
            figures.add(format!("{label}: first error"), error.clone());
        }
        let state = if cluster.members[0].running() {
            let (resident, peak) = cluster.members[0].memory();
            format!("{}, peak {}", mib(resident), mib(peak))
        } else {
            "killed".to_owned()
        };
        figures.add(format!("{label}: memory"), state);
        let mut puts = listed.puts.clone();
        let (p50, p99) = (percentile(&mut puts, 50), percentile(&mut puts, 99));
        figures.add(format!("{label}: {} puts, p50, p99", puts.len()), format!("{}, {}", ms(p50), ms(p99)));
    }

    /// Starts a server with the memory limit.
    async fn limited(&self, binary: &Binary) -> Result<(MemoryLimit, Cluster), Failure> {
        let cluster = Cluster::start(binary, 1, &[]).await?;
        let limit = MemoryLimit::new(cluster.members[0].pid(), self.memory_mib << 20)?;
        Ok((limit, cluster))
    }

    async fn load(&self, url: &str) -> Result<(), Failure> {
        let client = Client::new(url, EVENTUALLY);
        let (keys, value) = (self.keys, "v".repeat(self.value_bytes));
        let mut loaders = tokio::task::JoinSet::new();
        for loader in 0..LOADERS {
            let (client, value) = (client.clone(), value.clone());
            loaders.spawn(async move {
                for first in (loader * BATCH..keys).step_by(LOADERS * BATCH) {
                    let batch = first..(first + BATCH).min(keys);
                    let put = |key| put_op(&format!("{PREFIX}{key:010}"), &value);
                    let txn = pb::TxnRequest { success: batch.map(put).collect(), ..Default::default() };
                    client.txn(txn).await.or_fail("load a batch")?;
                }
                Ok::<_, Failure>(())
            });
        }
        loaders.join_all().await.into_iter().collect()
    }

    /// Runs all lists against `listed` while sending small puts to `put`.
    async fn list(&self, listed: &Cluster, put: &Cluster) -> Result<Listed, Failure> {
        let stop = Arc::new(AtomicBool::new(false));
        let putting = {
            let (client, stop) = (Client::new(&put.members[0].client_url, EVENTUALLY), stop.clone());
            tokio::spawn(async move {
                let mut took = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let begin = Instant::now();
                    // Puts fail if the server has died.
                    if client.put("small", "value").await.ok().is_none() && stop.load(Ordering::Relaxed) {
                        break;
                    }
                    took.push(begin.elapsed());
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
                took
            })
        };
        let begin = Instant::now();
        let address = listed.members[0].client_url.trim_start_matches("http://").to_owned();
        let (clients, keys, seconds) = (self.clients, self.keys, self.seconds_max);
        let lists = apart(async move {
            let mut lists = tokio::task::JoinSet::new();
            for _ in 0..clients {
                let list =
                    tokio::time::timeout(Duration::from_secs(seconds), list_all(address.clone(), keys));
                lists.spawn(async move {
                    list.await.unwrap_or_else(|_| Err(format!("it has not ended after {seconds} s")))
                });
            }
            lists.join_all().await
        })?;
        let lists = lists.await.map_err(|_| Failure::new("the clients panicked"))?;
        let took = begin.elapsed();
        stop.store(true, Ordering::Relaxed);
        let puts = putting.await.map_err(|error| Failure::new(format!("the putter panicked: {error}")))?;
        let whole = lists.iter().filter(|list| list.is_ok()).count();
        let first_error = lists.into_iter().find_map(Result::err);
        Ok(Listed { whole, first_error, took, puts })
    }
}

/// Requests all keys and counts the rows as they arrive.
async fn list_all(address: String, keys: usize) -> Result<(), String> {
    let text = |error: &dyn std::error::Error| error.to_string();
    let stream = tokio::net::TcpStream::connect(&address).await.map_err(|error| text(&error))?;
    let (mut client, connection) = http2::Builder::new(TokioExecutor::new())
        .max_frame_size(FRAME_BYTES_MAX)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|error| text(&error))?;
    tokio::spawn(connection);
    let range = prefix_range(PREFIX);
    let mut body = BytesMut::new();
    body.put_u8(0);
    body.put_u32(range.encoded_len() as u32);
    range.encode(&mut body).expect("a buffer grows");
    let request = http::Request::post(format!("http://{address}/etcdserverpb.KV/Range"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(body.freeze()))
        .expect("the parts are valid");
    let mut response = client.send_request(request).await.map_err(|error| text(&error))?;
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
    begun: bool,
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
            if !self.begun {
                if let [_, a, b, c, d] = self.head[..] {
                    self.left = u32::from_be_bytes([a, b, c, d]) as usize;
                    (self.begun, self.head) = (true, Vec::new());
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
    fn new(pid: u32, bytes: u64) -> Result<Self, Failure> {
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
            Failure::new(format!("cannot limit the memory with {}: {error}", limit.0.display()))
                .note("this scenario needs root and control groups".to_owned())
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
    use super::*;

    #[test]
    fn rows_are_counted_however_the_message_is_cut() {
        let row =
            |len| cairn_net::proto::mvccpb::KeyValue { value: vec![1; len].into(), ..Default::default() };
        let kvs = vec![row(0), row(10), row(1000), row(100_000)];
        let header = Some(pb::ResponseHeader { revision: 1 << 40, ..Default::default() });
        let response = pb::RangeResponse { header, kvs, count: 300, ..Default::default() };
        let mut message = BytesMut::new();
        message.put_u8(0);
        message.put_u32(response.encoded_len() as u32);
        response.encode(&mut message).unwrap();
        for size in [1, 3, 7, 4096, message.len()] {
            let mut rows = Rows::default();
            message.chunks(size).for_each(|part| rows.count(&Bytes::copy_from_slice(part)));
            assert_eq!((rows.rows, rows.left, rows.skip), (4, 0, 0), "in pieces of {size}");
        }
    }
}
