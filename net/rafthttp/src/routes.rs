//! etcd's part of the peer port.

use std::sync::Arc;
use std::time::SystemTime;

use axum::body::{Body, to_bytes};
use axum::extract::{Path, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, any, get, post};
use cairn_client::peers::{CLUSTER_ID, IN_TRANSITION};
use cairn_core::types::MemberId;
use cairn_net::admit::{Admission, Policy};
use cairn_net::dispatch::handle::Handle;
use cairn_net::http::ETCD_VERSION;
use cairn_net::http_response::{JSON, error, not_found, respond};
use cairn_net::peer::{MESSAGE_BYTES_MAX, REMOVED_TEXT};
use cairn_net::routes::{Port, RouteTable};
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use crate::message::Message;
use crate::reversed::Reversed;
use crate::transport::{
    FROM_CAIRN, MESSAGE_PATH, Mode, RAFT_TO, RUNS_CAIRN, SERVER_FROM, SERVER_VERSION, StreamKind, Transport,
    hex, release_in,
};
use crate::{calls, download, upload};

/// Adds the routes to the table of a peer port. `timestamp` formats a time by RFC 3339.
pub fn routes(
    table: &mut RouteTable,
    transport: &Transport,
    handle: &Handle,
    admission: &Admission,
    timestamp: fn(SystemTime) -> String,
) {
    transport.admission.get_or_init(|| admission.clone());
    let mut add = |path: &str, handler: MethodRouter| table.http(path, Policy::Peer, Port::PEER, handler);
    let checked = |handler: MethodRouter| handler.layer(from_fn_with_state(transport.clone(), check_sender));
    add(MESSAGE_PATH, checked(post(message).with_state(transport.clone())));
    add("/raft/stream/{kind}/{from}", checked(get(stream).with_state(transport.clone())));
    add(upload::PATH, checked(post(download::receive).with_state((transport.clone(), Arc::default()))));
    add(calls::RENEW_PATH, post(calls::renew).with_state(handle.clone()));
    add(calls::QUERY_PATH, post(calls::query).with_state(handle.clone()));
    add(
        &format!("{}{{id}}", calls::PROMOTE_PATH),
        post(calls::promote).with_state((handle.clone(), admission.clone())),
    );
    // A joining Cairn member recognizes a transition by this route.
    let probe = async move |State(transport): State<Transport>| match transport.mode() {
        Mode::Finished => not_found().await,
        _ => {
            let body = serde_json::json!({ "OK": true, "Now": timestamp(SystemTime::now()) });
            let headers = [(IN_TRANSITION, "false")];
            (headers, respond(StatusCode::OK, JSON, body.to_string())).into_response()
        }
    };
    add("/raft/probing", get(probe).with_state(transport.clone()));
    add(
        "/members/hashkv",
        any(async || error(StatusCode::SERVICE_UNAVAILABLE, "a Cairn member sends etcd no hash")),
    );
}

/// Rejects other clusters and removed members, and identifies this member in the response.
async fn check_sender(State(transport): State<Transport>, request: Request, next: Next) -> Response {
    let (cluster, headers) = (hex(transport.options.ids.cluster_id), request.headers());
    let sender =
        headers.get(SERVER_FROM).and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok()).map(MemberId);
    let mut response = if headers.get(CLUSTER_ID) != Some(&cluster) {
        error(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch")
    } else if sender.is_some_and(|id| transport.events.is_removed(id)) {
        // etcd exits on these statuses.
        error(
            if request.method() == Method::GET { StatusCode::GONE } else { StatusCode::FORBIDDEN },
            REMOVED_TEXT,
        )
    } else if headers.get(RAFT_TO).is_some_and(|to| to != hex(transport.options.ids.member_id)) {
        error(StatusCode::PRECONDITION_FAILED, "to field mismatch")
    } else if headers.contains_key(FROM_CAIRN) {
        error(RUNS_CAIRN, "this member runs Cairn too")
    } else {
        match transport.mode() {
            Mode::Open => {
                if let Some(peer) = sender.filter(|peer| !transport.may_be_etcd(*peer)) {
                    transport.events.runs_etcd(peer);
                }
                next.run(request).await
            }
            Mode::Stopped => error(StatusCode::SERVICE_UNAVAILABLE, "this member has stopped"),
            Mode::Finished => {
                error(StatusCode::SERVICE_UNAVAILABLE, "the cluster has finished its conversion to Cairn")
            }
        }
    };
    response.headers_mut().insert(CLUSTER_ID, cluster);
    response.headers_mut().insert(SERVER_VERSION, HeaderValue::from_static(ETCD_VERSION));
    response
}

async fn message(State(transport): State<Transport>, headers: HeaderMap, body: Body) -> Response {
    let body = to_bytes(body, MESSAGE_BYTES_MAX).await.map_err(|error| error.to_string());
    match body.and_then(Message::parse) {
        Ok(message) => {
            transport.receive(vec![message], release_in(&headers), &mut Reversed::default());
            StatusCode::NO_CONTENT.into_response()
        }
        Err(why) => error(StatusCode::BAD_REQUEST, &why),
    }
}

/// Accepts a stream from any member of the cluster, because the leader may be newer than the applied membership.
async fn stream(
    State(transport): State<Transport>,
    Path((kind, from)): Path<(String, String)>,
    headers: HeaderMap,
) -> Response {
    let (kind, from) = match (kind.as_str(), u64::from_str_radix(&from, 16).map(MemberId)) {
        ("message", Ok(from)) if headers.contains_key(RAFT_TO) => (StreamKind::Messages, from),
        ("msgapp", Ok(from)) if headers.contains_key(RAFT_TO) => (StreamKind::Appends, from),
        _ => return error(StatusCode::NOT_FOUND, "invalid path"),
    };
    Body::from_stream(transport.open_writer(from, kind)).into_response()
}
