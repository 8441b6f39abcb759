//! Sends one snapshot: an offer, checksummed chunks, and the checksum of the whole.
//!
//! The receiver acknowledges every chunk that it has stored. The sender keeps up to [`WINDOW_CHUNKS`]
//! unacknowledged chunks. This bounds memory, paces the sender to the receiver's disk, and lets a broken
//! transfer resume without reading the source again.
//!
//! Invariant: `kept` contains the consecutive chunks just before `read`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::types::MemberId;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::connect::{Path, client, dial};
use super::proto::{SnapshotAck, SnapshotChunk, SnapshotData, SnapshotEnd, snapshot_chunk::Part};
use super::relay::Directory;
use super::{CHUNK_BYTES_MAX, PeerConfig, REMOVED_TEXT, route};

/// The maximum number of chunks in flight.
const WINDOW_CHUNKS: usize = 8;
/// The maximum number of consecutive attempts that fail without storing a chunk.
const ATTEMPTS_MAX: u32 = 8;
/// How long the receiver may take to store a chunk, or to verify the whole snapshot.
pub(super) const ACK_TIMEOUT: Duration = Duration::from_secs(60);
/// The bounds of the pause after a refusal. The node starts another transfer as soon as it learns of a failure.
const REFUSAL_PAUSE_MIN: Duration = Duration::from_secs(1);
const REFUSAL_PAUSE_MAX: Duration = Duration::from_secs(60);

type Report = Box<dyn FnOnce(Result<(), String>) + Send>;
type Chunks = Box<dyn Iterator<Item = Result<Bytes, String>> + Send>;
/// A read of the source on the blocking pool. It returns the source with the chunk.
type Read = JoinHandle<(Chunks, Option<Result<Bytes, String>>)>;

/// Reports the outcome exactly once, even when the runtime drops the task.
pub(super) struct OutcomeReporter(Option<Report>);

impl OutcomeReporter {
    pub(super) fn new(done: Report) -> Self {
        Self(Some(done))
    }

    pub(super) fn call(mut self, result: Result<(), String>) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }
}

impl Drop for OutcomeReporter {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err("the transport stopped".to_owned()));
        }
    }
}

/// Why a transfer, or one attempt at it, failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// Another attempt may succeed.
    #[error("{0}")]
    Retry(String),
    /// Retrying cannot help.
    #[error("{0}")]
    Final(String),
    /// The receiver cannot take the snapshot, for example because its disk is full.
    #[error("the receiving member reports: {0}")]
    Refused(String),
    /// The receiver reports that this member was removed from the cluster.
    #[error("{REMOVED_TEXT}")]
    Removed,
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let text = status.message().to_owned();
        match status.code() {
            _ if route::is_removed_error(&status) => Self::Removed,
            Code::Aborted => Self::Refused(text),
            Code::PermissionDenied | Code::FailedPrecondition | Code::InvalidArgument => Self::Final(text),
            _ => Self::Retry(text),
        }
    }
}

/// A snapshot transfer in progress.
pub(super) struct Transfer {
    config: Arc<PeerConfig>,
    to: MemberId,
    header: Bytes,
    chunks: Option<Chunks>,
    /// The read in progress. It outlives an attempt that is cancelled, or the source would seem to have ended.
    reading: Option<Read>,
    /// The number of the next chunk to read from the source.
    read: u64,
    total_crc: crc32fast::Hasher,
    kept: VecDeque<SnapshotData>,
    /// The receiver has stored all chunks before this number.
    stored: u64,
}

impl Transfer {
    pub(super) fn new(config: Arc<PeerConfig>, to: MemberId, header: Bytes, chunks: Chunks) -> Self {
        Self {
            config,
            to,
            header,
            chunks: Some(chunks),
            reading: None,
            read: 0,
            total_crc: crc32fast::Hasher::new(),
            kept: VecDeque::new(),
            stored: 0,
        }
    }

    /// Sends until the receiver has verified the snapshot, or the transfer fails permanently.
    pub(super) async fn run(
        mut self,
        mut urls: watch::Receiver<Vec<String>>,
        mut relays: watch::Receiver<BTreeMap<MemberId, MemberId>>,
        directory: Directory,
        mut stopped: watch::Receiver<bool>,
    ) -> Result<(), Failure> {
        let failure = |reason: &str| Failure::Final(reason.to_owned());
        let mut failed = 0;
        let mut rotation = 0;
        let (to, started) = (self.to, Instant::now());
        loop {
            let via = relays.borrow().get(&to).copied();
            let address = directory(via.unwrap_or(to)).ok_or_else(|| failure("the peer was removed"))?;
            let path = address.paths.get(rotation % address.paths.len().max(1));
            let path = path.ok_or_else(|| failure("the peer has no URL"))?;
            let before = self.stored;
            let gone = async { while urls.changed().await.is_ok() {} };
            let rerouted = async { relays.wait_for(|relays| relays.get(&to).copied() != via).await.is_ok() };
            let attempt = tokio::select! {
                attempt = self.attempt(path, via) => attempt,
                true = rerouted => Err(Failure::Retry("the path to the peer changed".to_owned())),
                () = gone => return Err(failure("the peer was removed")),
                _ = stopped.wait_for(|stopped| *stopped) => return Err(failure("the transport stopped")),
            };
            let reason = match attempt {
                Err(Failure::Retry(reason)) => reason,
                Err(refusal @ Failure::Refused(_)) => {
                    // The view and the buffers are not needed during the pause.
                    drop(self);
                    let pause = (4 * started.elapsed()).clamp(REFUSAL_PAUSE_MIN, REFUSAL_PAUSE_MAX);
                    let _ = tokio::time::timeout(pause, stopped.wait_for(|stopped| *stopped)).await;
                    return Err(refusal);
                }
                result => return result,
            };
            tracing::debug!(
                peer = format!("{:x}", self.to),
                url = path.url,
                reason,
                stored = self.stored,
                "a snapshot transfer was interrupted"
            );
            rotation += 1;
            failed = if self.stored > before { 1 } else { failed + 1 };
            if failed >= ATTEMPTS_MAX {
                return Err(Failure::Retry(reason));
            }
            let delay = (self.config.backoff_min * (1 << (failed - 1))).min(self.config.backoff_max);
            tokio::time::sleep(delay).await;
        }
    }

