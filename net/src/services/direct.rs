//! The fast path for put, range, txn and delete, which make up nearly all load.
//!
//! A put through tonic, axum and two layers costs a dozen boxed futures and bodies. Here each call is one
//! future: the request is decoded in place, and the response is encoded once into the frame that is sent. The
//! checks are the same functions that the layers call. Unusual requests (compressed, split across frames or
//! malformed) are handed back to the general path, so that each error is produced in one place only.
//!
//! Invariant: a request that is handed back is intact, and has not been counted.

use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_client::nesting;
use cairn_client::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use cairn_client::tls::PeerCertificate;
use cairn_core::caller::User;
use futures::future::{Either, FutureExt};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use prost::Message;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Code, Status};

use super::contents::Exchange;
use super::kv::{self, RangeReply};
use super::report::{ActiveCall, Description};
use super::{GRPC_OVERHEAD_BYTES, Member, ServerInfo, guard};
use crate::admission::{Admission, Reaction};
use crate::budget::{Claim, UNCLAIMED_BYTES_MAX};
use crate::call_report::Contents;
use crate::convert;
use crate::framing::{PREFIX_BYTES, put_prefix};
use crate::row_frames::RowFrames;
use crate::stages::{self, Timing};
use crate::timeout;

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const PATHS: [&str; 4] = [
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/DeleteRange",
];

/// Records the metrics of direct calls, which bypass the metrics layer.
pub trait CallMetrics: Send + Sync {
    /// Returns the index that identifies a path in the other methods.
    fn method(&self, path: &str) -> usize;
    /// Records that a call started and its request was read.
    fn started(&self, method: usize, headers: &HeaderMap, received_bytes: usize);
    /// Records that a response was sent.
    fn sent(&self, method: usize, bytes: usize);
    /// Records that a call ended. The code is `Cancelled` if the client disconnected first.
    fn handled(&self, method: usize, code: Code, time: Duration);
}

/// A method of the fast path, as an index into [`PATHS`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Method(usize);

enum Call {
    Put(PutRequest),
    Range(RangeRequest),
    Txn(TxnRequest),
    DeleteRange(DeleteRangeRequest),
}

/// Serves the most frequent KV calls without tonic. Clones share their state.
#[derive(Clone)]
pub struct Direct(Arc<Shared>);

struct Shared {
    member: Member,
    receive_bytes_max: usize,
    calls: Arc<dyn CallMetrics>,
    /// The metrics index of each method, in the order of [`PATHS`].
    numbers: [usize; PATHS.len()],
}

impl std::fmt::Debug for Direct {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Direct").field("member", &self.0.member).finish_non_exhaustive()
    }
}

