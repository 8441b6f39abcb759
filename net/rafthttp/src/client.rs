//! Queries to the client port of an etcd member.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::Pool;
use cairn_client::proto::etcdserverpb::auth_client::AuthClient;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::proto::etcdserverpb::{
    AuthUserListRequest, SnapshotRequest, SnapshotResponse, StatusRequest, WatchCreateRequest,
};
use cairn_client::proto::mvccpb;
use cairn_core::types::{Index, KeyValue, MemberId};
use tonic::Streaming;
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
    /// The size of the database file.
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
        database_bytes: u64::try_from(status.db_size).unwrap_or_default(),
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

/// Checks that the pool has the permissions of `root`, which a snapshot needs.
///
/// # Errors
/// The request failed.
pub async fn check_root(pool: &Pool) -> Result<(), String> {
    limited(AuthClient::new(pool.clone()).user_list(AuthUserListRequest {})).await.map(drop)
}

/// A snapshot that a member is sending. The member cannot reuse the pages of its database until the stream ends.
#[derive(Debug)]
pub struct SnapshotStream {
    first: Option<Bytes>,
    rest: Streaming<SnapshotResponse>,
    /// The size of the database.
    pub bytes: u64,
}

impl SnapshotStream {
    /// Requests a snapshot. Its contents are fixed when this returns.
    ///
    /// # Errors
    /// The request failed.
    pub async fn open(pool: &Pool) -> Result<Self, String> {
        let mut rest =
            limited(MaintenanceClient::new(pool.clone()).snapshot(SnapshotRequest {})).await?.into_inner();
        let first = limited(rest.message()).await?.ok_or("its snapshot is empty")?;
        let bytes = first.remaining_bytes.saturating_add(first.blob.len() as u64);
        Ok(Self { first: Some(first.blob), rest, bytes })
    }

    /// Returns the next part of the file, or `None` at its end.
    ///
    /// # Errors
    /// The stream failed.
    pub async fn part(&mut self) -> Result<Option<Bytes>, String> {
        match self.first.take() {
            None => Ok(limited(self.rest.message()).await?.map(|part| part.blob)),
            first => Ok(first),
        }
    }
}

async fn limited<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> Result<T, String> {
    let result = tokio::time::timeout(TIMEOUT, call).await.map_err(|_| "timed out waiting for a response")?;
    result.map_err(|status| status.message().to_owned())
}
