//! An HTTP/1.1 client that opens one connection per request, for `cairnctl`, discovery, peer probes and the
//! proxies.
//!
//! The caller sets the timeout and the limit on the response size. [`send`] follows redirects, because a
//! member may redirect to another member.

mod connection;
mod proxy;
mod upgrade;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

use crate::dial::{Dialer, Target};
use crate::tls::{self, Protocol};

pub use connection::Connection;
pub use upgrade::upgrade;

/// The maximum number of redirects to follow.
const REDIRECTS_MAX: usize = 10;

/// A request received no response.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{why}")]
pub struct SendError {
    why: String,
    /// Whether the server may have received and executed the request.
    pub sent: bool,
    /// Whether no connection was established.
    pub is_dial_failure: bool,
}

impl SendError {
    /// Returns the error for a request whose caller stopped waiting for the response.
    pub fn timed_out() -> Self {
        sent("timed out waiting for a response")
    }
}

impl From<SendError> for String {
    fn from(error: SendError) -> Self {
        error.why
    }
}

fn unsent(why: impl ToString) -> SendError {
    SendError { why: why.to_string(), sent: false, is_dial_failure: false }
}

fn sent(why: impl ToString) -> SendError {
    SendError { sent: true, ..unsent(why) }
}

fn dial_failure(host: &str, why: impl std::fmt::Display) -> SendError {
    SendError { is_dial_failure: true, ..unsent(format!("dial tcp {host}: {why}")) }
}

/// An HTTP request.
#[derive(Clone, Debug)]
pub struct Request {
    method: String,
    url: String,
    headers: HeaderMap,
    body: Bytes,
    proxy: Option<String>,
    connect_timeout: Option<Duration>,
    protocol: Protocol,
}

impl Request {
    /// Creates a request without a body.
    pub fn new(method: &str, url: &str) -> Self {
        Self {
            method: method.to_owned(),
            url: url.to_owned(),
            headers: HeaderMap::new(),
            body: Bytes::new(),
            proxy: None,
            connect_timeout: None,
            protocol: Protocol::Http1,
        }
    }

    /// Marks a request for a member's status, which gets a TLS handshake even if that member serves no clients yet.
    #[must_use]
    pub fn for_status(self) -> Self {
        Self { protocol: Protocol::Status, ..self }
    }

    /// Returns the URL to which the request connects: the proxy's, or else its own.
    pub fn first_hop(&self) -> &str {
        self.proxy.as_ref().unwrap_or(&self.url)
    }

    /// Replaces all headers. The `Host` header always comes from the URL.
    #[must_use]
    pub fn headers(mut self, headers: HeaderMap) -> Self {
        self.headers = headers;
        self.headers.remove(header::HOST);
        self
    }

    /// Sends the request through the HTTP proxy at this URL, which may contain a user and a password.
    #[must_use]
    pub fn through(mut self, proxy: &str) -> Self {
        let scheme = if proxy.contains("://") { "" } else { "http://" };
        self.proxy = Some(format!("{scheme}{proxy}"));
        self
    }

    /// Sets the timeout for connecting, which starts after the look-up; zero means no timeout.
    #[must_use]
    pub fn connect_timeout(mut self, limit: Duration) -> Self {
        self.connect_timeout = (!limit.is_zero()).then_some(limit);
        self
    }

    /// Sets the body and its content type.
    #[must_use]
    pub fn body(mut self, kind: &'static str, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self.header(header::CONTENT_TYPE, kind)
    }

    /// Sets the body without changing the content type.
    #[must_use]
    pub fn content(mut self, body: Bytes) -> Self {
        self.body = body;
        self
    }

    /// Sets a header, unless the value is not valid in a header.
    #[must_use]
    pub fn header(mut self, name: HeaderName, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers.insert(name, value);
        }
        self
    }

    /// Adds an auth token.
    #[must_use]
    pub fn authorization(self, token: &str) -> Self {
        self.header(header::AUTHORIZATION, token)
    }

    /// Adds basic authentication; `credentials` is `user:password`.
    #[must_use]
    pub fn basic_auth(self, credentials: &str) -> Self {
        self.header(header::AUTHORIZATION, &format!("Basic {}", STANDARD.encode(credentials)))
    }
}

/// A response whose body has not been read yet.
#[derive(Debug)]
pub struct Reply {
    response: http::Response<Incoming>,
}

impl Reply {
    /// Returns the status code.
    pub fn status(&self) -> u16 {
        self.response.status().as_u16()
    }

    /// Returns all headers.
    pub fn headers(&self) -> &HeaderMap {
        self.response.headers()
    }

