//! The rules that grpc-go applies to every call before and after its handler, and tonic does not.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use hyper::body::Frame;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

use crate::framing::PREFIX_BYTES;
use crate::timeout;

/// The methods whose client may send several messages. No other method waits for the end of the request.
const CLIENT_STREAMS: [&str; 5] = [
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/cairn.peer.Peer/Messages",
    "/cairn.peer.Peer/InstallSnapshot",
    "/cairn.peer.Peer/PassOn",
];

/// Returns the refusal of a call with a wrong HTTP method, or with a timeout that is malformed or has expired.
pub(super) fn check<B>(request: &Request<B>) -> Option<Response> {
    let (code, status) = match timeout::parse(request.headers()) {
        Err(reason) => {
            (StatusCode::BAD_REQUEST, Status::internal(format!("malformed grpc-timeout: {reason}")))
        }
        Ok(_) if request.method() != Method::POST => {
            let text = format!(
                "Received a HEADERS frame with :method \"{}\" which should be POST",
                request.method()
            );
            (StatusCode::METHOD_NOT_ALLOWED, Status::internal(text))
        }
        Ok(Some(Duration::ZERO)) => (StatusCode::OK, timeout::exceeded()),
        Ok(_) => return None,
    };
    let mut response = status.into_http();
    *response.status_mut() = code;
    Some(response)
}

/// Ends the request after its message, unless the method takes several.
pub(super) fn end_after_message(request: Request<Body>) -> Request<Body> {
    if CLIENT_STREAMS.contains(&request.uri().path()) {
        return request;
    }
    request.map(|body| Body::new(SingleMessage { body, prefix: [0; PREFIX_BYTES], seen: 0 }))
}

struct SingleMessage {
    body: Body,
    prefix: [u8; PREFIX_BYTES],
    seen: usize,
}

impl SingleMessage {
    /// Returns the length with the prefix. While the prefix is incomplete, the result is a lower bound.
    fn len(&self) -> usize {
        let [_, length @ ..] = self.prefix;
        PREFIX_BYTES + u32::from_be_bytes(length) as usize
    }
}

impl hyper::body::Body for SingleMessage {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if this.seen == this.len() {
            return Poll::Ready(None);
        }
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx)?);
        let Some(mut data) = frame.and_then(|frame| frame.into_data().ok()) else {
            let status = Status::unknown(if this.seen < PREFIX_BYTES { "EOF" } else { "unexpected EOF" });
            return Poll::Ready(Some(Err(axum::Error::new(status))));
        };
        this.prefix.iter_mut().skip(this.seen).zip(&data).for_each(|(to, from)| *to = *from);
        data.truncate(this.len() - this.seen);
        this.seen += data.len();
        Poll::Ready(Some(Ok(Frame::data(data))))
    }
}

/// Resets the stream if its response has not ended by `deadline`.
pub(super) fn reset_at(deadline: Instant, body: Body) -> Body {
    Body::new(Deadline { body, expiry: Box::pin(sleep_until(deadline)) })
}

struct Deadline {
    body: Body,
    expiry: Pin<Box<Sleep>>,
}

impl hyper::body::Body for Deadline {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if this.expiry.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err(axum::Error::new(h2::Error::from(h2::Reason::CANCEL)))));
        }
        Pin::new(&mut this.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
