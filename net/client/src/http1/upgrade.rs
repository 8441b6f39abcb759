//! Switches an HTTP/1.1 connection to another protocol (RFC 9110, section 7.8).

use std::io;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

use crate::dial::{Dialer, Stream, Target};
use crate::tls::Protocol;

/// Connects to `url` and requests `protocol` at `path`. Returns the headers of the response and the connection. In the
/// new protocol, the client must send first.
///
/// # Errors
/// The connection failed, or the server did not switch protocols.
pub async fn upgrade(
    dialer: &Dialer,
    url: &str,
    path: &str,
    protocol: &'static str,
    mut headers: HeaderMap,
) -> io::Result<(HeaderMap, Stream)> {
    let target = Target::parse(url).map_err(io::Error::other)?;
    headers.insert(header::HOST, HeaderValue::from_str(target.authority()).map_err(io::Error::other)?);
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(protocol));
    let mut request = http::Request::get(path).body(Empty::new()).map_err(io::Error::other)?;
    *request.headers_mut() = headers;
    let response = send(dialer.connect(&target, Protocol::Http1).await?, request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(io::Error::other(format!("the server refused the upgrade: {}", response.status())));
    }
    Ok((response.headers().clone(), into_stream(response).await?))
}

/// Sends a request whose response may end the use of HTTP on the connection.
pub(super) async fn send(
    stream: Stream,
    request: http::Request<Empty<Bytes>>,
) -> io::Result<http::Response<hyper::body::Incoming>> {
    let (mut client, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    tokio::spawn(connection.with_upgrades());
    client.send_request(request).await.map_err(io::Error::other)
}

/// Returns the connection of a response from [`send`]. The client sends first, so no input of the server is buffered.
pub(super) async fn into_stream(response: http::Response<hyper::body::Incoming>) -> io::Result<Stream> {
    let upgraded = hyper::upgrade::on(response).await.map_err(io::Error::other)?;
    let parts = upgraded.downcast::<TokioIo<Stream>>().expect("the connection was created with this type");
    Ok(parts.io.into_inner())
}
