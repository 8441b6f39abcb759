//! Malformed, oversized, slow and endless HTTP requests are rejected with a reason, and the server's memory
//! stays bounded.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;

use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_e2e::websocket::dial;
use cairn_harness::{Cluster, http};

use crate::json::send_json;

/// How much the server's memory may grow, whatever the size of the requests.
const GROWTH_BYTES_MAX: f64 = (96 << 20) as f64;
/// The number of concurrent endless requests.
const ENDLESS: usize = 4;
/// More than the server reads of any request.
const SENT_BYTES_MAX: usize = 512 << 20;

const PUT: &str = "POST /v3/kv/put HTTP/1.1\r\nHost: x\r\n";
const SET: &str = "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n";
const CHUNKED: &str = "Transfer-Encoding: chunked\r\n\r\n";

fn start() -> Cluster {
    Side::Cairn.start(1, &["--enable-v2"])
}

fn memory(url: &str) -> f64 {
    http::metric(url, "process_resident_memory_bytes").unwrap()
}

/// Reads one response, or until the connection closes or times out.
fn read_response(mut stream: &TcpStream) -> String {
    let mut response = Vec::new();
    let mut part = [0; 4096];
    while let Ok(count @ 1..) = stream.read(&mut part) {
        response.extend_from_slice(&part[..count]);
        let text = String::from_utf8_lossy(&response);
        // Every response in these tests has a Content-Length.
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length = head
                .lines()
                .find_map(|line| line.to_ascii_lowercase().strip_prefix("content-length: ")?.parse().ok());
            if length.is_some_and(|length: usize| body.len() >= length) {
                break;
            }
        }
    }
    String::from_utf8_lossy(&response).into_owned()
}

#[test]
fn invalid_requests_are_rejected_with_a_reason() {
    let cluster = start();
    let url = cluster.client_url(0);
    let before = memory(&url);
    let large =
        |head: &str, length: usize| format!("{head}Content-Length: {length}\r\n\r\n{}", "a".repeat(length));
    let nested = "[".repeat(1 << 20);
    let nested = format!("{PUT}Content-Length: {}\r\n\r\n{{\"key\":{nested}", nested.len() + 7);
    let in_unknown = "[".repeat(500) + &"]".repeat(500);
    let in_unknown = format!("{PUT}Content-Length: {}\r\n\r\n{{\"x\":{in_unknown}}}", in_unknown.len() + 6);
    for (what, request, status, reason) in [
        ("nonsense", "nonsense\r\n\r\n".to_owned(), 400, ""),
        ("a large header", format!("{PUT}X: {}\r\n\r\n", "a".repeat(2 << 20)), 431, ""),
        ("a broken chunk", format!("{PUT}{CHUNKED}zz\r\n"), 400, "\"code\":3"),
        ("a broken chunk of a form", format!("{SET}{CHUNKED}zz\r\n"), 400, "\"errorCode\":210"),
        ("nested arrays", nested, 400, "\"code\":3"),
        ("nested arrays in an unknown field", in_unknown, 400, "\"code\":3"),
        ("a large document", large(PUT, 20 << 20), 429, "the request is larger than"),
        ("a large form", large(SET, 20 << 20), 400, "http: POST too large"),
    ] {
        let stream = dial(&url);
        // The server may close the connection before it has read everything.
        let _ = (&stream).write_all(request.as_bytes());
        let response = read_response(&stream);
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status} ")) && response.contains(reason),
            "{what}: {response}"
        );
    }
    let grown = memory(&url) - before;
    assert!(grown < GROWTH_BYTES_MAX, "{grown} bytes");
}

#[test]
fn endless_requests_are_cut_off() {
    let cluster = start();
    let url = cluster.client_url(0);
    let before = memory(&url);
    let chunk = format!("10000\r\n{}\r\n", "a".repeat(0x10000));
    let header = format!("X: {}\r\n", "a".repeat(1000));
    let documents = "{}".repeat(0x8000);
    let documents = format!("10000\r\n{documents}\r\n");
    let keepalive = "POST /v3/lease/keepalive HTTP/1.1\r\nHost: x\r\n";
    for (begin, more) in [
        (format!("{PUT}{CHUNKED}"), &chunk),
        (format!("{SET}{CHUNKED}"), &chunk),
        (format!("{keepalive}{CHUNKED}"), &documents),
        (PUT.to_owned(), &header),
    ] {
        thread::scope(|scope| {
            for _ in 0..ENDLESS {
                scope.spawn(|| {
                    let mut stream = dial(&url);
                    stream.write_all(begin.as_bytes()).unwrap();
                    let mut sent = 0;
                    while stream.write_all(more.as_bytes()).is_ok() {
                        sent += more.len();
                        assert!(sent < SENT_BYTES_MAX, "the server keeps reading: {begin}");
                    }
                });
            }
        });
        let grown = memory(&url) - before;
        assert!(grown < GROWTH_BYTES_MAX, "{grown} bytes after {begin}");
    }
}

#[test]
fn slow_requests_do_not_block_other_clients() {
    const SLOW: usize = 200;
    let cluster = start();
    let url = cluster.client_url(0);
    let before = memory(&url);
    let slow: Vec<TcpStream> = (0..SLOW)
        .map(|number| {
            let mut stream = dial(&url);
            let head = if number % 2 == 0 { PUT } else { SET };
            write!(stream, "{head}Content-Length: 100000\r\n\r\n{}", "a".repeat(50_000)).unwrap();
            stream
        })
        .collect();
    assert_eq!(send_json(&url, "POST", "/v3/kv/put", "", r#"{"key":"YQ==","value":"YQ=="}"#).status, 200);
    let grown = memory(&url) - before;
    assert!(grown < GROWTH_BYTES_MAX, "{grown} bytes");
    drop(slow);

    // The server times out headers that never end, even if bytes keep arriving.
    let mut stream = dial(&url);
    stream.write_all(PUT.as_bytes()).unwrap();
    wait_until("the server closes the connection", || stream.write_all(b"X").is_err());
}
