//! Connections through an HTTP proxy. TLS runs end to end, in a `CONNECT` tunnel (RFC 9110, section 9.3.6).

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Uri, header};
use http_body_util::Empty;
use percent_encoding::percent_decode_str;

use super::upgrade;
use crate::dial::{Dialer, Stream, Target};
use crate::tls::Protocol;

/// Opens a connection for requests to `target`: to the proxy itself for plain text, and through a tunnel for TLS.
pub(super) async fn connect(dialer: &Dialer, proxy: &str, target: &Target) -> io::Result<Stream> {
    let stream = dialer.connect(&Target::parse(proxy).map_err(io::Error::other)?, Protocol::Http1).await?;
    if !target.is_tls() {
        return Ok(stream);
    }
    dialer.secure(target, Protocol::Http1, tunnel(stream, proxy, target).await?).await
}

/// Adds the credentials of the proxy's URL, if it has any.
pub(super) fn authorize(proxy: &str, headers: &mut HeaderMap) {
    let Ok(uri) = proxy.parse::<Uri>() else { return };
    let Some((user, _)) = uri.authority().and_then(|authority| authority.as_str().rsplit_once('@')) else {
        return;
    };
    let user = if user.contains(':') { user.to_owned() } else { format!("{user}:") };
    let value = format!("Basic {}", STANDARD.encode(percent_decode_str(&user).collect::<Vec<u8>>()));
    headers.insert(header::PROXY_AUTHORIZATION, HeaderValue::try_from(value).expect("base64 is ASCII"));
}

async fn tunnel(stream: Stream, proxy: &str, target: &Target) -> io::Result<Stream> {
    let address = target.host_port().ok_or_else(|| io::Error::other("a proxy cannot reach a Unix socket"))?;
    let request = http::Request::connect(&address).header(header::HOST, &address).body(Empty::<Bytes>::new());
    let mut request = request.map_err(io::Error::other)?;
    authorize(proxy, request.headers_mut());
    let response = upgrade::send(stream, request).await?;
    if !response.status().is_success() {
        return Err(io::Error::other(format!("the proxy refused the tunnel: {}", response.status())));
    }
    upgrade::into_stream(response).await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use crate::http1::{Request, send};
    use crate::tls::{Connector, TlsOptions};

    /// Sends a request to a proxy that responds with `status`. Returns the head that the proxy received, the next
    /// byte, and the client's error.
    async fn exchange(url: &str, status: &str) -> (String, Option<u8>, Option<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request =
            Request::new("GET", url).through(&format!("ann:p%40ss@{}", listener.local_addr().unwrap()));
        let dialer =
            Connector::open(&TlsOptions { skip_verification: true, ..TlsOptions::default() }).unwrap().into();
        let proxy = async {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).await.unwrap();
            (head, stream.read_u8().await.ok())
        };
        let ((head, next), error) = tokio::join!(proxy, async { send(&dialer, request).await.err() });
        assert!(head.contains("proxy-authorization: Basic YW5uOnBAc3M=\r\n"), "{head}");
        (head.lines().next().unwrap().to_owned(), next, error.map(String::from))
    }

    #[tokio::test]
    async fn tls_passes_through_a_tunnel() {
        const TLS_HANDSHAKE: u8 = 22;
        let (line, next, _) = exchange("https://service.test/token", "200 OK").await;
        assert_eq!((line.as_str(), next), ("CONNECT service.test:443 HTTP/1.1", Some(TLS_HANDSHAKE)));
        let (_, next, error) = exchange("https://service.test/token", "403 Forbidden").await;
        assert_eq!(next, None);
        assert!(error.unwrap().ends_with("the proxy refused the tunnel: 403 Forbidden"));
    }

    #[tokio::test]
    async fn a_plain_request_has_the_absolute_url() {
        let (line, _, error) = exchange("http://service.test/token", "204 No Content").await;
        assert_eq!((line.as_str(), error), ("GET http://service.test/token HTTP/1.1", None));
    }
}
