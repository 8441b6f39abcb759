//! Adapts the responses with which a member sends a client to other members.
//!
//! jetcd moves only with its default policy, `round_robin`. With a policy that picks the first endpoint, it stays at
//! the sick member. Its listeners get one `onError` when their stream is referred, and then resume.

use cairn_core::error::Error;
use cairn_core::referral;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};

use crate::dispatch::Delivery;
use crate::fair::Source;

static MODE: HeaderName = HeaderName::from_static(referral::HEADER);

/// Gives a referral the form that its client needs. Other responses stay as they are.
pub(super) fn deliver<B>(response: &mut Response<B>, delivery: Delivery) -> Result<(), h2::Error> {
    let Some(mode) = response.headers().get(&MODE) else { return Ok(()) };
    let reason = Error::Referred(mode.to_str().unwrap_or_default().to_owned()).to_string();
    match (delivery, response.headers_mut().get_mut("grpc-message")) {
        (Delivery::TransportError, _) => return Err(h2::Reason::REFUSED_STREAM.into()),
        (Delivery::Reason, Some(message)) => {
            *message = HeaderValue::try_from(reason).expect("the reason is ASCII, and the mode was a header");
        }
        (Delivery::Reason | Delivery::NotSent, _) => {}
    }
    Ok(())
}

/// Ends the current HTTP/1.1 connection after this response, if its client is asked to reconnect.
pub(super) fn announce_close<B>(response: &mut Response<B>) {
    let is_draining = Source::current().is_some_and(|source| source.is_draining());
    if is_draining && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
}
