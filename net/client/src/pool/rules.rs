//! Decides whether a failed request may be sent again. The parent module states the rules.

use std::error::Error as _;

use tonic::{Code, transport};

use crate::method::{Trait, path_has};

/// Whether a server may have received a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    NotSent,
    Possible,
}

impl Delivery {
    /// Classifies a transport error. hyper reports a request as canceled only if it was still queued when the
    /// connection closed.
    pub(super) fn after(error: &transport::Error) -> Self {
        let is_unsent = std::iter::successors(error.source(), |&error| error.source()).any(|error| {
            error.is::<tonic::ConnectError>()
                || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
                || error.downcast_ref().is_some_and(is_unprocessed)
        });
        if is_unsent { Self::NotSent } else { Self::Possible }
    }
}

/// Returns whether the server has declared that it did not process the stream (RFC 9113, section 8.7). h2 gives the
/// error of a GOAWAY only to the streams above its last stream ID.
fn is_unprocessed(error: &h2::Error) -> bool {
    error.is_remote() && error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR)
}

/// Returns whether a call of `method` that failed with `code` may be sent again.
pub(super) fn may_retry(method: &str, delivery: Delivery, code: Code) -> bool {
    delivery == Delivery::NotSent || (code == Code::Unavailable && path_has(method, Trait::Idempotent))
}

/// Returns whether the error is the expiry of the request's own `grpc-timeout`.
pub(super) fn is_deadline(error: &transport::Error) -> bool {
    error.source().is_some_and(|source| source.is::<tonic::TimeoutExpired>())
}
