//! The members behind a proxy, and the choice of the member that gets a request.
//!
//! All requests go to one member while it answers, so that a client's reads do not go back in time. The members that
//! were given are tried first, then those that the cluster itself lists. A request is sent again only if it cannot
//! have been carried out, or if carrying it out twice is the same as once.
//!
//! Invariant: a connection to an advertised URL carries no request before the server has named the expected cluster.

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::types::ClusterId;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Uri};
use http_body_util::{BodyExt as _, Full};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};
use tower::{Service, ServiceExt as _};

use crate::advertised;
use crate::dial::Dialer;
use crate::login::Login;
use crate::proto::etcdserverpb::cluster_client::ClusterClient;
use crate::proto::etcdserverpb::watch_client::WatchClient;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{MemberListRequest, WatchRequest, WatchResponse};

/// How long a member may take to accept a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long it may take to list the members.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// What etcd's clients take as the sign that a write was never sent, so that they send it again.
const NOT_SENT: &str = "there is no connection available";

/// Methods that change nothing, or the same thing however often they are called.
const REPEATABLE: [&str; 19] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Auth/UserGet",
    "/etcdserverpb.Auth/UserList",
    "/etcdserverpb.Auth/RoleGet",
    "/etcdserverpb.Auth/RoleList",
    "/v3electionpb.Election/Leader",
    "/v3electionpb.Election/Observe",
    "/grpc.health.v1.Health/Check",
];

/// Streams that hold memory of the member until the client has read them.
const BULK_STREAMS: [&str; 2] = ["/etcdserverpb.KV/RangeStream", "/etcdserverpb.Maintenance/Snapshot"];
/// HTTP/2's largest window, so that unread streams do not block the others on their connection.
const CONNECTION_WINDOW_BYTES: u32 = u32::MAX >> 1;

/// See the module. Clones share everything.
#[derive(Clone, Debug)]
pub struct Pool(Arc<Shared>, Option<Arc<Login>>, Option<u64>);

#[derive(Debug)]
struct Shared {
    dialer: Dialer,
    given: Vec<String>,
    members: Mutex<Vec<Arc<Member>>>,
    /// A member has failed: the list may be out of date.
    failed: Notify,
}

#[derive(Debug)]
struct Member {
    url: String,
    /// The cluster that advertised the URL; `None` for a given endpoint.
    cluster: Option<ClusterId>,
    channel: tokio::sync::Mutex<Option<Channel>>,
    /// Further connections to the member, by the client connection whose bulk streams they carry.
    dedicated: Mutex<HashMap<u64, Weak<Member>>>,
}

impl Member {
    fn new(url: String, cluster: Option<ClusterId>) -> Arc<Self> {
        Arc::new(Self { url, cluster, channel: tokio::sync::Mutex::new(None), dedicated: Mutex::default() })
    }

    /// The same member over a connection for `client` alone. A member shares out its response memory by connection, so
    /// a client that stops reading would otherwise hold the share of the whole proxy.
    fn dedicated_to(&self, client: u64) -> Arc<Self> {
        let mut dedicated = self.dedicated.lock().unwrap_or_else(PoisonError::into_inner);
        dedicated.retain(|_, member| member.strong_count() > 0);
        let known = dedicated.get(&client).and_then(Weak::upgrade);
        let member = known.unwrap_or_else(|| Self::new(self.url.clone(), self.cluster));
        dedicated.insert(client, Arc::downgrade(&member));
        member
    }

    /// The connection, which is made if there is none. Concurrent requests wait for one attempt.
    async fn connect(&self, dialer: &Dialer) -> Result<Channel, String> {
        let mut channel = self.channel.lock().await;
        if let Some(channel) = &*channel {
            return Ok(channel.clone());
        }
        let configure = |endpoint: Endpoint| {
            endpoint
                .connect_timeout(DIAL_TIMEOUT)
                .tcp_nodelay(true)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .http2_keep_alive_interval(Duration::from_secs(10))
                .keep_alive_timeout(Duration::from_secs(5))
        };
        // A channel that reconnects by itself would skip the check.
        let new = dialer.open_channel(&self.url, configure, self.cluster.is_none()).await?;
        if let Some(expected) = self.cluster {
            advertised::check_cluster(advertised::cluster_of(new.clone()).await?, expected)?;
        }
        *channel = Some(new.clone());
        Ok(new)
    }

    async fn forget(&self) {
        *self.channel.lock().await = None;
    }
}

impl Pool {
    /// The members at these URLs.
    pub fn new(dialer: Dialer, given: Vec<String>) -> Self {
        let members = given.iter().map(|url| Member::new(url.clone(), None)).collect();
        Self(
            Arc::new(Shared { dialer, given, members: Mutex::new(members), failed: Notify::new() }),
            None,
            None,
        )
    }

    /// The same members, asked as a user.
    #[must_use]
    pub fn logged_in(&self, name: String, password: String) -> Self {
        Self(self.0.clone(), Some(Arc::new(Login::new(name, password))), None)
    }

    /// The same members, asked with the tokens of requests alone.
    fn anonymous(&self) -> Self {
        Self(self.0.clone(), None, None)
    }

