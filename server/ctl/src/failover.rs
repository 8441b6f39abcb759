//! A connection to a cluster, which goes on at the next endpoint when one fails.
//!
//! What may be repeated is repeated as etcd's client does it: a request that only reads, whenever an endpoint is
//! unavailable; a write, only while it has certainly not been sent. A stream ends with its endpoint, and its command opens
//! the next one, because only the command knows where to go on.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::needs_login;
use http::{HeaderValue, Method, Request, Response, Uri, header};
use http_body_util::{BodyExt as _, Full};
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::codegen::{Bytes, Service};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, ConnectError, Status};

use crate::error::{CtlError, EXIT_BAD_CONNECTION, Outcome};
use crate::login;

/// The lower limit of grpc-go. Servers close a connection that pings too often, which would fail a slow defragmentation
/// or snapshot.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// The pause between two rounds of attempts to connect.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The pause before a request is sent again, and how often that happens, as in etcd's client.
const REPEAT_PAUSE: Duration = Duration::from_millis(25);
const REPEATS_MAX: u32 = 100;

/// Requests whose messages are not known when they begin.
const STREAMS: [&str; 2] = ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"];
/// Requests that change nothing.
const READS: [&str; 13] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Auth/UserGet",
    "/etcdserverpb.Auth/UserList",
    "/etcdserverpb.Auth/RoleGet",
    "/etcdserverpb.Auth/RoleList",
];

/// How endpoints are connected to.
#[derive(Clone)]
pub(crate) struct Dial {
    pub(crate) dialer: Dialer,
    pub(crate) dial_timeout: Duration,
    pub(crate) keepalive_time: Duration,
    pub(crate) keepalive_timeout: Duration,
    pub(crate) credentials: Option<(String, String)>,
    /// Prints each attempt.
    pub(crate) debug: bool,
    /// Why the last attempt failed; shared by all connections of a command.
    pub(crate) refused: Arc<Mutex<String>>,
}

/// A connection. Clones share the endpoint.
#[derive(Clone)]
pub(crate) struct Connection(Arc<Shared>);

struct Shared {
    dial: Dial,
    urls: Vec<String>,
    current: tokio::sync::Mutex<Current>,
}

#[derive(Default)]
struct Current {
    /// The endpoint in use, or the next one to try.
    at: usize,
    /// Tells connections apart: only who has seen the current one fail may give it up.
    number: u64,
    open: Option<Open>,
}

#[derive(Clone)]
struct Open {
    number: u64,
    channel: Channel,
    token: Option<HeaderValue>,
}

impl Connection {
    /// Connects to the first of the endpoints that accepts; the attempts never end.
    ///
    /// # Errors
    /// The cluster does not know the user.
    pub(crate) async fn open(dial: Dial, urls: Vec<String>) -> Outcome<Self> {
        let connection = Self(Arc::new(Shared { dial, urls, current: tokio::sync::Mutex::default() }));
        connection.0.open().await?;
        Ok(connection)
    }

    /// Whether there is another endpoint to go to.
    pub(crate) fn has_others(&self) -> bool {
        self.0.urls.len() > 1
    }

    /// Leaves the endpoint whose stream has ended, so that the next request goes to another one.
    pub(crate) async fn leave(&self) {
        let mut current = self.0.current.lock().await;
        self.0.next(&mut current);
    }
}

