//! Gateway calls over a WebSocket, for clients such as browsers that cannot read responses while they are
//! still sending requests.
//!
//! A client's message contains JSON documents or part of a document. Each response is sent as one message,
//! and the socket closes when the call ends. Browsers cannot set headers, so the token is passed in the
//! protocol list (`Bearer, TOKEN`).

use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{FromRequestParts as _, Request};
use axum::response::{IntoResponse as _, Response};
use cairn_client::method::{Kind, Method};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use http::request::Parts;
use http::{HeaderValue, header};
use prost_reflect::MethodDescriptor;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Gateway;
use super::call::{Call, result};
use super::json::{self, ParseError};
use crate::api::Api;
use crate::fair::Source;
use crate::http_response::Failure;
use crate::respond::budget::Budget;

/// The protocol name that precedes the token.
const BEARER: &str = "Bearer";
/// The maximum number of requests queued for the call.
const WAITING_MAX: usize = 16;

/// Returns whether a request asks for an upgrade to a WebSocket.
pub(super) fn is_upgrade(request: &Request) -> bool {
    let upgrade = request.headers().get(header::UPGRADE);
    upgrade.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Upgrades the connection and performs the call over the WebSocket.
pub(super) async fn handle(gateway: Gateway, method: Option<Method>, request: Request) -> Response {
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
            Some(method) => perform(gateway, method, &head, &mut responses, requests).await,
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
    method: Method,
    head: &Parts,
    responses: &mut SplitSink<WebSocket, Message>,
    requests: SplitStream<WebSocket>,
) {
    let (frames, received) = mpsc::channel(WAITING_MAX);
    let descriptor = json::descriptor(method);
    let failure = tokio::select! {
        ended = forward_requests(&descriptor, requests, frames, gateway.body_bytes_max) => ended,
        ended = forward_responses(&gateway.api, method, received, head, responses) => ended,
    };
    if let Err(failure) = failure {
        send_text(responses, failure.document()).await;
    }
}

/// Forwards the client's documents to the call until the client closes the socket.
async fn forward_requests(
    method: &MethodDescriptor,
    mut requests: SplitStream<WebSocket>,
    frames: mpsc::Sender<Vec<u8>>,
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
            let _ = sender.send(request).await;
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
    api: &Api,
    method: Method,
    requests: mpsc::Receiver<Vec<u8>>,
    head: &Parts,
    responses: &mut SplitSink<WebSocket, Message>,
) -> Result<(), Failure> {
    let mut call = Call::open(api, method, ReceiverStream::new(requests).boxed(), head).await?;
    let is_watch = method == Method::Watch;
    while let Some(message) = call.next().await? {
        let _unsent = call.claim().and_then(|_| Source::unsent());
        let budget = head.extensions.get::<Budget>().filter(|_| call.claim().is_none());
        let _unread = budget.and_then(|budget| budget.unread_if_large(&call, message.as_bytes(), is_watch));
        send_text(responses, if method.row().kind == Kind::Unary { message } else { result(&message) }).await;
    }
    Ok(())
}
