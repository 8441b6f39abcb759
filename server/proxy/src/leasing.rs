//! `--experimental-leasing-prefix`: serves linearizable reads from memory, using the protocol of etcd's
//! leasing clients.
//!
//! A reader takes ownership of a key by creating a leasing key, `PREFIX` plus the key's name, with its own
//! lease. A writer checks in the same transaction that no other client owns the key. If the key has an owner,
//! the writer puts `REVOKE` into the leasing key and waits until the owner has deleted it. A dead owner's
//! leasing keys expire with its lease.
//!
//! Only requests without credentials are served from memory, because a member must check a user's
//! permissions.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::mvccpb::event::EventType;
use cairn_client::proto::mvccpb::{Event, KeyValue};
use futures::{StreamExt as _, stream};
use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

use super::namespace::Namespace;
use super::owned::Owned;
use super::{GrpcProxy, token_metadata};
use pb::request_op::Request as Op;
use pb::response_op::Response as OpResponse;

/// A write to more keys is treated as a write to all keys, because members limit the operations per
/// transaction.
const TARGETS_MAX: usize = 120;
/// The maximum number of leasing keys that are removed concurrently.
pub(crate) const CONCURRENT_REMOVALS_MAX: usize = 16;
/// The value with which a writer asks the owner to release a key.
pub(crate) const REVOKE: &[u8] = b"REVOKE";

/// The proxy's leasing state.
#[derive(Debug)]
pub(crate) struct Leasing {
    pub(crate) names: Namespace,
    owned: Mutex<Owned>,
    /// Signals that there may be leasing keys to delete.
    pub(crate) released: Notify,
}

impl Leasing {
    /// Returns `None` if the prefix is empty, which disables leasing.
    pub(crate) fn new(prefix: &Bytes) -> Option<Self> {
        let names = Namespace(prefix.clone());
        (!prefix.is_empty()).then(|| Self { names, owned: Mutex::default(), released: Notify::new() })
    }

    pub(crate) fn owned(&self) -> MutexGuard<'_, Owned> {
        cairn_net::panics::lock(&self.owned)
    }

    /// Returns the number of reads that were served from memory.
    pub(crate) fn hits(&self) -> u64 {
        self.owned().hits
    }

    /// Returns the leasing key for a key.
    pub(crate) fn name(&self, key: &Bytes) -> Bytes {
        let mut name = key.clone();
        self.names.prefix_key(&mut name);
        name
    }

    /// Returns the key that a leasing key refers to.
    pub(crate) fn key(&self, name: &Bytes) -> Bytes {
        let mut key = name.clone();
        self.names.strip_key(&mut key);
        key
    }
}

/// An attempt to own a key. Dropping it abandons the attempt.
struct Attempt<'a> {
    leasing: &'a Leasing,
    key: &'a Bytes,
    ticket: u64,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.leasing.owned().record_failure(self.key, self.ticket, Instant::now());
    }
}

/// A write in progress. If it is dropped during a request, its outcome is unknown.
struct Write<'a> {
    leasing: &'a Leasing,
    /// The written keys, each with the create revision of the proxy's leasing key, or 0.
    keys: Vec<(Bytes, i64)>,
    ranges: Vec<(Bytes, Bytes, u64)>,
    /// Whether the outcome is known.
    known: bool,
}

impl<'a> Write<'a> {
    fn begin(leasing: &'a Leasing, op: &Op) -> Self {
        let mut targets = BTreeSet::new();
        collect_targets(op, &mut targets);
        if targets.len() > TARGETS_MAX {
            targets = BTreeSet::from([(Bytes::from_static(b"\0"), Bytes::from_static(b"\0"))]);
        }
        let (mut keys, mut ranges) = (Vec::new(), Vec::new());
        let mut owned = leasing.owned();
        for (key, end) in targets {
            if end.is_empty() {
                owned.write(&key);
                keys.push((key, 0));
            } else {
                let ticket = owned.write_range(&key, &end);
                ranges.push((key, end, ticket));
            }
        }
        drop(owned);
        leasing.released.notify_one();
        Self { leasing, keys, ranges, known: true }
    }

    /// Builds a transaction that executes `op` if no other client owns the affected keys.
    fn request(&mut self, op: Op) -> pb::TxnRequest {
        let mut txn = pb::TxnRequest { success: vec![operation(op)], ..pb::TxnRequest::default() };
        let owned = self.leasing.owned();
        for (key, relied) in &mut self.keys {
            *relied = owned.created(key);
            let name = self.leasing.name(key);
            txn.compare.push(is_created(name.clone(), Bytes::new(), *relied));
            txn.failure.push(range(name, Bytes::new()));
            if *relied != 0 {
                txn.success.push(range(key.clone(), Bytes::new()));
            }
        }
        drop(owned);
        for (key, end, _) in &self.ranges {
            let (mut name, mut end) = (key.clone(), end.clone());
            self.leasing.names.prefix_range(&mut name, &mut end);
            txn.compare.push(is_created(name.clone(), end.clone(), 0));
            txn.failure.push(range(name, end));
        }
        self.known = false;
        txn
    }

