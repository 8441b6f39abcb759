//! The queue that locks and elections share: keys under a prefix, ordered by create revision, of which the
//! oldest is the holder. The layout matches etcd's client recipes (`client/v3/concurrency`), so the two
//! interoperate.
//!
//! Each contender runs in its own task, so that cleanup happens whenever the client disconnects: its key
//! leaves the queue, and any lease that was granted for it is revoked.
//!
//! Calls with the same name and lease share a key, so a repeated call keeps its place in the queue. The calls may
//! reach different members in any order, and a cleanup may be arbitrarily late.
//!
//! Invariant: no cleanup deletes a key that another call has returned as held. Two rules ensure that:
//!
//! - A call that finds the key takes it over by writing it again, and a cleanup spares a key that was written since.
//! - Only the call that has created the key may delete it at the head of the queue. Any other call may be an
//!   abandoned one that has arrived after its own repetition. etcd grants the lock to a repeated call
//!   without writing the key, so beside etcd no call deletes a key at the head of the queue.

use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, Header, PutRequest, RangeRequest,
    RangeResponse, Request, RequestOp, ResponseBody, ResponseOp, SortOrder, SortTarget, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchFilter, WatchResponse,
};
use cairn_core::error::Error;
use cairn_core::node::condition::Need;
use cairn_core::types::prefix_end;
use cairn_core::types::{EventKind, KeyValue, LeaseId};
use tokio::sync::oneshot;
use tonic::Status;

use crate::admit::{ClientHandle, WatchStream};
use crate::convert;
use crate::fair::Source;
use crate::respond::reply::unexpected_reply;

/// The TTL in seconds of the lease that is granted to a contender without a lease.
const SESSION_TTL: i64 = 60;
/// How often a session lease is renewed while its contender waits.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(SESSION_TTL as u64 / 3);
/// A referred contender keeps its place for at least this long.
const REPETITION_TIME: Duration = Duration::from_secs(5);

/// Converts an error as etcd does for these services: the code is `Unknown`, and the message is unchanged. A referral
/// keeps the status that makes a client repeat the call.
pub(super) fn status(error: Error) -> Status {
    match error {
        Error::Referred(_) => convert::status(error),
        _ => convert::caused_by(Status::unknown(error.to_string()), error),
    }
}

/// A holder's key, with the header of a request that found it at the head of the queue.
#[derive(Clone, Debug)]
pub(super) struct HeldKey {
    pub(super) header: Header,
    pub(super) key: Bytes,
    pub(super) create_revision: i64,
    pub(super) lease: LeaseId,
}

/// A request to acquire a lock or to win an election.
#[derive(Clone, Debug)]
pub(super) struct Contender {
    pub(super) name: Bytes,
    /// If 0, a lease is granted for the contender and renewed while it waits.
    pub(super) lease: LeaseId,
    /// The key's value. With `None`, an existing key keeps its value and a new key is empty.
    pub(super) value: Option<Bytes>,
    /// The error to return if the key has disappeared before the contender becomes the holder.
    pub(super) expired: Error,
}

/// Waits until the contender is the holder. If the future is dropped, the contender leaves the queue.
pub(super) async fn contend(handle: &ClientHandle, contender: Contender) -> Result<HeldKey, Error> {
    let (sender, held) = oneshot::channel();
    tokio::spawn(Source::inherited(run(handle.clone(), contender, sender)));
    held.await.unwrap_or(Err(Error::Stopped)).map_err(|error| handle.explain(error))
}

