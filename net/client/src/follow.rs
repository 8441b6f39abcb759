//! Follows the keys under a prefix: first a full listing, then every change.
//!
//! The [`Source`] is the local member or a remote cluster. If the source fails or has compacted missed
//! revisions, the full listing is sent again, so the receiver needs no recovery logic.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::types::prefix_end;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::pool::Pool;
use crate::proto::etcdserverpb as pb;
use crate::proto::mvccpb::Event;
use crate::proto::mvccpb::event::EventType;

/// The pause before a failed source is read again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The maximum number of concurrent lease lookups.
const LEASES_CONCURRENT: usize = 64;

/// A key with its value and lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The full key, including the prefix.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The key's lease, or 0.
    pub lease: i64,
}

/// An update for the receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A full listing, which replaces all earlier state.
    All(Vec<Row>),
    /// The source has found its data to be wrong, so all earlier state is void.
    Void,
    /// A key was created or updated.
    Put(Row),
    /// A key was deleted.
    Deleted(Bytes),
    /// A lease ID and its granted TTL in seconds. It follows the first key that uses the lease.
    Lease(i64, i64),
}

/// The receiver has been dropped.
struct ReceiverGone;

/// A store that can be followed.
pub trait Source {
    /// Returns all keys and the revision at which they were read.
    fn all(&self) -> impl Future<Output = Result<(Vec<Row>, i64), Status>>;
    /// Returns a lease's granted TTL, or `None` if the lease no longer exists.
    fn lease(&self, id: i64) -> impl Future<Output = Option<i64>>;
    /// Sends every change starting at revision `from`, until the source fails.
    fn changes(&self, from: i64, out: &mpsc::Sender<Vec<Change>>) -> impl Future<Output = Status>;
}

/// Follows a prefix on a remote cluster. Returns when the receiver is dropped.
pub fn cluster(pool: Pool, prefix: Bytes, changes: mpsc::Sender<Change>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        follow(&Remote { pool, prefix }, &changes).await;
    })
}

/// Follows `source` and sends its changes to `out`. Returns when the receiver is dropped.
pub async fn follow(source: &impl Source, out: &mpsc::Sender<Change>) {
    let mut last_warning = String::new();
    while !out.is_closed() {
        match follow_once(source, out).await {
            Err(ReceiverGone) => return,
            Ok(status) => {
                let refused = matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied);
                if refused && last_warning != status.message() {
                    status.message().clone_into(&mut last_warning);
                    tracing::warn!(reason = last_warning, "the members refused to list the followed keys");
                }
                tracing::debug!(reason = status.message(), "reading the followed keys again");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Lists all keys and follows their changes. Returns the error that stopped the source.
async fn follow_once(source: &impl Source, out: &mpsc::Sender<Change>) -> Result<Status, ReceiverGone> {
    let (rows, revision) = match source.all().await {
        Ok(all) => all,
        Err(status) if status.code() == Code::DataLoss => {
            return send(out, Change::Void).await.map(|()| status);
        }
        Err(status) => return Ok(status),
    };
    let mut known = HashSet::new();
    let leases: Vec<i64> =
        rows.iter().map(|row| row.lease).filter(|lease| *lease != 0 && known.insert(*lease)).collect();
    send(out, Change::All(rows)).await?;
    let (to_us, mut batches) = mpsc::channel(64);
    let changes = source.changes(revision + 1, &to_us);
    let forwarding = async {
        send_leases(source, leases, out).await?;
        while let Some(batch) = batches.recv().await {
            let mut new = Vec::new();
            for change in batch {
                if let Change::Put(Row { lease, .. }) = change
                    && lease != 0
                    && known.insert(lease)
                {
                    new.push(lease);
                }
                send(out, change).await?;
            }
            send_leases(source, new, out).await?;
        }
        Ok(())
    };
    tokio::select! {
        status = changes => Ok(status),
        result = forwarding => result.map(|()| Status::unavailable("the source of changes has stopped")),
        () = out.closed() => Err(ReceiverGone),
    }
}

async fn send_leases(
    source: &impl Source,
    leases: Vec<i64>,
    out: &mpsc::Sender<Change>,
) -> Result<(), ReceiverGone> {
    let lookups = leases.into_iter().map(|id| async move { (id, source.lease(id).await) });
    let mut results = stream::iter(lookups).buffer_unordered(LEASES_CONCURRENT);
    while let Some((id, ttl)) = results.next().await {
        if let Some(ttl) = ttl {
            send(out, Change::Lease(id, ttl)).await?;
        }
    }
    Ok(())
}

async fn send(out: &mpsc::Sender<Change>, change: Change) -> Result<(), ReceiverGone> {
    out.send(change).await.map_err(|_| ReceiverGone)
}

/// A remote cluster.
struct Remote {
    pool: Pool,
    prefix: Bytes,
}

impl Source for Remote {
    async fn all(&self) -> Result<(Vec<Row>, i64), Status> {
        let range = pb::RangeRequest {
            key: self.prefix.clone(),
            range_end: prefix_end(&self.prefix).into(),
            ..pb::RangeRequest::default()
        };
        let mut client =
            pb::kv_client::KvClient::new(self.pool.clone()).max_decoding_message_size(usize::MAX);
        let range = client.range(range).await?.into_inner();
        let rows = range.kvs.into_iter().map(|kv| Row { key: kv.key, value: kv.value, lease: kv.lease });
        Ok((rows.collect(), range.header.map_or(0, |header| header.revision)))
    }

    async fn lease(&self, id: i64) -> Option<i64> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let mut client = pb::lease_client::LeaseClient::new(self.pool.clone());
        let response = client.lease_time_to_live(request).await.ok()?.into_inner();
        (response.ttl > 0).then_some(response.granted_ttl)
    }

    async fn changes(&self, from: i64, out: &mpsc::Sender<Vec<Change>>) -> Status {
        let watch = async || -> Result<Status, Status> {
            let create = pb::WatchCreateRequest {
                key: self.prefix.clone(),
                range_end: prefix_end(&self.prefix).into(),
                start_revision: from,
                ..pb::WatchCreateRequest::default()
            };
            let mut responses = self.pool.watch(create, MetadataMap::new()).await?;
            while let Some(response) = responses.message().await? {
                if response.canceled {
                    return Ok(Status::out_of_range(response.cancel_reason));
                }
                let change = |event: Event| {
                    let kv = event.kv?;
                    Some(match event.r#type == EventType::Delete as i32 {
                        true => Change::Deleted(kv.key),
                        false => Change::Put(Row { key: kv.key, value: kv.value, lease: kv.lease }),
                    })
                };
                if out.send(response.events.into_iter().filter_map(change).collect()).await.is_err() {
                    return Ok(Status::cancelled("the receiver was dropped"));
                }
            }
            Ok(Status::unavailable("the member has ended the stream"))
        };
        watch().await.unwrap_or_else(|status| status)
    }
}
