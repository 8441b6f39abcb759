//! The maintenance service: alarms, status, hashes, snapshots and the operator's commands.

use std::io::Read;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::downgrade_request::DowngradeAction as Action;
use cairn_client::proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest, DowngradeResponse,
    HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse,
    SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use cairn_core::api::{AlarmAction, DowngradeAction, Request, ResponseBody};
use cairn_core::error::Error;
use cairn_core::types::MemberId;
use cairn_usage::Returned;
use futures::StreamExt;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Export, Member, expect_body, mismatch};
use crate::convert;
use crate::respond::Responses;
use crate::respond::reply::LargeReply;

/// The payload size of one snapshot message.
const CHUNK_BYTES: usize = 32 * 1024;
/// The number of messages handed to the connection's task at once, because each handover wakes two threads.
const BATCH_CHUNKS: usize = 8;
/// The maximum number of batches queued for a slow client.
const BATCHES_QUEUED: usize = 2;
/// The memory claimed for a snapshot's queues. The claim also limits the number of threads that wait for slow
/// clients.
const SNAPSHOT_BYTES: usize = 2 << 20;

pub(super) async fn alarm(member: Member, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let alarm = convert::alarm_request(request).map_err(convert::status)?;
    let is_list = alarm.action == AlarmAction::Get;
    let reply = member.request(Request::Alarm(alarm)).await?;
    let (header, mut alarms) = expect_body!(reply, ResponseBody::Alarm { alarms } => alarms);
    alarms.extend(member.handle.own_alarm().filter(|_| is_list));
    let header = Some(convert::header(header));
    Ok(AlarmResponse { header, alarms: convert::alarm_members(alarms) })
}

pub(super) async fn status(member: Member, _: StatusRequest) -> Result<StatusResponse, Status> {
    let reply = member.request(Request::Status).await?;
    let (header, status) = expect_body!(reply, ResponseBody::Status(status) => status);
    let info = &member.info;
    Ok(convert::status_response(header, status, &info.api_version, &info.storage_version))
}

pub(super) async fn defragment(member: Member, _: DefragmentRequest) -> Result<DefragmentResponse, Status> {
    let reply = member.request(Request::Defragment).await?;
    tracing::info!("finished defragment");
    expect_body!(reply, ResponseBody::Defragment => ());
    // The header is absent, as in etcd.
    Ok(DefragmentResponse { header: None })
}

pub(super) async fn hash(member: Member, _: HashRequest) -> Result<HashResponse, Status> {
    let reply = member.request(Request::Hash).await?;
    let (header, hash) = expect_body!(reply, ResponseBody::Hash { hash } => hash);
    Ok(HashResponse { header: Some(convert::header(header)), hash })
}

pub(super) async fn hash_kv(member: Member, request: HashKvRequest) -> Result<HashKvResponse, Status> {
    let reply = member.request(Request::HashKv { revision: request.revision }).await?;
    let (header, (hash, compact_revision, hash_revision)) = expect_body!(
        reply,
        ResponseBody::HashKv { hash, compact_revision, hash_revision }
            => (hash, compact_revision, hash_revision)
    );
    let header = Some(convert::header(header));
    Ok(HashKvResponse { header, hash, compact_revision, hash_revision })
}