    /// Returns a handle whose bulk streams use a connection dedicated to `client`.
    #[must_use]
    pub fn on_behalf_of(&self, client: Option<u64>) -> Self {
        Self(self.0.clone(), self.1.clone(), client)
    }

    /// Whether it asks as a user.
    pub fn is_logged_in(&self) -> bool {
        self.1.is_some()
    }

    /// Whether a request that failed with `status` is worth sending again, with a new token.
    pub async fn reset_login_after(&self, status: &Status) -> bool {
        match &self.1 {
            Some(login) => login.reset_after(status).await,
            None => false,
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Arc<Member>>> {
        self.0.members.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The members' URLs, the one in use first.
    pub fn urls(&self) -> Vec<String> {
        self.lock().iter().map(|member| member.url.clone()).collect()
    }

    /// The same without advertised URLs that have no checked connection.
    pub fn trusted_urls(&self) -> Vec<String> {
        let is_trusted = |member: &&Arc<Member>| {
            member.cluster.is_none() || member.channel.try_lock().is_ok_and(|channel| channel.is_some())
        };
        self.lock().iter().filter(is_trusted).map(|member| member.url.clone()).collect()
    }

    /// How members are dialed.
    pub fn dialer(&self) -> &Dialer {
        &self.0.dialer
    }

    /// Puts a member that failed behind the others.
    fn leave(&self, failed: &Arc<Member>) {
        let mut members = self.lock();
        if members.len() > 1 && members.first().is_some_and(|first| Arc::ptr_eq(first, failed)) {
            members.rotate_left(1);
        }
        drop(members);
        self.0.failed.notify_one();
    }

    /// Takes over what the cluster says of its members. Those that were given stay, because what members
    /// advertise need not be reachable from here.
    pub fn learn(&self, cluster: ClusterId, urls: &[String]) {
        let mut members = self.lock();
        members.retain(|member| member.cluster.is_none_or(|id| id == cluster && urls.contains(&member.url)));
        for url in urls {
            if !members.iter().any(|member| member.url == *url) {
                members.push(Member::new(url.clone(), Some(cluster)));
            }
        }
    }

    /// Follows changes of the membership, for ever: asks each `period`, and soon after a member has failed.
    pub fn follow(self, period: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut has_warned = false;
            loop {
                if let Ok(Err(status)) = timeout(LIST_TIMEOUT, self.refresh()).await
                    && is_refusal(&status)
                    && !std::mem::replace(&mut has_warned, true)
                {
                    tracing::warn!(error = status.message(), "cannot follow the membership; check --user");
                }
                let _ = timeout(period, self.0.failed.notified()).await;
                tokio::time::sleep(period.min(Duration::from_secs(1))).await;
            }
        })
    }

    async fn refresh(&self) -> Result<(), Status> {
        let request = MemberListRequest { linearizable: false };
        let list = ClusterClient::new(self.clone()).member_list(request).await?.into_inner();
        // The list of another proxy names no cluster, so its URLs cannot be checked.
        if let Some(header) = list.header.filter(|header| header.cluster_id != 0) {
            let voters = list.members.into_iter().filter(|member| !member.is_learner);
            let members = voters.map(|member| member.client_ur_ls).collect();
            self.learn(header.cluster_id, &advertised::select(members, &self.0.given, &self.urls()));
        }
        Ok(())
    }

    /// A connection to the first member that accepts one, for a stream of requests.
    pub async fn channel(&self) -> Result<(Channel, Left), Status> {
        let members = self.lock().clone();
        for member in members {
            match member.connect(&self.0.dialer).await {
                Ok(channel) => return Ok((channel, Left(self.clone(), member))),
                Err(why) => self.refused(&member, &why),
            }
        }
        Err(Status::unavailable(NOT_SENT))
    }

    /// A watch stream to one member, on which this is the only request. It requires a leader.
    pub async fn watch(&self, request: RequestUnion) -> Result<Streaming<WatchResponse>, Status> {
        let mut metadata = MetadataMap::new();
        if let Some(login) = &self.1
            && let Some(token) = login.token(self.anonymous()).await?
        {
            metadata.insert("token", token);
        }
        let answer = self.watch_with(request, metadata).await;
        if let Err(status) = &answer {
            self.reset_login_after(status).await;
        }
        answer
    }

    /// The same with the credentials of a client.
    pub async fn watch_with(
        &self,
        request: RequestUnion,
        credentials: MetadataMap,
    ) -> Result<Streaming<WatchResponse>, Status> {
        let (channel, member) = self.channel().await?;
        // The request does not end: a member may take the end for that of the client.
        let requests = tokio_stream::once(WatchRequest { request_union: Some(request) });
        let mut request = Request::new(requests.chain(tokio_stream::pending()));
        *request.metadata_mut() = credentials;
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        match client.watch(request).await {
            Ok(responses) => Ok(responses.into_inner()),
            Err(status) => {
                member.stream_ended(&status).await;
                Err(status)
            }
        }
    }

    fn refused(&self, member: &Arc<Member>, why: &str) {
        tracing::debug!(endpoint = member.url, why, "cannot connect to a member");
        self.leave(member);
    }

    /// Sends one request to a member.
    async fn send(&self, path: Uri, headers: HeaderMap, body: Bytes) -> Result<http::Response<Body>, Status> {
        let repeatable = REPEATABLE.contains(&path.path());
        let members = self.lock().clone();
        let client = self.2.filter(|_| BULK_STREAMS.contains(&path.path()));
        let mut unavailable = None;
        for member in members {
            let link = client.map_or_else(|| member.clone(), |client| member.dedicated_to(client));
            let mut channel = match link.connect(&self.0.dialer).await {
                Ok(channel) => channel,
                Err(why) => {
                    self.refused(&member, &why);
                    continue;
                }
            };
            let mut request = http::Request::new(Body::new(Full::new(body.clone())));
            *request.method_mut() = http::Method::POST;
            *request.uri_mut() = path.clone();
            *request.headers_mut() = headers.clone();
            let answer = match channel.ready().await {
                Ok(channel) => channel.call(request).await,
                Err(error) => Err(error),
            };
            match answer {
                Ok(response) if repeatable && says(&response, Code::Unavailable) => {
                    self.leave(&member);
                    unavailable = Some(response);
                }
                Ok(response) if client.is_some() => {
                    let keep_link = move |frame| {
                        let _ = &link;
                        frame
                    };
                    return Ok(response.map(|body| Body::new(body.map_frame(keep_link))));
                }
                Ok(response) => return Ok(response),
                // The client chose the deadline, so it says nothing about the member.
                Err(error) if error.source().is_some_and(|source| source.is::<tonic::TimeoutExpired>()) => {
                    return Err(Status::deadline_exceeded("context deadline exceeded"));
                }
                Err(error) => {
                    link.forget().await;
                    self.leave(&member);
                    if !repeatable && !was_never_sent(&error) {
                        return Err(Status::unavailable(format!(
                            "the member's connection was lost: {error}"
                        )));
                    }
                }
            }
        }
        unavailable.ok_or_else(|| Status::unavailable(NOT_SENT))
    }
}

/// Gives a member up that ended a stream.
pub struct Left(Pool, Arc<Member>);

impl Left {
    /// Moves on to the next member, unless the caller caused the error.
    pub async fn stream_ended(self, status: &Status) {
        if !is_refusal(status) && !matches!(status.code(), Code::ResourceExhausted | Code::OutOfRange) {
            self.1.forget().await;
            self.0.leave(&self.1);
        }
    }
}

/// Whether an error is about the caller or the request, so that every member would return it.
pub fn is_refusal(status: &Status) -> bool {
    matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument)
}

