//! The lock service: the oldest key under a name holds the lock.

use cairn_client::proto::v3lockpb::lock_server::Lock;
use cairn_client::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use cairn_core::api::{DeleteRangeRequest, Request, ResponseBody};
use cairn_core::error::Error;
use tonic::{Response, Status};

use super::{Member, expect_body, recipe};
use crate::convert;

/// Implements `v3lockpb.Lock`.
#[derive(Debug)]
pub(super) struct LockService(pub(super) Member);

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: tonic::Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let member = self.0.for_request(&request);
        let LockRequest { name, lease } = request.into_inner();
        let expired = Error::Other("mutex: session is expired".to_owned());
        let contender = recipe::Contender { name, lease, value: None, expired };
        let held = recipe::contend(&member.handle, contender).await.map_err(recipe::status)?;
        Ok(Response::new(LockResponse { header: Some(convert::header(held.header)), key: held.key }))
    }

    async fn unlock(
        &self,
        request: tonic::Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let member = self.0.for_request(&request);
        let delete = DeleteRangeRequest { key: request.into_inner().key, ..DeleteRangeRequest::default() };
        let reply =
            member.handle.request(Request::DeleteRange(delete), None).await.map_err(recipe::status)?;
        let (header, _) = expect_body!(reply, ResponseBody::DeleteRange(body) => body);
        Ok(Response::new(UnlockResponse { header: Some(convert::header(header)) }))
    }
}
