//! The lock service: the oldest key under a name holds the lock.

use cairn_client::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use cairn_core::api::{DeleteRangeRequest, Request, ResponseBody};
use cairn_core::error::Error;
use tonic::Status;

use super::{Member, expect_body, recipe};
use crate::convert;

pub(super) async fn lock(member: Member, request: LockRequest) -> Result<LockResponse, Status> {
    let LockRequest { name, lease } = request;
    let expired = Error::Other("mutex: session is expired".to_owned());
    let contender = recipe::Contender { name, lease, value: None, expired };
    let held = recipe::contend(&member.handle, contender).await.map_err(recipe::status)?;
    Ok(LockResponse { header: Some(convert::header(held.header)), key: held.key })
}

pub(super) async fn unlock(member: Member, request: UnlockRequest) -> Result<UnlockResponse, Status> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    let reply = member.handle.request(Request::DeleteRange(delete), None).await.map_err(recipe::status)?;
    let (header, _) = expect_body!(reply, ResponseBody::DeleteRange(body) => body);
    Ok(UnlockResponse { header: Some(convert::header(header)) })
}
