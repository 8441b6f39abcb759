//! What the wire tells the later stages about a call, besides its messages.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cairn_client::method::Method;
use cairn_client::tls::PeerCertificate;
use cairn_core::api::ALLOW_OUTDATED;
use cairn_core::referral::ALTERNATIVE_HEADER;
use http::{HeaderMap, HeaderName};

use crate::fair::Source;

/// The metadata by which a client asks to be rejected while the member has no leader.
static REQUIRE_LEADER: HeaderName = HeaderName::from_static("hasleader");
static OUTDATED: HeaderName = HeaderName::from_static(ALLOW_OUTDATED);
static ALTERNATIVE: HeaderName = HeaderName::from_static(ALTERNATIVE_HEADER);

/// What all calls of a connection share.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub(crate) address: Option<SocketAddr>,
    /// The certificate that may name the caller.
    pub(crate) certificate: Option<PeerCertificate>,
    pub(crate) source: Option<Source>,
}

/// The start of a call.
#[derive(Debug)]
pub(crate) struct Head<'a> {
    pub(crate) method: Method,
    pub(crate) connection: &'a Connection,
    /// The call's gRPC metadata.
    pub(crate) metadata: &'a HeaderMap,
    pub(crate) arrived: Instant,
    pub(crate) options: Options,
}

/// What a client asks for outside its messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) timeout: Option<Duration>,
    /// Whether the wire can send a response before all of it has been read.
    pub(crate) accepts_frames: bool,
    pub(crate) requires_leader: bool,
    pub(crate) allows_outdated: bool,
    /// Whether the client says if it has another endpoint, as only Cairn's own clients do.
    pub(crate) names_alternative: bool,
}

impl Options {
    pub(crate) fn new(metadata: &HeaderMap, timeout: Option<Duration>, accepts_frames: bool) -> Self {
        Self {
            timeout,
            accepts_frames,
            requires_leader: metadata.get(&REQUIRE_LEADER).is_some_and(|value| value == "true"),
            allows_outdated: metadata.contains_key(&OUTDATED),
            names_alternative: metadata.contains_key(&ALTERNATIVE),
        }
    }
}
