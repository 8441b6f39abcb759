//! Member and listener URLs. The parser implements the part of Go's URL grammar that etcd's flags and
//! requests use, with etcd's error messages. It never resolves host names.
//!
//! Invariant: a [`Url`] prints in the canonical form that is hashed into the member ID. Members that are
//! given the same URL therefore derive the same ID, which is also the ID that etcd derives.

use core::net::IpAddr;
use std::fmt;

use crate::go::quote;

/// An invalid URL or URL list. The messages are those of etcd and etcdctl.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The list was empty.
    #[error("no valid URLs given")]
    Empty,
    /// The string is not a URL.
    #[error("parse {}: {reason}", quote(url))]
    Parse {
        /// The input, without its fragment.
        url: String,
        /// The syntax error.
        reason: String,
    },
    /// etcd does not support the scheme.
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    /// The host or the port is missing.
    #[error("URL address does not have the form \"host:port\": {0}")]
    HostPort(String),
    /// The URL has a path.
    #[error("URL must not contain a path: {0}")]
    Path(String),
}

/// One URL that etcd accepts for a listener or a member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// `http`, `https`, `unix` or `unixs`, in lower case.
    pub scheme: String,
    /// The user info before `@`. It is unused, but affects the member ID.
    pub user: Option<String>,
    /// Host name or address; an IPv6 address has no brackets here.
    pub host: String,
    /// The port: digits, or empty.
    pub port: String,
    /// The path; only a `unix` URL can have one.
    pub path: String,
    /// The query with its `?` and the fragment with its `#`. Like the user info, they affect only the member
    /// ID.
    pub tail: String,
}

impl Url {
    /// Parses one URL.
    ///
    /// # Errors
    /// etcd would reject the URL.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let text = text.trim();
        let (url, fragment) = text.split_once('#').unwrap_or((text, ""));
        let fail = |reason: &str| UrlError::Parse { url: url.to_owned(), reason: reason.to_owned() };
        if url.bytes().any(|byte| byte < 0x20 || byte == 0x7f) {
            return Err(fail("net/url: invalid control character in URL"));
        }
        let (scheme, rest) = split_scheme(url).map_err(fail)?;
        let (rest, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
        let (authority, path) = match rest.strip_prefix("//") {
            Some(after) => after.split_at(after.find('/').unwrap_or(after.len())),
            None if scheme.is_empty() && rest.split('/').next().is_some_and(|first| first.contains(':')) => {
                return Err(fail("first path segment in URL cannot contain colon"));
            }
            None => ("", rest),
        };
        let (user, address) = match authority.rsplit_once('@') {
            Some((user, address)) => (Some(user), address),
            None => (None, authority),
        };
        if !user.unwrap_or("").chars().all(|c| c.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(c))
        {
            return Err(fail("net/url: invalid userinfo"));
        }
        check_host(address).map_err(|reason| fail(&reason))?;
        let is_unix = match scheme.as_str() {
            "http" | "https" => false,
            "unix" | "unixs" => true,
            _ => return Err(UrlError::Scheme(text.to_owned())),
        };
        let (host, port) = match split_host_port(address) {
            Some(parts) => parts,
            None if is_unix && !(address.is_empty() && path.is_empty()) => (address, ""),
            None => return Err(UrlError::HostPort(text.to_owned())),
        };
        if !is_unix && !path.is_empty() {
            return Err(UrlError::Path(text.to_owned()));
        }
        // Go drops an empty fragment when it prints the URL.
        let tail = if fragment.is_empty() { query.to_owned() } else { format!("{query}#{fragment}") };
        let (user, host) = (user.map(str::to_owned), host.to_owned());
        Ok(Self { scheme, user, host, port: port.to_owned(), path: path.to_owned(), tail })
    }

    /// Returns whether the scheme uses TLS.
    pub fn is_tls(&self) -> bool {
        matches!(self.scheme.as_str(), "https" | "unixs")
    }

    /// Returns whether the URL names a unix socket.
    pub fn is_unix(&self) -> bool {
        matches!(self.scheme.as_str(), "unix" | "unixs")
    }

