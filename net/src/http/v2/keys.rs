//! `/v2/keys`: reads, changes and long polls.
//!
//! A long poll sends its headers immediately. It then waits on the member in bounded rounds, so that the
//! member forgets a poll whose client has disconnected. A stream repeats the poll from the index after the
//! last event: it misses no event, and ends if that index has left the history.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use cairn_core::api::{V2Op, V2Request, V2Result};
use cairn_core::error::Error;
use cairn_core::node::condition::Need;
use cairn_core::types::{Index, Term};
use cairn_core::v2::{Action, Code, Command, Event, V2Error, Watch};
use futures::stream;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, StatusCode, header};
use tokio::sync::OwnedSemaphorePermit;

use super::auth::{Access, Sender, is_reserved};
use super::form::{Form, KeysRequest, decode, unescape};
use super::{CLUSTER_ID, StoreReply, V2Call, json};
use crate::clock::now;
use crate::http_response::{JSON, error, mark_referral, reject_method, respond};
use crate::respond::budget::Claim;
use crate::wire::body::{self, BodyError};

const PREFIX: &str = "/v2/keys";
const FORM: &str = "application/x-www-form-urlencoded";
/// Go's size limit for a form.
const BODY_BYTES_MAX: usize = 10 << 20;
/// The pause of a long poll for which the node has no room.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const ETCD_INDEX: HeaderName = HeaderName::from_static("x-etcd-index");
const RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
const RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");

/// The metrics of a valid and permitted request for keys, other than a long poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeysServed {
    /// etcd's name for the request: the HTTP method, or `QGET` for a quorum read.
    pub method: &'static str,
    /// The response's status.
    pub status: StatusCode,
    /// The time from parsing the request to building the response.
    pub took: Duration,
    /// For a read, whether it was recursive.
    pub recursive: Option<bool>,
}

/// An event that the metrics count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeysEvent {
    /// A request was served.
    Served(KeysServed),
    /// A long poll started.
    PollBegan,
    /// A long poll ended, or its client disconnected.
    PollEnded,
}

/// The response to a request other than a long poll.
#[derive(Debug)]
pub(super) struct Reply {
    status: StatusCode,
    /// The store's index.
    index: u64,
    /// The Raft index and term; absent for an error.
    raft: Option<(Index, Term)>,
    /// The JSON body.
    body: Vec<u8>,
    /// The memory of a large listing.
    claim: Option<Claim>,
    /// The mode of a member that refers the request.
    referral: Option<String>,
}

impl From<Reply> for Response {
    fn from(reply: Reply) -> Self {
        let mut response = response(reply.status, reply.index, reply.raft, reply.body);
        if let Some(mode) = reply.referral {
            mark_referral(&mut response, &mode);
        }
        if let Some(claim) = reply.claim {
            response.extensions_mut().insert(Arc::new(claim));
        }
        response
    }
}

/// Handles `/v2/keys` for all methods.
pub(super) async fn keys(state: V2Call, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    if let Some(refusal) = reject_method(&parts.method, "HEAD,GET,PUT,POST,DELETE") {
        return refusal;
    }
    let path = parts.uri.path().strip_prefix(PREFIX).unwrap_or_default();
    let Ok(path) = unescape(path.as_bytes(), false) else {
        return error(StatusCode::BAD_REQUEST, "400 Bad Request");
    };
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    let body = read_form(&parts, body).await;
    let parsed = body.and_then(|body| decode(&parts.method, &path, &Form::parse(&body, query)?));
    let mut response = match parsed {
        Ok(parsed) if is_reserved(parsed.path()) => {
            v2_error_reply(&V2Error::refusal(Code::KeyNotFound, "")).into()
        }
        Ok(parsed) if !is_permitted(&state.sender, &parsed, path.ends_with(b"/")) => {
            state.record_refusal();
            v2_error_reply(&V2Error::refusal(Code::Unauthorized, "Insufficient credentials")).into()
        }
        Ok(KeysRequest::Wait { watch, stream }) => state.wait(watch, stream).await,
        Ok(parsed) => state.serve(&parts.method, parsed).await.into(),
        Err(error) => v2_error_reply(&error).into(),
    };
    response.headers_mut().insert(CLUSTER_ID, state.cluster_id());
    response
}

