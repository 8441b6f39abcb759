//! The service for the limits and the holds of prefixes.

use cairn_client::proto::prefixpb as pb;
use cairn_core::api::{Hold, LimitsChange, PrefixOp, PrefixRequest, PrefixUse, Request, ResponseBody};
use tonic::Status;

use super::{Member, expect_body};
use crate::convert;

type Changed = Result<pb::Response, Status>;

async fn change(member: Member, op: PrefixOp) -> Changed {
    let reply = member.request(Request::Prefix(PrefixRequest::Change(op))).await?;
    let (header, ()) = expect_body!(reply, ResponseBody::Done | ResponseBody::Txn(_) => ());
    Ok(pb::Response { header: Some(convert::header(header)) })
}

fn wire_use(found: PrefixUse) -> pb::Use {
    let PrefixUse { prefix, number, limits, keys, live_bytes, history_bytes, is_counted } = found;
    let limits = Some(pb::Limits {
        bytes: Some(limits.bytes),
        keys: Some(limits.keys),
        write_bytes_per_second: Some(limits.write_bytes_per_second),
    });
    pb::Use { prefix, number, limits, keys, live_bytes, history_bytes, counted: is_counted }
}

pub(super) async fn list(member: Member, _: pb::ListRequest) -> Result<pb::ListResponse, Status> {
    let reply = member.request(Request::Prefix(PrefixRequest::List)).await?;
    let (header, found) = expect_body!(reply, ResponseBody::Prefixes(found) => found);
    Ok(pb::ListResponse {
        header: Some(convert::header(header)),
        limited: found.limited.into_iter().map(wire_use).collect(),
        held: found
            .held
            .into_iter()
            .map(|Hold { prefix, id, target }| pb::HoldRequest { prefix, id, target })
            .collect(),
    })
}

pub(super) async fn limit(member: Member, request: pb::LimitRequest) -> Changed {
    let pb::Limits { bytes, keys, write_bytes_per_second } = request.limits.unwrap_or_default();
    let limits = LimitsChange { bytes, keys, write_bytes_per_second };
    change(member, PrefixOp::Limit { prefix: request.prefix, change: limits }).await
}

pub(super) async fn unlimit(member: Member, request: pb::UnlimitRequest) -> Changed {
    change(member, PrefixOp::Unlimit { prefix: request.prefix }).await
}

pub(super) async fn hold(member: Member, request: pb::HoldRequest) -> Changed {
    let pb::HoldRequest { prefix, id, target } = request;
    change(member, PrefixOp::Hold(Hold { prefix, id, target })).await
}

pub(super) async fn write(member: Member, request: pb::WriteRequest) -> Changed {
    let pb::WriteRequest { prefix, id, txn } = request;
    let txn = convert::txn_request(txn.unwrap_or_default()).map_err(convert::status)?;
    change(member, PrefixOp::Write { prefix, id, txn }).await
}

pub(super) async fn release(member: Member, request: pb::ReleaseRequest) -> Changed {
    change(member, PrefixOp::Release { prefix: request.prefix, id: request.id }).await
}