    async fn attempt(&mut self, path: &Path, via: Option<MemberId>) -> Result<(), Failure> {
        let channel = dial(&path.config, &path.url).await?;
        let (outbound, body) = mpsc::channel(1);
        let offer = SnapshotChunk { part: Some(Part::Offer(self.header.clone())) };
        outbound.send(offer).await.map_err(|_| Failure::Retry("the connection closed".to_owned()))?;
        let request = route::routed_via(&self.config, self.to, via, ReceiverStream::new(body));
        let mut client = client(channel);
        let opened = tokio::time::timeout(ACK_TIMEOUT, client.install_snapshot(request)).await;
        let mut acks = opened.map_err(|_| timed_out())??.into_inner();
        let start = next_ack(&mut acks).await?.next_seq;
        self.acknowledge(start)?;
        let mut next = start;
        let mut ended = false;
        loop {
            // The receiver may already have chunks from an earlier transfer that we have not read yet.
            // `chunk` reads them anyway, because the checksum covers every byte.
            while !ended && next - self.stored < WINDOW_CHUNKS as u64 {
                let part = match self.chunk(next).await? {
                    Some(data) => Part::Data(data),
                    None => Part::End(self.end()),
                };
                ended = matches!(part, Part::End(_));
                next += u64::from(!ended);
                let sent = outbound.send(SnapshotChunk { part: Some(part) }).await;
                if sent.is_err() {
                    break;
                }
            }
            let ack = next_ack(&mut acks).await?;
            if ack.complete {
                return Ok(());
            }
            self.acknowledge(ack.next_seq)?;
        }
    }

    /// Returns chunk `seq` and keeps it until it is acknowledged; `None` after the last chunk.
    async fn chunk(&mut self, seq: u64) -> Result<Option<SnapshotData>, Failure> {
        let first_kept = self.read - self.kept.len() as u64;
        if let Some(data) = seq.checked_sub(first_kept).and_then(|at| self.kept.get(at as usize)) {
            return Ok(Some(data.clone()));
        }
        while self.read <= seq {
            if let Some(mut chunks) = self.chunks.take() {
                self.reading = Some(tokio::task::spawn_blocking(move || {
                    let payload = chunks.next();
                    (chunks, payload)
                }));
            }
            let Some(reading) = &mut self.reading else { return Ok(None) };
            let read = reading.await;
            self.reading = None;
            let (chunks, payload) =
                read.map_err(|_| Failure::Final("reading the snapshot failed".to_owned()))?;
            // An exhausted iterator is dropped rather than polled again.
            let Some(payload) = payload else { return Ok(None) };
            self.chunks = Some(chunks);
            let payload = payload.map_err(Failure::Final)?;
            if payload.len() > CHUNK_BYTES_MAX {
                return Err(Failure::Final(format!("snapshot chunk {} is too large", self.read)));
            }
            self.total_crc.update(&payload);
            let data = SnapshotData { seq: self.read, crc: crc32fast::hash(&payload), payload };
            self.read += 1;
            if data.seq >= self.stored {
                self.kept.push_back(data);
            }
        }
        Ok(self.kept.back().cloned())
    }

    fn end(&self) -> SnapshotEnd {
        SnapshotEnd { chunks: self.read, total_crc: self.total_crc.clone().finalize() }
    }

    fn acknowledge(&mut self, next_seq: u64) -> Result<(), Failure> {
        let first_kept = self.read - self.kept.len() as u64;
        if next_seq < first_kept {
            // The receiver lost chunks that it had acknowledged, for example in a restart.
            return Err(Failure::Final(format!(
                "the receiver requested chunk {next_seq}, but the earliest buffered chunk is {first_kept}"
            )));
        }
        self.stored = next_seq;
        while self.kept.front().is_some_and(|data| data.seq < next_seq) {
            self.kept.pop_front();
        }
        Ok(())
    }
}

fn timed_out() -> Failure {
    Failure::Retry("the receiver did not respond in time".to_owned())
}

async fn next_ack(acks: &mut Streaming<SnapshotAck>) -> Result<SnapshotAck, Failure> {
    let ack = tokio::time::timeout(ACK_TIMEOUT, acks.message()).await.map_err(|_| timed_out())??;
    ack.ok_or_else(|| Failure::Retry("the receiver closed the transfer".to_owned()))
}
