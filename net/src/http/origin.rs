//! Protects the member's own web page, and blocks cross-origin requests if that page can change keys.
//!
//! A browser sends the origin of the page that makes a request. With `--ui-writable`, that origin must be
//! this member under a known host name, or be listed in `--cors`; `*` does not count. With DNS rebinding, a
//! foreign page has an origin that matches the request, but not a known host name. Non-browser clients send
//! no origin and are unaffected.

use std::net::IpAddr;

use http::{Request, header};

/// A web page that the member serves on its client port.
#[derive(Clone, Debug)]
pub struct WebPage {
    /// The page's path, e.g. `/ui`. Responses at or below it get no CORS headers.
    pub path: &'static str,
    /// Whether the page can change keys. If so, all routes reject requests from untrusted origins.
    pub writable: bool,
    /// The host names under which the page is trusted, besides IP addresses and `localhost`.
    pub hosts: Vec<String>,
}

impl WebPage {
    /// Returns whether a request path belongs to this page.
    pub(super) fn contains(&self, path: &str) -> bool {
        path.strip_prefix(self.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Returns whether a request must be rejected because it comes from an untrusted origin.
    pub(super) fn rejects<B>(
        &self,
        request: &Request<B>,
        cors: &[String],
        host_whitelist: &[String],
    ) -> bool {
        let Some(origin) = request.headers().get(header::ORIGIN).filter(|_| self.writable) else {
            return false;
        };
        let Ok(origin) = origin.to_str() else { return true };
        if cors.iter().any(|allowed| with_port(allowed) == with_port(origin)) {
            return false;
        }
        let host = request_host(request);
        let same_origin =
            origin.split_once("://").is_some_and(|(_, origin)| origin.eq_ignore_ascii_case(host));
        let name = host_name(host);
        let known = name.parse::<IpAddr>().is_ok()
            || name.eq_ignore_ascii_case("localhost")
            || self.hosts.iter().chain(host_whitelist).any(|host| host.eq_ignore_ascii_case(name));
        !(same_origin && known)
    }
}

/// Returns the host and port that a request is addressed to; empty if the request names none.
pub(super) fn request_host<B>(request: &Request<B>) -> &str {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    host.or(request.uri().authority().map(|authority| authority.as_str())).unwrap_or_default()
}

/// Strips the port from a `Host` header, and the brackets from an IPv6 address.
pub(super) fn host_name(host: &str) -> &str {
    if let Some(rest) = host.strip_prefix('[') {
        return rest.split(']').next().unwrap_or_default();
    }
    host.split(':').next().unwrap_or_default()
}

/// Adds the default port to an origin. `--cors` requires a port, but browsers omit the default.
fn with_port(origin: &str) -> String {
    let has_port = origin
        .rsplit_once(':')
        .is_some_and(|(_, port)| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()));
    let port = if origin.starts_with("https:") { ":443" } else { ":80" };
    format!("{origin}{}", if has_port { "" } else { port })
}
