//! The part of grpc-go: one connection per endpoint, round robin over the ready ones, and transparent retries.
//!
//! A connection is ready from the server's first response until its end or its GOAWAY. No status affects that.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::dial::Dialer;
use futures::{FutureExt as _, stream};
use h2::client::{ResponseFuture, SendRequest};
use h2::{Ping, Reason, RecvStream, SendStream};
use http::request::Parts;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(120);
const BACKOFF_FACTOR: f64 = 1.6;
/// grpc-go's windows grow to this size.
const WINDOW_BYTES: u32 = 16 << 20;

type Connection = h2::client::Connection<cairn_client::dial::Stream>;

pub(super) struct Balancer {
    pub(super) urls: Vec<String>,
    /// The ready connection of each endpoint.
    ready: watch::Sender<Vec<Option<SendRequest<Bytes>>>>,
    turn: AtomicUsize,
}

impl Balancer {
    pub(super) fn start(dialer: &Dialer, urls: Vec<String>, turn: usize) -> Arc<Self> {
        let ready = watch::Sender::new(vec![None; urls.len()]);
        let balancer = Arc::new(Self { urls, ready, turn: turn.into() });
        for endpoint in 0..balancer.urls.len() {
            tokio::spawn(balancer.clone().maintain(dialer.clone(), endpoint));
        }
        balancer
    }

    /// Sends one message. A request that HTTP/2 reports as unprocessed is repeated once.
    pub(super) async fn unary(&self, head: &Parts, message: &Bytes) -> Result<Response<Body>, Status> {
        let mut may_repeat = true;
        loop {
            let (response, mut sender) = self.open(head).await;
            // The response reports any failure.
            let _ = sender.send_data(message.clone(), true);
            match response.await {
                Err(error) if may_repeat && is_unprocessed(&error) => may_repeat = false,
                result => return Ok(result.map_err(status)?.map(body)),
            }
        }
    }

    /// Opens a stream, which is repeated in the same way.
    pub(super) async fn stream(&self, head: &Parts, mut messages: Body) -> Result<Response<Body>, Status> {
        let (mut may_repeat, mut sent) = (true, Vec::<Bytes>::new());
        let (response, mut sender) = loop {
            let (mut response, mut sender) = self.open(head).await;
            sent.iter().for_each(|data| drop(sender.send_data(data.clone(), false)));
            let result = loop {
                let data = tokio::select! {
                    biased;
                    result = &mut response => break result,
                    Some(Ok(frame)) = messages.frame() => frame.into_data().unwrap_or_default(),
                };
                sent.push(data.clone());
                let _ = sender.send_data(data, false);
            };
            match result {
                Err(error) if may_repeat && is_unprocessed(&error) => may_repeat = false,
                result => break (result.map_err(status)?, sender),
            }
        };
        let forward = async move {
            while let Some(Ok(frame)) = messages.frame().await {
                let _ = sender.send_data(frame.into_data().unwrap_or_default(), false);
            }
        };
        // Dropping the response ends this task, which cancels the stream.
        let mut forwarding = tokio::task::JoinSet::new();
        forwarding.spawn(forward);
        let hold = move |frame| {
            let _forwarding = &forwarding;
            frame
        };
        Ok(response.map(|received| Body::new(body(received).map_frame(hold))))
    }

    /// Waits for a ready connection, and opens a stream on the next one.
    async fn open(&self, head: &Parts) -> (ResponseFuture, SendStream<Bytes>) {
        let mut changes = self.ready.subscribe();
        loop {
            let connections = changes.borrow_and_update().clone().into_iter().zip(&self.urls);
            let mut ready = Vec::from_iter(connections.filter_map(|(sender, url)| Some((sender?, url))));
            for _ in 0..ready.len() {
                let turn = self.turn.fetch_add(1, Ordering::Relaxed) % ready.len();
                let (sender, url) = &mut ready[turn];
                let mut request = Request::from_parts(head.clone(), ());
                *request.uri_mut() = format!("{url}{}", head.uri.path()).parse().expect("the URL is valid");
                if let Ok(opened) = sender.send_request(request, false) {
                    return opened;
                }
            }
            changes.changed().await.expect("the balancer has the sender");
        }
    }

    async fn maintain(self: Arc<Self>, dialer: Dialer, endpoint: usize) {
        let mut backoff = BACKOFF_MIN;
        loop {
            let connected = timeout(CONNECT_TIMEOUT, connect(&dialer, &self.urls[endpoint])).await;
            let Ok(Some((mut sender, connection))) = connected else {
                sleep(backoff).await;
                backoff = backoff.mul_f64(BACKOFF_FACTOR).min(BACKOFF_MAX);
                continue;
            };
            backoff = BACKOFF_MIN;
            self.ready.send_modify(|ready| ready[endpoint] = Some(sender.clone()));
            drive(&mut sender, connection).await;
            self.ready.send_modify(|ready| ready[endpoint] = None);
        }
    }
}

async fn connect(dialer: &Dialer, url: &str) -> Option<(SendRequest<Bytes>, Connection)> {
    let socket = dialer.http2(&url.parse().ok()?).await.ok()?;
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let (sender, mut connection) = builder.handshake(socket).await.ok()?;
    // grpc-go waits for the server's settings, which precede the response to this ping.
    let mut pings = connection.ping_pong()?;
    tokio::select! {
        biased;
        pong = pings.ping(Ping::opaque()) => pong.ok()?,
        _ = &mut connection => return None,
    };
    Some((sender, connection))
}

/// Runs a connection until it takes no new streams. After a GOAWAY, its open streams continue.
async fn drive(sender: &mut SendRequest<Bytes>, mut connection: Connection) {
    let is_draining = poll_fn(|context| match (connection.poll_unpin(context), sender.poll_ready(context)) {
        (Poll::Ready(_), _) => Poll::Ready(false),
        (_, Poll::Ready(Err(_))) => Poll::Ready(true),
        _ => Poll::Pending,
    });
    if is_draining.await {
        tokio::spawn(connection);
    }
}

fn body(received: RecvStream) -> Body {
    let frames = stream::try_unfold(Some(received), |received| async move {
        let Some(mut received) = received else { return Ok(None) };
        let Some(data) = received.data().await.transpose()? else {
            return Ok(received.trailers().await?.map(|trailers| (Frame::trailers(trailers), None)));
        };
        received.flow_control().release_capacity(data.len())?;
        Ok(Some((Frame::data(data), Some(received))))
    });
    Body::new(StreamBody::new(frames).map_err(status))
}

fn is_unprocessed(error: &h2::Error) -> bool {
    let expected = if error.is_go_away() { Reason::NO_ERROR } else { Reason::REFUSED_STREAM };
    error.is_remote() && error.reason() == Some(expected)
}

fn status(error: h2::Error) -> Status {
    match error.reason().filter(|_| error.is_reset()) {
        None | Some(Reason::REFUSED_STREAM) => Status::unavailable(error.to_string()),
        Some(Reason::CANCEL) => Status::cancelled(error.to_string()),
        Some(_) => Status::internal(error.to_string()),
    }
}
