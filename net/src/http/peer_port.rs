//! The peer port's HTTP routes: `/members`, from which a joining member learns the membership, and
//! `/version`. The `peer` module serves Raft traffic; etcd's `/raft` paths are served only in a transition.

use axum::extract::State;
use axum::response::Response;
use axum::routing::any;
use cairn_client::peers::{CLUSTER_ID, MemberJson};
use cairn_core::node::condition::{Limit, Source};
use http::{HeaderValue, Method, StatusCode};
use tokio::sync::watch;

use super::{NO_STATE, version};
use crate::admission::Policy;
use crate::handle::MemberStatus;
use crate::http_response::{JSON, error, reject_method, respond};
use crate::routes::{Port, RouteTable};

/// Builds the HTTP routes of the peer port.
pub fn routes(status: watch::Receiver<MemberStatus>) -> RouteTable {
    let mut table = RouteTable::default();
    table.http("/members", Policy::Peer, Port::PEER, any(members).with_state(status.clone()));
    table.http("/version", Policy::Peer, Port::PEER, any(versions).with_state(status));
    table
}

async fn members(State(status): State<watch::Receiver<MemberStatus>>, method: Method) -> Response {
    if let Some(refusal) = reject_method(&method, "GET") {
        return refusal;
    }
    let status = status.borrow().clone();
    let duties = status.condition.duties();
    if duties.source != Source::All || status.members.is_empty() {
        let is_shadow = duties.serve.has(Limit::Shadow);
        let reason = if is_shadow { "this member is a Cairn shadow: ask another" } else { NO_STATE };
        return error(StatusCode::SERVICE_UNAVAILABLE, reason);
    }
    let members: Vec<MemberJson> = status.members.into_iter().map(MemberJson::from).collect();
    let body = serde_json::to_string(&members).expect("members always serialize to JSON");
    let mut response = respond(StatusCode::OK, JSON, body + "\n");
    let id =
        HeaderValue::try_from(format!("{:x}", status.cluster_id)).expect("digits form a valid header value");
    response.headers_mut().insert(CLUSTER_ID, id);
    response
}

async fn versions(State(status): State<watch::Receiver<MemberStatus>>, method: Method) -> Response {
    if method != Method::HEAD
        && let Some(refusal) = reject_method(&method, "GET")
    {
        return refusal;
    }
    let cluster_version = status.borrow().cluster_version.clone();
    version(&cluster_version)
}
