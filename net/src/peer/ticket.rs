//! Tickets, with which a member proves that it listens at its peer URL.
//!
//! A passed-on request names its own caller, and anybody who reaches a peer port can claim a member's ID. A member therefore
//! sends each peer a ticket on the connections that it opens to that peer, and serves only the holders of such tickets.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cairn_core::types::MemberId;
use tonic::metadata::AsciiMetadataValue;

/// The metadata that carries a ticket, in both directions.
pub(super) const FIELD: &str = "x-cairn-ticket";

/// Issues and checks tickets, which last as long as the process.
pub(super) struct Tickets(hmac::Key);

impl Tickets {
    pub(super) fn new() -> Self {
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).expect("the kernel supplies random bytes");
        Self(hmac::Key::new(hmac::HMAC_SHA256, &secret))
    }

    /// Returns the ticket for the peer at `url`.
    pub(super) fn issue(&self, peer: MemberId, url: &str) -> AsciiMetadataValue {
        let tag = hmac::sign(&self.0, format!("{peer:x} {url}").as_bytes());
        STANDARD.encode(tag).try_into().expect("base64 is valid in metadata")
    }

    /// Returns whether `ticket` was issued for the peer at one of `urls`.
    pub(super) fn is_valid(&self, peer: MemberId, urls: &[String], ticket: &[u8]) -> bool {
        urls.iter().any(|url| verify_slices_are_equal(self.issue(peer, url).as_bytes(), ticket).is_ok())
    }
}
