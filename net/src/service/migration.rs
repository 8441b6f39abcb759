//! The service that copies another cluster into this cluster, and ends a conversion. The core decides which callers may use it, and
//! until when.

use cairn_client::proto::migrationpb::{
    Command, FinishConversionRequest, FinishConversionResponse, StatusRequest, StatusResponse,
};
use cairn_core::api::{MigrationRequest, Request, ResponseBody};
use cairn_core::feature::Feature;
use tonic::Status;

use super::{Member, expect_body};
use crate::convert;

async fn submit(member: &Member, request: MigrationRequest) -> Result<StatusResponse, Status> {
    let reply = member.request(Request::Migrate(request)).await?;
    let (_, status) = expect_body!(reply, ResponseBody::Migration(status) => status);
    let in_transition = member.handle.with_status(|status| status.is_in_transition);
    Ok(StatusResponse { in_transition, ..convert::migration_status(status) })
}

pub(super) async fn status(member: Member, _: StatusRequest) -> Result<StatusResponse, Status> {
    submit(&member, MigrationRequest::Status).await
}

pub(super) async fn apply(member: Member, request: Command) -> Result<StatusResponse, Status> {
    let op = convert::migration_op(request)?;
    submit(&member, MigrationRequest::Change(op)).await
}

pub(super) async fn finish_conversion(
    member: Member,
    _: FinishConversionRequest,
) -> Result<FinishConversionResponse, Status> {
    member.request(Request::EnableFeature(Feature::Converted)).await?;
    Ok(FinishConversionResponse {})
}
