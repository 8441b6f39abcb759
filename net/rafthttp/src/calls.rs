//! The requests that a follower passes to the leader outside Raft: renewals, queries of leases, and promotions. As in
//! etcd, the follower authorizes the first two, and the leader checks the client's token for a promotion.

use axum::extract::{Path, State};
use axum::response::Response;
use bytes::Bytes;
use cairn_client::peers::MemberJson;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::{Request, ResponseBody};
use cairn_core::error::Error;
use cairn_core::types::MemberId;
use cairn_net::admit::Admission;
use cairn_net::dispatch::handle::Handle;
use cairn_net::http_response::{JSON, error, respond};
use cairn_net::respond::reply::Reply;
use http::{HeaderMap, HeaderValue, StatusCode};
use prost::Message as _;

use crate::link::Link;

pub(crate) const RENEW_PATH: &str = "/leases";
pub(crate) const QUERY_PATH: &str = "/leases/internal";
pub(crate) const PROMOTE_PATH: &str = "/members/promote/";

const PROTOBUF: HeaderValue = HeaderValue::from_static("application/protobuf");
const NOT_LEARNER: &str = "membership: can only promote a learner member";

#[derive(Clone, PartialEq, prost::Message)]
struct Query {
    #[prost(message, required, tag = "1")]
    request: pb::LeaseTimeToLiveRequest,
}

#[derive(Clone, PartialEq, prost::Message)]
struct QueryReply {
    #[prost(message, required, tag = "1")]
    response: pb::LeaseTimeToLiveResponse,
}

/// Sends a request to etcd's leader. Returns `None` if the request should be repeated.
pub(crate) async fn call(
    link: &Link,
    request: Request,
    token: Option<HeaderValue>,
) -> Option<Result<ResponseBody, Error>> {
    let (path, body) = match request {
        Request::LeaseKeepAlive { id } => {
            (RENEW_PATH.to_owned(), pb::LeaseKeepAliveRequest { id }.encode_to_vec())
        }
        Request::LeaseTimeToLive { id, keys } => (
            QUERY_PATH.to_owned(),
            Query { request: pb::LeaseTimeToLiveRequest { id, keys } }.encode_to_vec(),
        ),
        Request::MemberPromote { id } => (format!("{PROMOTE_PATH}{id}"), Vec::new()),
        _ => return None,
    };
    let (status, body) = link.post_as(token, &path, body.into()).await.ok()?;
    read_reply(&request, status, body)
}

pub(crate) fn read_reply(request: &Request, status: u16, body: Bytes) -> Option<Result<ResponseBody, Error>> {
    Some(match (request, status) {
        (&Request::LeaseKeepAlive { id }, 200) => {
            Ok(ResponseBody::LeaseKeepAlive { id, ttl: pb::LeaseKeepAliveResponse::decode(body).ok()?.ttl })
        }
        (&Request::LeaseKeepAlive { id }, 404) if is_missing_lease(&body) => {
            Ok(ResponseBody::LeaseKeepAlive { id, ttl: 0 })
        }
        (&Request::LeaseTimeToLive { id, .. }, 200) => {
            let pb::LeaseTimeToLiveResponse { ttl, granted_ttl, keys, .. } =
                QueryReply::decode(body).ok()?.response;
            // A deposed leader of an older release reports that the lease never expires.
            if ttl > cairn_core::lease::TTL_MAX {
                return None;
            }
            Ok(ResponseBody::LeaseTimeToLive { id, ttl, granted_ttl, keys })
        }
        (&Request::LeaseTimeToLive { id, .. }, 404) if is_missing_lease(&body) => {
            Ok(ResponseBody::LeaseTimeToLive { id, ttl: -1, granted_ttl: 0, keys: Vec::new() })
        }
        (Request::MemberPromote { .. }, 200) => {
            let members: Vec<MemberJson> = serde_json::from_slice(&body).ok()?;
            Ok(ResponseBody::Members { members: members.into_iter().map(Into::into).collect() })
        }
        (Request::MemberPromote { .. }, 404) => Err(Error::MemberNotFound),
        (Request::MemberPromote { .. }, 412)
            if body.starts_with(Error::LearnerNotReady.to_string().as_bytes()) =>
        {
            Err(Error::LearnerNotReady)
        }
        (Request::MemberPromote { .. }, 412) => Err(Error::MemberNotLearner),
        // With authentication, etcd's leader demands a token, which 3.4 and early patches of 3.5 and 3.6 never read.
        (Request::MemberPromote { .. }, _) => Err(Error::NotSupported(
            "the leader runs etcd and has refused the promotion; send the request to the leader".into(),
        )),
        _ => return None,
    })
}

