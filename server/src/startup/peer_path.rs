//! Finds an HTTP proxy in front of a peer port that would block Cairn's peer protocol.
//!
//! etcd's peers speak HTTP/1.1 and Cairn's speak HTTP/2. etcd's peer port need not accept HTTP/2, so the path cannot be
//! tried from end to end before Cairn runs. A proxy shows in its headers instead, and can be asked for HTTP/2 itself.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::http1::{Request, send_once};
use futures::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// How long each of the two requests may take.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A client's preface and its empty SETTINGS frame (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The type of the frame with which a server must begin.
const SETTINGS: u8 = 4;

/// An HTTP proxy at a peer URL.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Proxy {
    pub(super) url: String,
    /// The proxy's description of itself.
    pub(super) name: String,
    pub(super) refuses_http2: bool,
}

/// Returns the proxy in front of the member with these peer URLs, unless one of the URLs shows none. Of several proxies,
/// the result is one that may work.
pub(super) async fn find_proxy(dialer: &Dialer, urls: &[String]) -> Option<Proxy> {
    let proxies = join_all(urls.iter().map(|url| proxy_at(dialer, url))).await;
    proxies.into_iter().collect::<Option<Vec<_>>>()?.into_iter().min_by_key(|proxy| proxy.refuses_http2)
}

async fn proxy_at(dialer: &Dialer, url: &str) -> Option<Proxy> {
    let request = Request::new("GET", &format!("{}/version", url.trim_end_matches('/')));
    let reply = dialer.timeout(url, TIMEOUT, send_once(dialer, &request)).await.ok()?.ok()?;
    // Neither etcd nor Cairn sets these headers.
    let name = reply.header("server").or(reply.header("via"))?.to_owned();
    let refuses_http2 = dialer.timeout(url, TIMEOUT, accepts_http2(dialer, url)).await == Ok(Some(false));
    Some(Proxy { url: url.to_owned(), name, refuses_http2 })
}

/// Returns `None` if the URL is that of a Unix socket.
async fn accepts_http2(dialer: &Dialer, url: &str) -> Option<bool> {
    let uri = url.parse().ok().filter(|_| url.starts_with("http"))?;
    let first_frame = async {
        let mut stream = dialer.http2(&uri).await?;
        stream.write_all(PREFACE).await?;
        stream.flush().await?;
        let mut header = [0; 9];
        stream.read_exact(&mut header).await.map(|_| header[3])
    };
    Some(first_frame.await.is_ok_and(|kind| kind == SETTINGS))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::startup::preflight::{Report, Verdict};

    const BAD_REQUEST: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\r\n";

    /// Returns the URL of a server whose responses have `header`, and that responds to HTTP/2's preface with `to_preface`.
    async fn serve(header: &'static str, to_preface: &'static [u8]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = [0; 4096];
                let bytes = stream.read(&mut request).await.unwrap();
                let response = format!("HTTP/1.1 502 Bad Gateway\r\n{header}Content-Length: 0\r\n\r\n");
                let is_preface = request[..bytes].starts_with(b"PRI");
                stream.write_all(if is_preface { to_preface } else { response.as_bytes() }).await.unwrap();
            }
        });
        url
    }

    #[tokio::test]
    async fn a_member_that_only_a_proxy_without_http2_leads_to_is_refused() {
        let direct = serve("", BAD_REQUEST).await;
        let old = serve("Server: nginx\r\n", BAD_REQUEST).await;
        let new = serve("Via: 1.1 mesh\r\n", b"\0\0\0\x04\0\0\0\0\0").await;
        for (urls, expected) in [
            (vec![&direct], Verdict::Unchecked),
            (vec![&old], Verdict::Failed),
            (vec![&new], Verdict::Warning),
            (vec![&old, &new], Verdict::Warning),
            (vec![&old, &direct], Verdict::Unchecked),
        ] {
            let mut report = Report::default();
            let members = [vec![direct.clone()], urls.iter().map(ToString::to_string).collect()];
            report.check_paths(&Dialer::default(), &members).await;
            let (verdict, text) = &report.lines[0];
            assert!(*verdict == expected && text.contains("HTTP/2"), "{urls:?}: {:?}", report.lines);
        }
    }
}
