//! What the headers of a call say about its client: whether that client repeats a referred call, and in which form it
//! needs the referral.

use std::time::Duration;

use cairn_client::method::{Kind, Method, Trait};
use cairn_core::referral::{ACCEPT_HEADER, ALTERNATIVE_HEADER};
use http::{HeaderMap, HeaderName};

/// The metadata that etcd's Go client sends with each call.
static API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
static ALTERNATIVE: HeaderName = HeaderName::from_static(ALTERNATIVE_HEADER);
static ACCEPT: HeaderName = HeaderName::from_static(ACCEPT_HEADER);
/// The calls for a member's own status, which must get the reason of its fault.
const STATUS: [&str; 3] = ["Maintenance/Status", "/maintenance/status", "/stats/store"];
/// The header with which an HTTP proxy names its client.
pub(crate) const FORWARDED_FOR: &str = "x-forwarded-for";

/// What a client does after a referral.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// The client may pass the error to its application.
    #[default]
    Unknown,
    /// The client repeats the call at its endpoints in turn, of which it may have only one.
    Retries {
        /// The time that the call had left when it arrived.
        timeout: Option<Duration>,
    },
    /// The client tries another endpoint.
    Moves,
    /// The client is a proxy that tries another endpoint, but does not resume a response that has begun.
    Forwards,
}

impl Reaction {
    /// Recognizes the client of a call.
    pub(crate) fn of(method: Option<Method>, headers: &HeaderMap, timeout: Option<Duration>) -> Self {
        let is_unrepeated = method.is_some_and(|method| method.has(Trait::Unrepeated));
        if headers.get(&ALTERNATIVE).is_some_and(|value| value == "true") {
            let is_forwarded = headers.contains_key(FORWARDED_FOR) || is_unrepeated;
            if is_forwarded { Self::Forwards } else { Self::Moves }
        } else if headers.contains_key(&API_VERSION) && !is_unrepeated {
            Self::Retries { timeout }
        } else {
            Self::Unknown
        }
    }

    /// Returns whether the client has declared another endpoint.
    pub(crate) fn has_alternative(self) -> bool {
        matches!(self, Self::Moves | Self::Forwards)
    }
}

/// The form in which a client gets a referral.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// A response whose message names the reason.
    Reason,
    /// A response with the message after which etcd's Go client repeats the call.
    NotSent,
    /// A refused HTTP/2 stream, or a closed HTTP/1.1 connection.
    TransportError,
}

impl Delivery {
    /// Returns the form that moves the client of a call.
    pub(crate) fn of(path: &str, headers: &HeaderMap) -> Self {
        let is_go = headers.contains_key(&API_VERSION);
        let needs_error = if is_go {
            // gRPC opens a refused stream once more, at its next endpoint. etcd's client would log in first, and with two
            // endpoints that login would always get the healthy one.
            Method::of_path(path)
                .is_some_and(|it| it.row().kind == Kind::Bidirectional || it.has(Trait::Unrepeated))
        } else {
            // Many clients stay at any member that responds, and leave etcd only because it has exited.
            !STATUS.iter().any(|end| path.ends_with(end))
        };
        // A proxy needs the response, to know that a write was not executed.
        let needs_response = || {
            headers.contains_key(&ACCEPT)
                || headers.contains_key(&ALTERNATIVE)
                || headers.contains_key(FORWARDED_FOR)
        };
        if needs_error && !needs_response() {
            Self::TransportError
        } else if is_go {
            Self::NotSent
        } else {
            Self::Reason
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_announces_nothing_gets_a_transport_error() {
        for (path, header, expected) in [
            ("/v3/kv/txn", "accept", Delivery::TransportError),
            ("/v3/maintenance/status", "accept", Delivery::Reason),
            ("/v2/keys/a", "x-forwarded-for", Delivery::Reason),
            ("/etcdserverpb.KV/Put", "te", Delivery::TransportError),
            ("/etcdserverpb.KV/Put", ACCEPT_HEADER, Delivery::Reason),
            ("/etcdserverpb.KV/Put", "client-api-version", Delivery::NotSent),
            ("/etcdserverpb.Watch/Watch", "client-api-version", Delivery::TransportError),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header, "1".parse().unwrap());
            assert_eq!(Delivery::of(path, &headers), expected, "{header} at {path}");
        }
    }
}
