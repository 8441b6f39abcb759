//! The credentials that a request presents, before they are checked.
//!
//! A certificate belongs to the connection. It counts only for requests that the certificate's holder made on
//! its own behalf.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cairn_client::tls::PeerCertificate;
use cairn_core::api::Secret;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, header};

/// The headers that may carry a token, in order of precedence.
static TOKEN_HEADERS: [HeaderName; 2] = [HeaderName::from_static("token"), header::AUTHORIZATION];
/// The metadata that an external JSON gateway adds.
static RELAYED: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// A request's credentials.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    pub(super) token: Option<HeaderValue>,
    /// The user name and password of HTTP basic authentication.
    pub(super) basic: Option<(String, String)>,
    pub(super) certificate: Option<PeerCertificate>,
    /// The request was relayed on behalf of another client, so the certificate names no user.
    pub(super) relayed: bool,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// Returns the credentials that consist of a token only.
    pub(crate) fn of_token(token: Option<HeaderValue>) -> Self {
        Self { token, ..Self::default() }
    }

    /// Returns the token. The header of HTTP basic authentication is a password, and no token.
    pub(crate) fn token(&self) -> Option<&HeaderValue> {
        self.token.as_ref().filter(|_| self.basic.is_none())
    }

    /// Returns the token without its scheme.
    pub(crate) fn token_text(&self) -> Option<Secret> {
        let token = self.token()?.to_str().ok()?;
        Some(Secret(token.strip_prefix("Bearer ").unwrap_or(token).to_owned()))
    }

    /// Returns whether the request uses HTTP basic authentication.
    pub(crate) fn has_password(&self) -> bool {
        self.basic.is_some()
    }

    /// Extracts the credentials of a gRPC call, which an external JSON gateway may have relayed.
    pub(crate) fn of_grpc(metadata: &HeaderMap, certificate: Option<PeerCertificate>) -> Self {
        let token = TOKEN_HEADERS.iter().find_map(|name| metadata.get(name)).cloned();
        Self { token, basic: None, certificate, relayed: metadata.contains_key(&RELAYED) }
    }

    /// Extracts the credentials of an HTTP request, which a proxy may have relayed, or a browser may have
    /// sent for a web page.
    pub(crate) fn of_http(head: &Parts) -> Self {
        let relayed =
            head.headers.contains_key("x-forwarded-for") || head.headers.contains_key(header::ORIGIN);
        Self {
            basic: basic(&head.headers),
            relayed,
            ..Self::of_grpc(&head.headers, head.extensions.get().cloned())
        }
    }
}

/// Returns the user name and password of HTTP basic authentication.
pub(crate) fn basic(headers: &HeaderMap) -> Option<(String, String)> {
    let given = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, text) = given.split_once(' ')?;
    let text = STANDARD.decode(text.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (name, password) = std::str::from_utf8(&text).ok()?.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}
