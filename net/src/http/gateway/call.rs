//! An in-process gRPC call: frames the requests and unframes the responses.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use bytes::{Buf as _, Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use http::request::Parts;
use http::{HeaderMap, Request};
use http_body_util::BodyExt as _;
use prost_reflect::MethodDescriptor;
use tokio::time::{Instant, timeout_at};
use tonic::Code;
use tonic::transport::server::TcpConnectInfo;
use tower::ServiceExt as _;

use crate::budget::Claim;

use super::json::{self, Requests};
use super::metadata;
use crate::framing::{PREFIX_BYTES, put_prefix};
use crate::http_response::Failure;

/// Converting a message to JSON takes about this many times its size: the decoded fields, and their base64
/// form.
const JSON_COPIES: usize = 3;

/// A call whose responses are being read.
pub(super) struct Call {
    method: MethodDescriptor,
    body: Body,
    buffer: BytesMut,
    ended: bool,
    /// When a stream must end. The services enforce a timeout only until they start the response.
    deadline: Option<Instant>,
    /// The memory claim of a large response.
    claim: Option<Arc<Claim>>,
}

impl Call {
    /// Starts a call with a fixed list of requests.
    pub(super) async fn start(
        grpc: Router,
        method: &MethodDescriptor,
        mut requests: Requests,
        head: &Parts,
    ) -> Result<Self, Failure> {
        if !method.is_client_streaming() {
            let body = requests.next().map_or_else(Body::empty, |request| Body::from(frame(&request)));
            return Self::open(grpc, method, body, head).await;
        }
        let frames = stream::iter(requests.map(|request| Ok::<_, std::io::Error>(frame(&request))));
        // A watch lasts as long as the client reads it, so its request stream must stay open.
        let body = if method.name() == "Watch" {
            Body::from_stream(frames.chain(stream::pending()))
        } else {
            Body::from_stream(frames)
        };
        Self::open(grpc, method, body, head).await
    }

    /// Starts a call whose body of framed requests may still grow.
    pub(super) async fn open(
        grpc: Router,
        method: &MethodDescriptor,
        body: Body,
        head: &Parts,
    ) -> Result<Self, Failure> {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let mut request = Request::post(path)
            .body(body)
            .map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
        *request.version_mut() = http::Version::HTTP_2;
        let (headers, timeout) = metadata::of_request(&head.headers)?;
        *request.headers_mut() = headers;
        let deadline =
            timeout.filter(|_| method.is_server_streaming()).map(|timeout| Instant::now() + timeout);
        // The client's certificate is not forwarded: as in etcd, the gateway identifies users only by token.
        if let Some(info) = head.extensions.get::<TcpConnectInfo>() {
            request.extensions_mut().insert(info.clone());
        }
        let mut response = match grpc.oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        };
        if let Some(failure) = failure(response.headers()) {
            return Err(failure);
        }
        let claim = response.extensions_mut().remove();
        let (body, buffer) = (response.into_body(), BytesMut::new());
        Ok(Self { method: method.clone(), body, buffer, ended: false, deadline, claim })
    }

    /// Returns the memory claim, which the caller must keep until the responses are sent.
    pub(super) fn claim(&self) -> Option<Arc<Claim>> {
        self.claim.clone()
    }

    /// Returns the next response as JSON, or `None` after the last response.
    pub(super) async fn next(&mut self) -> Result<Option<String>, Failure> {
        loop {
            if let Some(message) = self.message()? {
                let _more = self.claim.as_ref().map(|claim| claim.more(JSON_COPIES * message.len()));
                return json::write(&self.method, &message).map(Some);
            }
            if self.ended {
                return Ok(None);
            }
            let frame = match self.deadline {
                None => self.body.frame().await,
                // `timeout_at` alone would never end a stream that always has a frame ready.
                Some(at) if at <= Instant::now() => return Err(metadata::deadline_exceeded()),
                Some(at) => {
                    timeout_at(at, self.body.frame()).await.map_err(|_| metadata::deadline_exceeded())?
                }
            };
            match frame {
                None => self.ended = true,
                Some(Err(error)) => return Err(Failure::new(Code::Unavailable, error.to_string())),
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.buffer.extend_from_slice(&data),
                    Err(frame) => {
                        self.ended = true;
                        if let Some(failure) = frame.trailers_ref().and_then(failure) {
                            return Err(failure);
                        }
                    }
                },
            }
        }
    }

    /// Takes the next complete message out of the buffer.
    fn message(&mut self) -> Result<Option<Bytes>, Failure> {
        let Some((head, rest)) = self.buffer.split_first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
        if head[0] != 0 {
            return Err(Failure::new(Code::Internal, "the response is unexpectedly compressed"));
        }
        if rest.len() < length {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }

    /// Converts the responses, starting with `first`, into a body with one line per response.
    pub(super) fn into_lines(self, first: Option<String>) -> Body {
        let line = |message: String| Bytes::from(result(&message) + "\n");
        let first = stream::iter(first.map(|message| Ok::<_, std::io::Error>(line(message))));
        let rest = stream::unfold(Some(self), move |call| async move {
            let mut call = call?;
            match call.next().await {
                Ok(Some(message)) => Some((Ok(line(message)), Some(call))),
                Ok(None) => None,
                Err(failure) => Some((Ok(Bytes::from(failure.line())), None)),
            }
        });
        Body::from_stream(first.chain(rest))
    }
}

/// Wraps a response of a stream.
pub(super) fn result(message: &str) -> String {
    format!("{{\"result\":{message}}}")
}

/// Adds the gRPC prefix to an encoded message.
pub(super) fn frame(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).expect("the request size is limited");
    let mut frame = Vec::with_capacity(PREFIX_BYTES + message.len());
    put_prefix(&mut frame, length);
    frame.extend_from_slice(message);
    frame.into()
}

/// Returns the error that headers or trailers report, if any.
fn failure(headers: &HeaderMap) -> Option<Failure> {
    let status = tonic::Status::from_header_map(headers)?;
    (status.code() != Code::Ok).then(|| Failure::from(status))
}
