//! Tests of the listener over real sockets.

use std::time::Duration;

use cairn_client::http1;
use cairn_client::tls::{Connector, TlsOptions, create_self_signed};
use http::{Request, Response, Version};
use hyper_util::rt::TokioExecutor;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tonic::service::Routes;

use super::*;

fn hello() -> axum::Router {
    axum::Router::new().route("/hello", axum::routing::get(async || "world"))
}

const GET: &[u8] = b"GET /hello HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";

#[tokio::test]
async fn http1_and_grpc_share_a_port() {
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let address = listener.local_addr().unwrap();
    // A gRPC server without services responds to every method with the status "unimplemented".
    let serving = listener.serve(hello(), Routes::default(), ListenerOptions::for_test()).unwrap();
    let mut plain = TcpStream::connect(address).await.unwrap();
    plain.write_all(GET).await.unwrap();
    let mut response = String::new();
    plain.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n") && response.ends_with("world"), "{response}");

    let client = hyper_util::client::legacy::Client::builder(TokioExecutor::new())
        .http2_only(true)
        .build_http::<axum::body::Body>();
    let grpc = Request::post(format!("http://{address}/a.B/C"))
        .header("content-type", "application/grpc+proto")
        .body(axum::body::Body::empty())
        .unwrap();
    let response = client.request(grpc).await.unwrap();
    assert_eq!(response.headers()["grpc-status"], "12");
    let plain = Request::get(format!("http://{address}/hello")).body(axum::body::Body::empty()).unwrap();
    let response = client.request(plain).await.unwrap();
    assert_eq!((response.version(), response.status().as_u16()), (Version::HTTP_2, 200));
    serving.shutdown(Duration::from_secs(5)).await;
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn a_response_keeps_its_memory_claimed_until_it_is_sent() {
    let budget = crate::respond::budget::Budget::new(100);
    let shared = budget.clone();
    // More than the socket buffers hold for a client that does not read.
    let large = axum::routing::get(move || {
        let mut response = Response::new(axum::body::Body::from(vec![0; 64 << 20]));
        response.extensions_mut().insert(Arc::new(shared.take(100)));
        std::future::ready(response)
    });
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let address = listener.local_addr().unwrap();
    let routes = axum::Router::new().route("/hello", large);
    let _serving = listener.serve(routes, Routes::default(), ListenerOptions::for_test()).unwrap();
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(GET).await.unwrap();
    client.read_exact(&mut [0; 1000]).await.unwrap();
    assert_eq!(budget.usage().claimed, 100);
    client.read_to_end(&mut Vec::new()).await.unwrap();
    while budget.usage().claimed > 0 {
        tokio::task::yield_now().await;
    }
}

/// An HTTP/2 client that sends raw frames.
struct RawClient(TcpStream);

/// The header block of `GET /hello`.
const HELLO: &[u8] = b"\x82\x86\x44\x06/hello\x41\x02ab";
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn http2_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = u32::try_from(payload.len()).unwrap().to_be_bytes()[1..].to_vec();
    frame.extend_from_slice(&[kind, flags]);
    frame.extend_from_slice(&stream.to_be_bytes());
    frame.extend_from_slice(payload);
    frame
}

impl RawClient {
    async fn connect(address: SocketAddr) -> Self {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&[prefixed::PREFACE, &http2_frame(4, 0, 0, &[])].concat()).await.unwrap();
        Self(stream)
    }

    /// Sends `bytes` and then a request on `stream`, and expects the response.
    async fn expect_response_after(&mut self, mut bytes: Vec<u8>, stream: u32) {
        bytes.extend(http2_frame(HEADERS, END_HEADERS | END_STREAM, stream, HELLO));
        self.0.write_all(&bytes).await.unwrap();
        self.expect_response(stream).await;
    }

    /// Waits for the response on `stream`.
    async fn expect_response(&mut self, stream: u32) {
        loop {
            let mut header = [0; 9];
            let read = tokio::time::timeout(Duration::from_secs(20), self.0.read_exact(&mut header)).await;
            read.expect("a response arrives in time").expect("the connection stays open");
            let [a, b, c, kind, _, stream_bytes @ ..] = header;
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            self.0.read_exact(&mut payload).await.unwrap();
            assert_ne!(kind, 7, "GOAWAY: {:?}", String::from_utf8_lossy(&payload));
            if kind == 0 && u32::from_be_bytes(stream_bytes) == stream {
                assert_eq!(payload, b"world");
                return;
            }
        }
    }
}

#[tokio::test]
async fn cancelled_and_malformed_calls_do_not_close_the_connection() {
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let mut client = RawClient::connect(listener.local_addr().unwrap()).await;
    let _serving = listener.serve(hello(), Routes::default(), ListenerOptions::for_test()).unwrap();
    let mut next = (1..).step_by(2);
    let cancelled = next.by_ref().take(2000).flat_map(|stream| {
        let cancel = http2_frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes());
        [http2_frame(HEADERS, END_HEADERS, stream, HELLO), cancel].concat()
    });
    let cancelled = cancelled.collect();
    client.expect_response_after(cancelled, next.next().unwrap()).await;
    // These requests have no path, so the library resets their streams.
    let malformed = next.by_ref().take(2000);
    let malformed =
        malformed.flat_map(|stream| http2_frame(HEADERS, END_HEADERS | END_STREAM, stream, b"\x82"));
    let malformed = malformed.collect();
    client.expect_response_after(malformed, next.next().unwrap()).await;
}

