//! The user that a pool authenticates as. The password is exchanged for a token on the first request, and again when
//! a member refuses the token. While authentication is off there is no token, and none is needed.

use std::fmt;

use cairn_core::error::Error;
use tokio::sync::Mutex;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Status};

use crate::pool::Pool;
use crate::proto::etcdserverpb::AuthenticateRequest;
use crate::proto::etcdserverpb::auth_client::AuthClient;

/// Whether an error's text or a watcher's cancel reason says that the token is missing, expired or outdated.
pub fn needs_login(text: &str) -> bool {
    let errors = [Error::InvalidAuthToken, Error::AuthOldRevision, Error::UserEmpty];
    errors.iter().any(|error| text.ends_with(&error.to_string()))
}

/// See the module.
pub(crate) struct Login {
    name: String,
    password: String,
    state: Mutex<State>,
}

enum State {
    LoggedOut,
    AuthDisabled,
    Token(AsciiMetadataValue),
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Login {
    pub(crate) fn new(name: String, password: String) -> Self {
        Self { name, password, state: Mutex::new(State::LoggedOut) }
    }

    /// The token, for which `pool` is asked without one.
    pub(crate) async fn token(&self, pool: Pool) -> Result<Option<AsciiMetadataValue>, Status> {
        let mut state = self.state.lock().await;
        if matches!(*state, State::LoggedOut) {
            let request = AuthenticateRequest { name: self.name.clone(), password: self.password.clone() };
            *state = match AuthClient::new(pool).authenticate(request).await {
                Ok(response) => {
                    let token = response.into_inner().token.parse();
                    State::Token(token.map_err(|_| Status::internal("the token cannot be sent"))?)
                }
                Err(status) if status.code() == Code::FailedPrecondition => State::AuthDisabled,
                Err(status) => return Err(status),
            };
        }
        Ok(if let State::Token(token) = &*state { Some(token.clone()) } else { None })
    }

    /// Logs out if a new login may cure this error, and returns whether it did.
    pub(crate) async fn reset_after(&self, status: &Status) -> bool {
        let mut state = self.state.lock().await;
        // Without a token the caller is the common name of its certificate, which may lack permissions.
        let was_enabled = !matches!(*state, State::Token(_)) && status.code() == Code::PermissionDenied;
        let is_outdated = was_enabled || needs_login(status.message());
        if is_outdated {
            *state = State::LoggedOut;
        }
        is_outdated
    }
}
