//! The user that a pool authenticates as.
//!
//! The password is exchanged for a token before the first request, and again after a member rejects the token. While
//! authentication is disabled, requests carry no token.

use std::fmt;

use cairn_core::error::Error;
use tokio::sync::Mutex;
use tonic::Status;
use tonic::metadata::AsciiMetadataValue;

use super::endpoint::Link;
use crate::proto::etcdserverpb::AuthenticateRequest;
use crate::proto::etcdserverpb::auth_client::AuthClient;
use crate::{error, referral};

pub(super) struct Login {
    name: String,
    password: String,
    /// A token that replaces the name and the password.
    given_token: Option<AsciiMetadataValue>,
    session: Mutex<Option<Session>>,
}

/// The result of a login.
struct Session {
    /// The ID of the connection that carried the login.
    link: u64,
    /// `None` if authentication was disabled.
    token: Option<AsciiMetadataValue>,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Login {
    pub(super) fn new(name: String, password: String) -> Self {
        Self { name, password, given_token: None, session: Mutex::new(None) }
    }

    pub(super) fn with_token(token: AsciiMetadataValue) -> Self {
        Self { given_token: Some(token), ..Self::new(String::new(), String::new()) }
    }

    /// Returns the token, and logs in over `link` if necessary. With `per_link`, each connection has its own login.
    pub(super) async fn token(
        &self,
        link: &Link,
        per_link: bool,
        has_alternative: bool,
    ) -> Result<Option<AsciiMetadataValue>, Status> {
        if self.given_token.is_some() {
            return Ok(self.given_token.clone());
        }
        let mut session = self.session.lock().await;
        if let Some(session) = session.as_ref().filter(|session| !per_link || session.link == link.id) {
            return Ok(session.token.clone());
        }
        let request = AuthenticateRequest { name: self.name.clone(), password: self.password.clone() };
        let mut request = tonic::Request::new(request);
        referral::declare_alternative(request.metadata_mut().as_mut(), has_alternative);
        let token = match AuthClient::new(link.channel.clone()).authenticate(request).await {
            Ok(response) => {
                let token = response.into_inner().token.parse();
                Some(token.map_err(|_| Status::internal("the server sent a malformed token"))?)
            }
            Err(status) if error::of(&status) == Error::AuthNotEnabled => None,
            Err(status) => return Err(status),
        };
        Ok(session.insert(Session { link: link.id, token }).token.clone())
    }

    /// Logs out if a new login may fix `error`, and returns whether it did.
    pub(super) async fn reset_after(&self, error: &Error) -> bool {
        let needs_login = error::needs_login(error);
        if self.given_token.is_some() || (!needs_login && *error != Error::PermissionDenied) {
            return false;
        }
        let mut session = self.session.lock().await;
        // If authentication was enabled after the login, the server sees no token and falls back to the common name of
        // the client certificate, which may lack the permission.
        let is_outdated = needs_login || session.as_ref().is_none_or(|session| session.token.is_none());
        if is_outdated {
            *session = None;
        }
        is_outdated
    }
}
