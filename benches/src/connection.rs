//! HTTP/2 connections to the servers under load.

use std::num::NonZero;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::thread;
use std::time::Duration;

use cairn_client::dial::{Dialer, Stream};
use cairn_client::proto::etcdserverpb::RangeRequest;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_net::listener::threads::ConnectionThreads;
use http::uri::{Authority, InvalidUri, Scheme};
use http::{HeaderValue, Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::BufReader;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use crate::error::BenchError;
use crate::unary::UnaryClient;

/// The gRPC path of the `Range` method.
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";

/// The key that readiness checks and warm-up requests use.
pub(crate) const READY: &str = "ready";
/// HTTP/2's default for the largest frame that an endpoint accepts.
const DEFAULT_FRAME_BYTES: u32 = 16 << 10;
/// The size of the read buffer. Without this buffer, HTTP/2 reads 8 KiB at a time, or 360 times for a
/// response with 10,000 rows.
const READ_BYTES: usize = 64 << 10;
/// The connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The loaded credentials that connections use. Clones share the certificates.
#[derive(Clone, Debug, Default)]
pub struct Access {
    pub(crate) dialer: Dialer,
    pub(crate) token: Option<HeaderValue>,
}

/// A connection that several clients share.
pub trait Link: Clone + Send + 'static {
    /// Opens a connection that runs on the current runtime.
    fn open(endpoint: &str, access: &Access) -> impl Future<Output = Result<Self, BenchError>> + Send;

    /// Sends a range request and discards the response.
    fn range(self, request: RangeRequest) -> impl Future<Output = Result<(), Status>> + Send;
}

impl Link for Connection {
    async fn open(endpoint: &str, access: &Access) -> Result<Self, BenchError> {
        connect(endpoint, access).await
    }

    async fn range(self, request: RangeRequest) -> Result<(), Status> {
        KvClient::new(self).range(request).await.map(drop)
    }
}

impl Link for UnaryClient {
    async fn open(endpoint: &str, access: &Access) -> Result<Self, BenchError> {
        let (stream, scheme, authority) = dial(endpoint, access).await?;
        Ok(Self::start(stream, authority.as_str(), scheme == Scheme::HTTPS, access.token.as_ref()))
    }

    async fn range(self, request: RangeRequest) -> Result<(), Status> {
        self.call(RANGE, &request).await.map(drop)
    }
}

/// A set of open connections, spread over single-threaded runtimes.
///
/// Each client runs on its connection's thread ([`Connections::runtime`]). These threads poll their tasks in
/// order, so the generator never serves one client twice while another client waits.
#[derive(Clone, Debug)]
pub struct Connections<C = Connection> {
    channels: Vec<C>,
    threads: ConnectionThreads,
}

impl<C: Link> Connections<C> {
    /// Opens `count` connections, assigned to the endpoints round-robin.
    ///
    /// # Errors
    /// A connection cannot be opened.
    pub async fn open(endpoints: &[String], count: usize, access: &Access) -> Result<Self, BenchError> {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let threads = ConnectionThreads::start("load", count.min(cores))
            .map_err(BenchError::io("starting the threads of the connections"))?;
        let mut channels = Vec::with_capacity(count);
        for (number, endpoint) in endpoints.iter().cycle().take(count).enumerate() {
            let (endpoint, access) = (endpoint.clone(), access.clone());
            let connecting = threads.runtime(number).spawn(async move { C::open(&endpoint, &access).await });
            channels.push(connecting.await.expect("connecting does not panic")?);
        }
        Ok(Self { channels, threads })
    }

    /// Sends one request on each connection. Otherwise the first requests would be the slowest in a short,
    /// light load, and the p99 would measure connection setup.
    ///
    /// # Errors
    /// A server rejects the request.
    pub async fn warm_up(&self) -> Result<(), BenchError> {
        let mut requests = JoinSet::new();
        for channel in &self.channels {
            let range = RangeRequest { key: READY.into(), serializable: true, ..RangeRequest::default() };
            requests.spawn(channel.clone().range(range));
        }
        while let Some(request) = requests.join_next().await {
            let response = request.expect("a request does not panic");
            response.map_err(BenchError::prepare("the first request of a connection"))?;
        }
        Ok(())
    }

    /// Returns a client's connection, which works as long as this set or a clone of the set exists.
    pub fn of(&self, client: usize) -> C {
        self.channels[client % self.channels.len()].clone()
    }

    /// Returns the runtime on which a client runs.
    pub fn runtime(&self, client: usize) -> &Handle {
        self.threads.runtime(client % self.channels.len())
    }
}

/// An HTTP/2 connection for tonic's generated clients. Clones share the connection directly, without the
/// buffering task of tonic's `Channel`.
#[derive(Clone, Debug)]
pub struct Connection {
    requests: SendRequest<Body>,
    scheme: Scheme,
    authority: Authority,
    token: Option<HeaderValue>,
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), hyper::Error>> {
        self.requests.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let mut uri = std::mem::take(request.uri_mut()).into_parts();
        (uri.scheme, uri.authority) = (Some(self.scheme.clone()), Some(self.authority.clone()));
        *request.uri_mut() = Uri::from_parts(uri).expect("the URI has all parts");
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.clone());
        }
        Box::pin(self.requests.send_request(request))
    }
}

/// Opens a connection that runs on the current runtime.
///
/// # Errors
/// The connection cannot be opened.
pub async fn connect(endpoint: &str, access: &Access) -> Result<Connection, BenchError> {
    connect_with_frame_size(endpoint, access, DEFAULT_FRAME_BYTES).await
}

/// Like [`connect`], and lets the server send frames of up to `frame_bytes`.
pub(crate) async fn connect_with_frame_size(
    endpoint: &str,
    access: &Access,
    frame_bytes: u32,
) -> Result<Connection, BenchError> {
    let (stream, scheme, authority) = dial(endpoint, access).await?;
    let stream = TokioIo::new(BufReader::with_capacity(READ_BYTES, stream));
    let handshake = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .max_frame_size(frame_bytes)
        .handshake(stream)
        .await;
    let (requests, connection) = handshake
        .map_err(|error| BenchError::Connect { endpoint: endpoint.to_owned(), text: with_sources(&error) })?;
    // If the connection fails, each request reports the error.
    tokio::spawn(connection);
    Ok(Connection { requests, scheme, authority, token: access.token.clone() })
}

async fn dial(endpoint: &str, access: &Access) -> Result<(Stream, Scheme, Authority), BenchError> {
    let failed = |text: String| BenchError::Connect { endpoint: endpoint.to_owned(), text };
    let url = if endpoint.contains("://") { endpoint.to_owned() } else { format!("http://{endpoint}") };
    let uri: Uri = url.parse().map_err(|error: InvalidUri| failed(error.to_string()))?;
    let scheme = uri.scheme().cloned().unwrap_or(Scheme::HTTP);
    let authority = uri.authority().cloned().ok_or_else(|| failed("the URL has no host".to_owned()))?;
    let connecting = tokio::time::timeout(CONNECT_TIMEOUT, access.dialer.http2(&uri)).await;
    let stream = connecting.map_err(|elapsed| failed(elapsed.to_string()))?;
    Ok((stream.map_err(|error| failed(error.to_string()))?, scheme, authority))
}

/// Formats an error with its sources, because a transport error alone is too vague.
fn with_sources(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}