impl Shared {
    async fn open(&self) -> Outcome<Open> {
        let mut current = self.current.lock().await;
        if let Some(open) = &current.open {
            return Ok(open.clone());
        }
        let mut failures = 0;
        loop {
            let url = &self.urls[current.at];
            match self.connect(url).await? {
                Ok((channel, token)) => {
                    current.number += 1;
                    let open = Open { number: current.number, channel, token };
                    current.open = Some(open.clone());
                    return Ok(open);
                }
                Err(why) => {
                    if self.dial.debug {
                        eprintln!("cannot connect to {url}: {why}");
                    }
                    if let Ok(mut refused) = self.dial.refused.lock() {
                        *refused = format!("cannot connect to {url}: {why}");
                    }
                }
            }
            current.at = (current.at + 1) % self.urls.len();
            failures += 1;
            if failures % self.urls.len() == 0 {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// One attempt; only a user who is not let in is an error of the whole cluster.
    async fn connect(&self, url: &str) -> Outcome<Result<(Channel, Option<HeaderValue>), String>> {
        let dial = &self.dial;
        if dial.debug {
            eprintln!("connecting to {url}");
        }
        let configure = |endpoint: Endpoint| {
            endpoint
                .connect_timeout(dial.dial_timeout)
                .http2_keep_alive_interval(dial.keepalive_time.max(KEEPALIVE_TIME_MIN))
                .keep_alive_timeout(dial.keepalive_timeout)
        };
        let channel = match dial.dialer.channel(url, configure).await {
            Ok(channel) => channel,
            Err(why) => return Ok(Err(why)),
        };
        // A process that hangs still accepts connections. Where there are others, one that does not answer is not used.
        if self.urls.len() > 1 && timeout(dial.dial_timeout, greet(channel.clone())).await.is_err() {
            return Ok(Err("no answer in time".to_owned()));
        }
        let token = login::authenticate(channel.clone(), dial.credentials.as_ref());
        match timeout(dial.dial_timeout, token).await {
            Ok(Ok(token)) => Ok(Ok((channel, token))),
            Ok(Err(status)) if status.code() != Code::Unavailable => Err(login::denied(&status)),
            Ok(Err(status)) => Ok(Err(status.message().to_owned())),
            Err(_) => Ok(Err("no answer to the login in time".to_owned())),
        }
    }

    fn next(&self, current: &mut Current) {
        current.open = None;
        current.at = (current.at + 1) % self.urls.len();
    }

    /// Gives a connection up, unless somebody has done so before.
    async fn give_up(&self, failed: &Open) {
        let mut current = self.current.lock().await;
        if current.open.as_ref().is_some_and(|open| open.number == failed.number) {
            self.next(&mut current);
        }
    }

    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let path = head.uri.path().to_owned();
        if STREAMS.contains(&path.as_str()) {
            let open = self.open().await.map_err(refused)?;
            let sent = forward(&open, Request::from_parts(head, body)).await;
            if sent.is_err() {
                self.give_up(&open).await;
            }
            return sent.map_err(|error| error.status);
        }
        let is_read = READS.contains(&path.as_str());
        let body = body.collect().await?.to_bytes();
        let mut repeats = 0;
        loop {
            let open = self.open().await.map_err(refused)?;
            let request = Request::from_parts(head.clone(), Body::new(Full::new(body.clone())));
            let sent = forward(&open, request).await;
            let (code, message) = verdict(&sent);
            // A token is forgotten after a while, and by members that have started again.
            let expired = needs_login(&message);
            let again = match &sent {
                Err(Failed { unsent: true, .. }) => true,
                _ if expired => self.dial.credentials.is_some() && repeats == 0,
                _ => is_read && code == Code::Unavailable,
            };
            if !again || repeats == REPEATS_MAX {
                return sent.map_err(|error| error.status);
            }
            repeats += 1;
            self.give_up(&open).await;
            sleep(REPEAT_PAUSE).await;
        }
    }
}

/// Waits for any answer, even a refusal, to the question whether the server is well.
async fn greet(mut channel: Channel) {
    // A message without fields.
    let mut question = Request::new(Body::new(Full::new(Bytes::from_static(&[0; 5]))));
    *question.method_mut() = Method::POST;
    *question.uri_mut() = Uri::from_static("/grpc.health.v1.Health/Check");
    question.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    question.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
    if std::future::poll_fn(|context| channel.poll_ready(context)).await.is_ok() {
        // A connection that fails does so again when it is used.
        let _ = channel.call(question).await;
    }
}

/// Why a request has no answer.
struct Failed {
    status: Status,
    /// Whether no server can have seen it.
    unsent: bool,
}

async fn forward(open: &Open, mut request: Request<Body>) -> Result<Response<Body>, Failed> {
    if let Some(token) = &open.token {
        request.headers_mut().insert("token", token.clone());
    }
    let mut channel = open.channel.clone();
    let ready = std::future::poll_fn(|context| channel.poll_ready(context)).await;
    let sent = match ready {
        Ok(()) => channel.call(request).await,
        Err(error) => Err(error),
    };
    sent.map_err(|error| {
        let unsent = is_unsent(&error);
        Failed { status: Status::from_error(Box::new(error)), unsent }
    })
}

/// Whether an error is about the connection that a request would have taken.
fn is_unsent(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut at = Some(error);
    while let Some(error) = at {
        if error.is::<ConnectError>() {
            return true;
        }
        at = error.source();
    }
    false
}

/// The status of an answer that has no message, or of a request without an answer.
fn verdict(outcome: &Result<Response<Body>, Failed>) -> (Code, String) {
    match outcome {
        Ok(response) => match Status::from_header_map(response.headers()) {
            Some(status) => (status.code(), status.message().to_owned()),
            None => (Code::Ok, String::new()),
        },
        Err(Failed { status, .. }) => (status.code(), status.message().to_owned()),
    }
}

fn refused(error: CtlError) -> Status {
    match error.code {
        EXIT_BAD_CONNECTION => Status::unauthenticated(error.text),
        _ => Status::unknown(error.text),
    }
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Status>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let shared = self.0.clone();
        Box::pin(async move { shared.send(request).await })
    }
}
