//! gRPC channels to a single member, and the requests that most tests need.
//!
//! Unlike the production client, nothing here retries or fails over: a test must see what each member does.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::proto::etcdserverpb::auth_client::AuthClient;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::proto::etcdserverpb::watch_client::WatchClient;
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use cairn_client::proto::etcdserverpb::{
    AuthenticateRequest, PutRequest, PutResponse, RangeRequest, StatusRequest, StatusResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

use crate::error::Context as _;
use crate::{Deadline, Result};

/// How long [`leader`] waits for one member's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects to a member.
///
/// # Errors
/// The connection cannot be established.
pub async fn connect(url: &str) -> Result<Channel> {
    Dialer::default().channel(url, |endpoint| endpoint).await.context(url)
}

/// Returns the endpoint of a plain-text URL, for a channel that needs options or connects lazily.
///
/// # Panics
/// If `url` is not a URL.
pub fn endpoint(url: &str) -> Endpoint {
    Endpoint::from_shared(url.to_owned()).unwrap_or_else(|error| panic!("{url}: {error}"))
}

/// Wraps a message in a request that carries an auth token. An empty token is left out.
///
/// # Panics
/// If the token is not a valid header value.
pub fn with_token<T>(message: T, token: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    }
    request
}

/// Logs in and returns the token.
///
/// # Errors
/// The status of the failed request.
pub async fn authenticate(
    channel: &Channel,
    name: &str,
    password: &str,
) -> std::result::Result<String, Status> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    Ok(AuthClient::new(channel.clone()).authenticate(request).await?.into_inner().token)
}

/// Opens a watch stream with one watcher. Returns the response to its creation, and the rest of the stream.
///
/// # Errors
/// The status of the failed stream.
pub async fn watch(
    channel: &Channel,
    create: WatchCreateRequest,
    token: &str,
) -> std::result::Result<(WatchResponse, Streaming<WatchResponse>), Status> {
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = with_token(tokio_stream::once(create).chain(tokio_stream::pending()), token);
    let mut stream = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
    let created = stream.message().await?.ok_or_else(|| Status::aborted("the watch stream ended"))?;
    Ok((created, stream))
}

/// Writes a key.
///
/// # Errors
/// The status of the failed request.
pub async fn put(channel: &Channel, key: &str, value: &str) -> std::result::Result<PutResponse, Status> {
    let request =
        PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
    Ok(KvClient::new(channel.clone()).put(request).await?.into_inner())
}

/// Reads a key's value with a linearizable request.
///
/// # Errors
/// The status of the failed request.
pub async fn get(channel: &Channel, key: &str) -> std::result::Result<Option<String>, Status> {
    let request = RangeRequest { key: key.to_owned().into(), ..Default::default() };
    let response = KvClient::new(channel.clone()).range(request).await?.into_inner();
    Ok(response.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
}

/// Returns a member's status.
///
/// # Errors
/// The member is unreachable or rejects the request.
pub async fn status(url: &str) -> Result<StatusResponse> {
    let response = MaintenanceClient::new(connect(url).await?).status(StatusRequest {}).await;
    Ok(response.context(url)?.into_inner())
}

/// Waits until a member reports that it is the leader, and returns its index in `urls` and its status. If several
/// members do, the highest term wins.
///
/// # Errors
/// No member does within `timeout`.
pub async fn leader(urls: &[String], timeout: Duration) -> Result<(usize, StatusResponse)> {
    let deadline = Deadline::after(timeout);
    loop {
        let mut leaders = Vec::new();
        for (index, url) in urls.iter().enumerate() {
            if let Ok(Ok(status)) = tokio::time::timeout(STATUS_TIMEOUT, status(url)).await
                && status.header.is_some_and(|header| header.member_id == status.leader)
            {
                leaders.push((index, status));
            }
        }
        match leaders.into_iter().max_by_key(|(_, status)| status.raft_term) {
            Some(leader) => return Ok(leader),
            None => deadline.pause_async("a leader").await?,
        }
    }
}
