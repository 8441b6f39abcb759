//! Gateway calls over a WebSocket, for clients such as browsers that cannot read responses while they are
//! still sending requests.
//!
//! A client's message contains JSON documents or part of a document. Each response is sent as one message,
//! and the socket closes when the call ends. Browsers cannot set headers, so the token is passed in the
//! protocol list (`Bearer, TOKEN`).

use axum::body::Body;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{FromRequestParts as _, Request};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use http::request::Parts;
use http::{HeaderValue, header};
use prost_reflect::MethodDescriptor;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Gateway;
use super::call::{Call, frame, result};
use super::json::{self, ParseError};
use crate::budget::Budget;
use crate::fair::Source;
use crate::http_response::Failure;

/// The protocol name that precedes the token.
const BEARER: &str = "Bearer";
/// The maximum number of requests queued for the call.
const WAITING_MAX: usize = 16;

type Frames = mpsc::Sender<Result<Bytes, std::io::Error>>;

/// Returns whether a request asks for an upgrade to a WebSocket.
pub(super) fn is_upgrade(request: &Request) -> bool {
    let upgrade = request.headers().get(header::UPGRADE);
    upgrade.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Upgrades the connection and performs the call over the WebSocket.
pub(super) async fn handle(gateway: Gateway, method: Option<MethodDescriptor>, request: Request) -> Response {
    let (mut head, _) = request.into_parts();
    let upgrade = match WebSocketUpgrade::from_request_parts(&mut head, &()).await {
        Ok(upgrade) => upgrade,
        Err(rejection) => return rejection.into_response(),
    };
    if let Some(token) = token(&head) {
        head.headers.insert(header::AUTHORIZATION, token);
    }
    let bytes_max = gateway.body_bytes_max;
    let upgrade = upgrade.protocols([BEARER]).max_message_size(bytes_max).max_frame_size(bytes_max);
    let serve = move |socket: WebSocket| async move {
        let (mut responses, requests) = socket.split();
        match method {
            Some(method) => perform(gateway, &method, &head, &mut responses, requests).await,
            None => send_text(&mut responses, "Not Found".to_owned()).await,
        }
        // The client may have disconnected already.
        let _ = responses.close().await;
    };
    // The WebSocket runs in a new task, whose calls must still be attributed to this connection.
    let source = Source::current().unwrap_or_else(|| Source::new(None));
    upgrade.on_upgrade(move |socket| source.serve(serve(socket)))
}

fn token(head: &Parts) -> Option<HeaderValue> {
    let protocols = head.headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let (bearer, token) = protocols.split_once(',')?;
    let token = (bearer.trim() == BEARER).then(|| token.trim())?;
    HeaderValue::from_str(&format!("{BEARER} {token}")).ok()
}

/// Sends a text message. Errors are ignored, because the reading side notices a disconnect.
async fn send_text(responses: &mut SplitSink<WebSocket, Message>, text: String) {
    let _ = responses.send(Message::Text(text.into())).await;
}

async fn perform(
    gateway: Gateway,
    method: &MethodDescriptor,
    head: &Parts,
    responses: &mut SplitSink<WebSocket, Message>,
    requests: SplitStream<WebSocket>,
) {
    let (frames, received) = mpsc::channel(WAITING_MAX);
    let body = Body::from_stream(ReceiverStream::new(received));
    let failure = tokio::select! {
        ended = forward_requests(method, requests, frames, gateway.body_bytes_max) => ended,
        ended = forward_responses(gateway.grpc, method, body, head, responses) => ended,
    };
    if let Err(failure) = failure {
        send_text(responses, failure.document()).await;
    }
}

/// Forwards the client's documents to the call until the client closes the socket.
async fn forward_requests(
    method: &MethodDescriptor,
    mut requests: SplitStream<WebSocket>,
    frames: Frames,
    bytes_max: usize,
) -> Result<(), Failure> {
    let mut frames = Some(frames);
    let mut text: Vec<u8> = Vec::new();
    while let Some(Ok(message)) = requests.next().await {
        match message {
            Message::Text(part) => text.extend_from_slice(part.as_bytes()),
            Message::Binary(part) => text.extend_from_slice(&part),
            Message::Close(_) => break,
            Message::Ping(_) | Message::Pong(_) => continue,
        }
        if text.len() > bytes_max {
            let message = format!("a document is larger than {bytes_max} bytes");
            return Err(Failure::new(tonic::Code::ResourceExhausted, message));
        }
        // Input after the request of a unary call is ignored.
        while let Some(sender) = &frames {
            let (request, rest) = match json::first(method, &text) {
                Ok(Some((request, rest))) => (request, rest.len()),
                Ok(None) | Err(ParseError::Incomplete) => break,
                Err(ParseError::Invalid(failure)) => return Err(failure),
            };
            text.drain(..text.len() - rest);
            // If the call has ended, the responding side reports that.
            let _ = sender.send(Ok(frame(&request))).await;
            if !method.is_client_streaming() {
                frames = None;
            }
        }
        if frames.is_none() {
            text.clear();
        }
        if !text.is_empty() {
            // Each further fragment causes the whole document to be parsed again, and one read can deliver
            // thousands of fragments.
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// Sends the call's responses until the call ends.
async fn forward_responses(
    grpc: axum::Router,
    method: &MethodDescriptor,
    body: Body,
    head: &Parts,
    responses: &mut SplitSink<WebSocket, Message>,
) -> Result<(), Failure> {
    let mut call = Call::open(grpc, method, body, head).await?;
    let is_watch = crate::budget::is_watch(head.uri.path());
    while let Some(message) = call.next().await? {
        let _unsent = call.claim().and_then(|_| Source::unsent());
        let budget = head.extensions.get::<Budget>().filter(|_| call.claim().is_none());
        let _unread = budget.and_then(|budget| budget.unread_if_large(&call, message.as_bytes(), is_watch));
        send_text(responses, if method.is_server_streaming() { result(&message) } else { message }).await;
    }
    Ok(())
}
