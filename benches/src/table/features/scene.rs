//! The state in which a load runs, and the steps that prepare it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::LazyLock;

use bytes::Bytes;
use cairn_client::method::Method;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseGrantResponse, PutRequest, RangeRequest, RangeResponse,
    RequestOp, SnapshotRequest, TxnRequest,
};
use cairn_core::rng::Rng;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::client::Http;
use super::requests::{delete_op, key, put_op, v2_set};
use super::setup::Running;
use super::watchers::{Tally, Watchers};
use crate::access::AccessOptions;
use crate::connection::{Access, Link as _, READY, connect};
use crate::error::BenchError;
use crate::security::USER;
use crate::unary::UnaryClient;

/// The clients of a load share this many connections, as those of one API server do.
const LINKS: usize = 3;
/// The requests that a preparation has in flight.
const CONCURRENCY: usize = 64;
/// The limits of a transaction that fills the store.
const BATCH_KEYS: u64 = 100;
const BATCH_BYTES: u64 = 500_000;
const LEASE_TTL: i64 = 600;
/// A lease of [`Step::Expiring`] outlasts the preparation of its load.
const EXPIRING_TTL: i64 = 5;

/// Values are parts of these random bytes, which no server can compress.
static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
    let mut rng = Rng::new(1);
    std::iter::repeat_with(|| rng.next_u64().to_le_bytes()).take(1 << 19).flatten().collect()
});

