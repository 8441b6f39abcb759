//! Keeps other websites from using a port through their visitors' browsers.
//!
//! A browser names the page behind each request that can change something, and behind each WebSocket. That origin must be the
//! port itself, or be listed in `--cors`. With DNS rebinding, a foreign page has the port's origin, but under a host name of its
//! own. So without TLS, a browser must also use a known name. Other clients send no origin, and may use any name.

use std::net::IpAddr;

use axum::response::Response;
use http::{Request, StatusCode, header};

use crate::http_response::error;
use crate::routes::Encrypted;

/// These paths show no data, and monitors that pose as browsers call them under any name.
const PROBES: [&str; 6] = ["/health", "/livez", "/readyz", "/metrics", "/version", "/proxy/"];

/// The web pages that may use a port. The default trusts only the port's own pages, under an IP address or `localhost`.
#[derive(Clone, Debug, Default)]
pub struct Browsers {
    /// `--cors`. `*` stands for all origins.
    pub origins: Vec<String>,
    /// The advertised host names and `--host-whitelist`. `*` stands for all names.
    pub hosts: Vec<String>,
}

impl Browsers {
    /// Returns the response to a request that an untrusted page may have sent.
    pub(crate) fn refusal<B>(&self, request: &Request<B>) -> Option<Response> {
        if let Some(origin) = request.headers().get(header::ORIGIN) {
            // Libraries for WebSockets send a URL here, whereas a browser never adds a path.
            if origin.to_str().is_ok_and(|origin| authority(origin).contains('/')) {
                return None;
            }
            if is_listed(&self.origins, origin.to_str().unwrap_or_default()) {
                return None;
            }
            if !is_same_origin(request) {
                return Some(error(StatusCode::FORBIDDEN, "This origin is not allowed: add it to --cors."));
            }
        }
        let host = request_host(request);
        let may_be_rebound = is_from_browser(request)
            && request.extensions().get::<Encrypted>().is_none()
            && !PROBES.iter().any(|probe| request.uri().path().starts_with(probe))
            && !self.knows(host_name(host));
        may_be_rebound.then(|| {
            let name = host_name(host);
            let text =
                format!("The host name {name:?} is not accepted from a browser: add its origin to --cors.");
            error(StatusCode::FORBIDDEN, &text)
        })
    }

    fn knows(&self, name: &str) -> bool {
        let of_origins = self.origins.iter().map(|origin| host_name(authority(origin)));
        let mut known = self.hosts.iter().map(String::as_str).chain(of_origins).chain(["localhost"]);
        name.parse::<IpAddr>().is_ok() || known.any(|known| known == "*" || known.eq_ignore_ascii_case(name))
    }
}

/// Returns whether a request comes from a page of the host and port that it is addressed to.
pub fn is_same_origin<B>(request: &Request<B>) -> bool {
    let origin = request.headers().get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
    origin.is_some_and(|origin| authority(origin).eq_ignore_ascii_case(request_host(request)))
}

/// Returns whether `--cors` allows an origin.
pub(super) fn is_listed(origins: &[String], origin: &str) -> bool {
    origins.iter().any(|allowed| allowed == "*" || with_port(allowed) == with_port(origin))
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

/// A page cannot remove any of these signs: its origin, the browser's languages, and the user agent of a WebSocket.
/// Only a read can lack the origin.
fn is_from_browser<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    // Libraries for WebSockets send an origin too.
    let has_origin = headers.contains_key(header::ORIGIN) && !headers.contains_key(header::UPGRADE);
    // Node sends languages too, with a header that no browser sends without `Sec-Fetch-Site`, and that no page can set.
    let is_node = headers.contains_key("sec-fetch-mode") && !headers.contains_key("sec-fetch-site");
    let has_other_sign = headers.contains_key(header::ACCEPT_LANGUAGE) && !is_node
        || agent.is_some_and(|agent| agent.contains("Gecko"));
    has_origin || has_other_sign && request.method().is_safe()
}

fn authority(origin: &str) -> &str {
    origin.split_once("://").map_or(origin, |(_, authority)| authority)
}