#[tokio::test]
async fn a_request_may_have_a_mebibyte_of_metadata() {
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let mut client = RawClient::connect(listener.local_addr().unwrap()).await;
    let _serving = listener.serve(hello(), Routes::default(), ListenerOptions::for_test()).unwrap();
    // A literal header "a" of 2^20 + 127 bytes.
    let block = [HELLO, b"\x00\x01a\x7f\x80\x80\x40", &vec![b'x'; (1 << 20) + 127]].concat();
    let (first, rest) = block.split_at(16 << 10);
    let mut bytes = http2_frame(HEADERS, END_STREAM, 1, first);
    for part in rest.chunks(16 << 10) {
        bytes.extend(http2_frame(CONTINUATION, 0, 1, part));
    }
    bytes.extend(http2_frame(CONTINUATION, END_HEADERS, 1, &[]));
    client.0.write_all(&bytes).await.unwrap();
    client.expect_response(1).await;
}

#[tokio::test]
async fn a_connection_that_was_used_may_be_idle() {
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let address = listener.local_addr().unwrap();
    let options =
        ListenerOptions { header_timeout: Duration::from_millis(50), ..ListenerOptions::for_test() };
    let _serving = listener.serve(hello(), Routes::default(), options).unwrap();
    let mut used = TcpStream::connect(address).await.unwrap();
    let mut response = Vec::new();
    for _ in 0..2 {
        used.write_all(b"GET /hello HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        response.clear();
        while !response.ends_with(b"world") {
            let read = tokio::time::timeout(Duration::from_secs(10), used.read_buf(&mut response)).await;
            assert_ne!(read.expect("a response arrives in time").unwrap(), 0, "the connection was closed");
        }
        // The timeout has passed once a connection that was opened later is closed.
        let mut silent = TcpStream::connect(address).await.unwrap();
        silent.write_all(b"GET").await.unwrap();
        silent.read_to_end(&mut Vec::new()).await.unwrap();
    }
}

#[tokio::test]
async fn a_silent_client_is_closed() {
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let address = listener.local_addr().unwrap();
    let options =
        ListenerOptions { header_timeout: Duration::from_millis(50), ..ListenerOptions::for_test() };
    let _serving = listener.serve(hello(), Routes::default(), options).unwrap();
    for start in [&b""[..], b"PRI * HT", b"GET /hello HTTP/1.1\r\nHost"] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(start).await.unwrap();
        let mut rest = Vec::new();
        let closed = tokio::time::timeout(Duration::from_secs(10), stream.read_to_end(&mut rest)).await;
        assert!(closed.is_ok(), "{start:?} is still open");
    }
}

/// Serves TLS with `slots` connections, whose handshakes never time out.
fn serve_tls(slots: usize) -> (SocketAddr, Serving, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let (cert, key) = create_self_signed(directory.path(), &["127.0.0.1".to_owned()], 1).unwrap();
    let files = TlsOptions { cert_file: Some(cert), key_file: Some(key), ..TlsOptions::default() };
    let options = ListenerOptions {
        encryption: Encryption::Required(Acceptor::open(&files, false).unwrap()),
        header_timeout: Duration::from_secs(86_400),
        slots: Slots::new(slots, WhenFull::Wait),
        ..ListenerOptions::for_test()
    };
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let address = listener.local_addr().unwrap();
    (address, listener.serve(hello(), Routes::default(), options).unwrap(), directory)
}

#[tokio::test]
async fn every_slot_may_be_in_its_handshake() {
    let (address, _serving, _directory) = serve_tls(20);
    let mut slow = Vec::new();
    for _ in 0..19 {
        slow.push(TcpStream::connect(address).await.unwrap());
    }
    // Once this client is served, the listener has accepted all earlier connections.
    let client = Connector::open(&TlsOptions { skip_verification: true, ..TlsOptions::default() }).unwrap();
    let request = http1::Request::new("GET", &format!("https://{address}/hello"));
    assert_eq!(http1::send(&client.into(), request).await.unwrap().status(), 200);
    for mut stream in slow {
        // Only a handshake that is still in progress responds to this empty ClientHello, with an alert.
        stream.write_all(&[0x16, 3, 1, 0, 4, 1, 0, 0, 0]).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 0x15);
    }
}