/// A part of a preparation. Numbers of keys, leases, watchers and connections follow `--percent`.
#[derive(Clone, Copy)]
pub(super) enum Step {
    /// Writes this many keys of a kind in random order, with values of this size.
    Fill(&'static str, u64, usize),
    /// Like `Fill`, with the first lease.
    FillLeased(&'static str, u64, usize),
    /// Deletes the first keys of a kind in random order.
    Delete(&'static str, u64),
    /// Remembers the current revision.
    Mark,
    Compact,
    /// Grants leases.
    Leases(u64),
    /// Writes keys of a kind, each with a lease that soon expires.
    Expiring(&'static str, u64),
    Watch(Watchers),
    /// Opens watchers of a kind through the JSON gateway.
    JsonWatchers(&'static str, u64),
    /// Writes keys of the v2 API.
    FillV2(u64),
    /// Starts long polls of the v2 API that nothing ends.
    Polls(u64),
    /// Opens connections that make one request.
    Connections(u64),
    /// Saves the file `snapshot.db` in the cluster's directory.
    Snapshot,
    /// Logs the load's clients in as `root`.
    BecomeRoot,
    /// Does nothing, for a load that only waits for events.
    Nothing,
}

/// What a load's clients know. Dropping it closes their connections.
pub(super) struct Scene {
    pub(super) endpoints: Vec<String>,
    pub(super) access: Access,
    options: AccessOptions,
    directory: PathBuf,
    percent: u64,
    links: Vec<UnaryClient>,
    /// The number of keys of each kind that was filled.
    pub(super) keys: BTreeMap<&'static str, u64>,
    pub(super) leases: Vec<i64>,
    /// The revision after the preparation, and that of [`Step::Mark`].
    pub(super) revision: i64,
    pub(super) marked: i64,
    pub(super) watchers: u64,
    pub(super) tally: watch::Sender<Tally>,
    /// The connections and the tasks that last as long as the load.
    pub(super) held: Vec<UnaryClient>,
    pub(super) tasks: JoinSet<()>,
}

/// Returns the value of an operation.
pub(super) fn value(number: u64, len: usize) -> Bytes {
    let start = Rng::new(number).below((NOISE.len() - len) as u64) as usize;
    NOISE.slice(start..start + len)
}

impl Scene {
    pub(super) async fn open(running: &Running, percent: u64) -> Result<Self, BenchError> {
        let mut scene = Self {
            endpoints: running.endpoints.clone(),
            access: Access::default(),
            options: running.testbed.access.clone(),
            directory: running.testbed.cluster.directory().to_owned(),
            percent,
            links: Vec::new(),
            keys: BTreeMap::new(),
            leases: Vec::new(),
            revision: 0,
            marked: 0,
            watchers: 0,
            tally: watch::Sender::default(),
            held: Vec::new(),
            tasks: JoinSet::new(),
        };
        scene.log_in().await?;
        Ok(scene)
    }

    async fn log_in(&mut self) -> Result<(), BenchError> {
        self.access = self.options.open(&self.endpoints[0]).await?;
        self.links = self.connect(LINKS as u64).await?;
        Ok(())
    }

    /// Applies `--percent` to a size. One stays one, because a prefix can be deleted only once, for example.
    pub(super) fn scaled(&self, size: u64) -> u64 {
        if size == 1 { 1 } else { (size * self.percent).div_ceil(100) }
    }

    /// Returns the URL of a client, which alternates between the members.
    pub(super) fn endpoint(&self, client: u64) -> &str {
        &self.endpoints[client as usize % self.endpoints.len()]
    }

    /// Returns the shared connection of a client.
    pub(super) fn link(&self, client: u64) -> &UnaryClient {
        &self.links[client as usize % self.links.len()]
    }

    /// Returns a key of a kind. The numbers wrap around if that kind was filled.
    pub(super) fn key(&self, kind: &str, number: u64) -> Bytes {
        key(kind, self.keys.get(kind).map_or(number, |keys| number % keys))
    }

    /// Opens connections, each of which has made a request.
    pub(super) async fn connect(&self, count: u64) -> Result<Vec<UnaryClient>, BenchError> {
        let open = async |number| {
            let link = UnaryClient::open(self.endpoint(number), &self.access).await?;
            let ready = RangeRequest { key: READY.into(), ..RangeRequest::default() };
            link.clone().range(ready).await.map_err(BenchError::prepare("the first request"))?;
            Ok(link)
        };
        stream::iter(0..count).map(open).buffered(CONCURRENCY).try_collect().await
    }

    /// Waits until the watchers have received what `is_done` asks for.
    pub(super) async fn wait_for(&self, is_done: impl Fn(&Tally) -> bool) -> Result<(), BenchError> {
        let mut tally = self.tally.subscribe();
        let tally =
            tally.wait_for(|it| is_done(it) || it.failure.is_some()).await.expect("the scene has the sender");
        tally.failure.clone().map_or(Ok(()), |failure| Err(BenchError::Failed(failure)))
    }

    pub(super) async fn prepare(&mut self, steps: &[Step]) -> Result<(), BenchError> {
        for step in steps {
            self.perform(step).await?;
        }
        self.revision = self.current_revision().await?;
        Ok(())
    }

    pub(super) async fn perform(&mut self, step: &Step) -> Result<(), BenchError> {
        match *step {
            Step::Fill(kind, keys, len) => self.fill(kind, keys, len, 0).await?,
            Step::FillLeased(kind, keys, len) => self.fill(kind, keys, len, self.leases[0]).await?,
            Step::Delete(kind, keys) => {
                self.change(keys, BATCH_KEYS, |number| delete_op(key(kind, number))).await?
            }
            Step::Mark => self.marked = self.current_revision().await?,
            Step::Compact => {
                let compaction =
                    CompactionRequest { revision: self.current_revision().await?, physical: true };
                self.call::<()>(0, Method::Compact, &compaction).await?;
            }
            Step::Leases(count) => {
                let grants = stream::iter(0..self.scaled(count)).map(|number| self.grant(number, LEASE_TTL));
                self.leases = grants.buffered(CONCURRENCY).try_collect().await?;
            }
            Step::Expiring(kind, count) => {
                let put = async |number| {
                    let lease = self.grant(number, EXPIRING_TTL).await?;
                    let put = PutRequest { key: key(kind, number), lease, ..PutRequest::default() };
                    self.call::<()>(number, Method::Put, &put).await
                };
                stream::iter(0..self.scaled(count))
                    .map(put)
                    .buffered(CONCURRENCY)
                    .try_collect::<()>()
                    .await?;
            }
            Step::Watch(watchers) => watchers.open(self).await?,
            Step::JsonWatchers(kind, count) => self.watch_through_gateway(kind, count).await?,
            Step::FillV2(keys) => {
                let mut http = Http::open(self, 0).await?;
                self.keys.insert("v2", self.scaled(keys));
                for number in 0..self.scaled(keys) {
                    http.fetch(v2_set(self, number, ""))
                        .await
                        .map_err(BenchError::prepare("writing a v2 key"))?;
                }
            }
            Step::Polls(count) => self.start_polls(count).await?,
            Step::Connections(count) => self.held = self.connect(self.scaled(count)).await?,
            Step::Snapshot => self.save_snapshot().await?,
            Step::BecomeRoot => {
                self.options.user = Some(format!("root:{}", USER.1));
                self.log_in().await?;
            }
            Step::Nothing => {}
        }
        Ok(())
    }

    async fn call<M: Message + Default>(
        &self,
        client: u64,
        method: Method,
        request: &impl Message,
    ) -> Result<M, BenchError> {
        self.link(client)
            .request(method.row().path, request)
            .await
            .map_err(BenchError::prepare(method.row().name))
    }

    async fn current_revision(&self) -> Result<i64, BenchError> {
        let ready = RangeRequest { key: READY.into(), ..RangeRequest::default() };
        let response: RangeResponse = self.call(0, Method::Range, &ready).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    async fn grant(&self, client: u64, ttl: i64) -> Result<i64, BenchError> {
        let granted: LeaseGrantResponse =
            self.call(client, Method::LeaseGrant, &LeaseGrantRequest { ttl, id: 0 }).await?;
        Ok(granted.id)
    }

    async fn fill(
        &mut self,
        kind: &'static str,
        keys: u64,
        len: usize,
        lease: i64,
    ) -> Result<(), BenchError> {
        self.keys.insert(kind, self.scaled(keys));
        let batch = (BATCH_BYTES / len as u64).clamp(1, BATCH_KEYS);
        self.change(keys, batch, |number| put_op(key(kind, number), value(number, len), lease)).await
    }

    /// Changes keys in random order, as updates do, with `batch` keys in each transaction.
    async fn change(&self, keys: u64, batch: u64, op: impl Fn(u64) -> RequestOp) -> Result<(), BenchError> {
        let mut rng = Rng::new(self.current_revision().await?.unsigned_abs());
        let mut numbers = Vec::from_iter(0..self.scaled(keys));
        numbers.sort_by_cached_key(|_| rng.next_u64());
        let write = async |numbers: &[u64]| {
            let txn =
                TxnRequest { success: numbers.iter().copied().map(&op).collect(), ..TxnRequest::default() };
            self.call::<()>(numbers[0], Method::Txn, &txn).await
        };
        stream::iter(numbers.chunks(batch as usize)).map(write).buffered(LINKS).try_collect().await
    }

    async fn save_snapshot(&self) -> Result<(), BenchError> {
        let mut maintenance = MaintenanceClient::new(connect(self.endpoint(0), &self.access).await?);
        let chunks = async {
            maintenance.snapshot(SnapshotRequest {}).await?.into_inner().try_collect::<Vec<_>>().await
        };
        let chunks = chunks.await.map_err(BenchError::prepare("the snapshot"))?;
        let file = Vec::from_iter(chunks.into_iter().map(|chunk| chunk.blob)).concat();
        std::fs::write(self.directory.join("snapshot.db"), file)
            .map_err(BenchError::io("saving the snapshot"))
    }
}