/// Checks the permission for the cleaned path. As in etcd, a trailing slash counts, so that the pattern
/// `/a/*` covers the directory `/a/`.
fn is_permitted(sender: &Sender, parsed: &KeysRequest, has_trailing_slash: bool) -> bool {
    let path = parsed.path();
    let key = if path.is_root() { "/".into() } else { String::from_utf8_lossy(path.as_bytes()) };
    let (writes, recursive) = match parsed {
        KeysRequest::Get { recursive, .. } => (false, *recursive),
        KeysRequest::Wait { watch, .. } => (false, watch.recursive),
        KeysRequest::Change { command, .. } => {
            (true, matches!(command, Command::Delete { recursive: true, .. }))
        }
    };
    let may_access = |key: &str| sender.may_access(Access { key, writes, recursive });
    may_access(&key) || has_trailing_slash && !path.is_root() && may_access(&format!("{key}/"))
}

/// Reads the body if Go would parse it as a form.
async fn read_form(parts: &Parts, body: Body) -> Result<Bytes, V2Error> {
    let kind = parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    if !has_form(&parts.method, kind.unwrap_or_default()) {
        return Ok(Bytes::new());
    }
    body::read(body, BODY_BYTES_MAX).await.map_err(|error| {
        let cause = match error {
            BodyError::TooLarge => "http: POST too large".to_owned(),
            BodyError::Broken(reason) => reason,
        };
        V2Error::refusal(Code::InvalidForm, cause)
    })
}

/// Returns whether a request with this method and content type has a form body.
fn has_form(method: &Method, content_type: &str) -> bool {
    let takes_form = matches!(*method, Method::PUT | Method::POST);
    takes_form && content_type.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case(FORM)
}

/// Returns the method label under which etcd counts a request.
fn counted_as(method: &Method, parsed: &KeysRequest) -> &'static str {
    match (method.as_str(), parsed) {
        ("GET", KeysRequest::Get { quorum: true, .. }) => "QGET",
        ("GET", _) => "GET",
        ("HEAD", _) => "HEAD",
        ("POST", _) => "POST",
        ("DELETE", _) => "DELETE",
        _ => "PUT",
    }
}

impl V2Call {
    /// Serves a request other than a long poll, and reports its metrics.
    async fn serve(&self, method: &Method, parsed: KeysRequest) -> Reply {
        let start = Instant::now();
        let method = counted_as(method, &parsed);
        let (request, quiet, recursive) = match parsed {
            KeysRequest::Get { path, recursive, quorum } => {
                (V2Request::Get { path, recursive, quorum, now: now() }, false, Some(recursive))
            }
            KeysRequest::Change { command, quiet } => {
                (V2Request::Change(V2Op { command, now: now() }), quiet, None)
            }
            KeysRequest::Wait { .. } => unreachable!("a long poll is served by `wait`"),
        };
        let reply = self.run(request, quiet).await;
        let served = KeysServed { method, status: reply.status, took: start.elapsed(), recursive };
        (self.observer)(KeysEvent::Served(served));
        reply
    }

    async fn run(&self, request: V2Request, quiet: bool) -> Reply {
        let reads = matches!(request, V2Request::Get { .. });
        let stored = self.submit(request).await;
        if reads {
            self.gets.count(matches!(&stored, Ok(StoreReply { result: V2Result::Event(_), .. })));
        }
        let stored = match stored {
            Ok(stored) => stored,
            Err(error) => return internal_error_reply(&error),
        };
        match &stored.result {
            V2Result::Event(event) => {
                let status = if event.is_created() { StatusCode::CREATED } else { StatusCode::OK };
                let writes = !matches!(event.action, Action::Delete | Action::CompareAndDelete | Action::Get);
                Reply {
                    status,
                    index: stored.index,
                    raft: Some((stored.raft_index, stored.raft_term)),
                    body: json::event(event, quiet && writes),
                    claim: stored.claim,
                    referral: None,
                }
            }
            V2Result::Error(error) => v2_error_reply(error),
            other => unreachable!("unexpected result of a read or a change: {other:?}"),
        }
    }

