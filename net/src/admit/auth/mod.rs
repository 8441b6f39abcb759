//! Client authentication by token, password or certificate.
//!
//! [`Authenticator`] turns the credentials of a request into a [`Caller`]. Authorization is left to the core.
//! The member reports each auth change to the authenticator before it responds to the client that made the
//! change, so a new token can be used immediately. While authentication is off, a request costs one atomic
//! load.
//!
//! Invariant: no password, hash or token appears in a log line or an error.

pub mod checks;
mod credentials;
mod jwt;
mod password;
mod simple;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cairn_core::api::{AuthOp, AuthRequest, AuthResponse, Request, ResponseBody, Secret};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::node::AuthUpdate;

use crate::dispatch::Dispatcher;
use crate::respond::reply::{Reply, unexpected_reply};
pub(crate) use credentials::{Credentials, basic};
pub use jwt::{Jwt, JwtError, JwtOptions};
pub(crate) use password::Passwords;
use simple::{Lookup, SimpleTokens};

/// How often a login is attempted if users keep changing while the password is checked.
const LOGIN_ATTEMPTS: usize = 10;

/// The authentication flags.
#[derive(Debug)]
pub struct AuthOptions {
    /// `None` selects simple tokens.
    pub jwt: Option<Jwt>,
    /// How long a simple token lives after its last use.
    pub token_ttl: Duration,
    /// The bcrypt cost of password hashes, 4 to 31.
    pub bcrypt_cost: u32,
    /// Whether the common name of a verified client certificate names a user.
    pub certificate_names: bool,
}

impl Default for AuthOptions {
    fn default() -> Self {
        Self { jwt: None, token_ttl: Duration::from_secs(300), bcrypt_cost: 10, certificate_names: false }
    }
}

/// Identifies callers, checks passwords and issues tokens.
#[derive(Debug)]
pub struct Authenticator {
    enabled: AtomicBool,
    revision: AtomicU64,
    /// The last auth revision at which this process has seen authentication disabled.
    disabled_at: AtomicU64,
    simple: SimpleTokens,
    jwt: Option<Jwt>,
    passwords: Passwords,
    certificate_names: bool,
}

