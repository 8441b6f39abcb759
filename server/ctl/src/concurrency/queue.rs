//! Waits in the queue of a lock or an election, whose keys are those of the services and of etcd's client.
//!
//! A call of the services cannot be repeated safely at etcd: a member deletes the key of an
//! abandoned call, even if the repeated call holds the lock by then.
//!
//! Invariant: every request here may be repeated or arrive late. Only the end of the lease deletes the key.

use cairn_client::Pool;
use cairn_client::error::{self, is_endpoint_failure};
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::mvccpb::KeyValue;
use cairn_core::error::Error;
use cairn_core::types::prefix_end;
use pb::compare::{CompareTarget, TargetUnion};
use pb::kv_client::KvClient;
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use pb::response_op::Response;
use pb::watch_create_request::FilterType;
use tonic::Status;
use tonic::codegen::Bytes;
use tonic::metadata::MetadataMap;

use crate::lease::RETRY_PAUSE;

/// A key, and a revision at which it was the oldest of its queue.
pub(super) struct Held {
    pub(super) key: Bytes,
    pub(super) revision: i64,
}

/// Enters the queue of `name`, and waits until the lease's key is the oldest. A deleted key enters again.
pub(super) async fn acquire(pool: &Pool, name: &[u8], lease: i64, value: Bytes) -> Result<Held, Status> {
    let prefix = Bytes::from([name, b"/"].concat());
    let key = Bytes::from([&prefix, format!("{lease:x}").as_bytes()].concat());
    let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
    let read_own = pb::RangeRequest { key: key.clone(), keys_only: true, ..Default::default() };
    // The key's create revision as it was last seen, or 0 for a missing key.
    let mut created = 0;
    loop {
        let mut success = vec![op(Request::RequestRange(newest_before(&prefix, created)))];
        if created == 0 {
            success.push(op(Request::RequestPut(put.clone())));
        }
        let failure = vec![op(Request::RequestRange(read_own.clone()))];
        let request = pb::TxnRequest { compare: vec![created_at(&key, created)], success, failure };
        let response = txn(pool, request).await?;
        let revision = response.header.unwrap_or_default().revision;
        let found = first_row(&response)?;
        if !response.succeeded {
            created = found.map_or(0, |own| own.create_revision);
            continue;
        }
        let Some(ahead) = found else { return Ok(Held { key, revision }) };
        if created == 0 {
            created = revision;
        }
        // The next transaction fails over, logs in or reports the error, as needed.
        if until_deleted(pool, ahead.key.clone(), revision).await.is_none() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns a read of the newest key that is older than `created`, or of the newest of all for 0.
fn newest_before(prefix: &Bytes, created: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix).into(),
        limit: 1,
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Create.into(),
        max_create_revision: (created - 1).max(0),
        keys_only: true,
        ..Default::default()
    }
}

fn created_at(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        key: key.clone(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Sends a transaction until it succeeds, or fails with an error that waiting does not cure.
async fn txn(pool: &Pool, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
    let is_transient = |status: &Status| {
        is_endpoint_failure(status)
            || matches!(
                error::of(status),
                Error::TooManyRequests
                    | Error::NoSpace
                    | Error::VolumeFull
                    | Error::InvalidAuthToken
                    | Error::AuthOldRevision
            )
    };
    let send = |pool| {
        let request = request.clone();
        async move { KvClient::new(pool).txn(request).await }
    };
    pool.retry_idempotent(RETRY_PAUSE, is_transient, send).await
}

fn first_row(response: &pb::TxnResponse) -> Result<Option<&KeyValue>, Status> {
    match response.responses.first().and_then(|op| op.response.as_ref()) {
        Some(Response::ResponseRange(rows)) => Ok(rows.kvs.first()),
        _ => Err(Status::internal("the response to a transaction lacks its range")),
    }
}

/// Waits for the deletion of a key that exists at `revision`. Returns `None` if the watch ends first.
async fn until_deleted(pool: &Pool, key: Bytes, revision: i64) -> Option<()> {
    // A later start could miss the deletion: older releases of etcd omit one at the revision of a compaction.
    let filters = vec![FilterType::Noput.into()];
    let request = pb::WatchCreateRequest { key, start_revision: revision, filters, ..Default::default() };
    let mut responses = pool.watch(request, MetadataMap::new()).await.ok()?;
    loop {
        let response = responses.message().await.ok()?.filter(|response| !response.canceled)?;
        if !response.events.is_empty() {
            return Some(());
        }
    }
}
