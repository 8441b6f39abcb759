//! Requests that are malformed, too long, slow or endless: each is told why it is refused, and the server's memory stays
//! where it was.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use cairn_e2e::process::{Cluster, Ports, http_get};

use super::websocket::dial;
use super::{Side, curl};

/// What requests may add to the server's memory, however many bytes they have.
const GROWTH_BYTES_MAX: f64 = (96 << 20) as f64;
/// Endless requests at the same time.
const ENDLESS: usize = 4;
/// More than the server reads of any request.
const SENT_BYTES_MAX: usize = 512 << 20;

const PUT: &str = "POST /v3/kv/put HTTP/1.1\r\nHost: x\r\n";
const SET: &str = "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n";
const CHUNKED: &str = "Transfer-Encoding: chunked\r\n\r\n";

fn start() -> Cluster {
    Cluster::start(Side::Ours, &[Ports::free()], &["--enable-v2".to_owned()])
}

fn memory(cluster: &mut Cluster) -> f64 {
    let page = http_get(cluster.members()[0].ports().client, "/metrics").expect("the server answers");
    let line = page.lines().find_map(|line| line.strip_prefix("process_resident_memory_bytes "));
    line.expect("it is a metric").parse().expect("it is a number")
}

/// What the server says until it closes the connection, or nothing more comes.
fn rest(mut stream: &TcpStream) -> String {
    let mut answer = Vec::new();
    let mut part = [0; 4096];
    while let Ok(count @ 1..) = stream.read(&mut part) {
        answer.extend_from_slice(&part[..count]);
        let text = String::from_utf8_lossy(&answer);
        // All answers here are short, and their last line is all that is looked for.
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length = head
                .lines()
                .find_map(|line| line.to_ascii_lowercase().strip_prefix("content-length: ")?.parse().ok());
            if length.is_some_and(|length: usize| body.len() >= length) {
                break;
            }
        }
    }
    String::from_utf8_lossy(&answer).into_owned()
}

#[test]
fn what_cannot_be_served_is_told_why() {
    let mut cluster = start();
    let url = cluster.client_url(0);
    let before = memory(&mut cluster);
    let long =
        |head: &str, length: usize| format!("{head}Content-Length: {length}\r\n\r\n{}", "a".repeat(length));
    let nested = "[".repeat(1 << 20);
    let nested = format!("{PUT}Content-Length: {}\r\n\r\n{{\"key\":{nested}", nested.len() + 7);
    let in_unknown = "[".repeat(500) + &"]".repeat(500);
    let in_unknown = format!("{PUT}Content-Length: {}\r\n\r\n{{\"x\":{in_unknown}}}", in_unknown.len() + 6);
    for (what, request, status, reason) in [
        ("nonsense", "nonsense\r\n\r\n".to_owned(), 400, ""),
        ("a long header", format!("{PUT}X: {}\r\n\r\n", "a".repeat(2 << 20)), 431, ""),
        ("a broken chunk", format!("{PUT}{CHUNKED}zz\r\n"), 400, "\"code\":3"),
        ("a broken chunk of a form", format!("{SET}{CHUNKED}zz\r\n"), 400, "\"errorCode\":210"),
        ("nested arrays", nested, 400, "\"code\":3"),
        ("nested arrays that nobody reads", in_unknown, 400, "\"code\":3"),
        ("a long document", long(PUT, 20 << 20), 429, "the request is longer than"),
        ("a long form", long(SET, 20 << 20), 400, "http: POST too large"),
    ] {
        let stream = dial(&url);
        // The server may close it before it has read everything.
        let _ = (&stream).write_all(request.as_bytes());
        let answer = rest(&stream);
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")) && answer.contains(reason),
            "{what}: {answer}"
        );
    }
    let grown = memory(&mut cluster) - before;
    assert!(grown < GROWTH_BYTES_MAX, "{grown} bytes");
}

#[test]
fn endless_requests_come_to_an_end() {
    let mut cluster = start();
    let url = cluster.client_url(0);
    let before = memory(&mut cluster);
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
                        assert!(sent < SENT_BYTES_MAX, "the server goes on reading: {begin}");
                    }
                });
            }
        });
        let grown = memory(&mut cluster) - before;
        assert!(grown < GROWTH_BYTES_MAX, "{grown} bytes after {begin}");
    }
}

#[test]
fn slow_requests_keep_nobody_waiting() {
    const SLOW: usize = 200;
    let mut cluster = start();
    let url = cluster.client_url(0);
    let before = memory(&mut cluster);
    let slow: Vec<TcpStream> = (0..SLOW)
        .map(|number| {
            let mut stream = dial(&url);
            let head = if number % 2 == 0 { PUT } else { SET };
            write!(stream, "{head}Content-Length: 100000\r\n\r\n{}", "a".repeat(50_000)).unwrap();
            stream
        })
        .collect();
    let put = curl(&["-d", r#"{"key":"YQ==","value":"YQ=="}"#, &format!("{url}/v3/kv/put")]);
    assert!(put.contains("revision"), "{put}");
    let grown = memory(&mut cluster) - before;
    assert!(grown < GROWTH_BYTES_MAX, "{grown} bytes");
    drop(slow);

    // Headers that never end are given up, even if a byte comes now and then.
    let mut stream = dial(&url);
    let begin = Instant::now();
    stream.write_all(PUT.as_bytes()).unwrap();
    while stream.write_all(b"X").is_ok() {
        assert!(begin.elapsed() < Duration::from_secs(60), "the server goes on waiting");
        thread::sleep(Duration::from_millis(100));
    }
}
