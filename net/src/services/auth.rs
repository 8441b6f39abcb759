//! The auth service: users, roles, permissions and tokens.
//!
//! Passwords are hashed and checked here, before anything is proposed, so that no password ever reaches the
//! log.

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::{AuthOp, AuthRequest, AuthResponse, Header, Request, ResponseBody, Secret};
use cairn_core::error::Error;
use cairn_core::types::KeyRange;
use tonic::{Response, Status};

use super::{Member, expect_body};
use crate::convert;
use crate::handle::Phase;
use pb::auth_server::Auth;

/// Implements `etcdserverpb.Auth`.
#[derive(Debug)]
pub(super) struct AuthService(pub(super) Member);

type WireHeader = Option<pb::ResponseHeader>;

/// Submits a request about users and roles.
async fn submit(member: &Member, request: AuthRequest) -> Result<(Header, AuthResponse), Status> {
    let reply = member.request(Request::Auth(request)).await?;
    Ok(expect_body!(reply, ResponseBody::Auth(body) => body))
}

/// Submits a change to users or roles.
async fn change(member: &Member, op: AuthOp) -> Result<WireHeader, Status> {
    let (header, _) = submit(member, AuthRequest::Change(op)).await?;
    Ok(Some(convert::header(header)))
}

/// Hashes a new password, or validates the hash that the client supplied instead.
async fn hash_password(member: &Member, password: String, hash: &str) -> Result<Secret, Status> {
    if password.is_empty() && !hash.is_empty() {
        let text = "auth: authentication failed, password was given for no password user";
        return crate::auth::parse_client_hash(hash).ok_or_else(|| Status::unknown(text));
    }
    member.info.auth.hash(password).await.map_err(convert::status)
}

fn mismatch() -> Status {
    Status::internal("cairn: unexpected reply")
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_enable(
        &self,
        request: tonic::Request<pb::AuthEnableRequest>,
    ) -> Result<Response<pb::AuthEnableResponse>, Status> {
        let header = change(&self.0.for_request(&request), AuthOp::Enable).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: tonic::Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        let header = change(&self.0.for_request(&request), AuthOp::Disable).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn auth_status(
        &self,
        request: tonic::Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let (header, response) = submit(&self.0.for_request(&request), AuthRequest::Status).await?;
        let AuthResponse::Status { enabled, revision } = response else { return Err(mismatch()) };
        let header = Some(convert::header(header));
        Ok(Response::new(pb::AuthStatusResponse { header, enabled, auth_revision: revision }))
    }

    async fn authenticate(
        &self,
        request: tonic::Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let member = self.0.for_request(&request);
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        let (reply, token) = member.handle.login(&name, password).await.map_err(login_status)?;
        if member.handle.status().borrow().phase == Phase::Stopping {
            return Err(login_status(Error::Stopped));
        }
        let header = Some(convert::header(reply.response.header));
        Ok(Response::new(pb::AuthenticateResponse { header, token: token.0 }))
    }

    async fn user_add(
        &self,
        request: tonic::Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        let member = self.0.for_request(&request);
        let pb::AuthUserAddRequest { name, password, options, hashed_password } = request.into_inner();
        let password = match options {
            Some(options) if options.no_password => None,
            _ => Some(hash_password(&member, password, &hashed_password).await?),
        };
        let header = change(&member, AuthOp::UserAdd { name, password }).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(
        &self,
        request: tonic::Request<pb::AuthUserGetRequest>,
    ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        let member = self.0.for_request(&request);
        let (header, response) =
            submit(&member, AuthRequest::UserGet { name: request.into_inner().name }).await?;
        let AuthResponse::User { roles } = response else { return Err(mismatch()) };
        Ok(Response::new(pb::AuthUserGetResponse { header: Some(convert::header(header)), roles }))
    }

    async fn user_list(
        &self,
        request: tonic::Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        let (header, response) = submit(&self.0.for_request(&request), AuthRequest::UserList).await?;
        let AuthResponse::Users(users) = response else { return Err(mismatch()) };
        Ok(Response::new(pb::AuthUserListResponse { header: Some(convert::header(header)), users }))
    }

    async fn user_delete(
        &self,
        request: tonic::Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        let member = self.0.for_request(&request);
        let header = change(&member, AuthOp::UserDelete { name: request.into_inner().name }).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: tonic::Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        let member = self.0.for_request(&request);
        let pb::AuthUserChangePasswordRequest { name, password, hashed_password } = request.into_inner();
        // As in etcd, a change to the empty password stores an empty hash, which no password matches.
        let password = match password.is_empty() && hashed_password.is_empty() {
            true => Secret(String::new()),
            false => hash_password(&member, password, &hashed_password).await?,
        };
        let header = change(&member, AuthOp::UserChangePassword { name, password }).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: tonic::Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        let member = self.0.for_request(&request);
        let pb::AuthUserGrantRoleRequest { user, role } = request.into_inner();
        let header = change(&member, AuthOp::UserGrantRole { user, role }).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: tonic::Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        let member = self.0.for_request(&request);
        let pb::AuthUserRevokeRoleRequest { name, role } = request.into_inner();
        let header = change(&member, AuthOp::UserRevokeRole { user: name, role }).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: tonic::Request<pb::AuthRoleAddRequest>,
    ) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        let member = self.0.for_request(&request);
        let header = change(&member, AuthOp::RoleAdd { name: request.into_inner().name }).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(
        &self,
        request: tonic::Request<pb::AuthRoleGetRequest>,
    ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        let member = self.0.for_request(&request);
        let (header, response) =
            submit(&member, AuthRequest::RoleGet { role: request.into_inner().role }).await?;
        let AuthResponse::Role { permissions } = response else { return Err(mismatch()) };
        let perm = permissions.into_iter().map(convert::wire_permission).collect();
        Ok(Response::new(pb::AuthRoleGetResponse { header: Some(convert::header(header)), perm }))
    }

    async fn role_list(
        &self,
        request: tonic::Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        let (header, response) = submit(&self.0.for_request(&request), AuthRequest::RoleList).await?;
        let AuthResponse::Roles(roles) = response else { return Err(mismatch()) };
        Ok(Response::new(pb::AuthRoleListResponse { header: Some(convert::header(header)), roles }))
    }

    async fn role_delete(
        &self,
        request: tonic::Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        let member = self.0.for_request(&request);
        let header = change(&member, AuthOp::RoleDelete { name: request.into_inner().role }).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: tonic::Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        let member = self.0.for_request(&request);
        let pb::AuthRoleGrantPermissionRequest { name, perm } = request.into_inner();
        let permission = perm.ok_or(Error::PermissionNotGiven).and_then(convert::permission);
        let op = AuthOp::RoleGrantPermission { role: name, permission: permission.map_err(convert::status)? };
        let header = change(&member, op).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: tonic::Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        let member = self.0.for_request(&request);
        let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = request.into_inner();
        let op = AuthOp::RoleRevokePermission { role, range: KeyRange::new(key, range_end) };
        let header = change(&member, op).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }
}

/// Returns the status of a failed login. etcd's client logs in before it reopens a watch. If it knows the message of the error,
/// it drops the code and ends the watch. The errors that a restart or an outage causes therefore get a longer message.
pub(super) fn login_status(error: Error) -> Status {
    match error {
        Error::Stopped
        | Error::LeaderChanged
        | Error::Timeout
        | Error::TimeoutLeaderFail
        | Error::TimeoutConnectionLost => Status::unavailable(format!("{error}; log in again")),
        error => convert::status(error),
    }
}