impl Direct {
    /// Creates the fast path to the member behind `admission`.
    pub fn new(admission: Admission, info: ServerInfo, calls: Arc<dyn CallMetrics>) -> Self {
        let receive_bytes_max = info.max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES);
        let member = Member { handle: admission.anonymous(), info: Arc::new(info) };
        let numbers = PATHS.map(|path| calls.method(path));
        Self(Arc::new(Shared { member, receive_bytes_max, calls, numbers }))
    }

    /// Returns the request's method if [`Direct::respond`] can serve it.
    pub(crate) fn method(request: &Request<Incoming>) -> Option<Method> {
        let method = PATHS.iter().position(|path| *path == request.uri().path())?;
        let plain = request.method() == http::Method::POST && !request.headers().contains_key(&ENCODING);
        plain.then_some(Method(method))
    }

    /// Returns whether the request opens a keepalive stream. Such a stream mostly waits, so its connection's
    /// task can poll it, and the renewals from one read reach the member as one batch.
    pub(crate) fn renews_leases(request: &Request<Incoming>) -> bool {
        request.uri().path() == "/etcdserverpb.Lease/LeaseKeepAlive"
    }

    /// Runs `work`, whose requests reach the member as one batch.
    pub(crate) fn batch(&self, work: &mut dyn FnMut()) {
        self.0.member.handle.admission().batch(work);
    }

    /// Serves a request, or hands it back for the general path.
    #[expect(clippy::result_large_err, reason = "the response is about as large as the request")]
    pub(crate) async fn respond(
        &self,
        method: Method,
        request: Request<Incoming>,
        client: &TcpConnectInfo,
    ) -> Result<Response<ReplyBody>, Request<axum::body::Body>> {
        let (parts, mut body) = request.into_parts();
        let started = Instant::now();
        let client_timeout = timeout::of(&parts.headers);
        let Some(first) = with_timeout(client_timeout, read(&mut body, self.0.receive_bytes_max)).await
        else {
            return Ok(error_response(timeout::exceeded()));
        };
        let decoded = match first {
            Read::Whole(message) => match decode(method, message.slice(PREFIX_BYTES..)) {
                Some(decoded) => Ok((message, decoded)),
                None => Err(Some(message)),
            },
            Read::Other(data) => Err(data),
        };
        let (message, decoded) = match decoded {
            Ok(decoded) => decoded,
            Err(first) => {
                let body = ReplayedBody { first, rest: body };
                return Err(Request::from_parts(parts, axum::body::Body::new(body)));
            }
        };
        let mut counted = CallRecorder::start(&self.0, method, client, &parts, &message, started);
        let refusal = guard::refusal(&self.0.member, PATHS[method.0], &parts.headers);
        let (result, timing) = match refusal {
            Some(error) => (Err(convert::status(error)), None),
            None => {
                let left =
                    client_timeout.map(|client_timeout| client_timeout.saturating_sub(started.elapsed()));
                let response = pin!(async {
                    let member = &self.0.member;
                    if !member.handle.admission().is_open() {
                        // Boxed, to keep the future small when admission has nothing to do.
                        return Box::pin(perform_for(member, client, &parts, &counted.user, decoded, left))
                            .await;
                    }
                    if matches!(decoded, Call::Range(_)) {
                        // A read may be referred while it waits, which depends on its client.
                        let handle =
                            member.handle.with_reaction(Reaction::of(PATHS[method.0], &parts.headers));
                        return perform(&member.with_handle(handle), decoded, left).await;
                    }
                    perform(member, decoded, left).await
                });
                let response = with_timeout(left, stages::timed(response)).await;
                response.unwrap_or_else(|| (Err(timeout::exceeded()), None))
            }
        };
        Ok(match result {
            Ok(reply) => {
                counted.end(Code::Ok, Some(&reply), timing);
                ReplyBody::response(reply)
            }
            Err(status) => {
                counted.end(status.code(), None, timing);
                crate::refusals::call(&status, client.remote_addr());
                error_response(status)
            }
        })
    }
}

/// Admits the call, and performs it as the admitted client, whom it leaves in `user`.
async fn perform_for(
    member: &Member,
    client: &TcpConnectInfo,
    parts: &Parts,
    user: &OnceLock<Arc<User>>,
    call: Call,
    client_timeout: Option<Duration>,
) -> Result<Reply, Status> {
    let handle = guard::admit(member, parts, client.remote_addr()).await?;
    if let Some(admitted) = handle.user() {
        user.get_or_init(|| admitted.clone());
    }
    perform(&member.with_handle(handle), call, client_timeout).await
}

/// Performs a call within the client's timeout.
async fn perform(member: &Member, call: Call, client_timeout: Option<Duration>) -> Result<Reply, Status> {
    match call {
        Call::Put(put) => encode(&kv::put(member, put).await?),
        Call::Range(range) => match kv::range_in_frames(member, range, client_timeout).await? {
            RangeReply::Whole(response) => encode(&response),
            RangeReply::Frames(frames) => {
                guard::check_send_size(frames.message_len())?;
                Ok(Reply::Rows(frames))
            }
        },
        Call::Txn(txn) => {
            let (response, claim) = kv::txn(member, txn, client_timeout).await?;
            encode(&response).map(|reply| reply.claimed(claim))
        }
        Call::DeleteRange(delete) => encode(&kv::delete_range(member, delete).await?),
    }
}

