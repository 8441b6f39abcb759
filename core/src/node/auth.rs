//! The node's handling of auth API requests.

use super::request::{Pending, Wait};
use super::{Node, Output};
use crate::api::{AuthOp, AuthRequest, AuthResponse, ResponseBody};
use crate::error::Error;
use crate::feature::Feature;
use crate::planted::{self, Bug};
use crate::state::AuthUpdate;

impl Node {
    /// Handles an auth request. `pending` is initialized to wait for a command.
    pub(super) fn handle_auth(&mut self, id: u64, pending: Pending, request: &AuthRequest) {
        match request {
            // Disabling auth that was never used needs no log entry. An entry would prevent downgrades.
            AuthRequest::Change(AuthOp::Disable) if !self.feature_enabled(Feature::Auth) => {
                self.read(id, Pending { wait: Wait::Read, ..pending });
            }
            AuthRequest::Change(_) => self.write(id, pending),
            _ => self.read(id, Pending { wait: Wait::Read, ..pending }),
        }
    }

    /// Serves a read-only auth request.
    pub(super) fn read_auth(&self, request: &AuthRequest) -> Result<ResponseBody, Error> {
        let auth = self.state.auth();
        let response = match request {
            AuthRequest::Status => {
                AuthResponse::Status { enabled: auth.is_enabled(), revision: auth.revision() }
            }
            AuthRequest::UserGet { name } => {
                let user = auth.user(name).ok_or(Error::UserNotFound)?;
                AuthResponse::User { roles: user.roles.iter().cloned().collect() }
            }
            AuthRequest::UserList => {
                AuthResponse::Users(auth.users().map(|(name, _)| name.clone()).collect())
            }
            AuthRequest::RoleGet { role } => AuthResponse::Role { permissions: auth.permissions(role)? },
            AuthRequest::RoleList => {
                AuthResponse::Roles(auth.roles().map(|(name, _)| name.clone()).collect())
            }
            AuthRequest::Credentials { .. } if !auth.is_enabled() => return Err(Error::AuthNotEnabled),
            AuthRequest::Credentials { user } => {
                let user = auth.user(user).ok_or(Error::AuthFailed)?;
                AuthResponse::Credentials { hash: user.password.clone(), revision: auth.revision() }
            }
            // Authentication was never used, so it is off.
            AuthRequest::Change(_) => AuthResponse::Changed,
        };
        Ok(ResponseBody::Auth(response))
    }

    /// Reports an auth change to the driver, and cancels the watchers that are no longer permitted.
    pub(super) fn publish_auth(&mut self, update: AuthUpdate) {
        let enabled = matches!(update, AuthUpdate::State { enabled: true, .. });
        self.emit(Output::Auth(update));
        if enabled && !planted::on(Bug::AuthWatchGoesOn) {
            let state = &self.state;
            self.watch.revoke(&|caller, range| state.permits_watch(caller, range));
        }
    }
}