async fn run(
    handle: ClientHandle,
    contender: Contender,
    mut sender: oneshot::Sender<Result<HeldKey, Error>>,
) {
    let granted = match contender.lease {
        0 => match grant(&handle).await {
            Ok(lease) => Some(lease),
            Err(error) => {
                let _ = sender.send(Err(error));
                return;
            }
        },
        _ => None,
    };
    let lease = granted.unwrap_or(contender.lease);
    // This step is never cancelled, because the key must be known in order to be removed.
    let entered = enter(&handle, &contender, lease, || sender.is_closed()).await;
    let outcome = match &entered {
        Err(error) => Some(Err(error.clone())),
        Ok(entry) => tokio::select! {
            outcome = wait(&handle, &contender, entry) => Some(outcome),
            error = renew(&handle, granted, &contender) => Some(Err(error)),
            () = sender.closed() => None,
        },
    };
    let is_referred = matches!(outcome, Some(Err(Error::Referred(_))));
    let holds = match outcome {
        Some(Ok(held)) => sender.send(Ok(held)).is_ok(),
        Some(Err(error)) => {
            let _ = sender.send(Err(error));
            false
        }
        None => false,
    };
    match entered {
        _ if holds => {}
        // A repeated call without a lease gets another lease and another key, so there is no place to keep.
        Ok(entry) if is_referred && granted.is_none() => leave_unless_repeated(&handle, entry).await,
        _ => leave(&handle, granted, entered.ok()).await,
    }
}

/// A contender's entry in the queue.
#[derive(Debug)]
struct Entry {
    /// Has the revision of this call's write, if there was one.
    header: Header,
    prefix: Bytes,
    key: Bytes,
    create_revision: i64,
    lease: LeaseId,
    created: bool,
    /// Whether the key was the oldest at the revision of the header.
    holds: bool,
}

async fn grant(handle: &ClientHandle) -> Result<LeaseId, Error> {
    let reply = handle.request(Request::LeaseGrant { id: 0, ttl: SESSION_TTL }, None).await?;
    match reply.response.body {
        ResponseBody::LeaseGrant { id, .. } => Ok(id),
        _ => Err(unexpected_reply()),
    }
}

/// Renews the lease that was granted for the contender. Returns only if the lease is lost.
async fn renew(handle: &ClientHandle, granted: Option<LeaseId>, contender: &Contender) -> Error {
    let Some(id) = granted else { return std::future::pending().await };
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        // A failed renewal may succeed a little later; a TTL of 0 is final.
        if let Ok(reply) = handle.request(Request::LeaseKeepAlive { id }, None).await
            && matches!(reply.response.body, ResponseBody::LeaseKeepAlive { ttl: ..=0, .. })
        {
            return contender.expired.clone();
        }
    }
}

/// Creates the contender's key, or takes over the key that its lease already has in the queue.
async fn enter(
    handle: &ClientHandle,
    contender: &Contender,
    lease: LeaseId,
    is_abandoned: impl Fn() -> bool,
) -> Result<Entry, Error> {
    let prefix = prefix(&contender.name);
    let key = lease_key(&prefix, lease);
    let read_own = RequestOp::Range(RangeRequest { key: key.clone(), ..RangeRequest::default() });
    let read_holder = RequestOp::Range(RangeRequest { keys_only: true, ..first_created(&prefix) });
    // The key as it was last read. A missing key has the revisions 0.
    let missing = KeyValue { lease, ..KeyValue::default() };
    let mut own = missing.clone();
    loop {
        let write = match &contender.value {
            Some(value) if *value != own.value => put(key.clone(), value.clone(), lease),
            _ => put(key.clone(), own.value.clone(), own.lease),
        };
        let request = TxnRequest {
            compare: vec![equals(key.clone(), CompareTarget::Mod(own.mod_revision))],
            success: vec![write, read_holder.clone()],
            failure: vec![read_own.clone(), read_holder.clone()],
        };
        let (header, response) = txn(handle, request).await?;
        let holds = first_row(&response, 1)?.is_some_and(|holder| holder.key == key);
        if !response.succeeded {
            own = first_row(&response, 0)?.unwrap_or(&missing).clone();
        }
        // No cleanup deletes a holder's key that was written twice, so another write would only wake its observers.
        let has_value = contender.value.as_ref().is_none_or(|value| *value == own.value);
        if response.succeeded || holds && own.version > 1 && has_value {
            let created = own.create_revision == 0;
            let create_revision = if created { header.revision } else { own.create_revision };
            return Ok(Entry { header, prefix, key, create_revision, lease, created, holds });
        }
        // The key may belong to the call that has replaced this one.
        if is_abandoned() {
            return Err(Error::Other("context canceled".to_owned()));
        }
    }
}

