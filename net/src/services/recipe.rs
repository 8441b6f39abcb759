//! The queue that locks and elections share: keys under a prefix, ordered by create revision, of which the
//! oldest is the holder. The layout matches etcd's client recipes (`client/v3/concurrency`), so the two
//! interoperate.
//!
//! Each contender runs in its own task, so that cleanup happens whenever the client disconnects: its key
//! leaves the queue, and any lease that was granted for it is revoked.
//!
//! Invariant: a contender deletes only a key that it created itself, which it recognizes by the create
//! revision.

use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, Header, PutRequest, RangeRequest,
    RangeResponse, Request, RequestOp, ResponseBody, ResponseOp, SortOrder, SortTarget, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchFilter, WatchResponse,
};
use cairn_core::error::Error;
use cairn_core::types::prefix_end;
use cairn_core::types::{EventKind, LeaseId};
use tokio::sync::oneshot;
use tonic::Status;

use crate::admission::{ClientHandle, WatchStream};
use crate::fair::Source;
use crate::reply::unexpected_reply;

/// The TTL in seconds of the lease that is granted to a contender without a lease.
const SESSION_TTL: i64 = 60;
/// How often a session lease is renewed while its contender waits.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(SESSION_TTL as u64 / 3);

/// Converts an error as etcd does for these services: the code is `Unknown`, and the message is unchanged.
pub(super) fn unknown(error: Error) -> Status {
    Status::unknown(error.to_string())
}

/// A holder's key, with the header of the request that created or confirmed it.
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
    let entered = enter(&handle, &contender, lease).await;
    let outcome = match &entered {
        Err(error) => Some(Err(error.clone())),
        Ok(entry) => tokio::select! {
            outcome = wait(&handle, &contender, entry) => Some(outcome),
            error = renew(&handle, granted, &contender) => Some(Err(error)),
            () = sender.closed() => None,
        },
    };
    let holds = match outcome {
        Some(Ok(held)) => sender.send(Ok(held)).is_ok(),
        Some(Err(error)) => {
            let _ = sender.send(Err(error));
            false
        }
        None => false,
    };
    if !holds {
        leave(&handle, granted, entered.ok()).await;
    }
}

/// A contender's entry in the queue.
#[derive(Debug)]
struct Entry {
    header: Header,
    prefix: Bytes,
    key: Bytes,
    create_revision: i64,
    lease: LeaseId,
    created: bool,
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

/// Creates the contender's key, unless its lease already has a key in the queue.
async fn enter(handle: &ClientHandle, contender: &Contender, lease: LeaseId) -> Result<Entry, Error> {
    let prefix = prefix(&contender.name);
    let key = lease_key(&prefix, lease);
    let value = contender.value.clone().unwrap_or_default();
    let (header, txn) = txn(
        handle,
        TxnRequest {
            compare: vec![created_at(key.clone(), 0)],
            success: vec![put(key.clone(), value, lease)],
            failure: vec![RequestOp::Range(RangeRequest { key: key.clone(), ..RangeRequest::default() })],
        },
    )
    .await?;
    let mut entry =
        Entry { header, prefix, key, create_revision: header.revision, lease, created: txn.succeeded };
    if txn.succeeded {
        return Ok(entry);
    }
    let Some(ResponseOp::Range(rows)) = txn.responses.into_iter().next() else {
        return Err(unexpected_reply());
    };
    let Some(row) = rows.kvs.into_iter().next() else { return Err(unexpected_reply()) };
    entry.create_revision = row.create_revision;
    if let Some(value) = &contender.value
        && *value != row.value
    {
        proclaim(handle, entry.key.clone(), entry.create_revision, lease, value.clone()).await?;
    }
    Ok(entry)
}

/// Waits until the contender's key is the oldest under its prefix, and checks that it still exists.
async fn wait(handle: &ClientHandle, contender: &Contender, entry: &Entry) -> Result<HeldKey, Error> {
    let held = |header| HeldKey {
        header,
        key: entry.key.clone(),
        create_revision: entry.create_revision,
        lease: entry.lease,
    };
    let mut waited = false;
    loop {
        let (header, rows) = range(
            handle,
            RangeRequest {
                key: entry.prefix.clone(),
                range_end: prefix_end(&entry.prefix).into(),
                limit: 1,
                sort_order: SortOrder::Descend,
                sort_target: SortTarget::Create,
                max_create_revision: entry.create_revision - 1,
                ..RangeRequest::default()
            },
        )
        .await?;
        let Some(ahead) = rows.kvs.into_iter().next() else {
            if !waited {
                return Ok(held(entry.header));
            }
            let own = RangeRequest { key: entry.key.clone(), ..RangeRequest::default() };
            let (header, rows) = range(handle, own).await?;
            let exists = rows.kvs.first().is_some_and(|row| row.create_revision == entry.create_revision);
            return if exists { Ok(held(header)) } else { Err(contender.expired.clone()) };
        };
        waited = true;
        until_deleted(handle, ahead.key, header.revision + 1).await?;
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
    } else if let Some(entry) = entry.filter(|entry| entry.created) {
        handle.delete_own_key(entry.key, entry.create_revision).await;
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
    let request = RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix).into(),
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeRequest::default()
    };
    range(handle, request).await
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
    Compare {
        result: CompareResult::Equal,
        target: CompareTarget::Create(revision),
        key,
        range_end: Bytes::new(),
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