    /// Returns a header's value as a string.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers().get(name)?.to_str().ok()
    }

    /// Returns the underlying response.
    pub fn into_response(self) -> http::Response<Incoming> {
        self.response
    }

    /// Reads the whole body.
    ///
    /// # Errors
    /// The connection broke, or the body is larger than `bytes_max`.
    pub async fn read(&mut self, bytes_max: usize) -> Result<Vec<u8>, String> {
        let mut body = Vec::new();
        while let Some(part) = self.part().await? {
            if body.len() + part.len() > bytes_max {
                return Err(format!("the response is larger than {bytes_max} bytes"));
            }
            body.extend_from_slice(&part);
        }
        Ok(body)
    }

    /// Reads the next chunk of the body, or `None` at its end.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn part(&mut self) -> Result<Option<Bytes>, String> {
        while let Some(frame) = self.response.body_mut().frame().await {
            if let Ok(data) = frame.map_err(|error| error.to_string())?.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }
}

/// Sends a request, follows redirects, and waits for the response headers.
///
/// # Errors
/// No response arrived. Messages that tools match are those of Go's HTTP client.
pub async fn send(dialer: &Dialer, mut request: Request) -> Result<Reply, SendError> {
    for _ in 0..REDIRECTS_MAX {
        let reply = send_once(dialer, &request).await?;
        let target = match reply.status() {
            301 | 302 | 307 | 308 => reply.header("location"),
            _ => None,
        };
        match target {
            Some(target) => request.url = resolve(&request.url, target).map_err(unsent)?,
            None => return Ok(reply),
        }
    }
    Err(unsent(format!("{} redirects more than {REDIRECTS_MAX} times", request.url)))
}

/// Resolves a redirect's location, which may be just a path.
fn resolve(from: &str, target: &str) -> Result<String, String> {
    if target.contains("://") {
        if Target::parse(target)?.is_unix() {
            return Err(format!("{from} redirects to a Unix socket"));
        }
        return Ok(target.to_owned());
    }
    let from: Uri = from.parse().map_err(|error| format!("{from}: {error}"))?;
    let (scheme, authority) = (from.scheme_str().unwrap_or("http"), from.authority());
    let authority = authority.map(ToString::to_string).unwrap_or_default();
    let slash = if target.starts_with('/') { "" } else { "/" };
    Ok(format!("{scheme}://{authority}{slash}{target}"))
}

/// Like [`send`], without following redirects.
///
/// # Errors
/// No response arrived.
pub fn send_once<'a>(dialer: &'a Dialer, request: &'a Request) -> BoxFuture<'a, Result<Reply, SendError>> {
    Box::pin(async move {
        let (target, path) = Target::parse_request(&request.url).map_err(unsent)?;
        let host = target.authority().to_owned();
        // A proxy reads a plain request, which contains the absolute URL. A request with TLS passes through a tunnel.
        let reading_proxy = request.proxy.as_deref().filter(|_| !target.is_tls());
        let path = if reading_proxy.is_some() { request.url.clone() } else { path };
        let mut message = http::Request::builder()
            .method(request.method.as_str())
            .uri(path)
            .body(Full::new(request.body.clone()))
            .map_err(unsent)?;
        *message.headers_mut() = request.headers.clone();
        message.headers_mut().insert(header::HOST, HeaderValue::from_str(&host).map_err(unsent)?);
        if let Some(proxy) = reading_proxy {
            proxy::authorize(proxy, message.headers_mut());
        }
        let connected = async {
            match &request.proxy {
                Some(proxy) => proxy::connect(dialer, proxy, &target).await,
                None => dialer.connect(&target, request.protocol).await,
            }
        };
        let connected = match request.connect_timeout {
            Some(limit) => dialer
                .timeout(request.first_hop(), limit, connected)
                .await
                .map_err(|_| dial_failure(&host, "i/o timeout"))?,
            None => connected.await,
        };
        let stream = connected.map_err(|error| match error.kind() {
            std::io::ErrorKind::ConnectionRefused => dial_failure(&host, "connect: connection refused"),
            _ => dial_failure(&host, error),
        })?;
        let (mut client, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(unsent)?;
        // The connection task ends when the request is finished.
        let connection = tokio::spawn(connection);
        let error = match client.send_request(message).await {
            Ok(response) => return Ok(Reply { response }),
            Err(error) => error,
        };
        // A server's alert that precedes the request is the error of the connection.
        let of_connection =
            if error.is_canceled() { connection.await.ok().and_then(Result::err) } else { None };
        Err(tls::alert(of_connection.as_ref().unwrap_or(&error)).map_or_else(|| sent(&error), sent))
    })
}
