//! `/v2/auth`: the users, roles and permissions of the v2 API. As in etcd, they are separate from those of
//! v3.
//!
//! While v2 authentication is off, a request costs one lookup in this member's cache of the records
//! (`store`).

mod security;
mod store;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use cairn_core::error::Error;
use http::{HeaderMap, Method, StatusCode, header};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) use self::security::Access;
use self::security::{Refusal, Role, Security, User};
use self::store::Record;
pub(super) use self::store::{Store, is_reserved};
use super::{CLUSTER_ID, V2Call, V2Http, message};
use crate::admit::auth::basic;
use crate::http_response::{JSON, reject_method, respond};

const BODY_BYTES_MAX: usize = 1 << 20;
const METHODS: &str = "GET,PUT,DELETE";

/// A user as it appears in a response.
#[derive(Serialize)]
struct UserView {
    user: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<Role>,
}

#[derive(Serialize)]
struct Users {
    users: Option<Vec<UserView>>,
}

#[derive(Serialize)]
struct Roles {
    roles: Vec<Role>,
}

/// Builds a response of one JSON line, escaped as Go escapes it.
fn json_response(status: StatusCode, body: &impl Serialize) -> Response {
    let text = serde_json::to_string(body).expect("strings always serialize to JSON");
    // These characters occur only inside strings.
    let text = text.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026");
    respond(status, JSON, text + "\n")
}

fn refusal_response((status, text): &Refusal) -> Response {
    message(*status, text)
}

fn error_response(error: &Error) -> Response {
    message(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string())
}

/// A successful response or an error response.
type HandlerResult = Result<Response, Response>;

async fn read<T: DeserializeOwned>(request: Request) -> Result<T, Response> {
    let body = axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX).await.unwrap_or_default();
    let malformed = |_| message(StatusCode::BAD_REQUEST, "Invalid JSON in request body.");
    serde_json::from_slice(&body).map_err(malformed)
}

/// The identity that a request presents.
#[derive(Clone)]
enum Identity {
    Known(String),
    /// The request has no credentials.
    None,
    /// The user name or the password is wrong.
    Invalid,
}

/// The sender of a request, with the users and roles at the time of the request.
#[derive(Clone)]
pub(super) struct Sender {
    security: Arc<Security>,
    name: Identity,
}

impl Sender {
    /// Returns whether the sender may access a key in this way.
    pub(super) fn may_access(&self, access: Access<'_>) -> bool {
        match &self.name {
            _ if !self.security.enabled => true,
            Identity::Known(name) => self.security.allows(Some(name), access),
            Identity::None => self.security.allows(None, access),
            Identity::Invalid => false,
        }
    }

    /// Returns the authenticated v2 user, if any.
    pub(super) fn user(&self) -> Option<&str> {
        if let Identity::Known(name) = &self.name { Some(name) } else { None }
    }

    /// Returns whether the v2 API has authentication enabled.
    pub(super) fn is_checked(&self) -> bool {
        self.security.enabled
    }

    fn is_root(&self) -> bool {
        !self.security.enabled || self.security.is_root(self.user())
    }
}

impl V2Http {
    /// Identifies the sender of a request. There are no v2 users without `--enable-v2`.
    pub(super) async fn sender(
        &self,
        headers: &HeaderMap,
        certificate: Option<&str>,
    ) -> Result<Sender, Error> {
        let security = if self.keys { self.security().await? } else { Arc::default() };
        let name =
            if security.enabled { self.name(&security, headers, certificate).await? } else { Identity::None };
        Ok(Sender { security, name })
    }

    async fn name(
        &self,
        security: &Security,
        headers: &HeaderMap,
        certificate: Option<&str>,
    ) -> Result<Identity, Error> {
        if !headers.contains_key(header::AUTHORIZATION) {
            let known = certificate.map(str::to_owned).filter(|name| security.users.contains_key(name));
            return Ok(known.map_or(Identity::None, Identity::Known));
        }
        let Some((name, password)) = basic(headers) else { return Ok(Identity::Invalid) };
        match security.users.get(&name) {
            Some(user) if self.is_password(user, &password).await? => Ok(Identity::Known(name)),
            _ => Ok(Identity::Invalid),
        }
    }
}

impl V2Call {
    /// Rejects the request unless it comes from a v2 user with the role `root`.
    pub(super) fn require_root(&self) -> Result<(), Box<Response>> {
        if self.sender.is_root() {
            return Ok(());
        }
        self.record_refusal();
        Err(Box::new(message(StatusCode::UNAUTHORIZED, "Insufficient credentials")))
    }

    async fn current(&self) -> Result<Arc<Security>, Response> {
        self.security().await.map_err(|error| error_response(&error))
    }

