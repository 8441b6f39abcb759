//! `--experimental-leasing-prefix`: linearizable reads from memory, by the protocol of etcd's leasing clients.
//!
//! Who reads a key puts a leasing key beside it, `PREFIX` and the key's name, with a lease, and then owns the key. Who writes
//! a key demands in the same transaction that no other client owns it. If one does, the writer puts `REVOKE` into the leasing
//! key and waits until the owner has deleted it. A dead owner's leasing keys end with its lease.
//!
//! Only requests without credentials are answered from memory, because members judge those of users.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::mvccpb::KeyValue;
use cairn_client::proto::mvccpb::event::EventType;
use futures::{StreamExt as _, stream};
use tokio::sync::Notify;
use tonic::metadata::MetadataMap;
use tonic::{Request as Incoming, Status};

use super::GrpcProxy;
use super::namespace::Namespace;
use super::owned::Owned;
use super::watch::to_member;
use pb::request_op::Request as Op;
use pb::response_op::Response as OpResponse;
use pb::watch_request::RequestUnion;

/// A write of more keys is taken for one of all keys: members limit the operations of a transaction.
const TARGETS_MAX: usize = 120;
/// Leasing keys that are removed at a time.
pub(crate) const CONCURRENT: usize = 16;
/// What a writer puts into a leasing key.
pub(crate) const REVOKE: &[u8] = b"REVOKE";

/// See the module.
#[derive(Debug)]
pub(crate) struct Leasing {
    pub(crate) names: Namespace,
    owned: Mutex<Owned>,
    /// There is something to delete.
    pub(crate) released: Notify,
}

impl Leasing {
    /// With this prefix; `None` if it is empty.
    pub(crate) fn new(prefix: &Bytes) -> Option<Self> {
        let names = Namespace(prefix.clone());
        (!prefix.is_empty()).then(|| Self { names, owned: Mutex::default(), released: Notify::new() })
    }

    pub(crate) fn owned(&self) -> MutexGuard<'_, Owned> {
        cairn_net::panics::lock(&self.owned)
    }

    /// Reads that were answered from memory.
    pub(crate) fn hits(&self) -> u64 {
        self.owned().hits
    }

    /// The leasing key of a key.
    pub(crate) fn name(&self, key: &Bytes) -> Bytes {
        let mut name = key.clone();
        self.names.enter(&mut name);
        name
    }

    /// The key of a leasing key.
    pub(crate) fn key(&self, name: &Bytes) -> Bytes {
        let mut key = name.clone();
        self.names.leave(&mut key);
        key
    }
}

/// An attempt to own a key. Dropping it gives it up.
struct Attempt<'a> {
    leasing: &'a Leasing,
    key: &'a Bytes,
    ticket: u64,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.leasing.owned().failed(self.key, self.ticket, Instant::now());
    }
}

