//! The service that starts the compression of values, and reports its effect.

use cairn_client::proto::compressionpb as pb;
use cairn_core::api::{Request, ResponseBody};
use cairn_core::feature::Feature;
use tonic::Status;

use super::{Member, expect_body};

pub(super) async fn status(member: Member, _: pb::StatusRequest) -> Result<pb::StatusResponse, Status> {
    let reply = member.request(Request::Status).await?;
    let (_, status) = expect_body!(reply, ResponseBody::Status(status) => status);
    let stored_bytes = status.db_size_in_use.unsigned_abs();
    Ok(pb::StatusResponse {
        enabled: status.db_size_plain.is_some(),
        stored_bytes,
        plain_bytes: status.db_size_plain.unwrap_or(stored_bytes),
        quota_bytes: status.db_size_quota.try_into().unwrap_or(0),
    })
}

pub(super) async fn enable(member: Member, _: pb::EnableRequest) -> Result<pb::EnableResponse, Status> {
    member.request(Request::EnableFeature(Feature::Compression)).await?;
    Ok(pb::EnableResponse {})
}
