//! A client that behaves like etcd's Go client 3.7 with its default settings, which include no pings.
//!
//! It shares only the dialer with Cairn's client library, and knows nothing that is specific to Cairn. Its pauses have no
//! jitter, because the simulation varies all timing.

mod balancer;
mod streams;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cairn_client::dial::Dialer;
use cairn_client::proto::etcdserverpb::AuthenticateRequest;
use cairn_client::proto::etcdserverpb::auth_client::AuthClient;
use cairn_guest::{ROOT, Route};
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::{Code, Status};

use self::balancer::Balancer;

const ATTEMPTS_MAX: usize = 100;
/// The pause after each quorum of attempts.
const BACKOFF: Duration = Duration::from_millis(25);
/// Of the methods that the simulation calls, these are repeated after any `Unavailable`.
const REPEATABLE: [&str; 3] = ["Range", "LeaseGrant", "LeaseRevoke"];
const NOT_SENT: [&str; 2] = ["there is no address available", "there is no connection available"];
const NEEDS_LOGIN: [&str; 3] = [
    "etcdserver: user name is empty",
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
];

/// Clones share the connections and the token.
#[derive(Clone)]
pub(crate) struct GoClient {
    balancer: Arc<Balancer>,
    logs_in: bool,
    is_plain: bool,
    token: watch::Sender<Option<HeaderValue>>,
    /// The deadline that requests announce. The caller enforces it.
    deadline: Option<Instant>,
}

impl GoClient {
    pub(crate) fn open(dialer: &Dialer, route: &Route, number: usize) -> Self {
        let balancer = Balancer::start(dialer, route.urls.clone(), number);
        Self {
            balancer,
            logs_in: route.logs_in,
            is_plain: route.is_plain,
            token: watch::Sender::new(None),
            deadline: None,
        }
    }

    pub(crate) fn with_deadline(&self, deadline: Option<Instant>) -> Self {
        Self { deadline, ..self.clone() }
    }

    async fn send(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (mut head, body) = request.into_parts();
        let method = head.uri.path().rsplit('/').next().unwrap_or_default().to_owned();
        let is_stream = matches!(&*method, "Watch" | "LeaseKeepAlive");
        // Go's client logs in when it is created, and again for each stream.
        if is_stream || method != "Authenticate" && self.token.borrow().is_none() {
            self.log_in().await?;
        }
        if is_stream {
            self.add_metadata(&mut head);
            return self.balancer.stream(&head, body).await;
        }
        let message = body.collect().await?.to_bytes();
        for attempts in 1..ATTEMPTS_MAX {
            match self.attempt(&mut head, &message).await {
                Err(status) if self.logs_in && NEEDS_LOGIN.contains(&status.message()) => {
                    self.log_in().await?
                }
                Err(status) if self.may_repeat(&method, &status) => {}
                result => return result,
            }
            if attempts % (self.balancer.urls.len() / 2 + 1) == 0 {
                sleep(BACKOFF).await;
            }
        }
        self.attempt(&mut head, &message).await
    }

    fn may_repeat(&self, method: &str, status: &Status) -> bool {
        match status.code() {
            _ if self.is_plain => false,
            _ if status.message() == "etcdserver: rpc not supported for learner" => {
                self.balancer.urls.len() > 1
            }
            // Go's client repeats even a write after these codes, unless its own context has ended.
            Code::DeadlineExceeded | Code::Cancelled => self.deadline.is_none_or(|end| Instant::now() < end),
            Code::Unavailable => REPEATABLE.contains(&method) || NOT_SENT.contains(&status.message()),
            _ => false,
        }
    }

    async fn attempt(&self, head: &mut Parts, message: &Bytes) -> Result<Response<Body>, Status> {
        self.add_metadata(head);
        let (head, body) = self.balancer.unary(head, message).await?.into_parts();
        let body = body.collect().await?;
        match Status::from_header_map(body.trailers().unwrap_or(&head.headers)) {
            Some(status) if status.code() != Code::Ok => Err(status),
            _ => Ok(Response::from_parts(head, Body::new(body))),
        }
    }

    fn add_metadata(&self, head: &mut Parts) {
        if !self.is_plain {
            head.headers.insert("client-api-version", HeaderValue::from_static("3.7"));
        }
        if let Some(token) = self.token.borrow().clone() {
            head.headers.insert("token", token);
        }
        if let Some(deadline) = self.deadline {
            let left = format!("{}m", (deadline - Instant::now()).as_millis() + 1);
            head.headers.insert("grpc-timeout", left.parse().expect("the text is ASCII"));
        }
    }

    async fn log_in(&self) -> Result<(), Status> {
        if self.logs_in {
            let request = AuthenticateRequest { name: ROOT.into(), password: ROOT.into() };
            let response = AuthClient::new(self.clone()).authenticate(request).await?;
            self.token.send_replace(HeaderValue::from_bytes(response.get_ref().token.as_ref()).ok());
        }
        Ok(())
    }
}

impl tower::Service<Request<Body>> for GoClient {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}