    fn with_cluster_id(&self, result: HandlerResult) -> Response {
        let mut response = result.unwrap_or_else(|refusal| refusal);
        if response.status() != StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(CLUSTER_ID, self.cluster_id());
        }
        response
    }

    /// Replaces the record `old` with `new`. Returns false if a concurrent change came first.
    async fn put<T: Serialize>(
        &self,
        record: Record<'_>,
        old: Option<&T>,
        new: &T,
    ) -> Result<bool, Response> {
        let text = |record: &T| serde_json::to_string(record).expect("strings always serialize to JSON");
        self.write(record, old.map(text), Some(text(new))).await.map_err(|error| error_response(&error))
    }

    async fn remove(&self, record: Record<'_>) -> HandlerResult {
        self.write(record, None, None).await.map_err(|error| error_response(&error))?;
        Ok(respond(StatusCode::OK, JSON, ""))
    }

    async fn enable_or_disable(&self, request: Request) -> HandlerResult {
        if request.method() == Method::GET {
            let enabled = self.current().await?.enabled;
            return Ok(json_response(StatusCode::OK, &serde_json::json!({ "enabled": enabled })));
        }
        self.require_root().map_err(|refusal| *refusal)?;
        let on = request.method() == Method::PUT;
        let security = self.current().await?;
        security.check_enable(on).map_err(|refusal| refusal_response(&refusal))?;
        if on && !security.roles.contains_key(security::GUEST) {
            self.put(Record::Role(security::GUEST), None, &Role::guest()).await?;
        }
        // The record exists while authentication is on.
        if on {
            self.put(Record::Enabled, None, &true).await?;
            return Ok(respond(StatusCode::OK, JSON, ""));
        }
        self.remove(Record::Enabled).await
    }

    async fn user(&self, name: &str, request: Request) -> HandlerResult {
        match *request.method() {
            Method::GET => {
                let security = self.current().await?;
                let user = security.user(name).map_err(|refusal| refusal_response(&refusal))?;
                let roles = user.roles.iter().flatten().map(|role| security.role(role));
                let roles = roles.collect::<Result<_, _>>().map_err(|refusal| refusal_response(&refusal))?;
                Ok(json_response(StatusCode::OK, &UserView { user: user.user, roles }))
            }
            Method::DELETE => {
                self.current()
                    .await?
                    .check_removes_user(name)
                    .map_err(|refusal| refusal_response(&refusal))?;
                self.remove(Record::User(name)).await
            }
            _ => {
                let requested: User = read(request).await?;
                if requested.user != name {
                    let text = "User JSON name does not match the name in the URL";
                    return Err(message(StatusCode::BAD_REQUEST, text));
                }
                loop {
                    let security = self.current().await?;
                    let (mut user, creates) =
                        security.changed_user(&requested).map_err(|refusal| refusal_response(&refusal))?;
                    if !requested.password.is_empty() {
                        let hash = self.hash(requested.password.clone()).await;
                        user.password = hash.map_err(|error| error_response(&error))?;
                    }
                    if self.put(Record::User(name), security.users.get(name), &user).await? {
                        let created = creates && requested.roles.iter().flatten().next().is_none();
                        let status = if created { StatusCode::CREATED } else { StatusCode::OK };
                        return Ok(json_response(status, &User { password: String::new(), ..user }));
                    }
                }
            }
        }
    }

    async fn role(&self, name: &str, request: Request) -> HandlerResult {
        match *request.method() {
            Method::GET => {
                let role = self.current().await?.role(name).map_err(|refusal| refusal_response(&refusal))?;
                Ok(json_response(StatusCode::OK, &role))
            }
            Method::DELETE => {
                self.current()
                    .await?
                    .check_removes_role(name)
                    .map_err(|refusal| refusal_response(&refusal))?;
                self.remove(Record::Role(name)).await
            }
            _ => {
                let requested: Role = read(request).await?;
                if requested.role != name {
                    let text = "Role JSON name does not match the name in the URL";
                    return Err(message(StatusCode::BAD_REQUEST, text));
                }
                loop {
                    let security = self.current().await?;
                    let (role, creates) =
                        security.changed_role(&requested).map_err(|refusal| refusal_response(&refusal))?;
                    if self.put(Record::Role(name), security.roles.get(name), &role).await? {
                        let status = if creates { StatusCode::CREATED } else { StatusCode::OK };
                        return Ok(json_response(status, &role));
                    }
                }
            }
        }
    }

    async fn list(&self, users: bool) -> HandlerResult {
        let security = self.current().await?;
        if !users {
            return Ok(json_response(StatusCode::OK, &Roles { roles: security.all_roles() }));
        }
        let view = |name: &String| {
            let user = security.user(name).unwrap_or_default();
            let roles = user.roles.iter().flatten().filter_map(|role| security.role(role).ok()).collect();
            UserView { user: user.user, roles }
        };
        let users: Vec<UserView> = security.users.keys().map(view).collect();
        Ok(json_response(StatusCode::OK, &Users { users: Some(users).filter(|users| !users.is_empty()) }))
    }
}

/// Handles `/v2/auth/enable`.
pub(super) async fn enable(state: V2Call, request: Request) -> Response {
    if let Some(refusal) = reject_method(request.method(), METHODS) {
        return refusal;
    }
    state.with_cluster_id(state.enable_or_disable(request).await)
}

/// Handles `/v2/auth/users` and `/v2/auth/roles`, with or without a name.
pub(super) async fn records(state: V2Call, request: Request) -> Response {
    let path = request.uri().path().trim_start_matches("/v2/auth/").to_owned();
    let (kind, name) = path.split_once('/').unwrap_or((&path, ""));
    let users = kind == "users";
    if let Some(refusal) = reject_method(request.method(), if name.is_empty() { "GET" } else { METHODS }) {
        return refusal;
    }
    let name = match super::form::unescape(name.as_bytes(), false)
        .map(|name| String::from_utf8(name.into_owned()))
    {
        Ok(Ok(name)) if !name.contains('/') => name,
        _ => return message(StatusCode::BAD_REQUEST, "Invalid path"),
    };
    if let Err(refusal) = state.require_root() {
        return *refusal;
    }
    state.with_cluster_id(match (name.as_str(), users) {
        ("", _) => state.list(users).await,
        (name, true) => state.user(name, request).await,
        (name, false) => state.role(name, request).await,
    })
}