    /// Records the new values of owned keys after the write has succeeded.
    fn record_success(&mut self, header: pb::ResponseHeader, rows: impl Iterator<Item = pb::ResponseOp>) {
        self.known = true;
        let (mut owned, now) = (self.leasing.owned(), Instant::now());
        for ((key, relied), row) in self.keys.iter().filter(|(_, relied)| *relied != 0).zip(rows) {
            owned.record_value(key, *relied, header, rows_of(row).pop(), now);
        }
    }

    /// Returns the leasing keys that blocked the write.
    fn record_refusal(&mut self, found: impl Iterator<Item = pb::ResponseOp>) -> Vec<KeyValue> {
        self.known = true;
        let mut found: Vec<KeyValue> = found.flat_map(rows_of).collect();
        let mut owned = self.leasing.owned();
        for (key, relied) in self.keys.iter().filter(|(_, relied)| *relied != 0) {
            let name = self.leasing.name(key);
            match found.iter().position(|row| row.key == name && row.create_revision == *relied) {
                // The proxy still owns this key; another key blocked the write.
                Some(at) => drop(found.swap_remove(at)),
                None => owned.lose(key, *relied),
            }
        }
        found
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        let mut owned = self.leasing.owned();
        for (key, relied) in &self.keys {
            owned.finish_write(key, if self.known { 0 } else { *relied });
        }
        self.ranges.iter().for_each(|(.., ticket)| owned.range_written(*ticket));
        drop(owned);
        self.leasing.released.notify_one();
    }
}

fn collect_targets(op: &Op, targets: &mut BTreeSet<(Bytes, Bytes)>) {
    match op {
        Op::RequestRange(_) => {}
        Op::RequestPut(put) => drop(targets.insert((put.key.clone(), Bytes::new()))),
        Op::RequestDeleteRange(delete) => {
            targets.insert((delete.key.clone(), delete.range_end.clone()));
        }
        Op::RequestTxn(txn) => {
            let ops = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
            ops.for_each(|op| collect_targets(op, targets));
        }
    }
}

/// Returns whether a transaction contains a write.
pub(crate) fn writes(txn: &pb::TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
    ops.any(|op| match op {
        Op::RequestRange(_) => false,
        Op::RequestPut(_) | Op::RequestDeleteRange(_) => true,
        Op::RequestTxn(txn) => writes(txn),
    })
}

fn operation(op: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(op) }
}

fn range(key: Bytes, range_end: Bytes) -> pb::RequestOp {
    operation(Op::RequestRange(pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() }))
}

pub(crate) fn delete(key: Bytes) -> pb::RequestOp {
    operation(Op::RequestDeleteRange(pb::DeleteRangeRequest { key, ..pb::DeleteRangeRequest::default() }))
}

/// Builds a comparison that holds if all keys in a range were created at `revision`. Missing keys have
/// revision 0.
pub(crate) fn is_created(key: Bytes, range_end: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Create.into(),
        key,
        range_end,
        target_union: Some(pb::compare::TargetUnion::CreateRevision(revision)),
    }
}

fn rows_of(op: pb::ResponseOp) -> Vec<KeyValue> {
    match op.response {
        Some(OpResponse::ResponseRange(range)) => range.kvs,
        _ => Vec::new(),
    }
}

