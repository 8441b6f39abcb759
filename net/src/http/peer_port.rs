//! The peer port's HTTP routes: `/members`, from which a joining member learns the membership, and
//! `/version`. The `peer` module serves Raft traffic; etcd's `/raft` paths are served only in a transition.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use cairn_client::peers::{ASKING_MEMBER, CLUSTER_ID, MemberJson, NATIVE_STATE, REMOVED};
use cairn_core::node::condition::{Limit, Source};
use cairn_core::types::MemberId;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use tokio::sync::watch;

use super::{NO_STATE, version};
use crate::admit::Policy;
use crate::dispatch::handle::MemberStatus;
use crate::http_response::{JSON, error, reject_method, respond};
use crate::routes::{Port, RouteTable};

/// Builds the HTTP routes of the peer port.
pub fn routes(status: watch::Receiver<MemberStatus>) -> RouteTable {
    let mut table = RouteTable::default();
    table.http("/members", Policy::Peer, Port::PEER, any(members).with_state(status.clone()));
    table.http("/version", Policy::Peer, Port::PEER, any(versions).with_state(status.clone()));
    let strays = Strays { status, reported: Arc::default() };
    table.wrap(Port::PEER, move |router| router.layer(from_fn_with_state(strays.clone(), report_etcd)));
    table
}

/// The members that run etcd outside a transition.
#[derive(Clone)]
struct Strays {
    status: watch::Receiver<MemberStatus>,
    reported: Arc<Mutex<BTreeSet<MemberId>>>,
}

impl Strays {
    /// Returns the member that opens one of etcd's streams, if that cannot work and has not been reported.
    fn find(&self, request: &Request) -> Option<MemberId> {
        // Cairn's members open such a stream too, until they have applied the end of a transition.
        let path = request.uri().path().strip_prefix("/raft/stream/");
        let path = path.filter(|_| !request.headers().contains_key("x-cairn"))?;
        let peer = MemberId(u64::from_str_radix(path.rsplit('/').next()?, 16).ok()?);
        let status = self.status.borrow();
        let is_stray = !status.is_in_transition && status.members.iter().any(|member| member.id == peer);
        if is_stray {
            // The member's report counts every attempt, whereas the log has only the first.
            crate::refusals::connection("peer", &format!("a peer runs etcd: member {peer:x}"), None);
        }
        (is_stray && self.reported.lock().unwrap_or_else(PoisonError::into_inner).insert(peer))
            .then_some(peer)
    }
}

async fn report_etcd(State(strays): State<Strays>, request: Request, next: Next) -> Response {
    if let Some(peer) = strays.find(&request) {
        tracing::warn!(
            "remote-peer-id" = format!("{peer:x}"),
            "a peer runs etcd, which can share a cluster with Cairn only during a conversion; run the same program on all \
             members"
        );
    }
    next.run(request).await
}

async fn members(
    State(status): State<watch::Receiver<MemberStatus>>,
    method: Method,
    headers: HeaderMap,
) -> Response {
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
    if headers
        .get(ASKING_MEMBER)
        .is_some_and(|asking| status.removed_members.iter().any(|id| *asking == format!("{id:x}")))
    {
        response.headers_mut().insert(REMOVED, HeaderValue::from_static("true"));
    }
    ([(NATIVE_STATE, status.has_native_state.to_string())], response).into_response()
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

#[cfg(test)]
mod tests {
    use cairn_core::api::Member;

    use super::*;

    #[test]
    fn a_member_of_etcd_is_reported_once_and_only_outside_a_transition() {
        let members = vec![Member { id: MemberId(0xa), ..Member::default() }];
        let status =
            watch::Sender::new(MemberStatus { members, is_in_transition: true, ..MemberStatus::default() });
        let strays = Strays { status: status.subscribe(), reported: Arc::default() };
        let find = |peer: &str, header: &str| {
            let request = http::Request::get(format!("/raft/stream/message/{peer}")).header(header, "1");
            strays.find(&request.body(axum::body::Body::empty()).unwrap())
        };
        assert_eq!(find("a", "x-raft-to"), None);
        status.send_modify(|status| status.is_in_transition = false);
        assert_eq!([find("a", "x-cairn"), find("b", "x-raft-to")], [None, None]);
        assert_eq!([find("a", "x-raft-to"), find("a", "x-raft-to")], [Some(MemberId(0xa)), None]);
    }
}