/// A client that waited for the timeout of a stalled handshake would never be served.
#[tokio::test]
async fn stalled_handshakes_do_not_block_a_new_client() {
    let (address, _serving, _directory) = serve_tls(200);
    let client = Connector::open(&TlsOptions { skip_verification: true, ..TlsOptions::default() }).unwrap();
    let served = async {
        let mut stalled = Vec::new();
        // Every second connection sends the header of a handshake record.
        for start in [&b""[..], &[0x16, 3, 1, 2, 0]].repeat(100) {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(start).await.unwrap();
            stalled.push(stream);
        }
        let request = http1::Request::new("GET", &format!("https://{address}/hello"));
        http1::send(&client.into(), request).await.unwrap().status()
    };
    assert_eq!(tokio::time::timeout(Duration::from_secs(60), served).await, Ok(200));
}

#[test]
fn bind_errors_match_etcd() {
    let first = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let address = first.local_addr().unwrap();
    let error = Listener::bind(&format!("http://{address}"), &SocketOptions::default()).unwrap_err();
    assert_eq!(error.to_string(), format!("listen tcp {address}: bind: address already in use"));
    assert!(Listener::bind("ftp://127.0.0.1:0", &SocketOptions::default()).is_err());
}

#[tokio::test]
async fn unix_sockets_serve_too() {
    let path = std::env::temp_dir().join(format!("cairn-listener-{}.sock", std::process::id()));
    let url = format!("unix://{}", path.display());
    let listener = Listener::bind(&url, &SocketOptions::default()).unwrap();
    let _serving = listener.serve(hello(), Routes::default(), ListenerOptions::for_test()).unwrap();
    let mut stream = UnixStream::connect(&path).await.unwrap();
    stream.write_all(GET).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    std::fs::remove_file(&path).unwrap();
    assert!(response.ends_with("world"), "{response}");
}

#[tokio::test]
async fn an_authority_with_a_scheme_is_served() {
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let address = listener.local_addr().unwrap();
    let _serving = listener.serve(hello(), Routes::default(), ListenerOptions::for_test()).unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The preface, empty settings, and GET /hello with an authority that is added to the dynamic table; then
    // the same request, encoded from the table.
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    bytes.extend_from_slice(b"\0\0\x15\x01\x05\0\0\0\x01\x82\x86\x44\x06/hello\x41\x09http://ab");
    bytes.extend_from_slice(b"\0\0\x04\x01\x05\0\0\0\x03\x82\x86\xbf\xbe");
    stream.write_all(&bytes).await.unwrap();
    let mut worlds = 0;
    while worlds < 2 {
        let mut header = [0; 9];
        let read = tokio::time::timeout(Duration::from_secs(10), stream.read_exact(&mut header)).await;
        read.expect("two responses arrive in time").expect("the connection stays open");
        let [_, high, low, kind, ..] = header;
        let mut payload = vec![0; usize::from(u16::from_be_bytes([high, low]))];
        stream.read_exact(&mut payload).await.unwrap();
        assert!(![3, 7].contains(&kind), "RST_STREAM or GOAWAY: {payload:?}");
        worlds += usize::from(kind == 0 && payload == b"world");
    }
}

#[tokio::test]
async fn a_client_may_fill_the_windows_of_unread_streams_with_small_messages() {
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let (address, options) = (listener.local_addr().unwrap(), ListenerOptions::for_test());
    let never_reads =
        axum::routing::post(async |_unread: axum::body::Body| std::future::pending::<()>().await);
    let streams = [1, 3, 5, 7, 9];
    let round = streams.map(|stream| http2_frame(0, 0, stream, &[0; 15])).concat();
    let renewals =
        [round, http2_frame(0, 0, 1, &[])].concat().repeat(options.stream_window_bytes as usize / 15);
    let _serving = listener.serve(hello().route("/pause", never_reads), Routes::default(), options).unwrap();
    let mut client = RawClient::connect(address).await;
    // The server's settings take effect when the client acknowledges them.
    client.0.readable().await.unwrap();
    let acknowledgement = http2_frame(4, 1, 0, &[]);
    let posts =
        streams.map(|stream| http2_frame(HEADERS, END_HEADERS, stream, b"\x83\x86\x44\x06/pause\x41\x02ab"));
    client.expect_response_after([acknowledgement, posts.concat(), renewals].concat(), 11).await;
}

#[tokio::test]
async fn either_wildcard_address_serves_every_family_of_the_host() {
    let remote = async |info: axum::Extension<TcpConnectInfo>| info.remote_addr().unwrap().ip().to_string();
    for wildcard in ["0.0.0.0", "[::]"] {
        let listener = Listener::bind(&format!("http://{wildcard}:0"), &SocketOptions::default()).unwrap();
        let port = listener.local_addr().unwrap().port();
        let routes = axum::Router::new().route("/hello", axum::routing::get(remote));
        let _serving = listener.serve(routes, Routes::default(), ListenerOptions::for_test()).unwrap();
        for host in
            ["127.0.0.1", "::1"].into_iter().filter(|host| std::net::UdpSocket::bind((*host, 0)).is_ok())
        {
            let (mut client, mut response) = (TcpStream::connect((host, port)).await.unwrap(), String::new());
            client.write_all(GET).await.unwrap();
            client.read_to_string(&mut response).await.unwrap();
            assert_eq!(response.lines().last(), Some(host));
        }
    }
}
