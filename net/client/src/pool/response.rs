//! Finds the error of a response without messages, in both of gRPC's forms.
//!
//! A server may send the status in the headers, or send plain headers and then trailers. etcd's TLS port does the latter.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use http::Response;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use tonic::Status;
use tonic::body::Body;

use super::login::Login;
use crate::error;
use crate::method::{Kind, Method};

/// How long a stream is held back, whose first message may follow the headers much later. The trailers of a refusal follow its
/// headers at once.
const STREAM_DELAY_MAX: Duration = Duration::from_millis(250);

/// Returns the unchanged response, and its status if it has ended without a message.
pub(super) async fn early_status(method: &str, response: Response<Body>) -> (Response<Body>, Option<Status>) {
    if let Some(status) = Status::from_header_map(response.headers()) {
        return (response, Some(status));
    }
    let (head, mut body) = response.into_parts();
    let is_stream = |method: Method| method.row().kind == Kind::ServerStream || method == Method::Watch;
    let first = if Method::of_path(method).is_some_and(is_stream) {
        tokio::time::timeout(STREAM_DELAY_MAX, body.frame()).await.ok().flatten()
    } else {
        body.frame().await
    };
    let Some(first) = first else { return (Response::from_parts(head, body), None) };
    let status = first.as_ref().ok().and_then(|frame| Status::from_header_map(frame.trailers_ref()?));
    let frames = stream::iter([first]).chain(BodyStream::new(body));
    (Response::from_parts(head, Body::new(StreamBody::new(frames))), status)
}

/// Returns a body that discards the token if its trailers reject it, so that the caller's next attempt logs in.
pub(super) fn log_out_on_rejection(login: Option<Arc<Login>>, body: Body) -> Body {
    let Some(login) = login else { return body };
    Body::new(StreamBody::new(BodyStream::new(body).then(move |frame| {
        let status = frame.as_ref().ok().and_then(|frame| Status::from_header_map(frame.trailers_ref()?));
        let login = login.clone();
        async move {
            if let Some(status) = status {
                login.reset_after(&error::of(&status)).await;
            }
            frame
        }
    })))
}
