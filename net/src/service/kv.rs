//! The KV service.

use cairn_client::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, TxnRequest,
};
use cairn_core::api::{Request, ResponseBody, SortTarget};
use cairn_core::error::Error;
use cairn_core::node::condition::Limit;
use futures::TryFutureExt;
use tonic::Status;

use super::{Member, expect_body, range_stream};
use crate::convert;
use crate::respond::Responses;
use crate::respond::reply::{LargeReply, Reply};

/// Converts a range request. A learner serves only serializable ranges.
fn readable(member: &Member, wire: RangeRequest) -> Result<cairn_core::api::RangeRequest, Status> {
    let range = convert::range_request(wire).map_err(convert::status)?;
    if !range.serializable && member.handle.with_status(|status| status.is_limited(Limit::Learner)) {
        return Err(convert::status(Error::NotSupportedForLearner));
    }
    Ok(range)
}

/// Submits a request whose response may be large.
fn submit(
    member: &Member,
    request: Request,
    in_frames: bool,
) -> impl Future<Output = Result<Reply, Status>> + use<> {
    // etcd's client treats every transaction as a write.
    let status = if matches!(request, Request::Range(_)) { convert::read_status } else { convert::status };
    member.handle.request_large(request, member.options.timeout, in_frames).map_err(status)
}

pub(super) async fn range(member: Member, request: RangeRequest) -> Result<Responses, Status> {
    let range = Request::Range(readable(&member, request)?);
    let mut reply = submit(&member, range, member.options.accepts_frames).await?;
    if let Some(LargeReply::Frames(frames)) = reply.large {
        return Responses::of_rows(frames);
    }
    let claim = reply.take_claim();
    let (header, rows) = expect_body!(reply, ResponseBody::Range(body) => body);
    Ok(Responses::of_message(&convert::range_response(header, rows))?.with_claim(claim))
}

pub(super) async fn range_stream(member: Member, request: RangeRequest) -> Result<Responses, Status> {
    let range = readable(&member, request)?;
    range_stream::check(&range)?;
    let is_by_key = range.sort_target == SortTarget::Key;
    if is_by_key
        && let Some((chunks, claim)) =
            range_stream::open(&member, range.clone(), member.options.timeout).await?
    {
        return Ok(member.streaming(chunks).with_claim(claim));
    }
    let mut reply = submit(&member, Request::Range(range), is_by_key).await?;
    if let Some(LargeReply::Frames(frames)) = reply.large {
        return Ok(member.streaming(range_stream::from_frames(reply.response.header, *frames)));
    }
    let claim = reply.take_claim();
    let (header, rows) = expect_body!(reply, ResponseBody::Range(body) => body);
    Ok(member.streaming(futures::stream::iter(range_stream::split(&member, header, rows))).with_claim(claim))
}

pub(super) async fn put(member: Member, request: PutRequest) -> Result<PutResponse, Status> {
    let reply = member.request(Request::Put(convert::put_request(request))).await?;
    let (header, body) = expect_body!(reply, ResponseBody::Put(body) => body);
    Ok(convert::put_response(header, body))
}

pub(super) async fn delete_range(
    member: Member,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let reply = member.request(Request::DeleteRange(convert::delete_range_request(request))).await?;
    let (header, body) = expect_body!(reply, ResponseBody::DeleteRange(body) => body);
    Ok(convert::delete_range_response(header, body))
}

pub(super) async fn txn(member: Member, request: TxnRequest) -> Result<Responses, Status> {
    let txn = convert::txn_request(request).map_err(convert::status)?;
    let mut reply = submit(&member, Request::Txn(txn), member.options.accepts_frames).await?;
    if let Some(LargeReply::Frames(frames)) = reply.large {
        return Responses::of_rows(frames);
    }
    let claim = reply.take_claim();
    let (header, body) = expect_body!(reply, ResponseBody::Txn(body) => body);
    Ok(Responses::of_message(&convert::txn_response(header, body))?.with_claim(claim))
}

pub(super) async fn compact(
    member: Member,
    request: CompactionRequest,
) -> Result<CompactionResponse, Status> {
    let CompactionRequest { revision, physical } = request;
    let reply = member.request(Request::Compact { revision, physical }).await?;
    let (header, ()) = expect_body!(reply, ResponseBody::Compact => ());
    Ok(CompactionResponse { header: Some(convert::header(header)) })
}