    /// Returns whether only processes of the same host can connect to this URL.
    pub fn is_local(&self) -> bool {
        self.is_unix()
            || self.host == "localhost"
            || self.ip().is_some_and(|ip| ip.to_canonical().is_loopback())
    }

    /// Returns the URL with one spelling of its host and port. It is only for comparisons outside the replicated state,
    /// because member IDs and the effect of log entries depend on the given spelling.
    #[must_use]
    pub fn normalized(&self) -> Self {
        if self.is_unix() {
            return self.clone();
        }
        let port = self.port_number().map_or_else(|| self.port.clone(), |port| port.to_string());
        Self { host: normalize_host(&self.host), port, ..self.clone() }
    }

    /// Returns the port number, if it is valid.
    pub fn port_number(&self) -> Option<u16> {
        self.port.parse().ok()
    }

    /// Returns the host if it is an IP address.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Returns `host:port`, with brackets around an IPv6 address.
    pub fn host_port(&self) -> String {
        if self.is_unix() && self.port.is_empty() {
            self.host.clone()
        } else if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://", self.scheme)?;
        if let Some(user) = &self.user {
            write!(f, "{user}@")?;
        }
        write!(f, "{}{}{}", self.host_port(), self.path, self.tail)
    }
}

/// Validates a member's peer URLs and returns them canonicalized and sorted. As in etcd, duplicates are kept,
/// and a unix socket also needs the form `host:port`.
///
/// # Errors
/// The list is empty or contains an invalid URL.
pub fn parse_urls<S: AsRef<str>>(urls: &[S]) -> Result<Vec<String>, UrlError> {
    if urls.is_empty() {
        return Err(UrlError::Empty);
    }
    let parse = |text: &S| {
        let url = Url::parse(text.as_ref())?;
        if url.is_unix() && url.port.is_empty() {
            return Err(UrlError::HostPort(text.as_ref().trim().to_owned()));
        }
        if !url.path.is_empty() {
            return Err(UrlError::Path(text.as_ref().trim().to_owned()));
        }
        Ok(url.to_string())
    };
    let mut out = urls.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    out.sort_unstable();
    Ok(out)
}

/// Returns whether `urls` has `url` in any spelling. See [`Url::normalized`].
pub fn has_url(urls: &[String], url: &str) -> bool {
    let normalized =
        |text: &str| Url::parse(text).map_or_else(|_| text.to_owned(), |url| url.normalized().to_string());
    urls.iter().any(|other| normalized(other) == normalized(url))
}

/// Returns the shortest form of an address, or a name in lower case. An IPv6 zone stays as it is.
pub fn normalize_host(host: &str) -> String {
    let (address, zone) = host.split_at(host.find('%').unwrap_or(host.len()));
    address
        .parse::<IpAddr>()
        .map_or_else(|_| host.to_ascii_lowercase(), |ip| format!("{}{zone}", ip.to_canonical()))
}

/// Splits off the scheme and lower-cases it. The scheme is empty if the URL has none.
fn split_scheme(url: &str) -> Result<(String, &str), &'static str> {
    for (at, byte) in url.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' => {}
            b'0'..=b'9' | b'+' | b'-' | b'.' if at > 0 => {}
            b':' if at == 0 => return Err("missing protocol scheme"),
            b':' => return Ok((url[..at].to_ascii_lowercase(), &url[at + 1..])),
            _ => break,
        }
    }
    Ok((String::new(), url))
}

/// Validates a host and port as Go's parser does.
fn check_host(address: &str) -> Result<(), String> {
    let port = if address.starts_with('[') {
        let close = address.rfind(']').ok_or("missing ']' in host")?;
        &address[close + 1..]
    } else {
        address.rfind(':').map_or("", |colon| &address[colon..])
    };
    let digits = port.strip_prefix(':');
    if !port.is_empty() && !digits.is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_digit())) {
        return Err(format!("invalid port {} after host", quote(port)));
    }
    let bad =
        |c: &char| c.is_ascii() && !c.is_ascii_alphanumeric() && !"-_.~!$&'()*+,;=:[]<>\"%".contains(*c);
    if let Some(c) = address.chars().find(bad) {
        return Err(format!("invalid character {} in host name", quote(&c.to_string())));
    }
    // A host name must not contain percent escapes. Only an IPv6 zone may contain a percent sign.
    if let Some(at) = address.find('%')
        && !(address.starts_with('[') && address[at..].starts_with("%25"))
    {
        let escape: String = address[at..].chars().take(3).collect();
        return Err(format!("invalid URL escape {}", quote(&escape)));
    }
    Ok(())
}

