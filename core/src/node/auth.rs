//! Requests for authentication on their way through the member.

use super::request::{Pending, Wait};
use super::{Node, Output};
use crate::api::{AuthOp, AuthRequest, AuthResponse, ResponseBody};
use crate::error::Error;
use crate::feature::Feature;
use crate::planted::{self, Bug};
use crate::state::AuthUpdate;

impl Node {
    /// A request for authentication, whose `pending` is ready to wait for its command.
    pub(super) fn handle_auth(&mut self, id: u64, pending: Pending, request: &AuthRequest) {
        match request {
            // To turn off what was never used needs no entry, which would end the way back to older versions.
            AuthRequest::Change(AuthOp::Disable) if !self.feature_enabled(Feature::Auth) => {
                self.read(id, Pending { wait: Wait::Read, ..pending });
            }
            AuthRequest::Change(_) => self.write(id, pending),
            _ => self.read(id, Pending { wait: Wait::Read, ..pending }),
        }
    }

    /// Answers a question about users and roles.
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

    /// Publishes what changed, and ends the watchers that the new state no longer allows.
    pub(super) fn publish_auth(&mut self, update: AuthUpdate) {
        let enabled = matches!(update, AuthUpdate::State { enabled: true, .. });
        self.emit(Output::Auth(update));
        if enabled && !planted::on(Bug::AuthWatchGoesOn) {
            let state = &self.state;
            self.watch.revoke(&|caller, range| state.permits_watch(caller, range));
        }
    }
}
