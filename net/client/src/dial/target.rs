//! Parses endpoint URLs into a TCP address or a Unix socket, with or without TLS.
//!
//! The accepted forms are those of etcd's client: `http(s)://host:port`, and `unix(s):path` with or without
//! `//`.

use std::net::IpAddr;
use std::os::unix::fs::FileTypeExt as _;

use http::Uri;
use rustls::pki_types::ServerName;

/// A parsed endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The name that the server's certificate must have. For a socket it is the file name without a port.
    pub(super) host: String,
    pub(super) address: Address,
    authority: String,
    is_tls: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Address {
    Port(u16),
    Socket(String),
}

/// Converts an endpoint to a URL. `host:port` gets the scheme `https` if `is_tls`, otherwise `http`. `:port`
/// means localhost.
pub fn with_scheme(endpoint: &str, is_tls: bool) -> String {
    if split_unix(endpoint).is_some() {
        return endpoint.to_owned();
    }
    if let Some((scheme, rest)) = endpoint.split_once("://") {
        return format!("{}://{rest}", scheme.to_ascii_lowercase());
    }
    let host = if endpoint.starts_with(':') { "localhost" } else { "" };
    format!("{}://{host}{endpoint}", if is_tls { "https" } else { "http" })
}

impl Target {
    /// Parses an endpoint's URL.
    ///
    /// # Errors
    /// The URL is malformed or has an unknown scheme.
    pub fn parse(url: &str) -> Result<Self, String> {
        match split_unix(url) {
            Some((path, is_tls)) => Ok(Self::socket(path.trim_end_matches('/'), is_tls)),
            None => Self::parse_request(url).map(|(target, _)| target),
        }
    }

    /// Splits the URL of an HTTP request into the endpoint and the path with its query.
    pub(crate) fn parse_request(url: &str) -> Result<(Self, String), String> {
        if let Some((rest, is_tls)) = split_unix(url) {
            // Only the file system knows where the socket's path ends and the request's path begins.
            let is_socket =
                |path: &str| std::fs::metadata(path).is_ok_and(|file| file.file_type().is_socket());
            let mut splits = rest.match_indices('/').map(|(at, _)| rest.split_at(at));
            let (socket, path) = splits
                .find(|(socket, _)| is_socket(socket))
                .ok_or_else(|| format!("{url}: no such socket"))?;
            return Ok((Self::socket(socket, is_tls), path.to_owned()));
        }
        let uri: Uri = url.parse().map_err(|error| format!("{url}: {error}"))?;
        let is_tls = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {url}")),
        };
        let authority = uri.authority().ok_or_else(|| format!("{url}: the URL has no host"))?;
        let host_port = authority.as_str().rsplit('@').next().unwrap_or_default();
        // `Uri` takes an invalid port for a missing one.
        if uri.port().is_none() && host_port.trim_end_matches(':') != authority.host() {
            return Err(format!("{url}: the port is not a number up to 65535"));
        }
        let target = Self {
            host: authority.host().trim_matches(['[', ']']).replacen("%25", "%", 1),
            address: Address::Port(uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 })),
            authority: host_port.to_owned(),
            is_tls,
        };
        Ok((target, uri.path_and_query().map_or("/", |path| path.as_str()).to_owned()))
    }

    fn socket(path: &str, is_tls: bool) -> Self {
        let name = path.rsplit('/').next().unwrap_or_default();
        let name = name.rsplit_once(':').map_or(name, |(host, _)| host).trim_matches(['[', ']']);
        let host = if ServerName::try_from(name).is_ok() { name } else { "localhost" }.to_owned();
        Self { host, address: Address::Socket(path.to_owned()), authority: "localhost".to_owned(), is_tls }
    }

    /// Returns the value of the `Host` header, which excludes user information.
    pub(crate) fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns `host:port`, with the scheme's default port if the URL has none. A Unix socket has no such address.
    pub(crate) fn host_port(&self) -> Option<String> {
        let Address::Port(port) = self.address else { return None };
        let host = &self.host;
        Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
    }

    /// Returns whether connections are encrypted.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns whether the target is a Unix socket.
    pub fn is_unix(&self) -> bool {
        matches!(self.address, Address::Socket(_))
    }

    /// Returns whether the target is on the dialing host: a socket, a loopback address or an unspecified
    /// address.
    pub(crate) fn is_local(&self) -> bool {
        let is_local = |ip: IpAddr| ip.to_canonical().is_loopback() || ip.is_unspecified();
        self.is_unix() || self.host.eq_ignore_ascii_case("localhost") || self.host.parse().is_ok_and(is_local)
    }
}

/// For a Unix socket URL, returns the part after the scheme and whether the scheme uses TLS.
fn split_unix(url: &str) -> Option<(&str, bool)> {
    let (scheme, rest) = url.split_once(':')?;
    matches!(scheme, "unix" | "unixs").then(|| (rest.strip_prefix("//").unwrap_or(rest), scheme == "unixs"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_selects_the_transport() {
        let socket = |path: &str| Address::Socket(path.to_owned());
        for (endpoint, host, address, is_tls) in [
            ("a:1", "a", Address::Port(1), false),
            (":1", "localhost", Address::Port(1), false),
            ("https://[::1]", "::1", Address::Port(443), true),
            ("[fe80::1%25lo]:1", "fe80::1%lo", Address::Port(1), false),
            ("unix:a:1", "a", socket("a:1"), false),
            ("unixs://127.0.0.1:2379", "127.0.0.1", socket("127.0.0.1:2379"), true),
            ("unixs:///run/etcd.sock", "etcd.sock", socket("/run/etcd.sock"), true),
        ] {
            let target = Target::parse(&with_scheme(endpoint, false)).unwrap();
            assert_eq!((target.host.as_str(), target.address, target.is_tls), (host, address, is_tls));
        }
        for url in ["htps://a:1", "http://a:99999", "http://a:2379x", "https://[::1]:65536"] {
            assert!(Target::parse(url).is_err(), "{url}");
        }
    }

    #[test]
    fn a_request_path_begins_after_the_socket() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let _listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let url = format!("unix://{}", path.display());
        let expected = (Target::parse(&url).unwrap(), "/v2/keys?a=b".to_owned());
        assert_eq!(Target::parse_request(&format!("{url}/v2/keys?a=b")), Ok(expected));
    }
}
