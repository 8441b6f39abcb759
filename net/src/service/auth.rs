//! The auth service: users, roles, permissions and tokens.
//!
//! Passwords are hashed and checked here, before anything is proposed, so that no password ever reaches the
//! log.

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::{AuthOp, AuthRequest, AuthResponse, Header, Request, ResponseBody, Secret};
use cairn_core::error::Error;
use cairn_core::types::KeyRange;
use tonic::Status;

use super::{Member, expect_body};
use crate::admit::login_status;
use crate::convert;
use crate::dispatch::handle::Phase;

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
        return crate::admit::auth::parse_client_hash(hash).ok_or_else(|| Status::unknown(text));
    }
    member.info.auth.hash(password).await.map_err(convert::status)
}

fn mismatch() -> Status {
    Status::internal("cairn: unexpected reply")
}

pub(super) async fn auth_enable(
    member: Member,
    _: pb::AuthEnableRequest,
) -> Result<pb::AuthEnableResponse, Status> {
    let header = change(&member, AuthOp::Enable).await?;
    Ok(pb::AuthEnableResponse { header })
}

pub(super) async fn auth_disable(
    member: Member,
    _: pb::AuthDisableRequest,
) -> Result<pb::AuthDisableResponse, Status> {
    let header = change(&member, AuthOp::Disable).await?;
    Ok(pb::AuthDisableResponse { header })
}

pub(super) async fn auth_status(
    member: Member,
    _: pb::AuthStatusRequest,
) -> Result<pb::AuthStatusResponse, Status> {
    let (header, response) = submit(&member, AuthRequest::Status).await?;
    let AuthResponse::Status { enabled, revision } = response else { return Err(mismatch()) };
    let header = Some(convert::header(header));
    Ok(pb::AuthStatusResponse { header, enabled, auth_revision: revision })
}

pub(super) async fn authenticate(
    member: Member,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Status> {
    let pb::AuthenticateRequest { name, password } = request;
    let (reply, token) = member.handle.login(&name, password).await.map_err(login_status)?;
    if member.handle.with_status(|status| status.phase == Phase::Stopping) {
        return Err(login_status(Error::Stopped));
    }
    let header = Some(convert::header(reply.response.header));
    Ok(pb::AuthenticateResponse { header, token: token.0 })
}

pub(super) async fn user_add(
    member: Member,
    request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, Status> {
    let pb::AuthUserAddRequest { name, password, options, hashed_password } = request;
    let password = match options {
        Some(options) if options.no_password => None,
        _ => Some(hash_password(&member, password, &hashed_password).await?),
    };
    let header = change(&member, AuthOp::UserAdd { name, password }).await?;
    Ok(pb::AuthUserAddResponse { header })
}

pub(super) async fn user_get(
    member: Member,
    request: pb::AuthUserGetRequest,
) -> Result<pb::AuthUserGetResponse, Status> {
    let (header, response) = submit(&member, AuthRequest::UserGet { name: request.name }).await?;
    let AuthResponse::User { roles } = response else { return Err(mismatch()) };
    Ok(pb::AuthUserGetResponse { header: Some(convert::header(header)), roles })
}

pub(super) async fn user_list(
    member: Member,
    _: pb::AuthUserListRequest,
) -> Result<pb::AuthUserListResponse, Status> {
    let (header, response) = submit(&member, AuthRequest::UserList).await?;
    let AuthResponse::Users(users) = response else { return Err(mismatch()) };
    Ok(pb::AuthUserListResponse { header: Some(convert::header(header)), users })
}

pub(super) async fn user_delete(
    member: Member,
    request: pb::AuthUserDeleteRequest,
) -> Result<pb::AuthUserDeleteResponse, Status> {
    let header = change(&member, AuthOp::UserDelete { name: request.name }).await?;
    Ok(pb::AuthUserDeleteResponse { header })
}

pub(super) async fn user_change_password(
    member: Member,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, Status> {
    let pb::AuthUserChangePasswordRequest { name, password, hashed_password } = request;
    // As in etcd, a change to the empty password stores an empty hash, which no password matches.
    let password = match password.is_empty() && hashed_password.is_empty() {
        true => Secret(String::new()),
        false => hash_password(&member, password, &hashed_password).await?,
    };
    let header = change(&member, AuthOp::UserChangePassword { name, password }).await?;
    Ok(pb::AuthUserChangePasswordResponse { header })
}

pub(super) async fn user_grant_role(
    member: Member,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse, Status> {
    let pb::AuthUserGrantRoleRequest { user, role } = request;
    let header = change(&member, AuthOp::UserGrantRole { user, role }).await?;
    Ok(pb::AuthUserGrantRoleResponse { header })
}

pub(super) async fn user_revoke_role(
    member: Member,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse, Status> {
    let pb::AuthUserRevokeRoleRequest { name, role } = request;
    let header = change(&member, AuthOp::UserRevokeRole { user: name, role }).await?;
    Ok(pb::AuthUserRevokeRoleResponse { header })
}

pub(super) async fn role_add(
    member: Member,
    request: pb::AuthRoleAddRequest,
) -> Result<pb::AuthRoleAddResponse, Status> {
    let header = change(&member, AuthOp::RoleAdd { name: request.name }).await?;
    Ok(pb::AuthRoleAddResponse { header })
}

pub(super) async fn role_get(
    member: Member,
    request: pb::AuthRoleGetRequest,
) -> Result<pb::AuthRoleGetResponse, Status> {
    let (header, response) = submit(&member, AuthRequest::RoleGet { role: request.role }).await?;
    let AuthResponse::Role { permissions } = response else { return Err(mismatch()) };
    let perm = permissions.into_iter().map(convert::wire_permission).collect();
    Ok(pb::AuthRoleGetResponse { header: Some(convert::header(header)), perm })
}

pub(super) async fn role_list(
    member: Member,
    _: pb::AuthRoleListRequest,
) -> Result<pb::AuthRoleListResponse, Status> {
    let (header, response) = submit(&member, AuthRequest::RoleList).await?;
    let AuthResponse::Roles(roles) = response else { return Err(mismatch()) };
    Ok(pb::AuthRoleListResponse { header: Some(convert::header(header)), roles })
}

pub(super) async fn role_delete(
    member: Member,
    request: pb::AuthRoleDeleteRequest,
) -> Result<pb::AuthRoleDeleteResponse, Status> {
    let header = change(&member, AuthOp::RoleDelete { name: request.role }).await?;
    Ok(pb::AuthRoleDeleteResponse { header })
}

pub(super) async fn role_grant_permission(
    member: Member,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse, Status> {
    let pb::AuthRoleGrantPermissionRequest { name, perm } = request;
    let permission = perm.ok_or(Error::PermissionNotGiven).and_then(convert::permission);
    let op = AuthOp::RoleGrantPermission { role: name, permission: permission.map_err(convert::status)? };
    let header = change(&member, op).await?;
    Ok(pb::AuthRoleGrantPermissionResponse { header })
}

pub(super) async fn role_revoke_permission(
    member: Member,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse, Status> {
    let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = request;
    let op = AuthOp::RoleRevokePermission { role, range: KeyRange::new(key, range_end) };
    let header = change(&member, op).await?;
    Ok(pb::AuthRoleRevokePermissionResponse { header })
}
