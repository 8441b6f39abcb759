//! The service for the limits and the holds of prefixes.

use cairn_client::proto::prefixpb as pb;
use cairn_client::proto::prefixpb::prefixes_server::Prefixes;
use cairn_core::api::{Hold, LimitsChange, PrefixOp, PrefixRequest, PrefixUse, Request, ResponseBody};
use tonic::{Response, Status};

use super::{Member, expect_body};
use crate::convert;

type Changed = Result<Response<pb::Response>, Status>;

/// Implements `prefixpb.Prefixes`.
#[derive(Debug)]
pub(super) struct PrefixService(pub(super) Member);

impl PrefixService {
    async fn change<T>(
        &self,
        request: tonic::Request<T>,
        op: impl FnOnce(T) -> Result<PrefixOp, Status>,
    ) -> Changed {
        let member = self.0.for_request(&request);
        let reply = member.request(Request::Prefix(PrefixRequest::Change(op(request.into_inner())?))).await?;
        let (header, ()) = expect_body!(reply, ResponseBody::Done | ResponseBody::Txn(_) => ());
        Ok(Response::new(pb::Response { header: Some(convert::header(header)) }))
    }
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

#[tonic::async_trait]
impl Prefixes for PrefixService {
    async fn list(
        &self,
        request: tonic::Request<pb::ListRequest>,
    ) -> Result<Response<pb::ListResponse>, Status> {
        let reply = self.0.for_request(&request).request(Request::Prefix(PrefixRequest::List)).await?;
        let (header, found) = expect_body!(reply, ResponseBody::Prefixes(found) => found);
        Ok(Response::new(pb::ListResponse {
            header: Some(convert::header(header)),
            limited: found.limited.into_iter().map(wire_use).collect(),
            held: found
                .held
                .into_iter()
                .map(|Hold { prefix, id, target }| pb::HoldRequest { prefix, id, target })
                .collect(),
        }))
    }

    async fn limit(&self, request: tonic::Request<pb::LimitRequest>) -> Changed {
        self.change(request, |pb::LimitRequest { prefix, limits }| {
            let pb::Limits { bytes, keys, write_bytes_per_second } = limits.unwrap_or_default();
            Ok(PrefixOp::Limit { prefix, change: LimitsChange { bytes, keys, write_bytes_per_second } })
        })
        .await
    }

    async fn unlimit(&self, request: tonic::Request<pb::UnlimitRequest>) -> Changed {
        self.change(request, |pb::UnlimitRequest { prefix }| Ok(PrefixOp::Unlimit { prefix })).await
    }

    async fn hold(&self, request: tonic::Request<pb::HoldRequest>) -> Changed {
        self.change(request, |pb::HoldRequest { prefix, id, target }| {
            Ok(PrefixOp::Hold(Hold { prefix, id, target }))
        })
        .await
    }

    async fn write(&self, request: tonic::Request<pb::WriteRequest>) -> Changed {
        self.change(request, |pb::WriteRequest { prefix, id, txn }| {
            Ok(PrefixOp::Write {
                prefix,
                id,
                txn: convert::txn_request(txn.unwrap_or_default()).map_err(convert::status)?,
            })
        })
        .await
    }

    async fn release(&self, request: tonic::Request<pb::ReleaseRequest>) -> Changed {
        self.change(request, |pb::ReleaseRequest { prefix, id }| Ok(PrefixOp::Release { prefix, id })).await
    }
}
