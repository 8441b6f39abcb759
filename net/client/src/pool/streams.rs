//! The two methods with request streams: watches and lease renewals.

use std::sync::Arc;

use futures::channel::oneshot;
use futures::{Stream, StreamExt as _, stream};
use http_body_util::BodyExt as _;
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Extensions, Request, Status, Streaming};
use tower::ServiceExt as _;

use super::response::log_out_on_rejection;
use super::{Connection, Pool};
use crate::error::{self, is_refusal};
use crate::proto::etcdserverpb::lease_client::LeaseClient;
use crate::proto::etcdserverpb::watch_client::WatchClient;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::referral;

impl Connection {
    /// Opens a watch stream. `credentials` are a proxy client's; the pool's own token takes precedence.
    ///
    /// The stream requires a leader, because a member without a leader would delay events that other members have.
    /// Dropping the responses cancels the stream, even if `requests` never ends.
    ///
    /// # Errors
    /// The connection failed, or the member refused the stream.
    pub async fn watch(
        &self,
        requests: impl Stream<Item = WatchRequest> + Send + 'static,
        mut credentials: MetadataMap,
    ) -> Result<Streaming<WatchResponse>, Status> {
        if let Some(token) = &self.token {
            credentials.insert("token", token.clone());
        }
        credentials.insert("hasleader", MetadataValue::from_static("true"));
        referral::declare_alternative(credentials.as_mut(), self.has_alternative());
        // hyper resets a stream only after both of its bodies are gone, so the response's body ends the requests.
        let (open, closed) = oneshot::channel::<()>();
        let (open, login) = (Arc::new(open), self.pool.login.clone());
        let connection = self.clone();
        let channel = self.link.channel.clone().map_response(move |response: http::Response<Body>| {
            response.map(|body| {
                Body::new(log_out_on_rejection(login, body).map_frame(move |frame| {
                    let _open = &open;
                    // The caller's next stream must go to another member.
                    let status = frame.trailers_ref().and_then(Status::from_header_map);
                    if status.is_some_and(|status| status.code() == Code::Unavailable) {
                        connection.leave();
                    }
                    frame
                }))
            })
        });
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        let request = Request::from_parts(credentials, Extensions::new(), requests.take_until(closed));
        Ok(client.watch(request).await?.into_inner())
    }

    /// Opens a stream of lease renewals, which ends with `requests`.
    ///
    /// # Errors
    /// The connection failed, or the member refused the stream.
    pub async fn keep_alive(
        &self,
        requests: impl Stream<Item = LeaseKeepAliveRequest> + Send + 'static,
    ) -> Result<Streaming<LeaseKeepAliveResponse>, Status> {
        let mut request = Request::new(requests);
        referral::declare_alternative(request.metadata_mut().as_mut(), self.has_alternative());
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(LeaseClient::new(self.link.channel.clone()).lease_keep_alive(request).await?.into_inner())
    }

    /// Closes the connection after a stream has failed with `status`, unless the caller caused the error.
    pub fn stream_failed(&self, status: &Status) {
        if !is_refusal(status) && !matches!(status.code(), Code::ResourceExhausted | Code::OutOfRange) {
            self.close();
        }
    }

    /// Returns whether a stream could go to another endpoint. The caller reopens a stream, so the endpoints themselves
    /// record which of them it has tried.
    fn has_alternative(&self) -> bool {
        let endpoints = self.pool.endpoints();
        endpoints.iter().any(|other| !Arc::ptr_eq(other, &self.endpoint) && !other.demoted.is_recent())
    }
}

impl Pool {
    /// Opens a watch stream with a single watcher. `credentials` are as for [`Connection::watch`].
    ///
    /// # Errors
    /// No endpoint is available, or the member refused the stream.
    pub async fn watch(
        &self,
        create: WatchCreateRequest,
        credentials: MetadataMap,
    ) -> Result<Streaming<WatchResponse>, Status> {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut search = self.search(self.referral_timeout);
        loop {
            let connection = self.next_connection(&mut search, None).await?;
            // The request stream stays open, because a member may cancel the watcher when the stream ends.
            let requests = stream::iter([request.clone()]).chain(stream::pending());
            let result = connection.watch(requests, credentials.clone()).await;
            if let Err(status) = &result {
                if connection.follow_referral(status, &mut search) {
                    continue;
                }
                connection.stream_failed(status);
                self.reset_login_after(&error::of(status)).await;
            }
            return result;
        }
    }

    /// Renews a lease once. A TTL of 0 or less in the response means that the lease no longer exists.
    ///
    /// # Errors
    /// No endpoint is available, or the member refused the renewal.
    pub async fn renew_lease(
        &self,
        id: i64,
        credentials: MetadataMap,
    ) -> Result<LeaseKeepAliveResponse, Status> {
        let requests = stream::iter([LeaseKeepAliveRequest { id }]);
        let request = Request::from_parts(credentials, Extensions::new(), requests);
        let mut responses = LeaseClient::new(self.clone()).lease_keep_alive(request).await?.into_inner();
        responses.message().await?.ok_or_else(|| Status::unavailable("the member ended the stream"))
    }
}
