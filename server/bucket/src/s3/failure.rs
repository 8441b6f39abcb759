//! Classifies and describes the errors of `object_store`.

use std::error::Error;
use std::io::{self, ErrorKind};

use http::StatusCode;
use object_store::RetryError;
use object_store::client::{HttpError, HttpErrorKind};

/// The kind of the error for an object in cold storage.
pub(crate) const COLD: ErrorKind = ErrorKind::ResourceBusy;
/// The error codes of Ceph and MinIO for a bucket at its quota.
const FULL_CODES: [&str; 2] = ["QuotaExceeded", "XMinioAdminBucketQuotaExceeded"];
/// The length to which the body of an error response is cut.
const MESSAGE_CHARS_MAX: usize = 400;

/// What a repetition of a failed request can expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The server throttles its clients, or is down behind a gateway.
    Busy,
    /// No complete response arrived.
    Unreachable,
    /// The server has failed, perhaps only for this object.
    Internal,
    /// Another request works on the same name. The object may or may not exist.
    Conflict,
    /// The same request would fail again.
    Lasting,
}

impl Failure {
    pub(super) fn of(error: &object_store::Error) -> Self {
        let transport = causes(error).find_map(|cause| cause.downcast_ref::<HttpError>());
        match status(error).map(|status| status.as_u16()) {
            Some(429 | 502..=504) => Self::Busy,
            Some(409) => Self::Conflict,
            Some(501 | 507) => Self::Lasting,
            Some(408 | 500..) => Self::Internal,
            None if transport.is_some_and(|error| error.kind() == HttpErrorKind::Request) => {
                Self::Unreachable
            }
            _ => Self::Lasting,
        }
    }
}

/// Returns the status of the response, if one has arrived.
pub(super) fn status(error: &object_store::Error) -> Option<StatusCode> {
    causes(error).find_map(|cause| cause.downcast_ref::<RetryError>()?.status())
}

/// Describes a failure by its root cause. The outer errors quote URLs, and the body of an S3 error quotes the request;
/// both may contain a token.
pub(super) fn describe(error: &object_store::Error) -> io::Error {
    let cause = causes(error).last().unwrap_or(error).to_string();
    let field = |name| Some(cause.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let kind = match error {
        _ if field("Code") == Some("InvalidObjectState") => COLD,
        _ if field("Code").is_some_and(|code| FULL_CODES.contains(&code)) => ErrorKind::StorageFull,
        _ if status(error) == Some(StatusCode::INSUFFICIENT_STORAGE) => ErrorKind::StorageFull,
        object_store::Error::NotFound { .. } => ErrorKind::NotFound,
        // The library reports a conflict in the same way, but only a failed condition proves that the server tests it.
        object_store::Error::AlreadyExists { .. } if Failure::of(error) != Failure::Conflict => {
            ErrorKind::AlreadyExists
        }
        object_store::Error::PermissionDenied { .. } => ErrorKind::PermissionDenied,
        _ => ErrorKind::Other,
    };
    let text = field("Code")
        .map_or(cause.clone(), |code| format!("{code}: {}", field("Message").unwrap_or_default()));
    let text: String =
        text.chars().take(MESSAGE_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect();
    io::Error::new(kind, text)
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &(dyn Error + 'static)), |error| Error::source(*error))
}