/// Waits for a revision at which the contender's key is the oldest under its prefix.
async fn wait(handle: &ClientHandle, contender: &Contender, entry: &Entry) -> Result<HeldKey, Error> {
    let held = |header| HeldKey {
        header,
        key: entry.key.clone(),
        create_revision: entry.create_revision,
        lease: entry.lease,
    };
    if entry.holds {
        return Ok(held(entry.header));
    }
    let read_ahead = TxnRequest {
        compare: vec![created_at(entry.key.clone(), entry.create_revision)],
        success: vec![RequestOp::Range(RangeRequest {
            sort_order: SortOrder::Descend,
            max_create_revision: entry.create_revision - 1,
            keys_only: true,
            ..first_created(&entry.prefix)
        })],
        failure: Vec::new(),
    };
    loop {
        let (header, response) = txn(handle, read_ahead.clone()).await?;
        if !response.succeeded {
            return Err(contender.expired.clone());
        }
        let Some(ahead) = first_row(&response, 0)? else { return Ok(held(header)) };
        tokio::select! {
            deleted = until_deleted(handle, ahead.key.clone(), header.revision + 1) => deleted?,
            error = handle.referred() => return Err(error),
        }
    }
}

/// Waits until `key` is deleted at or after `revision`, or until that revision is compacted. The caller then
/// reads the queue again.
async fn until_deleted(handle: &ClientHandle, key: Bytes, revision: i64) -> Result<(), Error> {
    let mut watcher = WatchStream::open(handle)?;
    watcher.create(WatchCreateRequest {
        key,
        start_revision: revision,
        filters: vec![WatchFilter::NoPut],
        ..WatchCreateRequest::default()
    })?;
    loop {
        let response = watcher.next().await?;
        watcher.credit(1)?;
        if response.events.iter().any(|event| event.kind == EventKind::Delete) {
            return Ok(());
        }
        if canceled(&response)? {
            return Ok(());
        }
    }
}

/// Returns whether the watcher was cancelled because its revision was compacted.
///
/// # Errors
/// The watcher was cancelled for any other reason.
pub(super) fn canceled(response: &WatchResponse) -> Result<bool, Error> {
    if !response.canceled {
        return Ok(false);
    }
    if response.cancel_reason == Error::PermissionDenied.as_status() {
        return Err(Error::PermissionDenied);
    }
    if response.compact_revision > 0 { Ok(true) } else { Err(Error::Other(response.cancel_reason.clone())) }
}

/// Removes a contender from the queue, even if its user has lost the permission for that.
async fn leave(handle: &ClientHandle, granted: Option<LeaseId>, entry: Option<Entry>) {
    if let Some(id) = granted {
        handle.revoke_own_lease(id).await;
    } else if let Some(entry) = entry {
        let may_be_held = !entry.created || handle.with_status(|status| status.is_in_transition);
        let spared_if = may_be_held.then(|| is_oldest(&entry));
        handle.delete_own_key(entry.key, entry.header.revision, spared_if).await;
    }
}

/// Removes a referred contender once this member can write again, unless another call has taken its key over.
async fn leave_unless_repeated(handle: &ClientHandle, entry: Entry) {
    tokio::time::sleep(REPETITION_TIME).await;
    let mut status = handle.status();
    let has_recovered = status.wait_for(|status| status.referral_of(Need::Write).is_none()).await.is_ok();
    if has_recovered {
        leave(handle, None, Some(entry)).await;
    }
}

/// Returns the condition that no key in the queue is older than the entry's.
fn is_oldest(entry: &Entry) -> Compare {
    Compare {
        result: CompareResult::Greater,
        target: CompareTarget::Create(entry.create_revision - 1),
        key: entry.prefix.clone(),
        range_end: prefix_end(&entry.prefix).into(),
    }
}

