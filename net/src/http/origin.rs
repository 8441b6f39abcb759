//! Blocks cross-origin requests to a member whose own web page can change keys (`--ui-writable`).
//!
//! A browser sends the origin of the page that makes a request. That origin must be this member under a known
//! host name, or be listed in `--cors`; `*` does not count. With DNS rebinding, a foreign page has an origin
//! that matches the request, but not a known host name. Non-browser clients send no origin and are
//! unaffected.

use std::net::IpAddr;

use http::{Request, header};

use super::client_port::{ClientHttp, host_name};

/// Adds the default port to an origin. `--cors` requires a port, but browsers omit the default.
fn with_port(origin: &str) -> String {
    let has_port = origin
        .rsplit_once(':')
        .is_some_and(|(_, port)| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()));
    let port = if origin.starts_with("https:") { ":443" } else { ":80" };
    format!("{origin}{}", if has_port { "" } else { port })
}

impl ClientHttp {
    /// Returns whether a request comes from a web page that is not trusted.
    pub(super) fn is_foreign<B>(&self, request: &Request<B>) -> bool {
        let Some(ui) = self.ui.as_ref().filter(|ui| ui.writable) else { return false };
        let Some(origin) = request.headers().get(header::ORIGIN) else { return false };
        let Ok(origin) = origin.to_str() else { return true };
        if self.cors.iter().any(|named| with_port(named) == with_port(origin)) {
            return false;
        }
        let asked = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        let asked =
            asked.or(request.uri().authority().map(|authority| authority.as_str())).unwrap_or_default();
        let own = origin.split_once("://").is_some_and(|(_, host)| host.eq_ignore_ascii_case(asked));
        let name = host_name(asked);
        let known = || {
            name.parse::<IpAddr>().is_ok()
                || name.eq_ignore_ascii_case("localhost")
                || ui.hosts.iter().chain(&self.host_whitelist).any(|host| host.eq_ignore_ascii_case(name))
        };
        !(own && known())
    }
}