/// Returns whether the request reads the current value of a single key, without filters.
fn is_plain(range: &pb::RangeRequest) -> bool {
    let limits = [
        range.revision,
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    range.range_end.is_empty() && !range.keys_only && !range.count_only && limits == [0; 5]
}

impl GrpcProxy {
    /// Serves a read from memory if possible.
    pub(crate) fn held(
        &self,
        credentials: &[u8],
        range_request: &pb::RangeRequest,
    ) -> Option<pb::RangeResponse> {
        let leasing = self.leasing.as_ref().filter(|_| credentials.is_empty() && is_plain(range_request))?;
        leasing.owned().find(&range_request.key, self.seen_revision.load(Relaxed), Instant::now())
    }

    /// Reads a key and takes ownership of it in one transaction. On `None`, the caller sends an ordinary
    /// read.
    pub(crate) async fn acquire(
        &self,
        credentials: &[u8],
        range_request: &pb::RangeRequest,
    ) -> Option<pb::RangeResponse> {
        let wanted = credentials.is_empty() && is_plain(range_request) && !range_request.serializable;
        let leasing = self.leasing.as_ref().filter(|_| wanted)?;
        let key = &range_request.key;
        let (attempt, lease) = {
            let mut owned = leasing.owned();
            let ticket = owned.attempt(key, Instant::now())?;
            (Attempt { leasing, key, ticket }, owned.lease())
        };
        let name = leasing.name(key);
        let has_no_lease = pb::Compare {
            target: pb::compare::CompareTarget::Lease.into(),
            target_union: Some(pb::compare::TargetUnion::Lease(0)),
            ..is_created(key.clone(), Bytes::new(), 0)
        };
        let exists = pb::Compare {
            result: pb::compare::CompareResult::Greater.into(),
            ..is_created(key.clone(), Bytes::new(), 0)
        };
        let put = pb::PutRequest { key: name.clone(), lease, ..pb::PutRequest::default() };
        let txn = pb::TxnRequest {
            // Lease expiry and the lock service write keys without honoring leasing keys, so only existing
            // keys without a lease can be owned.
            compare: vec![is_created(name.clone(), Bytes::new(), 0), has_no_lease, exists],
            success: vec![range(key.clone(), Bytes::new()), operation(Op::RequestPut(put))],
            failure: vec![range(key.clone(), Bytes::new()), range(name, Bytes::new())],
        };
        let reply = self.transact(Request::new(txn)).await.ok()?.into_inner();
        let header = reply.header?;
        let mut ops = reply.responses.into_iter();
        let kvs = ops.next().map(rows_of)?;
        let mut owned = leasing.owned();
        if reply.succeeded {
            owned.record_acquisition(key, attempt.ticket, header, kvs.first()?.clone(), Instant::now());
        } else if let Some(row) = ops.flat_map(rows_of).find(|row| owned.is_own(row.lease)) {
            owned.release(key.clone(), row.create_revision);
        }
        drop(owned);
        leasing.released.notify_one();
        let count = i64::try_from(kvs.len()).unwrap_or(i64::MAX);
        Some(pb::RangeResponse { header: Some(header), kvs, more: false, count })
    }

    /// Executes a write as soon as no other client owns the affected keys.
    pub(crate) async fn write(
        &self,
        leasing: &Leasing,
        metadata: &MetadataMap,
        op: Op,
    ) -> Result<(Option<pb::ResponseHeader>, OpResponse), Status> {
        let mut write = Write::begin(leasing, &op);
        loop {
            let mut request = Request::new(write.request(op.clone()));
            *request.metadata_mut() = metadata.clone();
            let reply = self.transact(request).await?.into_inner();
            let header = reply.header.unwrap_or_default();
            let mut ops = reply.responses.into_iter();
            if reply.succeeded {
                let result = ops.next().and_then(|op| op.response);
                let result = result.ok_or_else(|| {
                    Status::internal("the member's response does not contain the result of the write")
                })?;
                write.record_success(header, ops);
                return Ok((reply.header, result));
            }
            let blockers = write.record_refusal(ops);
            let removals = blockers.into_iter().map(|row| self.remove(leasing, metadata, row));
            let mut removals = stream::iter(removals).buffer_unordered(CONCURRENT_REMOVALS_MAX);
            while let Some(removed) = removals.next().await {
                removed?;
            }
        }
    }

    /// Returns the leasing state if the transaction must follow the leasing protocol.
    pub(crate) fn leasing_for(&self, txn: &pb::TxnRequest) -> Option<&Leasing> {
        self.leasing.as_ref().filter(|_| writes(txn))
    }

    /// Removes a leasing key: deletes it if this proxy is the owner, and otherwise revokes it and waits for
    /// the deletion.
    async fn remove(&self, leasing: &Leasing, metadata: &MetadataMap, row: KeyValue) -> Result<(), Status> {
        let own = leasing.owned().is_own(row.lease);
        let op = if own {
            leasing.owned().lose(&leasing.key(&row.key), row.create_revision);
            delete(row.key.clone())
        } else {
            operation(Op::RequestPut(pb::PutRequest {
                key: row.key.clone(),
                value: REVOKE.into(),
                ignore_lease: true,
                ..pb::PutRequest::default()
            }))
        };
        let compare = vec![is_created(row.key.clone(), Bytes::new(), row.create_revision)];
        let mut request = Request::new(pb::TxnRequest { compare, success: vec![op], failure: Vec::new() });
        *request.metadata_mut() = metadata.clone();
        let reply = self.transact(request).await?.into_inner();
        if own || !reply.succeeded {
            return Ok(());
        }
        let revision = reply.header.map_or(0, |header| header.revision);
        let mut create =
            pb::WatchCreateRequest { key: row.key, start_revision: revision + 1, ..Default::default() };
        self.namespace.prefix_key(&mut create.key);
        let mut responses = self.pool.watch(create, token_metadata(metadata)).await?;
        // If the stream ends early, the write finds the leasing key again.
        while let Ok(Some(response)) = responses.message().await {
            if response.canceled && response.compact_revision == 0 {
                return Err(Status::permission_denied(response.cancel_reason));
            }
            let deleted = |event: &Event| event.r#type == EventType::Delete as i32;
            if response.canceled || response.events.iter().any(deleted) {
                break;
            }
        }
        Ok(())
    }
}
