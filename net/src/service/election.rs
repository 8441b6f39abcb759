//! The election service. The oldest key under a name belongs to the leader, and holds the value that the
//! leader proclaims.

use cairn_client::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use cairn_core::api::{Header, WatchCreateRequest, WatchFilter};
use cairn_core::error::Error;
use cairn_core::types::prefix_end;
use cairn_core::types::{EventKind, KeyValue};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Member, recipe};
use crate::admit::WatchStream;
use crate::convert;
use crate::fair::Source;
use crate::respond::Responses;

/// The maximum number of changes queued for a slow observer.
const CHANGES_QUEUED: usize = 16;

fn require_leader_key(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

fn response(header: Header, kv: KeyValue) -> LeaderResponse {
    LeaderResponse { header: Some(convert::header(header)), kv: Some(convert::key_value(kv)) }
}

pub(super) async fn campaign(member: Member, request: CampaignRequest) -> Result<CampaignResponse, Status> {
    let CampaignRequest { name, lease, value } = request;
    let contender =
        recipe::Contender { name: name.clone(), lease, value: Some(value), expired: Error::LeaseNotFound };
    let held = recipe::contend(&member.handle, contender).await.map_err(recipe::status)?;
    Ok(CampaignResponse {
        header: Some(convert::header(held.header)),
        leader: Some(LeaderKey { name, key: held.key, rev: held.create_revision, lease: held.lease }),
    })
}

pub(super) async fn proclaim(member: Member, request: ProclaimRequest) -> Result<ProclaimResponse, Status> {
    let ProclaimRequest { leader, value } = request;
    let leader = require_leader_key(leader)?;
    let header = recipe::proclaim(&member.handle, leader.key, leader.rev, leader.lease, value)
        .await
        .map_err(recipe::status)?;
    Ok(ProclaimResponse { header: Some(convert::header(header)) })
}

pub(super) async fn leader(member: Member, request: LeaderRequest) -> Result<LeaderResponse, Status> {
    let prefix = recipe::prefix(&request.name);
    let (header, rows) = recipe::oldest(&member.handle, &prefix).await.map_err(recipe::status)?;
    match rows.kvs.into_iter().next() {
        Some(kv) => Ok(response(header, kv)),
        None => Err(Status::unknown("election: no leader")),
    }
}

pub(super) async fn observe(member: Member, request: LeaderRequest) -> Result<Responses, Status> {
    let (changes, out) = mpsc::channel(CHANGES_QUEUED);
    let observed = member.with_handle(member.handle.after_headers());
    tokio::spawn(Source::inherited(async move {
        let error = tokio::select! {
            Err(error) = send_leaders(&observed, &request.name, &changes) => error,
            error = observed.handle.referred() => error,
            () = changes.closed() => return,
        };
        // Sending fails only if the observer has disconnected.
        let _ = changes.send(Err(recipe::status(error))).await;
    }));
    Ok(member.streaming(ReceiverStream::new(out)))
}

pub(super) async fn resign(member: Member, request: ResignRequest) -> Result<ResignResponse, Status> {
    let leader = require_leader_key(request.leader)?;
    let header = recipe::resign(&member.handle, leader.key, leader.rev).await.map_err(recipe::status)?;
    Ok(ResignResponse { header: Some(convert::header(header)) })
}

type Changes = mpsc::Sender<Result<LeaderResponse, Status>>;

/// Sends the leader and each of its proclamations, and then those of its successors, indefinitely.
async fn send_leaders(member: &Member, name: &[u8], changes: &Changes) -> Result<(), Error> {
    let prefix = recipe::prefix(name);
    loop {
        let (header, rows) = recipe::oldest(&member.handle, &prefix).await?;
        let (header, leader) = match rows.kvs.into_iter().next() {
            Some(leader) => (header, leader),
            None => match first_put(member, &prefix, header.revision + 1).await? {
                Some(found) => found,
                None => continue,
            },
        };
        let (key, from) = (leader.key.clone(), header.revision + 1);
        if changes.send(Ok(response(header, leader))).await.is_err() {
            return Ok(());
        }
        follow(
            member,
            WatchCreateRequest { key, start_revision: from, ..WatchCreateRequest::default() },
            changes,
        )
        .await?;
    }
}

/// Waits for the first put under `prefix` at or after `revision`. Returns `None` if that revision was
/// compacted, in which case the caller must read again.
async fn first_put(
    member: &Member,
    prefix: &bytes::Bytes,
    revision: i64,
) -> Result<Option<(Header, KeyValue)>, Error> {
    let mut watcher = WatchStream::open(&member.handle)?;
    watcher.create(WatchCreateRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix).into(),
        start_revision: revision,
        filters: vec![WatchFilter::NoDelete],
        ..WatchCreateRequest::default()
    })?;
    loop {
        let message = watcher.next().await?;
        watcher.credit(1)?;
        if recipe::canceled(&message)? {
            return Ok(None);
        }
        if let Some(event) = message.events.first() {
            // The header has the key's revision, so that the caller sees all later changes.
            return Ok(Some((member.header(event.kv.mod_revision), event.kv.clone())));
        }
    }
}

/// Sends each value of the leader's key until the key is deleted.
async fn follow(member: &Member, request: WatchCreateRequest, changes: &Changes) -> Result<(), Error> {
    let mut watcher = WatchStream::open(&member.handle)?;
    watcher.create(request)?;
    loop {
        let message = watcher.next().await?;
        watcher.credit(1)?;
        if recipe::canceled(&message)? {
            return Ok(());
        }
        for event in &message.events {
            if event.kind == EventKind::Delete {
                return Ok(());
            }
            let header = member.header(message.revision);
            if changes.send(Ok(response(header, event.kv.clone()))).await.is_err() {
                return Ok(());
            }
        }
    }
}
