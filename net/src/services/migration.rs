//! The service that copies another cluster into this cluster. The core decides which callers may use it, and
//! until when.

use cairn_client::proto::migrationpb::migration_server::Migration;
use cairn_client::proto::migrationpb::{Command, StatusRequest, StatusResponse};
use cairn_core::api::{MigrationRequest, Request, ResponseBody};
use tonic::{Response, Status};

use super::{Member, expect_body};
use crate::convert;

/// Implements `migrationpb.Migration`.
#[derive(Debug)]
pub(super) struct MigrationService(pub(super) Member);

async fn submit(member: &Member, request: MigrationRequest) -> Result<Response<StatusResponse>, Status> {
    let reply = member.request(Request::Migrate(request)).await?;
    let (_, status) = expect_body!(reply, ResponseBody::Migration(status) => status);
    Ok(Response::new(convert::migration_status(status)))
}

#[tonic::async_trait]
impl Migration for MigrationService {
    async fn status(
        &self,
        request: tonic::Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        submit(&self.0.for_request(&request), MigrationRequest::Status).await
    }

    async fn apply(&self, request: tonic::Request<Command>) -> Result<Response<StatusResponse>, Status> {
        let member = self.0.for_request(&request);
        let op = convert::migration_op(request.into_inner())?;
        submit(&member, MigrationRequest::Change(op)).await
    }
}