/// Runs `work` with an optional timeout; `None` if it expires. This is not an `async fn`, whose future would
/// reserve space for `work` three times, which every call would have to copy.
fn with_timeout<T>(
    client_timeout: Option<Duration>,
    work: impl Future<Output = T>,
) -> impl Future<Output = Option<T>> {
    match client_timeout {
        None => Either::Left(work.map(Some)),
        Some(client_timeout) => Either::Right(tokio::time::timeout(client_timeout, work).map(Result::ok)),
    }
}

/// The result of reading the start of a request body.
enum Read {
    /// Exactly one uncompressed message with its prefix.
    Whole(Bytes),
    /// Any other body, with the data read so far.
    Other(Option<Bytes>),
}

/// Reads the first frame. As in etcd, a call does not wait for the end of its request.
async fn read(body: &mut Incoming, bytes_max: usize) -> Read {
    match body.frame().await.map(|frame| frame.map(Frame::into_data)) {
        Some(Ok(Ok(data))) if is_message(&data, bytes_max) => Read::Whole(data),
        Some(Ok(Ok(data))) => Read::Other(Some(data)),
        // The general path reports the missing message.
        _ => Read::Other(None),
    }
}

/// Returns whether `data` is exactly one uncompressed message within the size limit.
fn is_message(data: &[u8], bytes_max: usize) -> bool {
    let Some(([0, a, b, c, d], message)) = data.split_first_chunk::<PREFIX_BYTES>() else { return false };
    let len = u32::from_be_bytes([*a, *b, *c, *d]) as usize;
    len == message.len() && len <= bytes_max
}

fn decode(method: Method, message: Bytes) -> Option<Call> {
    match method.0 {
        0 => nesting::decode(message).map(Call::Put),
        1 => nesting::decode(message).map(Call::Range),
        2 => nesting::decode(message).map(Call::Txn),
        _ => nesting::decode(message).map(Call::DeleteRange),
    }
    .ok()
}

/// An encoded response.
#[derive(Debug)]
enum Reply {
    /// A message with its prefix.
    Message(Bytes),
    /// The same, with a claim that lives as long as the bytes.
    Claimed(Bytes),
    /// A message whose values are still being read.
    Rows(Box<RowFrames>),
}

impl Reply {
    /// Keeps the memory of a large read claimed until its response is sent.
    fn claimed(self, claim: Option<Claim>) -> Self {
        match (self, claim) {
            (Self::Message(message), Some(mut claim)) => {
                Self::Claimed(claim.split(message.len()).hold(message))
            }
            (reply, _) => reply,
        }
    }

    /// Returns the length of the message, excluding its prefix.
    fn len(&self) -> usize {
        match self {
            Self::Message(message) | Self::Claimed(message) => message.len() - PREFIX_BYTES,
            Self::Rows(frames) => frames.message_len(),
        }
    }

    /// Polls for the message's next bytes; `None` at its end.
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, axum::Error>>> {
        match self {
            Self::Message(message) | Self::Claimed(message) => {
                let message = Some(std::mem::take(message)).filter(|message| !message.is_empty());
                Poll::Ready(message.map(Ok))
            }
            Self::Rows(frames) => {
                frames.poll_next(context).map(|frame| Some(frame?.map_err(axum::Error::new)))
            }
        }
    }
}

/// Encodes a message with its prefix.
///
/// # Errors
/// The message exceeds etcd's send limit.
fn encode(message: &impl Message) -> Result<Reply, Status> {
    let len = message.encoded_len();
    guard::check_send_size(len)?;
    // Not `BytesMut`, which calls `memcpy` for each byte of a number.
    let mut out = Vec::with_capacity(PREFIX_BYTES + len);
    put_prefix(&mut out, len as u32);
    message.encode(&mut out).expect("encoding into a Vec cannot fail");
    Ok(Reply::Message(out.into()))
}

fn error_response(status: Status) -> Response<ReplyBody> {
    status.into_http::<ReplyBody>()
}

/// Records the end of a call exactly once. If the value is dropped before the call has ended, the call is
/// recorded as cancelled.
struct CallRecorder<'a> {
    shared: &'a Shared,
    method: Method,
    client: &'a TcpConnectInfo,
    parts: &'a Parts,
    user: OnceLock<Arc<User>>,
    /// The request with its prefix.
    message: &'a Bytes,
    /// `None` once the call has ended.
    call: Option<ActiveCall>,
}