/// A write under way. If it is dropped, nobody knows whether it will take effect.
struct Write<'a> {
    leasing: &'a Leasing,
    /// The keys, with the revisions that created our leasing keys, or 0.
    keys: Vec<(Bytes, i64)>,
    ranges: Vec<(Bytes, Bytes, u64)>,
    /// Whether its outcome is known.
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

    /// The transaction that carries `op` out if no other client owns what it changes.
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
            self.leasing.names.enter_range(&mut name, &mut end);
            txn.compare.push(is_created(name.clone(), end.clone(), 0));
            txn.failure.push(range(name, end));
        }
        self.known = false;
        txn
    }

    /// Notes the rows that owned keys have after it.
    fn succeeded(&mut self, header: pb::ResponseHeader, rows: impl Iterator<Item = pb::ResponseOp>) {
        self.known = true;
        let (mut owned, now) = (self.leasing.owned(), Instant::now());
        for ((key, relied), row) in self.keys.iter().filter(|(_, relied)| *relied != 0).zip(rows) {
            owned.changed(key, *relied, header, rows_of(row).pop(), now);
        }
    }

    /// The leasing keys that kept it from happening.
    fn refused(&mut self, found: impl Iterator<Item = pb::ResponseOp>) -> Vec<KeyValue> {
        self.known = true;
        let mut found: Vec<KeyValue> = found.flat_map(rows_of).collect();
        let mut owned = self.leasing.owned();
        for (key, relied) in self.keys.iter().filter(|(_, relied)| *relied != 0) {
            let name = self.leasing.name(key);
            match found.iter().position(|row| row.key == name && row.create_revision == *relied) {
                // It is still ours: another key was in the way.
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
            owned.written(key, if self.known { 0 } else { *relied });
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

/// Whether a transaction may change anything.
fn writes(txn: &pb::TxnRequest) -> bool {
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

/// Holds if all keys of a range were created at a revision; 0 is for those that do not exist.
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

/// Whether it reads one key as it is.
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
    /// Answers a read from memory if it can.
    pub(crate) fn held(&self, credentials: &[u8], asked: &pb::RangeRequest) -> Option<pb::RangeResponse> {
        let leasing = self.leasing.as_ref().filter(|_| credentials.is_empty() && is_plain(asked))?;
        leasing.owned().find(&asked.key, self.seen_revision.load(Relaxed), Instant::now())
    }

    /// Reads a key and makes it ours in the same transaction. `None`: a member is to be asked as usual.
    pub(crate) async fn acquire(
        &self,
        credentials: &[u8],
        asked: &pb::RangeRequest,
    ) -> Option<pb::RangeResponse> {
        let wanted = credentials.is_empty() && is_plain(asked) && !asked.serializable;
        let leasing = self.leasing.as_ref().filter(|_| wanted)?;
        let key = &asked.key;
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
            // What a lease deletes, or a lock creates, is written without regard to leasing keys.
            compare: vec![is_created(name.clone(), Bytes::new(), 0), has_no_lease, exists],
            success: vec![range(key.clone(), Bytes::new()), operation(Op::RequestPut(put))],
            failure: vec![range(key.clone(), Bytes::new()), range(name, Bytes::new())],
        };
        let reply = self.transact(Incoming::new(txn)).await.ok()?.into_inner();
        let header = reply.header?;
        let mut ops = reply.responses.into_iter();
        let kvs = ops.next().map(rows_of)?;
        let mut owned = leasing.owned();
        if reply.succeeded {
            owned.acquired(key, attempt.ticket, header, kvs.first()?.clone(), Instant::now());
        } else if let Some(row) = ops.flat_map(rows_of).find(|row| owned.is_own(row.lease)) {
            owned.release(key.clone(), row.create_revision);
        }
        drop(owned);
        leasing.released.notify_one();
        let count = i64::try_from(kvs.len()).unwrap_or(i64::MAX);
        Some(pb::RangeResponse { header: Some(header), kvs, more: false, count })
    }

    /// Carries out a write once no other client owns what it changes.
    pub(crate) async fn write(
        &self,
        leasing: &Leasing,
        metadata: &MetadataMap,
        op: Op,
    ) -> Result<(Option<pb::ResponseHeader>, OpResponse), Status> {
        let mut write = Write::begin(leasing, &op);
        loop {
            let mut request = Incoming::new(write.request(op.clone()));
            *request.metadata_mut() = metadata.clone();
            let reply = self.transact(request).await?.into_inner();
            let header = reply.header.unwrap_or_default();
            let mut ops = reply.responses.into_iter();
            if reply.succeeded {
                let answer = ops.next().and_then(|op| op.response);
                let answer = answer.ok_or_else(|| Status::internal("a write has no answer"))?;
                write.succeeded(header, ops);
                return Ok((reply.header, answer));
            }
            let in_the_way = write.refused(ops);
            let removals = in_the_way.into_iter().map(|row| self.remove(leasing, metadata, row));
            let mut removals = stream::iter(removals).buffer_unordered(CONCURRENT);
            while let Some(removed) = removals.next().await {
                removed?;
            }
        }
    }

    /// Whether a transaction needs the consent of owners.
    pub(crate) fn leasing_for(&self, txn: &pb::TxnRequest) -> Option<&Leasing> {
        self.leasing.as_ref().filter(|_| writes(txn))
    }

    /// Sees to it that a leasing key goes: its owner is asked, unless that is this proxy.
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
        let mut request = Incoming::new(pb::TxnRequest { compare, success: vec![op], failure: Vec::new() });
        *request.metadata_mut() = metadata.clone();
        let reply = self.transact(request).await?.into_inner();
        if own || !reply.succeeded {
            return Ok(());
        }
        let revision = reply.header.map_or(0, |header| header.revision);
        let mut create =
            pb::WatchCreateRequest { key: row.key, start_revision: revision + 1, ..Default::default() };
        self.namespace.enter(&mut create.key);
        let create = RequestUnion::CreateRequest(create);
        let mut responses = self.pool.watch_with(create, to_member(metadata)).await?;
        // If the stream ends early, the write finds the leasing key again.
        while let Ok(Some(response)) = responses.message().await {
            if response.canceled && response.compact_revision == 0 {
                return Err(Status::permission_denied(response.cancel_reason));
            }
            let deleted =
                |event: &cairn_client::proto::mvccpb::Event| event.r#type == EventType::Delete as i32;
            if response.canceled || response.events.iter().any(deleted) {
                break;
            }
        }
        Ok(())
    }
}
