//! The peer port's HTTP routes: `/members`, from which a joining member learns the membership, and
//! `/version`. Raft traffic uses gRPC; etcd's `/raft` paths are not served.

use axum::extract::State;
use axum::response::Response;
use axum::routing::any;
use cairn_core::api::Member;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{JSON, refuse_method, respond, version};
use crate::admission::Policy;
use crate::handle::MemberStatus;
use crate::routes::{Port, RouteTable};

/// The header that carries the cluster's identifier, in hexadecimal.
pub(super) const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// A member as JSON, field by field in etcd's order; empty fields are left out.
#[derive(Serialize, Deserialize)]
pub(super) struct MemberJson {
    id: u64,
    #[serde(rename = "peerURLs", default)]
    peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}

impl From<Member> for MemberJson {
    fn from(member: Member) -> Self {
        let Member { id, name, peer_urls, client_urls, is_learner } = member;
        Self { id, peer_urls, is_learner, name, client_urls }
    }
}

impl From<MemberJson> for Member {
    fn from(json: MemberJson) -> Self {
        let MemberJson { id, peer_urls, is_learner, name, client_urls } = json;
        Self { id, name, peer_urls, client_urls, is_learner }
    }
}

/// Builds the HTTP routes of the peer port.
pub fn routes(status: watch::Receiver<MemberStatus>) -> RouteTable {
    let mut table = RouteTable::default();
    table.http("/members", Policy::Peer, Port::PEER, any(members).with_state(status.clone()));
    table.http("/version", Policy::Peer, Port::PEER, any(versions).with_state(status));
    table
}

async fn members(State(status): State<watch::Receiver<MemberStatus>>, method: Method) -> Response {
    if let Some(refusal) = refuse_method(&method, false) {
        return refusal;
    }
    let status = status.borrow().clone();
    let members: Vec<MemberJson> = status.members.into_iter().map(MemberJson::from).collect();
    let body = serde_json::to_string(&members).expect("members become JSON");
    let mut response = respond(StatusCode::OK, JSON, body + "\n");
    let id = HeaderValue::try_from(format!("{:x}", status.cluster_id)).expect("digits are a header value");
    response.headers_mut().insert(CLUSTER_ID, id);
    response
}

async fn versions(State(status): State<watch::Receiver<MemberStatus>>, method: Method) -> Response {
    if let Some(refusal) = refuse_method(&method, true) {
        return refusal;
    }
    let cluster_version = status.borrow().cluster_version.clone();
    version(&cluster_version)
}
