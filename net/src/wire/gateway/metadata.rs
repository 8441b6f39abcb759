//! Converts the headers of an HTTP request into the metadata and the timeout of its gRPC call.

use std::time::Duration;

use cairn_core::referral::ALTERNATIVE_HEADER;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use tonic::Code;

use crate::api::deadline_exceeded;
use crate::dispatch::FORWARDED_FOR;
use crate::http_response::Failure;

/// The prefix of the headers that become metadata.
const PREFIX: &str = "grpc-metadata-";
/// Headers that describe the call itself, like those that start with `grpc-`. Clients cannot set them.
const RESERVED: [&str; 4] = ["content-length", "content-type", "te", "user-agent"];
const TOKEN: HeaderName = HeaderName::from_static("token");
const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// The largest number in gRPC's timeout header.
const TIMEOUT_NUMBER_MAX: u64 = 99_999_999;

/// Returns the call's headers, and its timeout if it has one.
pub(super) fn of_request(headers: &HeaderMap) -> Result<(HeaderMap, Option<Duration>), Failure> {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = name.as_str().strip_prefix(PREFIX);
        let name = name.filter(|name| !name.starts_with("grpc-") && !RESERVED.contains(name));
        if let Some(Ok(name)) = name.map(HeaderName::try_from) {
            metadata.append(name, value.clone());
        }
    }
    for name in [ALTERNATIVE_HEADER, FORWARDED_FOR] {
        if let Some(value) = headers.get(name) {
            metadata.insert(name, value.clone());
        }
    }
    let authorization = headers.get(header::AUTHORIZATION).or(metadata.get(header::AUTHORIZATION));
    if let Some(token) = authorization.and_then(token) {
        metadata.entry(TOKEN).or_insert(token);
    }
    Ok((metadata, headers.get(TIMEOUT).map(timeout).transpose()?.flatten()))
}

fn token(authorization: &HeaderValue) -> Option<HeaderValue> {
    let token = authorization.to_str().ok()?;
    HeaderValue::from_str(token.strip_prefix("Bearer ").unwrap_or(token).trim()).ok()
}

/// Parses `Grpc-Timeout`. Unlike in gRPC, the number may have a sign and any length, and zero is no timeout.
fn timeout(value: &HeaderValue) -> Result<Option<Duration>, Failure> {
    let text = String::from_utf8_lossy(value.as_bytes());
    let invalid = || Failure::new(Code::InvalidArgument, format!("invalid grpc-timeout: {text}"));
    let mut characters = text.chars();
    let unit: i128 = match characters.next_back() {
        None => return Ok(None),
        Some('H') => 3_600_000_000_000,
        Some('M') => 60_000_000_000,
        Some('S') => 1_000_000_000,
        Some('m') => 1_000_000,
        Some('u') => 1_000,
        Some('n') => 1,
        Some(_) => return Err(invalid()),
    };
    let number: i64 = characters.as_str().parse().map_err(|_| invalid())?;
    if number < 0 {
        return Err(deadline_exceeded().into());
    }
    let timeout = Duration::from_nanos(u64::try_from(i128::from(number) * unit).unwrap_or(u64::MAX));
    Ok((number > 0).then_some(timeout.min(Duration::from_secs(TIMEOUT_NUMBER_MAX))))
}
