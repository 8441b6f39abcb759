//! The objects of the steady load: their keys and values, and the requests that create and update them.
//!
//! Every value consists of new random bytes, so neither compression nor deduplication helps a server.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use cairn_client::proto::etcdserverpb::request_op::Request;
use cairn_client::proto::etcdserverpb::response_op::Response;
use cairn_client::proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use cairn_core::rng::Rng;
use cairn_core::types::prefix_end;
use cairn_harness::client::revision;
use tokio::task::JoinSet;
use tonic::Status;

use crate::connection::{Connections, RANGE};
use crate::drive::Worker;
use crate::error::BenchError;
use crate::unary::UnaryClient;
use crate::workload::{FILL_OPS, TXN};

/// The number of transactions in flight while objects are created.
const FILLERS: usize = 12;
/// An update that takes this long is late.
const LATE: Duration = Duration::from_millis(100);

/// A kind of object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// 400 bytes, like a node's lease.
    Small,
    /// 3 KB, like a pod.
    Large,
}

impl Class {
    pub(super) const ALL: [Self; 2] = [Self::Small, Self::Large];

    fn prefix(self) -> &'static str {
        match self {
            Self::Small => "/registry/leases/bench/object-",
            Self::Large => "/registry/pods/bench/object-",
        }
    }

    pub(super) fn value_bytes(self) -> usize {
        match self {
            Self::Small => 400,
            Self::Large => 3_000,
        }
    }

    /// Returns the key range of all objects of this kind.
    pub(super) fn range(self) -> (Bytes, Bytes) {
        (self.prefix().into(), prefix_end(self.prefix().as_bytes()).into())
    }

    /// The inverse of [`Self::key`].
    pub(super) fn number(self, key: &[u8]) -> Option<usize> {
        str::from_utf8(key.strip_prefix(self.prefix().as_bytes())?).ok()?.parse().ok()
    }

    pub(crate) fn key(self, number: usize) -> Bytes {
        format!("{}{number:010}", self.prefix()).into()
    }

    fn put(self, key: Bytes, rng: &mut Rng) -> RequestOp {
        let mut value = vec![0; self.value_bytes()];
        value.as_chunks_mut().0.fill_with(|| rng.next_u64().to_le_bytes());
        let put = PutRequest { key, value: value.into(), ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    }
}

/// What the client knows about the objects of one kind.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// The latest known `mod_revision` of each object.
    pub(super) revisions: Vec<AtomicI64>,
    /// The number of successful updates.
    pub(super) updates: AtomicU64,
    /// The revision of the latest successful update.
    pub(super) updated: AtomicI64,
}

/// The client's cache of all objects.
#[derive(Debug, Default)]
pub(crate) struct Objects(pub(super) [Known; 2]);

impl Objects {
    /// Writes `keys` objects of each kind.
    pub(crate) async fn create(members: &Connections<UnaryClient>, keys: usize) -> Result<Self, BenchError> {
        let mut objects = Self::default();
        for class in Class::ALL {
            objects.grow(members, class, keys).await?;
        }
        Ok(objects)
    }

    /// Writes new objects until there are `keys` of this kind.
    pub(crate) async fn grow(
        &mut self,
        members: &Connections<UnaryClient>,
        class: Class,
        keys: usize,
    ) -> Result<(), BenchError> {
        let revisions = &mut self.0[class as usize].revisions;
        let mut batches = (revisions.len()..keys).step_by(FILL_OPS as usize).enumerate();
        revisions.resize_with(keys, AtomicI64::default);
        let mut writing = JoinSet::new();
        loop {
            for (batch, first) in batches.by_ref().take(FILLERS - writing.len()) {
                let (member, numbers) = (members.of(batch), first..keys.min(first + FILL_OPS as usize));
                let write = async move {
                    let mut rng = Rng::derive(0, &[class as u64, first as u64]);
                    let success =
                        numbers.clone().map(|number| class.put(class.key(number), &mut rng)).collect();
                    let txn = TxnRequest { success, ..TxnRequest::default() };
                    (numbers, member.request::<TxnResponse>(TXN, &txn).await)
                };
                writing.spawn_on(write, members.runtime(batch));
            }
            let Some(written) = writing.join_next().await else { return Ok(()) };
            let (numbers, response) = written.expect("a client does not panic");
            let written = revision(&response.map_err(BenchError::prepare("writing the keys"))?.header);
            revisions[numbers].fill_with(|| written.into());
        }
    }

    pub(super) fn of(&self, class: Class) -> &Known {
        &self.0[class as usize]
    }
}

/// Counts the updates that were late or failed, while a run is in progress.
#[derive(Debug, Default)]
pub(crate) struct Misses {
    pub(super) late: AtomicU64,
    pub(super) failed: AtomicU64,
}

/// A client that updates random objects as Kubernetes' API server does.
#[derive(Debug)]
pub(crate) struct Updater {
    pub(crate) member: UnaryClient,
    pub(crate) objects: Arc<Objects>,
    pub(crate) rng: Rng,
    pub(crate) misses: Arc<Misses>,
}

impl Updater {
    /// Replaces an object if it has the cached revision. After a conflict, the update is repeated with the revision
    /// that the transaction has read instead.
    pub(crate) async fn update(&mut self, class: Class, number: usize) -> Result<(), Status> {
        let known = self.objects.of(class);
        let (key, cached) = (class.key(number), &known.revisions[number]);
        loop {
            let unchanged = Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Mod.into(),
                key: key.clone(),
                target_union: Some(TargetUnion::ModRevision(cached.load(Ordering::Relaxed))),
                ..Compare::default()
            };
            let get = Request::RequestRange(RangeRequest { key: key.clone(), ..RangeRequest::default() });
            let txn = TxnRequest {
                compare: vec![unchanged],
                success: vec![class.put(key.clone(), &mut self.rng)],
                failure: vec![RequestOp { request: Some(get) }],
            };
            let response: TxnResponse = self.member.request(TXN, &txn).await?;
            if response.succeeded {
                cached.fetch_max(revision(&response.header), Ordering::Relaxed);
                known.updated.fetch_max(revision(&response.header), Ordering::Relaxed);
                known.updates.fetch_add(1, Ordering::Relaxed);
                return Ok(());
            }
            let current = match response.responses.first().and_then(|first| first.response.as_ref()) {
                Some(Response::ResponseRange(range)) => range.kvs.first(),
                _ => None,
            };
            let current = current.ok_or_else(|| Status::not_found("keys that were written are missing"))?;
            cached.fetch_max(current.mod_revision, Ordering::Relaxed);
        }
    }
}

impl Worker for Updater {
    async fn operate(&mut self, operation: u64) -> Result<(), Status> {
        let class = if operation % 7 == 6 { Class::Large } else { Class::Small };
        let number = self.rng.below(self.objects.of(class).revisions.len() as u64) as usize;
        self.update(class, number).await
    }

    fn observe(&self, latency: Option<Duration>) {
        let count = match latency {
            None => &self.misses.failed,
            Some(latency) if latency >= LATE => &self.misses.late,
            Some(_) => return,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }
}

/// A client that reads random small objects with linearizable gets.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) member: UnaryClient,
    pub(crate) keys: usize,
}

impl Worker for Reader {
    async fn operate(&mut self, operation: u64) -> Result<(), Status> {
        let key = Class::Small.key(Rng::derive(0, &[operation]).below(self.keys as u64) as usize);
        self.member.call(RANGE, &RangeRequest { key, ..RangeRequest::default() }).await.map(drop)
    }
}