/// Adds the default port to an origin. `--cors` requires a port, but browsers omit the default.
fn with_port(origin: &str) -> String {
    let has_port = origin
        .rsplit_once(':')
        .is_some_and(|(_, port)| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()));
    let port = if origin.starts_with("https:") { ":443" } else { ":80" };
    format!("{origin}{}", if has_port { "" } else { port })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIREFOX: (&str, &str) =
        ("user-agent", "Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/140.0");
    const LANGUAGE: (&str, &str) = ("accept-language", "*");
    const WEBSOCKET: (&str, &str) = ("upgrade", "websocket");

    fn request(host: &str, path: &str, headers: &[(&str, &str)]) -> Request<()> {
        let builder = Request::builder().uri(path).header("host", host);
        headers.iter().fold(builder, |builder, (name, value)| builder.header(*name, *value)).body(()).unwrap()
    }

    #[test]
    fn only_the_ports_own_pages_and_listed_origins_are_served() {
        let listed = Browsers {
            origins: vec!["https://etcd.example.org:443".to_owned()],
            hosts: vec!["m0.example.org".to_owned()],
        };
        let rebound = ("origin", "http://evil.org:2379");
        // The host, the headers, and whether the default and `listed` serve the request.
        type Headers<'a> = &'a [(&'a str, &'a str)];
        let cases: &[(&str, Headers<'_>, [bool; 2])] = &[
            ("any.name:2379", &[], [true, true]),
            ("any.name:2379", &[LANGUAGE, ("sec-fetch-mode", "cors")], [true, true]),
            ("any.name:2379", &[WEBSOCKET, ("origin", "http://any.name:2379")], [true, true]),
            ("127.0.0.1:2379", &[FIREFOX, ("origin", "http://127.0.0.1:2379")], [true, true]),
            ("any.name:2379", &[WEBSOCKET, ("origin", "http://localhost/")], [true, true]),
            ("[::1]:2379", &[("origin", "https://[::1]:2379")], [true, true]),
            ("localhost:2379", &[FIREFOX], [true, true]),
            ("m0.example.org", &[("origin", "https://m0.example.org")], [false, true]),
            ("etcd.example.org", &[FIREFOX], [false, true]),
            ("127.0.0.1:2379", &[("origin", "https://etcd.example.org")], [false, true]),
            ("127.0.0.1:2379", &[("origin", "http://etcd.example.org")], [false, false]),
            ("127.0.0.1:2379", &[("origin", "http://127.0.0.1:8080")], [false, false]),
            ("127.0.0.1:2379", &[WEBSOCKET, ("origin", "http://evil.org")], [false, false]),
            ("127.0.0.1:2379", &[("origin", "null")], [false, false]),
            ("evil.org:2379", &[rebound], [false, false]),
            ("evil.org:2379", &[WEBSOCKET, FIREFOX, rebound], [false, false]),
            ("evil.org:2379", &[LANGUAGE, ("user-agent", "curl")], [false, false]),
        ];
        let all = Browsers { origins: vec!["*".to_owned()], hosts: Vec::new() };
        for (host, headers, expected) in cases {
            let request = request(host, "/v3/kv/range", headers);
            let served = [&Browsers::default(), &listed].map(|it| it.refusal(&request).is_none());
            assert_eq!(served, *expected, "{host} {headers:?}");
            assert!(all.refusal(&request).is_none(), "{host} {headers:?}");
        }
    }

    #[test]
    fn a_post_comes_from_a_browser_only_if_it_has_an_origin() {
        for (header, is_served) in [(LANGUAGE, true), (("origin", "http://evil.org"), false)] {
            let mut request = request("evil.org", "/v3/kv/put", &[header]);
            *request.method_mut() = http::Method::POST;
            assert_eq!(Browsers::default().refusal(&request).is_none(), is_served);
        }
    }

    #[test]
    fn any_name_is_known_with_tls_and_for_a_probe() {
        assert!(Browsers::default().refusal(&request("any.name", "/readyz", &[FIREFOX])).is_none());
        let mut page = request("any.name", "/ui", &[FIREFOX]);
        assert!(Browsers::default().refusal(&page).is_some());
        page.extensions_mut().insert(Encrypted);
        assert!(Browsers::default().refusal(&page).is_none());
    }
}
