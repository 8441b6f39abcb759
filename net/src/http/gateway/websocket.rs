//! Calls over a WebSocket, for clients that cannot read an answer while they still ask: browsers, mostly.
//!
//! A message holds JSON documents or a part of one, each answer is a message of its own, and the end of the call
//! closes the socket. The token comes in the list of protocols (`Bearer, TOKEN`), because browsers set no headers.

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
use super::call::{Call, Failure, frame, result};
use super::json::{self, Malformed};
use crate::fair::Source;

/// What stands before the token.
const BEARER: &str = "Bearer";
/// Requests that wait for the call to take them.
const WAITING_MAX: usize = 16;

type Frames = mpsc::Sender<Result<Bytes, std::io::Error>>;

/// Whether a request asks for a WebSocket.
pub(super) fn is_wanted(request: &Request) -> bool {
    let upgrade = request.headers().get(header::UPGRADE);
    upgrade.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Opens the socket and carries the call out over it.
pub(super) async fn answer(gateway: Gateway, method: Option<MethodDescriptor>, request: Request) -> Response {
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
        let (mut answers, questions) = socket.split();
        match method {
            Some(method) => carry_out(gateway, &method, &head, &mut answers, questions).await,
            None => say(&mut answers, "Not Found".to_owned()).await,
        }
        // The client may have gone already.
        let _ = answers.close().await;
    };
    // The socket gets a task of its own, whose calls still take the turns of this connection.
    let source = Source::current().unwrap_or_else(|| Source::new(None));
    upgrade.on_upgrade(move |socket| source.serve(serve(socket)))
}

fn token(head: &Parts) -> Option<HeaderValue> {
    let protocols = head.headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let (bearer, token) = protocols.split_once(',')?;
    let token = (bearer.trim() == BEARER).then(|| token.trim())?;
    HeaderValue::from_str(&format!("{BEARER} {token}")).ok()
}

/// Sends a text; a client that has gone is noticed by the side that reads.
async fn say(answers: &mut SplitSink<WebSocket, Message>, text: String) {
    let _ = answers.send(Message::Text(text.into())).await;
}

async fn carry_out(
    gateway: Gateway,
    method: &MethodDescriptor,
    head: &Parts,
    answers: &mut SplitSink<WebSocket, Message>,
    questions: SplitStream<WebSocket>,
) {
    let (frames, received) = mpsc::channel(WAITING_MAX);
    let body = Body::from_stream(ReceiverStream::new(received));
    let failure = tokio::select! {
        ended = ask(method, questions, frames, gateway.body_bytes_max) => ended,
        ended = reply(gateway.grpc, method, body, head, answers) => ended,
    };
    if let Err(failure) = failure {
        say(answers, failure.document()).await;
    }
}

/// Passes the client's documents on until it closes the socket.
async fn ask(
    method: &MethodDescriptor,
    mut questions: SplitStream<WebSocket>,
    frames: Frames,
    bytes_max: usize,
) -> Result<(), Failure> {
    let mut frames = Some(frames);
    let mut text: Vec<u8> = Vec::new();
    while let Some(Ok(message)) = questions.next().await {
        match message {
            Message::Text(part) => text.extend_from_slice(part.as_bytes()),
            Message::Binary(part) => text.extend_from_slice(&part),
            Message::Close(_) => break,
            Message::Ping(_) | Message::Pong(_) => continue,
        }
        if text.len() > bytes_max {
            let message = format!("a document is longer than {bytes_max} bytes");
            return Err(Failure::new(tonic::Code::ResourceExhausted, message));
        }
        // Whatever follows the request of a call that takes one is ignored.
        while let Some(sender) = &frames {
            let (request, rest) = match json::first(method, &text) {
                Ok(Some((request, rest))) => (request, rest.len()),
                Ok(None) | Err(Malformed::Unfinished) => break,
                Err(Malformed::Wrong(failure)) => return Err(failure),
            };
            text.drain(..text.len() - rest);
            // The call may have ended: its side of the conversation says so.
            let _ = sender.send(Ok(frame(&request))).await;
            if !method.is_client_streaming() {
                frames = None;
            }
        }
        if frames.is_none() {
            text.clear();
        }
        if !text.is_empty() {
            // Each further part has the whole document parsed again, and one read can bring thousands of parts.
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// Sends the call's answers until it ends.
async fn reply(
    grpc: axum::Router,
    method: &MethodDescriptor,
    body: Body,
    head: &Parts,
    answers: &mut SplitSink<WebSocket, Message>,
) -> Result<(), Failure> {
    let mut call = Call::open(grpc, method, body, head).await?;
    while let Some(message) = call.next().await? {
        let _unsent = call.claim().and_then(|_| Source::unsent());
        say(answers, if method.is_server_streaming() { result(&message) } else { message }).await;
    }
    Ok(())
}