impl Authenticator {
    /// Creates an authenticator. Authentication is off until [`Self::update`] enables it.
    pub fn new(options: AuthOptions) -> Self {
        Self {
            enabled: AtomicBool::new(false),
            revision: AtomicU64::new(1),
            disabled_at: AtomicU64::new(0),
            simple: SimpleTokens::new(options.token_ttl),
            jwt: options.jwt,
            passwords: Passwords::with_idle_cores(options.bcrypt_cost),
            certificate_names: options.certificate_names,
        }
    }

    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Acquire)
    }

    /// Returns whether a login appends its token to the log.
    pub(crate) fn replicates_tokens(&self) -> bool {
        self.is_enabled() && self.jwt.is_none()
    }

    /// Returns the auth revision that the member has applied.
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// Records an auth change that the member has applied.
    pub fn update(&self, update: AuthUpdate) {
        match update {
            AuthUpdate::State { enabled, revision } => {
                self.revision.store(revision, Ordering::Release);
                self.enabled.store(enabled, Ordering::Release);
                if !enabled {
                    self.disabled_at.store(revision, Ordering::Release);
                    self.simple.clear();
                }
            }
            AuthUpdate::Token { user, token } => self.simple.add(&user, token, self.revision()),
            AuthUpdate::Revoked { user } => self.simple.revoke(&user),
        }
    }

    /// Rejects a caller whose simple token a sick peer has kept, because that peer has missed an `auth disable`.
    pub(crate) fn check_passed(&self, caller: &Caller) -> Result<(), Error> {
        let disabled_at = self.disabled_at.load(Ordering::Acquire);
        let is_older = caller.identity().is_some_and(|(_, revision)| revision < disabled_at);
        if is_older && self.replicates_tokens() { Err(Error::InvalidAuthToken) } else { Ok(()) }
    }

    /// Keeps a simple token that a peer has identified, because a snapshot may replace the entry that created it.
    pub(crate) fn adopt(&self, token: Secret, caller: &Caller) {
        if let (None, Some((user, revision))) = (&self.jwt, caller.identity()) {
            self.simple.insert(user, token, revision);
        }
    }

    /// Reloads the JWT keys if their files have changed. This may block.
    pub fn reload(&self) {
        if let Some(jwt) = &self.jwt {
            jwt.reload();
        }
    }

    /// Identifies the caller by password or token, or else by certificate. With `current`, a JWT must be as
    /// recent as the current auth revision.
    ///
    /// # Errors
    /// The password or token is not valid.
    pub(crate) async fn identify(
        &self,
        dispatcher: &Dispatcher,
        credentials: &Credentials,
        current: bool,
    ) -> Result<Caller, Error> {
        if let Some((user, password)) = &credentials.basic {
            let revision = Box::pin(self.check_password(dispatcher, user, password.clone())).await?;
            return Ok(Caller::user(user, revision));
        }
        if let Some(caller) = self.find(credentials, current)? {
            return Ok(caller);
        }
        let barrier = Request::MemberList { linearizable: true };
        dispatcher.request(barrier, None).await.map_err(|_| Error::InvalidAuthToken)?;
        self.identify_now(credentials, current)
    }

    /// Like [`Self::identify`], but never waits. For later messages of an admitted call.
    pub(crate) fn identify_now(&self, credentials: &Credentials, current: bool) -> Result<Caller, Error> {
        self.find(credentials, current)?.ok_or(Error::InvalidAuthToken)
    }

    /// Returns `None` if the token may come from an entry that this member has not applied yet.
    fn find(&self, credentials: &Credentials, current: bool) -> Result<Option<Caller>, Error> {
        self.passwords.count_request();
        let Some(token) = &credentials.token else { return Ok(Some(self.certificate_caller(credentials))) };
        let token = token.to_str().map_err(|_| Error::InvalidAuthToken)?;
        let token = token.strip_prefix("Bearer ").unwrap_or(token);
        let Some(jwt) = &self.jwt else {
            return match self.simple.find(token) {
                Lookup::Caller(caller) => Ok(Some(caller)),
                Lookup::Invalid => Err(Error::InvalidAuthToken),
                Lookup::NotAppliedYet => Ok(None),
            };
        };
        let (user, revision) = jwt.verify(token).ok_or(Error::InvalidAuthToken)?;
        if current && revision < self.revision() {
            return Err(Error::AuthOldRevision);
        }
        Ok(Some(Caller::user(&user, revision)))
    }

    /// Returns the v3 user that the certificate names.
    pub(crate) fn certificate_caller(&self, credentials: &Credentials) -> Caller {
        let name = self.certificate_name(credentials);
        // A certificate does not depend on the password, so it is valid at every auth revision.
        name.map_or(Caller::Anonymous, |name| Caller::user(name, u64::MAX))
    }

    /// Returns the certificate's common name, if `--client-cert-auth` makes it a user name and the request is the
    /// holder's own.
    pub(crate) fn certificate_name<'a>(&self, credentials: &'a Credentials) -> Option<&'a str> {
        let name = credentials.certificate.as_ref()?.common_name();
        (self.certificate_names && !credentials.relayed && !name.is_empty()).then_some(name)
    }

    /// Checks a password and issues a token.
    ///
    /// # Errors
    /// The error that etcd returns to the client.
    pub(crate) async fn login(
        &self,
        dispatcher: &Dispatcher,
        user: &str,
        password: String,
    ) -> Result<(Reply, Secret), Error> {
        for _ in 0..LOGIN_ATTEMPTS {
            let checked = self.check_password(dispatcher, user, password.clone()).await?;
            match self.issue(dispatcher, user, checked).await {
                // The password or the user changed in the meantime.
                Err(Error::AuthOldRevision) => {}
                issued => return issued,
            }
        }
        Err(Error::AuthOldRevision)
    }

    /// Returns the auth revision at which the password was correct.
    async fn check_password(
        &self,
        dispatcher: &Dispatcher,
        user: &str,
        password: String,
    ) -> Result<u64, Error> {
        let request = AuthRequest::Credentials { user: user.to_owned() };
        let reply = dispatcher.request(Request::Auth(request), None).await;
        let (hash, checked) = match reply.map(|reply| reply.response.body) {
            Ok(ResponseBody::Auth(AuthResponse::Credentials { hash, revision })) => (hash, revision),
            Ok(_) => return Err(unexpected_reply()),
            Err(Error::AuthFailed) => {
                // Take as long as for an existing user, so that timing does not reveal which users exist.
                self.passwords.simulate_check(password).await?;
                return Err(auth_failed(user));
            }
            Err(error) => return Err(error),
        };
        let Some(hash) = hash else {
            let text = "auth: authentication failed, password was given for no password user";
            return Err(Error::Other(text.to_owned()));
        };
        if self.passwords.matches(password, hash).await? { Ok(checked) } else { Err(auth_failed(user)) }
    }

    async fn issue(
        &self,
        dispatcher: &Dispatcher,
        user: &str,
        checked: u64,
    ) -> Result<(Reply, Secret), Error> {
        if let Some(jwt) = &self.jwt {
            let reply = dispatcher.request(Request::Auth(AuthRequest::Status), None).await?;
            return Ok((reply, jwt.sign(user, checked)?));
        }
        let prefix = simple::prefix().map_err(|error| Error::Other(error.to_string()))?;
        let issue = AuthOp::IssueToken { user: user.to_owned(), prefix, checked };
        let reply = dispatcher.request(Request::Auth(AuthRequest::Change(issue)), None).await?;
        match &reply.response.body {
            ResponseBody::Auth(AuthResponse::Token(token)) => {
                let token = token.clone();
                Ok((reply, token))
            }
            _ => Err(unexpected_reply()),
        }
    }

    /// Hashes a new password.
    ///
    /// # Errors
    /// The password is too long, or too many hashes are queued.
    pub async fn hash(&self, password: String) -> Result<Secret, Error> {
        self.passwords.hash(password).await
    }
}

/// Parses a hash that the client computed: a bcrypt string in base64, as in etcd's `hashedPassword` field.
pub(crate) fn parse_client_hash(text: &str) -> Option<Secret> {
    let hash = String::from_utf8(STANDARD.decode(text).ok()?).ok()?;
    hash.parse::<bcrypt::HashParts>().is_ok().then_some(Secret(hash))
}

fn auth_failed(user: &str) -> Error {
    tracing::warn!(target: cairn_client::observed::OMITTED, { "user-name" = crate::excerpt::name(user) }, "invalid authentication was requested");
    Error::AuthFailed
}
