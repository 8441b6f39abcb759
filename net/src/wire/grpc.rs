//! gRPC over hyper's HTTP/2 streams: the checks that grpc-go applies to a call, its compression, and its trailers.

use std::io::Read as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_client::method::{Kind, Method, Trait};
use flate2::Compression;
use flate2::bufread::GzEncoder;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, Incoming};
use tonic::Status;

use super::messages::{MessageError, Messages};
use super::timeout;
use crate::api::{Api, deadline_exceeded};
use crate::head::{Connection, Head, Options};
use crate::refusals;
use crate::respond::budget::Claim;
use crate::respond::framing::{PREFIX_BYTES, put_prefix};
use crate::respond::{Chunk, Responses};

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const GZIP: HeaderValue = HeaderValue::from_static("gzip");

/// Checks the head of a call, and returns its timeout.
///
/// # Errors
/// The response to a wrong HTTP method, or to a timeout that is malformed or has expired.
pub(crate) fn check<B>(request: &Request<B>) -> Result<Option<Duration>, Box<Response<axum::body::Body>>> {
    let (code, status) = match timeout::parse(request.headers()) {
        Err(reason) => {
            (StatusCode::BAD_REQUEST, Status::internal(format!("malformed grpc-timeout: {reason}")))
        }
        Ok(_) if request.method() != http::Method::POST => {
            let method = request.method();
            let text = format!("Received a HEADERS frame with :method \"{method}\" which should be POST");
            (StatusCode::METHOD_NOT_ALLOWED, Status::internal(text))
        }
        Ok(Some(Duration::ZERO)) => (StatusCode::OK, deadline_exceeded()),
        Ok(timeout) => return Ok(timeout),
    };
    let mut response = status.into_http();
    *response.status_mut() = code;
    Err(Box::new(response))
}

/// Serves a call that has passed [`check`]. `method` is that of its path.
pub(crate) async fn serve(
    api: &Api,
    connection: &Connection,
    method: Option<Method>,
    (head, body): (&Parts, Incoming),
    timeout: Option<Duration>,
    arrived: Instant,
) -> Result<Response<ReplyBody>, Status> {
    let refused = |status: &Status| refusals::call(status, connection.address);
    let method = method.ok_or_else(|| unknown_method(head.uri.path())).inspect_err(refused)?;
    let is_gzip = is_gzip(&head.headers).inspect_err(refused)?;
    if !method.has(Trait::Inline) {
        // hyper looks for a reset only when a call waits, and a write must not start if its client has cancelled it.
        tokio::task::yield_now().await;
    }
    let metadata = &head.headers;
    let head =
        Head { method, connection, metadata, arrived, options: Options::new(metadata, timeout, !is_gzip) };
    let messages = Messages::new(chunks(body), api.message_bytes_max(), is_gzip).of_kind(method.row().kind);
    let mut responses = api.call(&head, messages).await?;
    let claim = responses.take_claim_of_encoding().map(Arc::new);
    // As in grpc-go, only a compressed request gets compressed responses. Nearly every client accepts gzip.
    let responses = if is_gzip { compress(responses) } else { responses };
    let is_stream = method.row().kind != Kind::Unary;
    let mut response = Response::new(ReplyBody { responses: Some(responses), claim, is_stream });
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") });
    if is_gzip {
        response.headers_mut().insert(&ENCODING, GZIP);
    }
    Ok(response)
}

/// Prepares a call for a proxy's tonic service: its body then has only plain messages within `bytes_max`, and ends after the first
/// of them unless the method takes several. The call keeps its encoding, by which a member compresses its responses.
///
/// # Errors
/// The call has an unknown encoding.
pub fn unpack_request(
    request: axum::extract::Request,
    bytes_max: usize,
) -> Result<axum::extract::Request, Status> {
    let (mut head, body) = request.into_parts();
    let kind = Method::of_path(head.uri.path()).map_or(Kind::Unary, |method| method.row().kind);
    let messages = Messages::new(chunks(body), bytes_max, is_gzip(&head.headers)?).of_kind(kind);
    head.headers.remove(header::CONTENT_LENGTH);
    let messages = match kind {
        Kind::Bidirectional => messages.left_stream(),
        _ => messages.chain(stream::iter([Err(Status::unknown("EOF"))])).take(1).right_stream(),
    };
    let framed = messages.map_ok(|message| [&prefix(message.len())[..], &message].concat());
    Ok(Request::from_parts(head, axum::body::Body::from_stream(framed)))
}