    /// Serves a long poll. An error is returned immediately; otherwise the headers are sent at once, and
    /// events follow as they occur.
    async fn wait(&self, watch: Watch, stream: bool) -> Response {
        let Ok(_permit) = self.polls.clone().try_acquire_owned() else {
            return internal_error_reply(&Error::TooManyRequests).into();
        };
        let stored = match self.submit(V2Request::Find(watch.clone())).await {
            Ok(stored) => stored,
            Err(error) => return internal_error_reply(&error).into(),
        };
        let first = match &stored.result {
            V2Result::Error(error) => return v2_error_reply(error).into(),
            V2Result::Event(event) => Some(Event::clone(event)),
            _ => None,
        };
        // A client whose poll ends without an event polls the same member again, so the referral precedes the headers.
        if first.is_none()
            && let Err(error) = self.client.begin(Need::Read).await
        {
            return internal_error_reply(&error).into();
        }
        let since = watch.since.max(stored.index + 1);
        (self.observer)(KeysEvent::PollBegan);
        let is_resumable = watch.since != 0;
        let watch = Watch { since, ..watch };
        let mut state = self.clone();
        state.client = self.client.after_headers();
        let poll = Poll { state, watch, stream, is_resumable, ended: false, _permit };
        let events = stream::unfold((poll, first), |(mut poll, first)| async move {
            let event = match first {
                Some(event) => event,
                None => poll.next().await?,
            };
            poll.ended = !poll.stream;
            poll.watch.since = event.index() + 1;
            Some((Ok::<_, Error>(Bytes::from(json::event(&event, false))), (poll, None)))
        });
        let raft = Some((stored.raft_index, stored.raft_term));
        response(StatusCode::OK, stored.index, raft, Body::from_stream(events))
    }
}

/// A long poll whose headers have been sent.
struct Poll {
    state: V2Call,
    watch: Watch,
    stream: bool,
    /// Whether the client has named an index, so that its next poll finds the events that this poll misses.
    is_resumable: bool,
    ended: bool,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Poll {
    fn drop(&mut self) {
        (self.state.observer)(KeysEvent::PollEnded);
    }
}

impl Poll {
    /// Waits for the next event; `None` ends the response. An error cannot be reported once the headers are
    /// sent.
    async fn next(&mut self) -> Option<Event> {
        while !self.ended {
            match self.state.submit(V2Request::Wait(self.watch.clone())).await {
                Ok(StoreReply { result: V2Result::Event(event), .. }) => return Some(*event),
                // Advance the index, because changes to other keys may push the old index out of the history.
                Ok(StoreReply { result: V2Result::Nothing, index, .. }) => {
                    self.watch.since = self.watch.since.max(index + 1);
                }
                // The node still holds polls whose clients have left. The history keeps the events meanwhile.
                Err(Error::TooManyRequests) => tokio::time::sleep(RETRY_PAUSE).await,
                Err(Error::Referred(_)) if !self.is_resumable => tokio::time::sleep(RETRY_PAUSE).await,
                Ok(_) | Err(_) => self.ended = true,
            }
        }
        None
    }
}

fn response(status: StatusCode, index: u64, raft: Option<(Index, Term)>, body: impl Into<Body>) -> Response {
    let mut response = respond(status, JSON, body);
    let headers = response.headers_mut();
    headers.insert(ETCD_INDEX, HeaderValue::from(index));
    if let Some((index, term)) = raft {
        headers.insert(RAFT_INDEX, HeaderValue::from(index.0));
        headers.insert(RAFT_TERM, HeaderValue::from(term.0));
    }
    response
}

fn v2_error_reply(error: &V2Error) -> Reply {
    let status = StatusCode::from_u16(error.code.status()).expect("the table has valid statuses");
    Reply { status, index: error.index, raft: None, body: json::error(error), claim: None, referral: None }
}

/// Builds the response to an error that occurred before the request reached the v2 store.
pub(super) fn internal_error_reply(error: &Error) -> Reply {
    let reply = v2_error_reply(&V2Error::refusal(Code::RaftInternal, error.to_string()));
    match error {
        Error::Referred(mode) => {
            Reply { status: StatusCode::SERVICE_UNAVAILABLE, referral: Some(mode.clone()), ..reply }
        }
        _ => reply,
    }
}
