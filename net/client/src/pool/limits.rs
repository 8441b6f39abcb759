//! Client-side limits on the size of gRPC messages, with the errors of Go's gRPC library.

use bytes::Buf as _;
use futures::TryStreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use tonic::Status;
use tonic::body::Body;

/// A message starts with a flag byte and its length.
const PREFIX_BYTES: usize = 5;

/// The largest messages that a pool sends and receives. `None` means no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct MessageLimits {
    /// The limit for requests.
    pub request_bytes_max: Option<usize>,
    /// The limit for responses.
    pub response_bytes_max: Option<usize>,
}

impl MessageLimits {
    /// Checks the size of a response.
    ///
    /// # Errors
    /// The response is too large.
    pub fn check_response(&self, bytes: usize) -> Result<(), Status> {
        check(bytes, self.response_bytes_max, "grpc: received")
    }

    /// Checks a request body, which holds one message.
    pub(super) fn check_request(&self, body: &[u8]) -> Result<(), Status> {
        check(body.len().saturating_sub(PREFIX_BYTES), self.request_bytes_max, "trying to send")
    }

    /// Returns a body that fails at the start of the first message that is too large.
    pub(super) fn limit_response(self, body: Body) -> Body {
        if self.response_bytes_max.is_none() {
            return body;
        }
        let (mut prefix, mut unread) = (Vec::new(), 0);
        let mut scan = move |mut data: &[u8]| {
            loop {
                let skipped = data.len().min(unread);
                (data, unread) = (&data[skipped..], unread - skipped);
                let Some((byte, rest)) = data.split_first() else { return Ok(()) };
                prefix.push(*byte);
                data = rest;
                if prefix.len() == PREFIX_BYTES {
                    unread = (&prefix[1..]).get_u32() as usize;
                    prefix.clear();
                    self.check_response(unread)?;
                }
            }
        };
        Body::new(StreamBody::new(BodyStream::new(body).and_then(move |frame| {
            let scanned: Result<(), Status> = frame.data_ref().map_or(Ok(()), |data| scan(data));
            std::future::ready(scanned.map(|()| frame))
        })))
    }
}

fn check(bytes: usize, limit: Option<usize>, action: &str) -> Result<(), Status> {
    match limit.filter(|limit| bytes > *limit) {
        None => Ok(()),
        Some(limit) => {
            Err(Status::resource_exhausted(format!("{action} message larger than max ({bytes} vs. {limit})")))
        }
    }
}