fn is_missing_lease(body: &[u8]) -> bool {
    body.starts_with(b"lease not found")
}

/// Serves a renewal for a member of etcd.
pub(crate) async fn renew(State(handle): State<Handle>, body: Bytes) -> Response {
    let request =
        pb::LeaseKeepAliveRequest::decode(body).map(|request| Request::LeaseKeepAlive { id: request.id });
    serve_as_member(&handle, request.ok()).await
}

/// Serves a query of a lease for a member of etcd.
pub(crate) async fn query(State(handle): State<Handle>, body: Bytes) -> Response {
    let request = Query::decode(body)
        .map(|Query { request }| Request::LeaseTimeToLive { id: request.id, keys: request.keys });
    serve_as_member(&handle, request.ok()).await
}

/// Serves a promotion for a member of etcd.
pub(crate) async fn promote(
    State((handle, admission)): State<(Handle, Admission)>,
    Path(id): Path<MemberId>,
    headers: HeaderMap,
) -> Response {
    serve(&handle, admission.promote_for_peer(id, &headers)).await
}

async fn serve_as_member(handle: &Handle, request: Option<Request>) -> Response {
    let Some(request) = request else { return error(StatusCode::BAD_REQUEST, "error unmarshalling request") };
    serve(handle, async { handle.request(request, None).await }).await
}

/// Awaits `reply` only if this member leads.
async fn serve(handle: &Handle, reply: impl Future<Output = Result<Reply, Error>>) -> Response {
    let leads = |status: &cairn_net::dispatch::handle::MemberStatus| {
        status.is_in_transition && status.leader == status.member_id
    };
    if !leads(&handle.status().borrow()) {
        return error(StatusCode::BAD_REQUEST, &Error::NotLeader.to_string());
    }
    let header = Some(pb::ResponseHeader::default());
    let encoded = match reply.await.map(|reply| reply.response.body) {
        Ok(
            ResponseBody::LeaseKeepAlive { ttl: 0, .. }
            | ResponseBody::LeaseTimeToLive { granted_ttl: 0, .. },
        ) => {
            return error(StatusCode::NOT_FOUND, "lease not found");
        }
        Ok(ResponseBody::LeaseKeepAlive { id, ttl }) => {
            pb::LeaseKeepAliveResponse { header, id, ttl }.encode_to_vec()
        }
        Ok(ResponseBody::LeaseTimeToLive { id, ttl, granted_ttl, keys }) => {
            QueryReply { response: pb::LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys } }
                .encode_to_vec()
        }
        Ok(ResponseBody::Members { members }) => {
            let members: Vec<MemberJson> = members.into_iter().map(Into::into).collect();
            return respond(StatusCode::OK, JSON, serde_json::json!(members).to_string());
        }
        Err(Error::MemberNotFound) => return error(StatusCode::NOT_FOUND, "membership: ID not found"),
        Err(cause @ Error::LearnerNotReady) => {
            return error(StatusCode::PRECONDITION_FAILED, &cause.to_string());
        }
        Err(Error::MemberNotLearner) => return error(StatusCode::PRECONDITION_FAILED, NOT_LEARNER),
        Err(other) => return error(StatusCode::INTERNAL_SERVER_ERROR, &other.to_string()),
        Ok(_) => return error(StatusCode::INTERNAL_SERVER_ERROR, "unexpected response"),
    };
    respond(StatusCode::OK, PROTOBUF, encoded)
}
