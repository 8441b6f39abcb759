//! The client's side of a referral, with which a member that cannot serve a request sends it to another member.
//!
//! A referred request was not executed. A member refers the clients that declare an alternative at once, and lets the
//! others wait. If the alternatives fail, a client therefore asks that member again without the declaration.

use std::collections::VecDeque;
use std::time::Duration;

use cairn_core::referral::{ACCEPT_HEADER, ALTERNATIVE_HEADER, HEADER};
use http::{HeaderMap, HeaderValue};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

/// How long a request waits while all members refer it. A member lets a request wait as long by default.
pub const TIMEOUT: Duration = Duration::from_secs(7);
/// The pause before members that have all referred a request are asked again.
pub const PAUSE: Duration = Duration::from_millis(100);

/// Returns the member's mode if `status` is a referral.
pub fn mode(status: &Status) -> Option<&str> {
    status.metadata().get(HEADER).filter(|_| status.code() == Code::Unavailable)?.to_str().ok()
}

/// Like [`mode`], for an HTTP response.
pub fn http_mode(status: u16, headers: &HeaderMap) -> Option<&str> {
    headers.get(HEADER).filter(|_| status == 503)?.to_str().ok()
}

/// Tells a user why a member in `mode` has referred a request.
pub fn describe(mode: &str) -> String {
    format!("{} ({mode})", cairn_core::referral::reason(mode))
}

/// Declares whether the request can go to another member.
pub fn declare_alternative(headers: &mut HeaderMap, has_alternative: bool) {
    headers.insert(ACCEPT_HEADER, HeaderValue::from_static("true"));
    if has_alternative {
        headers.insert(ALTERNATIVE_HEADER, HeaderValue::from_static("true"));
    } else {
        headers.remove(ALTERNATIVE_HEADER);
    }
}

/// The attempts of one HTTP request: each endpoint once, and then rounds through those that refer it.
#[derive(Debug)]
pub struct Attempts<'a> {
    remaining: VecDeque<&'a str>,
    referring: VecDeque<&'a str>,
    is_first_round: bool,
    start: Instant,
    referral_timeout: Duration,
}

impl<'a> Attempts<'a> {
    /// Starts at the first endpoint. Rounds after the second begin only within `referral_timeout`.
    pub fn new(endpoints: &'a [String], referral_timeout: Duration) -> Self {
        let remaining = endpoints.iter().map(String::as_str).collect();
        Self {
            remaining,
            referring: VecDeque::new(),
            is_first_round: true,
            start: Instant::now(),
            referral_timeout,
        }
    }

    /// Returns the next endpoint, and whether the request has an alternative to it.
    pub async fn next(&mut self) -> Option<(&'a str, bool)> {
        if self.remaining.is_empty() && self.is_referred() {
            if !std::mem::take(&mut self.is_first_round) {
                if self.start.elapsed() >= self.referral_timeout {
                    return None;
                }
                sleep(PAUSE).await;
            }
            self.remaining.append(&mut self.referring);
        }
        let endpoint = self.remaining.pop_front()?;
        Some((endpoint, self.is_first_round && !self.remaining.is_empty()))
    }

    /// Records that `endpoint` has referred the request.
    pub fn record_referral(&mut self, endpoint: &'a str) {
        self.referring.push_back(endpoint);
    }

    /// Returns whether an endpoint has referred the request in the latest round.
    pub fn is_referred(&self) -> bool {
        !self.referring.is_empty()
    }
}
