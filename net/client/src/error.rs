//! Classifies the errors that a cluster returns.
//!
//! etcd identifies its errors by their message, because many of them share a gRPC code. Only this module
//! interprets such a message; callers match on the resulting [`Error`] or on the code.

use cairn_core::error::{Code as EtcdCode, Error};
use tonic::{Code, Status};

/// Returns the error that a status message or a watch's cancel reason describes, or [`Error::Other`].
pub fn parse(message: &str) -> Error {
    // A cancel reason starts with "rpc error: code = ... desc = ".
    match message.rfind("etcdserver: ").map_or(message, |start| &message[start..]) {
        // etcd 3.4 sends some errors of its auth store untranslated.
        "auth: user name is empty" => Error::UserEmpty,
        message => Error::from_message(message),
    }
}

/// Returns the error that `status` carries, or [`Error::Other`].
pub fn of(status: &Status) -> Error {
    parse(status.message())
}

/// Returns whether the error means that the auth token is missing, expired or outdated.
pub fn needs_login(error: &Error) -> bool {
    matches!(error, Error::InvalidAuthToken | Error::AuthOldRevision | Error::UserEmpty)
}

/// Returns whether etcd 3.4 has sent an error of its auth store untranslated, which it does with the code `Unknown`.
pub fn is_untranslated_auth(error: &Error) -> bool {
    matches!(error, Error::Other(message) if message.starts_with("auth:"))
}

/// Returns whether a request that etcd forwarded to its leader has timed out, which etcd reports with the code `Unknown`.
pub fn is_forwarding_timeout(error: &Error) -> bool {
    matches!(error, Error::Other(message) if message.contains("deadline exceeded"))
}

/// Returns whether the caller or the request caused the error, so that every member would return it.
pub fn is_refusal(status: &Status) -> bool {
    matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument)
}

/// Returns whether the error may be specific to one endpoint, so that another endpoint may succeed.
pub fn is_endpoint_failure(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::Internal | Code::Cancelled => true,
        // HTTP/2 has closed the connection with ENHANCE_YOUR_CALM. A new connection starts with new counts.
        Code::ResourceExhausted => is_transport_failure(status),
        // The lock and election services send every error with this code. A repeated call gets a new token.
        Code::Unknown => match of(status) {
            Error::Other(_) | Error::InvalidAuthToken | Error::AuthOldRevision => true,
            error => matches!(
                error.code(),
                EtcdCode::Unavailable
                    | EtcdCode::Unknown
                    | EtcdCode::Canceled
                    | EtcdCode::DeadlineExceeded
                    | EtcdCode::ResourceExhausted
            ),
        },
        _ => false,
    }
}

/// Returns whether the status describes a local transport error rather than a response from the server.
pub fn is_transport_failure(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_and_cancel_reasons_parse_to_typed_errors() {
        for error in
            [Error::NoLeader, Error::InvalidAuthToken, Error::MemberNotLearner, Error::LearnerNotReady]
        {
            assert_eq!(parse(&error.to_string()), error);
            assert_eq!(parse(&error.as_status()), error);
        }
        assert_eq!(parse("auth: user name is empty"), Error::UserEmpty);
        assert_eq!(parse("transport error"), Error::Other("transport error".to_owned()));
    }
}
