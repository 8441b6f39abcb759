//! The KV service.

use std::time::Duration;

use cairn_client::proto::etcdserverpb::kv_server::Kv;
use cairn_client::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use cairn_core::api::{Request, ResponseBody, SortTarget};
use cairn_core::error::Error;
use cairn_core::node::condition::Limit;
use futures::TryFutureExt;
use prost::Message;
use tonic::{Response, Status};

use super::{Member, Outgoing, expect_body, range_stream, response_with_claim};
use crate::admission::NotedResponse;
use crate::budget::Claim;
use crate::convert;
use crate::reply::{LargeReply, Reply};
use crate::row_frames::RowFrames;
use crate::timeout;

/// Implements `etcdserverpb.KV`.
#[derive(Debug)]
pub(super) struct KvService(pub(super) Member);

/// Converts a range request. A learner serves only serializable ranges.
fn readable(member: &Member, wire: RangeRequest) -> Result<cairn_core::api::RangeRequest, Status> {
    let range = convert::range_request(wire).map_err(convert::status)?;
    if !range.serializable && member.handle.with_status(|status| status.is_limited(Limit::Learner)) {
        return Err(convert::status(Error::NotSupportedForLearner));
    }
    Ok(range)
}

/// The response to a range.
#[derive(Debug)]
pub(super) enum RangeReply {
    Whole(RangeResponse),
    Frames(Box<RowFrames>),
}

/// Submits a request whose response may be large.
fn submit(
    member: &Member,
    request: Request,
    client_timeout: Option<Duration>,
    in_frames: bool,
) -> impl Future<Output = Result<Reply, Status>> + use<> {
    // etcd's client treats every transaction as a write.
    let status = if matches!(request, Request::Range(_)) { convert::read_status } else { convert::status };
    member.handle.request_large(request, client_timeout, in_frames).map_err(status)
}

/// Reads keys. A large response may be returned as frames.
pub(super) async fn range_in_frames(
    member: &Member,
    wire: RangeRequest,
    client_timeout: Option<Duration>,
) -> Result<RangeReply, Status> {
    let reply = submit(member, Request::Range(readable(member, wire)?), client_timeout, true).await?;
    if let Some(LargeReply::Frames(frames)) = reply.large {
        return Ok(RangeReply::Frames(frames));
    }
    let (header, rows) = expect_body!(reply, ResponseBody::Range(body) => body);
    Ok(RangeReply::Whole(convert::range_response(header, rows)))
}

/// Writes a key.
pub(super) async fn put(member: &Member, wire: PutRequest) -> Result<PutResponse, Status> {
    let reply = member.request(Request::Put(convert::put_request(wire))).await?;
    let (header, body) = expect_body!(reply, ResponseBody::Put(body) => body);
    Ok(convert::put_response(header, body))
}

/// Deletes keys.
pub(super) async fn delete_range(
    member: &Member,
    wire: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let reply = member.request(Request::DeleteRange(convert::delete_range_request(wire))).await?;
    let (header, body) = expect_body!(reply, ResponseBody::DeleteRange(body) => body);
    Ok(convert::delete_range_response(header, body))
}

/// Runs a transaction. Also returns the memory claim if the transaction is read-only and its response is
/// large.
pub(super) async fn txn(
    member: &Member,
    wire: TxnRequest,
    client_timeout: Option<Duration>,
) -> Result<(TxnResponse, Option<Claim>), Status> {
    let txn = convert::txn_request(wire).map_err(convert::status)?;
    let mut reply = submit(member, Request::Txn(txn), client_timeout, false).await?;
    let claim = reply.take_claim();
    let (header, body) = expect_body!(reply, ResponseBody::Txn(body) => body);
    Ok((convert::txn_response(header, body), claim))
}

fn sized(response: &impl Message) -> NotedResponse {
    NotedResponse { bytes: response.encoded_len(), ..NotedResponse::default() }
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(&self, request: tonic::Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let member = self.0.for_request(&request);
        let client_timeout = timeout::of(request.metadata().as_ref());
        let range = readable(&member, request.into_inner())?;
        let mut reply = submit(&member, Request::Range(range), client_timeout, false).await?;
        let claim = reply.take_claim();
        let (header, rows) = expect_body!(reply, ResponseBody::Range(body) => body);
        let response = convert::range_response(header, rows);
        member.handle.note_response(NotedResponse { count: response.count, ..sized(&response) });
        Ok(response_with_claim(response, claim))
    }

    type RangeStreamStream = Outgoing<RangeStreamResponse>;

    async fn range_stream(
        &self,
        request: tonic::Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let member = self.0.for_request(&request);
        let (metadata, _, wire) = request.into_parts();
        let range = readable(&member, wire)?;
        let client_timeout = timeout::of(metadata.as_ref());
        range_stream::check(&range)?;
        let is_by_key = range.sort_target == SortTarget::Key;
        if is_by_key
            && let Some((chunks, claim)) = range_stream::open(&member, range.clone(), client_timeout).await?
        {
            return Ok(claim.attach(member.streaming(&metadata, chunks)));
        }
        let mut reply = submit(&member, Request::Range(range), client_timeout, is_by_key).await?;
        if let Some(LargeReply::Frames(frames)) = reply.large {
            return Ok(member.streaming(&metadata, range_stream::from_frames(reply.response.header, *frames)));
        }
        let claim = reply.take_claim();
        let (header, rows) = expect_body!(reply, ResponseBody::Range(body) => body);
        let chunks = futures::stream::iter(range_stream::split(&member, header, rows));
        Ok(response_with_claim(member.streaming(&metadata, chunks).into_inner(), claim))
    }

    async fn put(&self, request: tonic::Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let member = self.0.for_request(&request);
        let response = put(&member, request.into_inner()).await?;
        member.handle.note_response(sized(&response));
        Ok(Response::new(response))
    }

    async fn delete_range(
        &self,
        request: tonic::Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let member = self.0.for_request(&request);
        let response = delete_range(&member, request.into_inner()).await?;
        member.handle.note_response(NotedResponse { count: response.deleted, ..sized(&response) });
        Ok(Response::new(response))
    }

    async fn txn(&self, request: tonic::Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let member = self.0.for_request(&request);
        let client_timeout = timeout::of(request.metadata().as_ref());
        let (response, claim) = txn(&member, request.into_inner(), client_timeout).await?;
        member.handle.note_response(NotedResponse { succeeded: response.succeeded, ..sized(&response) });
        Ok(response_with_claim(response, claim))
    }

    async fn compact(
        &self,
        request: tonic::Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let member = self.0.for_request(&request);
        let CompactionRequest { revision, physical } = request.into_inner();
        let reply = member.request(Request::Compact { revision, physical }).await?;
        let (header, ()) = expect_body!(reply, ResponseBody::Compact => ());
        Ok(Response::new(CompactionResponse { header: Some(convert::header(header)) }))
    }
}
