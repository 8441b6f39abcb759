//! Queries to the client port of an etcd member.

use std::fs::File;
use std::ops::RangeInclusive;
use std::time::Duration;

use cairn_client::Pool;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::proto::etcdserverpb::{SnapshotRequest, StatusRequest, WatchCreateRequest};
use cairn_client::proto::mvccpb;
use cairn_core::types::{Index, KeyValue, MemberId};
use tokio::io::AsyncWriteExt as _;
use tonic::metadata::MetadataMap;

/// How long a member may take for a response, or for a part of a snapshot.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A member's progress. The numbers may be from slightly different moments.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The last applied entry.
    pub applied: Index,
    /// The revision of the keys.
    pub revision: i64,
    /// The size of the database file, and so of a snapshot.
    pub database_bytes: u64,
}

/// Returns the progress of the member `id`.
///
/// # Errors
/// The request failed, or the pool leads to another member.
pub async fn progress(pool: &Pool, id: MemberId) -> Result<Progress, String> {
    let status = limited(MaintenanceClient::new(pool.clone()).status(StatusRequest {})).await?.into_inner();
    let header = status.header.unwrap_or_default();
    if MemberId(header.member_id) != id {
        return Err(format!("its client URL leads to member {:x}", header.member_id));
    }
    Ok(Progress {
        applied: Index(status.raft_applied_index),
        revision: header.revision,
        database_bytes: status.db_size.unsigned_abs(),
    })
}

/// Returns the changes of all keys in `revisions`, which the member must have applied. A deletion has the version 0.
///
/// # Errors
/// The request failed, or the revisions are compacted.
pub async fn changes(pool: &Pool, revisions: RangeInclusive<i64>) -> Result<Vec<KeyValue>, String> {
    let mut changes: Vec<KeyValue> = Vec::new();
    if revisions.is_empty() {
        return Ok(changes);
    }
    let (key, range_end, start_revision) = ("\0".into(), "\0".into(), *revisions.start());
    let create = WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
    let mut responses = limited(pool.watch(create, MetadataMap::new())).await?;
    // Every revision has an event, and a response never splits a revision.
    while changes.last().is_none_or(|last| last.mod_revision < *revisions.end()) {
        let response = limited(responses.message()).await?.ok_or("it has ended the watch")?;
        if response.compact_revision != 0 {
            return Err("a compaction interrupted the comparison".to_owned());
        } else if response.canceled {
            return Err(format!("it has canceled the watch: {}", response.cancel_reason));
        }
        changes.extend(response.events.into_iter().filter_map(|event| event.kv).map(
            |mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease }| KeyValue {
                key,
                create_revision,
                mod_revision,
                version,
                value,
                lease,
            },
        ));
    }
    changes.retain(|change| revisions.contains(&change.mod_revision));
    Ok(changes)
}

/// Writes a member's snapshot to `file`.
///
/// # Errors
/// The request failed, or the file cannot be written.
pub async fn snapshot(pool: &Pool, file: File) -> Result<File, String> {
    let mut parts =
        limited(MaintenanceClient::new(pool.clone()).snapshot(SnapshotRequest {})).await?.into_inner();
    let failed = |error: std::io::Error| format!("cannot store the snapshot: {error}");
    let mut file = tokio::fs::File::from_std(file);
    while let Some(part) = limited(parts.message()).await? {
        file.write_all(&part.blob).await.map_err(failed)?;
    }
    file.flush().await.map_err(failed)?;
    Ok(file.into_std().await)
}

async fn limited<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> Result<T, String> {
    let result = tokio::time::timeout(TIMEOUT, call).await.map_err(|_| "timed out waiting for a response")?;
    result.map_err(|status| status.message().to_owned())
}