/// Returns the data of a request. The protocol defines no trailers for it.
fn chunks<B>(body: B) -> impl Stream<Item = Result<Bytes, Status>> + Unpin + use<B>
where
    B: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
{
    body.into_data_stream().map_err(|error| Status::from_error(Box::new(error)))
}

fn is_gzip(headers: &HeaderMap) -> Result<bool, Status> {
    match headers.get(&ENCODING).map(HeaderValue::as_bytes) {
        None | Some(b"" | b"identity") => Ok(false),
        Some(b"gzip") => Ok(true),
        Some(other) => Err(MessageError::UnknownEncoding(String::from_utf8_lossy(other).into_owned()).into()),
    }
}

fn unknown_method(path: &str) -> Status {
    match path.trim_start_matches('/').split_once('/') {
        None => Status::resource_exhausted(format!("malformed method name: {path:?}")),
        Some((service, name)) if Method::ALL.iter().any(|method| method.row().service == service) => {
            Status::unimplemented(format!("unknown method {name} for service {service}"))
        }
        Some((service, _)) => Status::unimplemented(format!("unknown service {service}")),
    }
}

fn compress(responses: Responses) -> Responses {
    let packed = |message: Bytes| Chunk { bytes: pack(&message), messages: 1 };
    Responses::of_chunks(Messages::new(responses, usize::MAX, false).map_ok(packed))
}

/// Compresses a message, and gives it a prefix.
pub(super) fn pack(message: &[u8]) -> Bytes {
    let mut packed = vec![0; PREFIX_BYTES];
    let read = GzEncoder::new(message, Compression::fast()).read_to_end(&mut packed);
    packed[..PREFIX_BYTES].copy_from_slice(&prefix(read.expect("reading memory cannot fail")));
    packed[0] = 1;
    packed.into()
}

fn prefix(len: usize) -> [u8; PREFIX_BYTES] {
    let mut prefix = [0; PREFIX_BYTES];
    put_prefix(&mut &mut prefix[..], u32::try_from(len).expect("a message is smaller than 4 GiB"));
    prefix
}

/// The messages of a response, and its trailers. The default is the empty body of an error.
///
/// The body has no exact size, which would become a `content-length`, at which some clients stop reading before the trailers.
#[derive(Default)]
pub(crate) struct ReplyBody {
    /// `None` after the trailers.
    responses: Option<Responses>,
    /// The memory of a large response. Each chunk of the body must keep this claim.
    pub(crate) claim: Option<Arc<Claim>>,
    pub(crate) is_stream: bool,
}

impl ReplyBody {
    /// Returns whether the body is too small for the budget to count it.
    pub(crate) fn is_small(&self) -> bool {
        self.responses.as_ref().is_none_or(Responses::is_small)
    }

    /// Returns whether the budget knows of the response.
    pub(crate) fn is_claimed(&self) -> bool {
        self.claim.is_some() || self.responses.as_ref().is_some_and(Responses::claims_its_chunks)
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
        let Some(responses) = &mut this.responses else { return Poll::Ready(None) };
        let last = match ready!(responses.poll_next_unpin(context)) {
            Some(Ok(bytes)) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
            None => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
                Ok(trailers)
            }
            Some(Err(status)) if this.is_stream => {
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers).map(|()| trailers)
            }
            // A part of the only message is missing, so the stream is reset.
            Some(Err(status)) => Err(status),
        };
        this.responses = None;
        Poll::Ready(Some(last.map(Frame::trailers).map_err(axum::Error::new)))
    }

    fn is_end_stream(&self) -> bool {
        self.responses.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_methods_and_encodings_get_grpc_gos_errors() {
        let snappy = HeaderMap::from_iter([(ENCODING.clone(), HeaderValue::from_static("snappy"))]);
        let unimplemented = tonic::Code::Unimplemented;
        for (status, code, text) in [
            (unknown_method("/nope"), tonic::Code::ResourceExhausted, "malformed method name: \"/nope\""),
            (
                unknown_method("/etcdserverpb.KV/Fly"),
                unimplemented,
                "unknown method Fly for service etcdserverpb.KV",
            ),
            (unknown_method("/a.B/C"), unimplemented, "unknown service a.B"),
            (
                is_gzip(&snappy).unwrap_err(),
                unimplemented,
                "grpc: Decompressor is not installed for grpc-encoding \"snappy\"",
            ),
        ] {
            assert_eq!((status.code(), status.message()), (code, text));
        }
    }
}