pub(super) async fn snapshot(member: Member, _: SnapshotRequest) -> Result<Responses, Status> {
    let mut metered = member.handle.meter(&Request::Snapshot);
    let reply = match member.options.allows_outdated {
        true => member.handle.request_own_snapshot().await,
        false => member.handle.request_snapshot().await,
    };
    let mut reply = reply.map_err(convert::status)?;
    let views = member.info.views.clone();
    let export: Box<dyn FnOnce() -> std::io::Result<Export> + Send> =
        match (reply.view.take(), reply.large.take()) {
            (Some(view), _) => {
                let view = view.park();
                Box::new(move || {
                    views.export(view.resume().ok_or(std::io::Error::other(Error::ReadTooSlow))?)
                })
            }
            (None, Some(LargeReply::Export(file))) => Box::new(move || Ok((file.size, file as _))),
            (None, _) => return Err(mismatch(&reply)),
        };
    let claim = member.info.budget.claim(SNAPSHOT_BYTES, None).await.map_err(convert::status)?;
    let (messages, out) = mpsc::channel(BATCHES_QUEUED);
    let info = member.info.clone();
    let send = move || {
        let export = export();
        if let Ok((bytes, _)) = export {
            metered.add(Returned { bytes, ..Returned::default() });
        }
        // The snapshot is counted at its start, so that it shows during the transfer.
        drop(metered);
        let sent = export.and_then(|export| send_snapshot(export, &info.storage_version, &messages));
        if let Err(error) = sent {
            // Sending fails only if the client has disconnected.
            let _ = messages.blocking_send(vec![Err(Status::unknown(format!("snapshot: {error}")))]);
        }
    };
    cairn_platform::background::spawn("snapshot-send", send)
        .map_err(|error| Status::unavailable(error.to_string()))?;
    let chunks = ReceiverStream::new(out).flat_map(futures::stream::iter);
    Ok(member.streaming(chunks).with_claim(claim))
}

pub(super) async fn move_leader(
    member: Member,
    request: MoveLeaderRequest,
) -> Result<MoveLeaderResponse, Status> {
    let reply = member.request(Request::MoveLeader { target: MemberId(request.target_id) }).await?;
    expect_body!(reply, ResponseBody::MoveLeader => ());
    Ok(MoveLeaderResponse { header: None })
}

pub(super) async fn downgrade(
    member: Member,
    request: DowngradeRequest,
) -> Result<DowngradeResponse, Status> {
    let DowngradeRequest { action, version } = request;
    let action = match Action::try_from(action) {
        Ok(Action::Validate) => DowngradeAction::Validate,
        Ok(Action::Enable) => DowngradeAction::Enable,
        Ok(Action::Cancel) => DowngradeAction::Cancel,
        Err(_) => return Err(Status::unknown("etcdserver: unknown method")),
    };
    let reply = member.request(Request::Downgrade { action, version }).await?;
    let (header, version) = expect_body!(reply, ResponseBody::Downgrade { version } => version);
    Ok(DowngradeResponse { header: Some(convert::header(header)), version })
}

/// Sends the file in chunks, followed by its SHA-256, which the client uses to verify the saved file. Returns
/// early, without an error, if the client disconnects.
fn send_snapshot(
    (size, mut bytes): Export,
    version: &str,
    messages: &mpsc::Sender<Vec<Result<SnapshotResponse, Status>>>,
) -> std::io::Result<()> {
    tracing::info!("total-bytes" = size, "sending database snapshot to client");
    let mut digest = Sha256::new();
    let (mut remaining, mut batch) = (size, Vec::new());
    while remaining > 0 {
        let len = remaining.min(CHUNK_BYTES as u64);
        // The buffer is not zeroed: for this size, the allocator would request new pages from the kernel each
        // time.
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        if bytes.by_ref().take(len).read_to_end(&mut chunk)? as u64 != len {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        digest.update(&chunk);
        remaining -= len;
        batch.push(Ok(message(chunk.into(), remaining, version)));
        if batch.len() == BATCH_CHUNKS && messages.blocking_send(std::mem::take(&mut batch)).is_err() {
            return Ok(());
        }
        cairn_platform::background::pause();
    }
    batch.push(Ok(message(Bytes::copy_from_slice(&digest.finalize()), 0, version)));
    if messages.blocking_send(batch).is_ok() {
        tracing::info!("total-bytes" = size, "successfully sent database snapshot to client");
    }
    Ok(())
}

fn message(blob: Bytes, remaining_bytes: u64, version: &str) -> SnapshotResponse {
    SnapshotResponse { header: None, remaining_bytes, blob, version: version.to_owned() }
}