/// Writes a holder's value, if its key still exists. As in etcd, a new lease is granted if none is given,
/// because the key would otherwise never expire.
///
/// # Errors
/// "election: not leader" if the key is gone or belongs to another holder.
pub(super) async fn proclaim(
    handle: &ClientHandle,
    key: Bytes,
    create_revision: i64,
    lease: LeaseId,
    value: Bytes,
) -> Result<Header, Error> {
    let granted = if lease == 0 { Some(grant(handle).await?) } else { None };
    let guarded = TxnRequest {
        compare: vec![created_at(key.clone(), create_revision)],
        success: vec![put(key, value, granted.unwrap_or(lease))],
        failure: Vec::new(),
    };
    let (header, txn) = txn(handle, guarded).await?;
    if txn.succeeded {
        return Ok(header);
    }
    leave(handle, granted, None).await;
    Err(Error::Other("election: not leader".to_owned()))
}

/// Deletes a holder's key, if it still has the given create revision.
pub(super) async fn resign(handle: &ClientHandle, key: Bytes, create_revision: i64) -> Result<Header, Error> {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    let guarded = TxnRequest {
        compare: vec![created_at(key, create_revision)],
        success: vec![RequestOp::DeleteRange(delete)],
        failure: Vec::new(),
    };
    Ok(txn(handle, guarded).await?.0)
}

/// Reads the oldest key under `prefix`, which belongs to the holder.
pub(super) async fn oldest(handle: &ClientHandle, prefix: &Bytes) -> Result<(Header, RangeResponse), Error> {
    range(handle, first_created(prefix)).await
}

fn first_created(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix).into(),
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeRequest::default()
    }
}

/// Returns the prefix of the keys for `name`.
pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns a lease's key: the prefix and the lease ID in signed hexadecimal, as Go formats it.
fn lease_key(prefix: &[u8], lease: LeaseId) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

fn created_at(key: Bytes, revision: i64) -> Compare {
    equals(key, CompareTarget::Create(revision))
}

fn equals(key: Bytes, target: CompareTarget) -> Compare {
    Compare { result: CompareResult::Equal, target, key, range_end: Bytes::new() }
}

/// Returns the first key of the range at `position` in a transaction.
fn first_row(response: &TxnResponse, position: usize) -> Result<Option<&KeyValue>, Error> {
    match response.responses.get(position) {
        Some(ResponseOp::Range(rows)) => Ok(rows.kvs.first()),
        _ => Err(unexpected_reply()),
    }
}

fn put(key: Bytes, value: Bytes, lease: LeaseId) -> RequestOp {
    RequestOp::Put(PutRequest { key, value, lease, ..PutRequest::default() })
}

async fn txn(handle: &ClientHandle, request: TxnRequest) -> Result<(Header, TxnResponse), Error> {
    let response = handle.request(Request::Txn(request), None).await?.response;
    match response.body {
        ResponseBody::Txn(txn) => Ok((response.header, txn)),
        _ => Err(unexpected_reply()),
    }
}

async fn range(handle: &ClientHandle, request: RangeRequest) -> Result<(Header, RangeResponse), Error> {
    let response = handle.request(Request::Range(request), None).await?.response;
    match response.body {
        ResponseBody::Range(rows) => Ok((response.header, rows)),
        _ => Err(unexpected_reply()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_named_as_etcds_recipes_name_them() {
        let prefix = prefix(b"el");
        assert_eq!(lease_key(&prefix, 77).as_ref(), b"el/4d");
        assert_eq!(lease_key(&prefix, 0x7133_a1fb_5a70_fe0b).as_ref(), b"el/7133a1fb5a70fe0b");
        assert_eq!(lease_key(&prefix, -77).as_ref(), b"el/-4d");
        assert_eq!(prefix_end(&prefix), b"el0");
    }
}
