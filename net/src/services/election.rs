//! The election service. The oldest key under a name belongs to the leader, and holds the value that the
//! leader proclaims.

use cairn_client::proto::v3electionpb::election_server::Election;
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
use tonic::{Response, Status};

use super::recipe;
use super::{Member, Outgoing};
use crate::admission::WatchStream;
use crate::convert;
use crate::fair::Source;

/// The maximum number of changes queued for a slow observer.
const CHANGES_QUEUED: usize = 16;

/// Implements `v3electionpb.Election`.
#[derive(Debug)]
pub(super) struct ElectionService(pub(super) Member);

fn require_leader_key(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

fn response(header: Header, kv: KeyValue) -> LeaderResponse {
    LeaderResponse { header: Some(convert::header(header)), kv: Some(convert::key_value(kv)) }
}

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(
        &self,
        request: tonic::Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let member = self.0.for_request(&request);
        let CampaignRequest { name, lease, value } = request.into_inner();
        let contender = recipe::Contender {
            name: name.clone(),
            lease,
            value: Some(value),
            expired: Error::LeaseNotFound,
        };
        let held = recipe::contend(&member.handle, contender).await.map_err(recipe::status)?;
        Ok(Response::new(CampaignResponse {
            header: Some(convert::header(held.header)),
            leader: Some(LeaderKey { name, key: held.key, rev: held.create_revision, lease: held.lease }),
        }))
    }

    async fn proclaim(
        &self,
        request: tonic::Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let member = self.0.for_request(&request);
        let ProclaimRequest { leader, value } = request.into_inner();
        let leader = require_leader_key(leader)?;
        let header = recipe::proclaim(&member.handle, leader.key, leader.rev, leader.lease, value)
            .await
            .map_err(recipe::status)?;
        Ok(Response::new(ProclaimResponse { header: Some(convert::header(header)) }))
    }

    async fn leader(
        &self,
        request: tonic::Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let member = self.0.for_request(&request);
        let prefix = recipe::prefix(&request.into_inner().name);
        let (header, rows) = recipe::oldest(&member.handle, &prefix).await.map_err(recipe::status)?;
        match rows.kvs.into_iter().next() {
            Some(kv) => Ok(Response::new(response(header, kv))),
            None => Err(Status::unknown("election: no leader")),
        }
    }

    type ObserveStream = Outgoing<LeaderResponse>;

    async fn observe(
        &self,
        request: tonic::Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let member = self.0.for_request(&request);
        let (metadata, _, request) = request.into_parts();
        let (changes, out) = mpsc::channel(CHANGES_QUEUED);
        let observed = member.with_handle(member.handle.after_headers());
        tokio::spawn(Source::inherited(async move {
            let error = tokio::select! {
                Err(error) = observe(&observed, &request.name, &changes) => error,
                error = observed.handle.referred() => error,
                () = changes.closed() => return,
            };
            // Sending fails only if the observer has disconnected.
            let _ = changes.send(Err(recipe::status(error))).await;
        }));
        Ok(member.streaming(&metadata, ReceiverStream::new(out)))
    }

    async fn resign(
        &self,
        request: tonic::Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let member = self.0.for_request(&request);
        let leader = require_leader_key(request.into_inner().leader)?;
        let header = recipe::resign(&member.handle, leader.key, leader.rev).await.map_err(recipe::status)?;
        Ok(Response::new(ResignResponse { header: Some(convert::header(header)) }))
    }
}

type Changes = mpsc::Sender<Result<LeaderResponse, Status>>;

/// Sends the leader and each of its proclamations, and then those of its successors, indefinitely.
async fn observe(member: &Member, name: &[u8], changes: &Changes) -> Result<(), Error> {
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