/// Whether an answer is nothing but this status.
fn says(response: &http::Response<Body>, code: Code) -> bool {
    let status = response.headers().get("grpc-status").and_then(|status| status.to_str().ok());
    status.and_then(|status| status.parse().ok()) == Some(code as i32)
}

fn was_never_sent(error: &tonic::transport::Error) -> bool {
    let mut source = error.source();
    while let Some(error) = source {
        let canceled = error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled);
        if canceled || error.is::<tonic::ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

/// Generated clients send through it; the request is read whole first, so that it can be sent again.
impl Service<http::Request<Body>> for Pool {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let pool = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await?.to_bytes();
            let Some(login) = &pool.1 else { return pool.send(head.uri, head.headers, body).await };
            let ask = async || {
                let mut headers = head.headers.clone();
                if let Some(token) = login.token(pool.anonymous()).await? {
                    let token = HeaderValue::from_bytes(token.as_encoded_bytes());
                    headers.insert("token", token.map_err(|_| Status::internal("the token cannot be sent"))?);
                }
                pool.send(head.uri.clone(), headers, body.clone()).await
            };
            let answer = ask().await?;
            match Status::from_header_map(answer.headers()) {
                Some(status) if login.reset_after(&status).await => ask().await,
                _ => Ok(answer),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_clients_error_does_not_count_against_the_member() {
        let pool = Pool::new(Dialer::default(), vec!["http://a:1".into(), "http://b:1".into()]);
        for (code, first) in [(Code::Unauthenticated, "http://a:1"), (Code::Unavailable, "http://b:1")] {
            let member = pool.lock()[0].clone();
            Left(pool.clone(), member).stream_ended(&Status::new(code, "")).await;
            assert_eq!(pool.urls()[0], first);
        }
    }

    #[test]
    fn members_that_were_given_stay_and_others_follow_the_cluster() {
        let pool = Pool::new(Dialer::default(), vec!["http://a:1".into()]);
        pool.learn(1, &["http://b:1".into(), "http://c:1".into()]);
        assert_eq!(pool.urls(), ["http://a:1", "http://b:1", "http://c:1"]);
        let first = pool.lock()[0].clone();
        pool.leave(&first);
        assert_eq!(pool.urls(), ["http://b:1", "http://c:1", "http://a:1"]);
        pool.learn(1, &["http://c:1".into()]);
        assert_eq!(pool.urls(), ["http://c:1", "http://a:1"]);
    }
}
