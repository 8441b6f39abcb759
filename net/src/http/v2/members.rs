//! `/v2/members` and `/v2/machines`: the membership API of etcd 2.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use cairn_core::api::{Member, Request as ApiRequest, ResponseBody};
use cairn_core::error::Error;
use cairn_core::types::MemberId;
use cairn_core::url::parse_urls;
use http::{HeaderMap, Method, StatusCode, header};
use serde::{Deserialize, Serialize};

use super::{CLUSTER_ID, V2Call, V2Http, message};
use crate::clock;
use crate::dispatch::handle::MemberStatus;
use crate::http::NO_STATE;
use crate::http_response::{JSON, TEXT, error, reject_method, respond};
use crate::respond::audit::is_auth_error;
use crate::routes::admit;

const BODY_BYTES_MAX: usize = 1 << 20;

#[derive(Serialize)]
struct MemberJson<'a> {
    id: String,
    name: &'a str,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "clientURLs")]
    client_urls: &'a [String],
}

impl<'a> From<&'a Member> for MemberJson<'a> {
    fn from(member: &'a Member) -> Self {
        Self {
            id: format!("{:x}", member.id),
            name: &member.name,
            peer_urls: &member.peer_urls,
            client_urls: &member.client_urls,
        }
    }
}

#[derive(Serialize)]
struct List<'a> {
    members: Vec<MemberJson<'a>>,
}

#[derive(Deserialize)]
struct Urls {
    #[serde(rename = "peerURLs", default)]
    peer_urls: Vec<String>,
}

/// Lists the members' client URLs, for the oldest clients.
pub(super) async fn machines(State(state): State<Arc<V2Http>>, method: Method) -> Response {
    if let Some(refusal) = reject_method(&method, "GET,HEAD") {
        return refusal;
    }
    let view = state.admission.with_status(MemberStatus::serving_view);
    if view.members.is_empty() {
        return message(StatusCode::SERVICE_UNAVAILABLE, NO_STATE);
    }
    let mut urls: Vec<String> =
        view.members.iter().flat_map(|member| member.client_urls.iter().cloned()).collect();
    urls.sort_unstable();
    respond(StatusCode::OK, TEXT, urls.join(", "))
}

/// Lists, adds, changes and removes members.
pub(super) async fn members(state: V2Call, request: Request) -> Response {
    if let Some(refusal) = reject_method(request.method(), "GET,POST,DELETE,PUT") {
        return refusal;
    }
    let path = request.uri().path().strip_prefix("/v2/members").unwrap_or_default();
    let name = path.strip_prefix('/').unwrap_or(path).to_owned();
    let method = request.method().clone();
    if method != Method::GET
        && let Err(refusal) = state.require_root()
    {
        return *refusal;
    }
    let mut response = match method {
        Method::GET => state.read(&name),
        Method::POST => state.add(request).await,
        _ if name.is_empty() => error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"),
        _ => match u64::from_str_radix(&name, 16) {
            Ok(id) => state.change(MemberId(id), request).await,
            Err(_) => message(StatusCode::NOT_FOUND, &format!("No such member: {name}")),
        },
    };
    response.headers_mut().insert(CLUSTER_ID, state.cluster_id());
    response
}

fn json_response(status: StatusCode, body: &impl Serialize) -> Response {
    let body = serde_json::to_string(body).expect("strings always serialize to JSON") + "\n";
    respond(status, JSON, body)
}

impl V2Call {
    fn read(&self, name: &str) -> Response {
        let view = self.admission.with_status(MemberStatus::serving_view);
        match name {
            _ if view.members.is_empty() => message(StatusCode::SERVICE_UNAVAILABLE, NO_STATE),
            "" => {
                let members = view.members.iter().map(MemberJson::from).collect();
                json_response(StatusCode::OK, &List { members })
            }
            "leader" => match view.members.iter().find(|member| member.id == view.leader) {
                Some(leader) => json_response(StatusCode::OK, &MemberJson::from(leader)),
                None => message(StatusCode::SERVICE_UNAVAILABLE, "During election"),
            },
            _ => message(StatusCode::NOT_FOUND, "Not found"),
        }
    }

    async fn add(&self, request: Request) -> Response {
        let peer_urls = match read_urls(request).await {
            Ok(urls) => urls,
            Err(refusal) => return *refusal,
        };
        let add = ApiRequest::MemberAdd { peer_urls, is_learner: false, unix_seconds: clock::now_seconds() };
        match self.client.request(add, None).await.map(|reply| reply.response.body) {
            Ok(ResponseBody::MemberAdd { member, .. }) => {
                json_response(StatusCode::CREATED, &MemberJson::from(&member))
            }
            Ok(other) => unreachable!("unexpected response to MemberAdd: {other:?}"),
            Err(error) => error_response(&error),
        }
    }

    async fn change(&self, id: MemberId, request: Request) -> Response {
        let removes = *request.method() == Method::DELETE;
        let change = if removes {
            ApiRequest::MemberRemove { id }
        } else {
            match read_urls(request).await {
                Ok(peer_urls) => ApiRequest::MemberUpdate { id, peer_urls },
                Err(refusal) => return *refusal,
            }
        };
        match self.client.request(change, None).await {
            Ok(_) => {
                let mut response = Response::default();
                *response.status_mut() = StatusCode::NO_CONTENT;
                response
            }
            Err(Error::MemberNotFound) => {
                if removes && self.admission.with_status(|status| status.removed_members.contains(&id)) {
                    message(StatusCode::GONE, &format!("Member permanently removed: {id:x}"))
                } else {
                    message(StatusCode::NOT_FOUND, &format!("No such member: {id:x}"))
                }
            }
            Err(error) => error_response(&error),
        }
    }
}

fn error_response(error: &Error) -> Response {
    match error {
        Error::MemberExists => message(StatusCode::CONFLICT, "membership: ID exists"),
        Error::PeerUrlExists => message(StatusCode::CONFLICT, "membership: peerURL exists"),
        Error::Referred(_) => admit::rejection_response(error.clone()),
        error if is_auth_error(error) => admit::rejection_response(error.clone()),
        error => {
            // As in etcd, the client gets no details. The reason goes to the log.
            tracing::warn!(%error, "rejected a membership change through the v2 API");
            message(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error")
        }
    }
}

fn content_type(headers: &HeaderMap) -> &str {
    let given = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    given.unwrap_or_default().split(';').next().unwrap_or_default().trim()
}

async fn read_urls(request: Request) -> Result<Vec<String>, Box<Response>> {
    let refuse = |status, text: &str| Err(Box::new(message(status, text)));
    let given = content_type(request.headers());
    if !given.eq_ignore_ascii_case("application/json") {
        let text = format!("Bad Content-Type {given}, accept application/json");
        return refuse(StatusCode::UNSUPPORTED_MEDIA_TYPE, &text);
    }
    let Ok(body) = axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX).await else {
        return refuse(StatusCode::PAYLOAD_TOO_LARGE, "The body is too large.");
    };
    let urls: Urls = match serde_json::from_slice(&body) {
        Ok(urls) => urls,
        Err(error) if error.is_eof() => {
            return refuse(StatusCode::BAD_REQUEST, "unexpected end of JSON input");
        }
        Err(error) => return refuse(StatusCode::BAD_REQUEST, &error.to_string()),
    };
    parse_urls(&urls.peer_urls).or_else(|error| refuse(StatusCode::BAD_REQUEST, &error.to_string()))
}