/// Splits an address like Go's `net.SplitHostPort`. Either part may be empty, but the colon is required.
fn split_host_port(address: &str) -> Option<(&str, &str)> {
    let (host, port) = address.rsplit_once(':')?;
    match host.strip_prefix('[') {
        Some(inner) => {
            let ip = inner.strip_suffix(']').filter(|ip| !ip.contains(['[', ']']))?;
            Some((ip, port))
        }
        None => (!host.contains([':', '[', ']'])).then_some((host, port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_urls_get_etcds_errors() {
        let scheme = "URL scheme must be http, https, unix, or unixs: ";
        let host_port = "URL address does not have the form \"host:port\": ";
        let path = "URL must not contain a path: ";
        for (url, error) in [
            ("foo", format!("{scheme}foo")),
            ("", scheme.to_owned()),
            ("ftp://a:1", format!("{scheme}ftp://a:1")),
            ("localhost:2380", format!("{scheme}localhost:2380")),
            ("//a:1", format!("{scheme}//a:1")),
            ("http", format!("{scheme}http")),
            ("/x:y", format!("{scheme}/x:y")),
            ("http://foo", format!("{host_port}http://foo")),
            ("http:a:1", format!("{host_port}http:a:1")),
            ("http://[::1]", format!("{host_port}http://[::1]")),
            ("http://::1:80", format!("{host_port}http://::1:80")),
            ("unix://x", format!("{host_port}unix://x")),
            ("unix:///a:b", format!("{host_port}unix:///a:b")),
            ("http://foo:1/", format!("{path}http://foo:1/")),
            ("http://foo:1/path", format!("{path}http://foo:1/path")),
            ("unixs://x:y", "parse \"unixs://x:y\": invalid port \":y\" after host".to_owned()),
            ("http://a:%zz", "parse \"http://a:%zz\": invalid port \":%zz\" after host".to_owned()),
            ("http://a b:1", "parse \"http://a b:1\": invalid character \" \" in host name".to_owned()),
            ("http://[::1", "parse \"http://[::1\": missing ']' in host".to_owned()),
            ("http://a%41:1", "parse \"http://a%41:1\": invalid URL escape \"%41\"".to_owned()),
            (
                "127.0.0.1:80",
                "parse \"127.0.0.1:80\": first path segment in URL cannot contain colon".to_owned(),
            ),
            ("http://u b@a:1", "parse \"http://u b@a:1\": net/url: invalid userinfo".to_owned()),
            (
                "http://a\tb:1",
                "parse \"http://a\\tb:1\": net/url: invalid control character in URL".to_owned(),
            ),
            (":80", "parse \":80\": missing protocol scheme".to_owned()),
        ] {
            assert_eq!(parse_urls(&[url]).map_err(|error| error.to_string()), Err(error), "{url}");
        }
        assert_eq!(parse_urls::<&str>(&[]), Err(UrlError::Empty));
    }

    #[test]
    fn urls_become_canonical() {
        for (given, canonical) in [
            (vec!["http://b:2", "http://a:1"], vec!["http://a:1", "http://b:2"]),
            (vec![" http://a:1 "], vec!["http://a:1"]),
            (vec!["HTTP://a:1"], vec!["http://a:1"]),
            (vec!["http://a:1", "http://a:1"], vec!["http://a:1", "http://a:1"]),
            (vec!["http://:80"], vec!["http://:80"]),
            (vec!["http://a:"], vec!["http://a:"]),
            (vec!["http://a:99999"], vec!["http://a:99999"]),
            (vec!["http://[::1]:2380"], vec!["http://[::1]:2380"]),
            (vec!["http://u@a:1?q=1#f"], vec!["http://u@a:1?q=1#f"]),
            (vec!["unix://localhost:1"], vec!["unix://localhost:1"]),
        ] {
            assert_eq!(parse_urls(&given), Ok(canonical.iter().map(|url| (*url).to_owned()).collect()));
        }
    }
}
