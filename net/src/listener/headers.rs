//! The limits on the headers of a request.
//!
//! A `HeaderMap` panics when it cannot grow: at 24,576 names, or from 6,554 on if their hashes collide.
//!
//! Invariant: the headers of a request that reaches a route have room for whatever the server adds to them.

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt as _;
use tonic::Status;

/// The decoded size of an HTTP/2 request's headers; grpc-go's limit.
pub(super) const BYTES_MAX: u32 = 16 << 20;
/// The maximum number of header fields in an HTTP/2 request.
const FIELDS_MAX: usize = 4096;
/// The size of an HTTP/1 request's head; Go's limit.
pub(super) const HTTP1_BYTES_MAX: usize = (1 << 20) + 4096;
/// hyper allocates room for this many fields for each HTTP/1 request.
pub(super) const HTTP1_FIELDS_MAX: usize = 1024;

/// Returns an error response if a request has too many header fields.
pub(super) fn check_field_count(headers: &HeaderMap, is_grpc: bool) -> Option<Response> {
    (headers.len() > FIELDS_MAX).then(|| {
        let message = format!("the request has more than {FIELDS_MAX} header fields");
        if is_grpc {
            Status::resource_exhausted(message).into_http()
        } else {
            (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, message).into_response()
        }
    })
}

/// Empties the trailers of a gRPC request. The protocol defines none, but tonic would add them to the
/// headers.
pub(super) fn clear_trailers(body: Body) -> Body {
    Body::new(body.map_frame(|mut frame| {
        if let Some(trailers) = frame.trailers_mut() {
            trailers.clear();
        }
        frame
    }))
}
