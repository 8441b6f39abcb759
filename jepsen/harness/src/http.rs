//! The HTTP/1.1 test client: the production client with a timeout, a buffered body and a blocking interface.

use std::time::Duration;

use cairn_client::dial::Dialer;
pub use cairn_client::http1::Request;
use cairn_client::http1::send_once;
use http::HeaderMap;

use crate::error::Context as _;
use crate::{Error, Result, TIMEOUT, block_on};

/// The default timeout of a request. It exceeds the 7 s after which a server gives up on a request without a quorum.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The timeout of one health check. A server that is starting may accept a connection and not respond.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// A complete response.
#[derive(Clone, Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Vec<u8>,
}

impl Response {
    /// Returns the body as a string, with invalid UTF-8 replaced.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns a header's value.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Sends a request on a new connection and reads the response, whatever its status. Redirects are not followed.
///
/// # Errors
/// No complete response arrives in time.
pub fn send(request: &Request) -> Result<Response> {
    block_on(send_async(request, REQUEST_TIMEOUT))
}

/// The async form of [`send`].
///
/// # Errors
/// No complete response arrives within `timeout`.
pub async fn send_async(request: &Request, timeout: Duration) -> Result<Response> {
    exchange(&Dialer::default(), request, timeout, Body::Whole).await
}

/// Like [`send`], with the TLS settings of `dialer`.
///
/// # Errors
/// No complete response arrives in time.
pub fn send_via(dialer: &Dialer, request: &Request) -> Result<Response> {
    block_on(exchange(dialer, request, REQUEST_TIMEOUT, Body::Whole))
}

/// Like [`send_async`] for a response that may never end. Reads only the first chunk of the body.
///
/// # Errors
/// That chunk does not arrive within [`TIMEOUT`].
pub async fn send_streaming(request: &Request) -> Result<Response> {
    exchange(&Dialer::default(), request, TIMEOUT, Body::FirstChunk).await
}

/// How much of a response body to read.
enum Body {
    Whole,
    FirstChunk,
}

async fn exchange(dialer: &Dialer, request: &Request, timeout: Duration, body: Body) -> Result<Response> {
    let response = async {
        let mut reply = send_once(dialer, request).await.map_err(Error::new)?;
        let body = match body {
            Body::Whole => reply.read(usize::MAX).await.map_err(Error::new)?,
            Body::FirstChunk => reply.part().await.map_err(Error::new)?.unwrap_or_default().to_vec(),
        };
        Ok(Response { status: reply.status(), headers: reply.headers().clone(), body })
    };
    tokio::time::timeout(timeout, response).await.context("no HTTP response")?
}

/// Sends a GET request and returns the response body.
///
/// # Errors
/// No complete response arrives in time, or its status is not 200.
pub fn get(url: &str) -> Result<String> {
    block_on(get_async(url, REQUEST_TIMEOUT))
}

/// The async form of [`get`].
///
/// # Errors
/// No complete response arrives within `timeout`, or its status is not 200.
pub async fn get_async(url: &str, timeout: Duration) -> Result<String> {
    let response = send_async(&Request::new("GET", url), timeout).await.context(url)?;
    match response.status {
        200 => Ok(response.text()),
        status => Err(Error::new(format!("{url}: status {status}: {}", response.text()))),
    }
}

/// Checks once that `/health` at the base URL `url` reports true.
///
/// # Errors
/// The server is unreachable or unhealthy.
pub async fn check_health(url: &str) -> Result<()> {
    let body = get_async(&format!("{url}/health"), HEALTH_TIMEOUT).await?;
    if body.contains("\"true\"") { Ok(()) } else { Err(Error::new(format!("{url}/health: {body}"))) }
}

/// Returns the value of one series on `/metrics` at the base URL `url`. `series` is a name with its labels, if any.
///
/// # Errors
/// The server is unreachable or has no such series.
pub fn metric(url: &str, series: &str) -> Result<f64> {
    let page = get(&format!("{url}/metrics"))?;
    let value = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok());
    value.ok_or_else(|| Error::new(format!("{url}/metrics has no series {series}")))
}