impl<'a> CallRecorder<'a> {
    fn start(
        shared: &'a Shared,
        method: Method,
        client: &'a TcpConnectInfo,
        parts: &'a Parts,
        message: &'a Bytes,
        started: Instant,
    ) -> Self {
        let received = message.len() - PREFIX_BYTES;
        shared.calls.started(shared.numbers[method.0], &parts.headers, received);
        let call = Some(shared.member.info.reports.start(started, &parts.headers));
        Self { shared, method, client, parts, user: OnceLock::new(), message, call }
    }

    fn end(&mut self, code: Code, reply: Option<&Reply>, timing: Option<Timing>) {
        let Some(call) = self.call.take() else { return };
        let number = self.shared.numbers[self.method.0];
        if let Some(reply) = reply {
            self.shared.calls.sent(number, reply.len());
        }
        let took = self.shared.member.info.reports.end(call, code, timing, || Description {
            path: PATHS[self.method.0],
            address: self.client.remote_addr(),
            user: self.user.get().cloned(),
            certificate: self.parts.extensions.get().map(PeerCertificate::common_name),
            contents: Some(self.contents(reply)),
        });
        self.shared.calls.handled(number, code, took);
    }

    /// Summarizes the request and its response.
    fn contents(&self, reply: Option<&Reply>) -> Contents {
        let response = match reply {
            Some(Reply::Message(message) | Reply::Claimed(message)) => &message[PREFIX_BYTES..],
            _ => &[],
        };
        let exchange = match self.method.0 {
            0 => Exchange::Put,
            1 => Exchange::Range(response),
            2 => Exchange::Txn(response),
            _ => Exchange::DeleteRange(response),
        };
        let mut contents = exchange.contents(&self.message[PREFIX_BYTES..], reply.map_or(0, Reply::len));
        if let Some(Reply::Rows(frames)) = reply {
            contents.response_count = frames.rows() as i64;
        }
        contents
    }
}

impl Drop for CallRecorder<'_> {
    fn drop(&mut self) {
        self.end(Code::Cancelled, None, None);
    }
}

/// A response body: one message and the trailers, or nothing for an error.
#[derive(Debug, Default)]
pub(crate) struct ReplyBody {
    reply: Option<Reply>,
    trailers: bool,
}

impl ReplyBody {
    /// Returns whether the response has claimed memory.
    pub(crate) fn is_claimed(&self) -> bool {
        matches!(self.reply, Some(Reply::Claimed(_) | Reply::Rows(_)))
    }

    /// Returns whether the budget must count the response.
    pub(crate) fn is_large(&self) -> bool {
        match &self.reply {
            Some(Reply::Message(message)) => message.len() > UNCLAIMED_BYTES_MAX,
            reply => reply.is_some(),
        }
    }

    fn response(reply: Reply) -> Response<Self> {
        let mut response = Response::new(Self { reply: Some(reply), trailers: true });
        let content_type = const { HeaderValue::from_static("application/grpc") };
        response.headers_mut().insert(header::CONTENT_TYPE, content_type);
        response
    }
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if let Some(reply) = &mut this.reply
            && let Some(frame) = ready!(reply.poll_next(context))
        {
            return Poll::Ready(Some(frame.map(Frame::data)));
        }
        this.reply = None;
        if std::mem::take(&mut this.trailers) {
            let mut trailers = HeaderMap::with_capacity(1);
            trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
            return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
        }
        Poll::Ready(None)
    }

    fn is_end_stream(&self) -> bool {
        self.reply.is_none() && !self.trailers
    }

    /// An exact hint would become a `content-length`, at which some clients stop reading before the trailers.
    fn size_hint(&self) -> SizeHint {
        SizeHint::new()
    }
}

/// A request body that replays the data that has already been read.
struct ReplayedBody {
    first: Option<Bytes>,
    rest: Incoming,
}

impl Body for ReplayedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let this = self.get_mut();
        match this.first.take() {
            Some(data) => Poll::Ready(Some(Ok(Frame::data(data)))),
            None => Pin::new(&mut this.rest).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_end_stream()
    }
}
