//! Clients that stop reading, or keep idle connections, do not block other clients.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use cairn_e2e::ctl::{ctl, ctl_with_input};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::{Cluster, Ports, free_port, http, loopback_url, random_text};

use crate::http2::{Connection, field};

const KEYS: usize = 100;
const CLOSED: &str = "cairn_stalled_connections_closed_total";
const WAITING: &str = "cairn_responses_waiting";

/// Starts a member with 6 MB of values, which is more than its socket buffers or its response budget hold.
fn loaded() -> (Cluster, u16) {
    let ports = Ports::free();
    let cluster = Side::Cairn.start_on(&[ports], &["--response-buffer-bytes=4194304"]);
    let puts: Vec<_> = (0..KEYS).map(|key| format!("put a{key:03} {}\n", random_text(60_000))).collect();
    for puts in puts.chunks(20) {
        ctl_with_input(&ports.client_url(), "txn", &format!("\n{}\n\n", puts.concat()));
    }
    (cluster, ports.client)
}

fn metric(port: u16, name: &str) -> Option<f64> {
    http::metric(&loopback_url(port), name).ok()
}

/// Sends a request, and reads only the status of the response.
fn begin(port: u16, request: &str) -> TcpStream {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("the timeout is not zero");
    socket.write_all(request.as_bytes()).expect("the server reads");
    let mut status = [0; 12];
    socket.read_exact(&mut status).expect("the server responds");
    assert_eq!(&status, b"HTTP/1.1 200");
    socket
}

fn begin_json_list(port: u16) -> TcpStream {
    let body = r#"{"key":"YQ==","range_end":"Yg=="}"#;
    let head = "POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nConnection: close";
    begin(port, &format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
}

fn finish_json_list(socket: TcpStream) {
    let text = std::io::read_to_string(socket).expect("the response arrives");
    assert!(text.ends_with(&format!(r#""count":"{KEYS}"}}"#)), "the list ends after {} bytes", text.len());
}

fn unread_calls(port: u16, method: &str, count: usize) -> Connection {
    let mut connection = Connection::open(port);
    for _ in 0..count {
        connection.call(&format!("/etcdserverpb.{method}"), &[field(1, b"a"), field(2, b"b")].concat());
    }
    connection
}

fn list(port: u16) {
    let listed = ctl(&format!("http://127.0.0.1:{port}"), "get a b --command-timeout=60s");
    assert_eq!(listed.lines().count(), 2 * KEYS);
}

#[test]
fn one_stalled_client_delays_only_itself_and_loses_nothing() {
    let (cluster, port) = loaded();
    let paused = begin_json_list(port);
    list(port);
    finish_json_list(begin_json_list(port));
    finish_json_list(paused);
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &[]);
    for (entry, method) in [
        (port, "KV/Range"),
        (port, "KV/RangeStream"),
        (port, "Maintenance/Snapshot"),
        (proxy.port, "KV/RangeStream"),
    ] {
        let paused = unread_calls(entry, method, 30);
        eventually("the connection has used its share", || {
            metric(port, WAITING).filter(|count| *count > 0.0)
        });
        list(entry);
        drop(paused);
        eventually("the memory is released", || {
            metric(port, "cairn_response_buffer_bytes").filter(|bytes| *bytes == 0.0)
        });
    }
    assert_eq!(metric(port, CLOSED), Some(0.0));
}

#[test]
fn stalled_clients_that_fill_the_budget_are_disconnected() {
    let (_cluster, port) = loaded();
    let _json = begin_json_list(port);
    let _grpc = unread_calls(port, "KV/Range", 30);
    eventually("the connection has used its share", || metric(port, WAITING).filter(|count| *count > 0.0));
    finish_json_list(begin_json_list(port));
    assert_eq!(metric(port, CLOSED), Some(1.0));
}

#[test]
fn stalled_readers_give_up_a_replaced_file_that_exceeds_their_budget() {
    let ports = Ports::free();
    let (url, flags) =
        (ports.client_url(), ["--quota-backend-bytes=16000000", "--response-buffer-bytes=4194304"]);
    let cluster = Side::Cairn.start_on(&[ports], &flags);
    for key in 0..10 {
        ctl_with_input(&url, &format!("put a{key}"), &random_text(1_000_000));
    }
    let files = format!("/proc/{}/fd", cluster.members[0].pid().unwrap());
    let has_replaced_file = || {
        let mut paths =
            std::fs::read_dir(&files).unwrap().filter_map(|file| file.ok()?.path().read_link().ok());
        paths.any(|path| path.ends_with("db (deleted)"))
    };
    for method in ["KV/Range", "KV/RangeStream", "Maintenance/Snapshot"] {
        // Some of these responses have begun, and the others wait for memory.
        let old = unread_calls(ports.client, method, 12);
        eventually("the connection has used its share", || {
            metric(ports.client, WAITING).filter(|it| *it > 0.0)
        });
        ctl(&url, "defrag");
        // The last stalled reader gets half a minute.
        let new = unread_calls(ports.client, "KV/RangeStream", 1);
        wait_until("the replaced file is closed", || !has_replaced_file());
        assert_eq!(metric(ports.client, CLOSED), Some(0.0));
        drop((old, new));
        eventually("the memory is released", || {
            metric(ports.client, "cairn_response_buffer_bytes").filter(|bytes| *bytes == 0.0)
        });
    }
    assert!(cluster.members[0].log().contains("ended slow reads"));
}

#[test]
fn paused_watchers_keep_their_connections() {
    let (cluster, port) = loaded();
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &["--response-buffer-bytes=4194304"]);
    let watch = |entry: u16, ends: std::ops::Range<u8>| {
        let mut connection = Connection::open(entry);
        for end in ends {
            // Watchers with different ranges share no events.
            let create = [field(1, b"a"), field(2, &[b'b', end]), vec![24, 1]].concat();
            connection.widen().call("/etcdserverpb.Watch/Watch", &field(1, &create));
            connection.next_header(":status");
        }
        connection
    };
    for entry in [port, proxy.port] {
        // At the proxy, two streams exceed the allowance of their connection unless their queues are withdrawn.
        let mut paused: Vec<_> = (0..4).map(|number| watch(entry, 2 * number..2 * number + 2)).collect();
        // The end of a later connection with many streams shows that the others have been judged.
        watch(entry, 10..22).wait_closed();
        paused.iter_mut().for_each(Connection::ping);
    }
}

#[test]
fn idle_connections_make_room_on_the_metrics_port() {
    let port = free_port();

    let _cluster = Side::Cairn.start(1, &[&format!("--listen-metrics-urls=http://127.0.0.1:{port}")]);
    let _http2: Vec<_> = (0..50).map(|_| Connection::open(port)).collect();
    let _http1: Vec<_> = (0..50).map(|_| begin(port, "GET /health HTTP/1.1\r\nHost: x\r\n\r\n")).collect();
}
