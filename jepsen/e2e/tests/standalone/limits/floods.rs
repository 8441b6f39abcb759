//! Many connections, requests or unread responses at once.

use std::io::Read as _;
use std::net::UdpSocket;
use std::time::Duration;

use cairn_e2e::wait::wait_until;
use cairn_harness::http::{self, Request};

use super::requests::{PUT, TXN};
use super::site::{OPEN_FILES, Port, Site, open_files};
use crate::dns_client::{query, send};
use crate::http2::{Connection, END_STREAM, field, framed};

const RANGE: &str = "/etcdserverpb.KV/Range";

/// Returns the size of a flood.
fn sized(short: usize, full: usize) -> usize {
    if std::env::var_os("CAIRN_FULL_LIMITS").is_some() { full } else { short }
}

/// Fills the windows of several streams with renewals, and reads no response.
pub(super) fn small_frames(_: &Site, port: &Port) {
    let mut connection = Connection::open(port.number);
    connection.settle();
    for _ in 0..if port.has_grpc { sized(1, 4) } else { 1 } {
        connection.begin("POST", "/etcdserverpb.Lease/LeaseKeepAlive", &[]);
        connection.data(5000, 0, &[]).data(sized(1000, 290_000), 0, &framed(&[8, 1]));
    }
    connection.ping();
}

/// Leaves more than the budget unread, in each kind of large response. Some process must close connections.
pub(super) fn unread_responses(site: &Site, port: &Port) {
    let closed =
        || ["member", port.role].map(|role| site.file(role).matches("does not read its responses").count());
    let all = [field(1, b"l"), field(2, b"m")].concat();
    let write_and_read = [field(2, &field(2, &field(1, b"k"))), field(2, &field(1, &all))].concat();
    let calls = [
        (RANGE, all.clone(), sized(24, 100)),
        ("/etcdserverpb.Lease/LeaseTimeToLive", vec![8, 1, 16, 1], sized(24, 150)),
        ("/etcdserverpb.Watch/Watch", field(1, &[&all[..], &[24, 1]].concat()), 36),
        (TXN, write_and_read, 12),
    ];
    // The other ports lead to the same code, and each trial waits for five seconds.
    if sized(0, 1) == 0 && !["member", "gRPC proxy"].contains(&port.role) {
        return;
    }
    for (path, message, count) in calls.iter().filter(|_| port.has_grpc) {
        let before = closed();
        let is_watch = path.ends_with("Watch");
        // A connection may keep the responses of a few watch streams.
        let streams = if is_watch { 6 } else { 1 };
        let mut unread: Vec<_> = (0..count / streams).map(|_| Connection::open(port.number)).collect();
        for number in 0..*count {
            // Watchers with different ranges share no events.
            let own_end = field(1, &field(2, &[b'm', number as u8]));
            let message = [&message[..], if is_watch { &own_end[..] } else { &[] }].concat();
            unread[number / streams].widen().call(path, &message);
        }
        wait_until(&format!("a client that does not read {path} is disconnected"), || closed() != before);
    }
    if port.has_json {
        for n in 0..8 {
            let put = Request::new("PUT", &format!("{}/v2/keys/large/{n}?prevExist=false", port.url()));
            http::send(
                &put.body("application/x-www-form-urlencoded", format!("value={}", "v".repeat(1_400_000))),
            )
            .unwrap();
        }
        let before = closed();
        let mut unread: Vec<_> = (0..50).map(|_| Connection::open(port.number)).collect();
        for connection in &mut unread {
            connection.start("GET", "/v2/keys/large", &[], END_STREAM);
        }
        wait_until("a client that does not read a v2 listing is disconnected", || closed() != before);
    }
}

/// Surplus clients wait until others leave, and meanwhile the role's other kinds of port serve.
pub(super) fn client_connections(site: &Site, port: &Port) {
    let mut clients: Vec<_> = (0..OPEN_FILES + 50).map(|_| port.ask()).collect();
    clients[OPEN_FILES / 8].read_exact(&mut [0; 12]).unwrap();
    wait_until("the limit is reached", || site.file(port.role).contains("reached the limit on open files"));
    site.ports.iter().filter(|other| other.pid == port.pid && !other.is_for_clients()).for_each(Port::probe);
    assert!(open_files(port.pid).len() < OPEN_FILES - 50);
    for mut client in clients {
        client.read_exact(&mut [0]).unwrap();
    }
}

/// Idle connections, and those that do not read their response, make room for a new one.
pub(super) fn idle_connections(_: &Site, port: &Port) {
    let before = open_files(port.pid).len();
    let _idle: Vec<_> = (0..sized(80, OPEN_FILES + 50)).map(|_| port.ask()).collect();
    let mut unread = Vec::new();
    while !port.is_dns() && unread.len() < 50 {
        unread.push(Connection::open(port.number));
        unread.last_mut().unwrap().shut_windows().start("GET", "/version", &[], END_STREAM);
    }
    port.probe();
    assert!(open_files(port.pid).len() < before + 60);
}

/// Sends queries for a name server that never responds.
pub(super) fn forwarded_queries(_: &Site, port: &Port) {
    let (socket, before) = (UdpSocket::bind("127.0.0.1:0").unwrap(), open_files(port.pid).len());
    for _ in 0..30 {
        for _ in 0..50 {
            socket.send_to(&query("elsewhere.invalid", 1), ("127.0.0.1", port.number)).unwrap();
        }
        send(port.number, &query("a.test", 1), Duration::from_secs(60)).expect("own names resolve");
        assert!(open_files(port.pid).len() < before + 60);
    }
}

/// Adds long polls until one is refused.
pub(super) fn polls(_: &Site, port: &Port) {
    if sized(0, 1) == 0 && !["member", "HTTP proxy"].contains(&port.role) {
        return;
    }
    let mut connection = Connection::open(port.number);
    let refusal = (0..101).find_map(|_| {
        for _ in 0..100 {
            connection.start("GET", "/v2/keys/quiet?wait=true", &[], END_STREAM);
        }
        (0..100).map(|_| connection.next_header(":status")).find(|status| status != "200")
    });
    assert_eq!(refusal.as_deref(), Some(if port.role == "HTTP proxy" { "503" } else { "500" }));
}

pub(super) fn reads(_: &Site, port: &Port) {
    burst(port, sized(200, 55_000), (RANGE, &field(1, b"none")), ("range", r#"{"key":"bm8="}"#));
}

pub(super) fn writes(_: &Site, port: &Port) {
    burst(port, sized(200, 6000), (PUT, &field(1, b"k")), ("put", r#"{"key":"aw=="}"#));
}

pub(super) fn large_reads(_: &Site, port: &Port) {
    let first_by_value = [&field(1, b"/")[..], &field(2, b"0"), &[24, 1, 48, 4]].concat();
    let json = r#"{"key":"Lw==","range_end":"MA==","limit":1,"sort_target":4}"#;
    burst(port, sized(200, 3000), (RANGE, &first_by_value), ("range", json));
}

/// Sends `count` requests before it reads a response. Each must succeed or be refused as one of too many.
fn burst(port: &Port, count: usize, (path, message): (&str, &[u8]), (method, json): (&str, &str)) {
    // The responses on one connection must fit into its window.
    const EACH: usize = 200;
    let mut connections: Vec<_> = (0..count / EACH).map(|_| Connection::open(port.number)).collect();
    for connection in &mut connections {
        for _ in 0..EACH {
            match port.has_grpc {
                true => connection.call(path, message),
                false => connection.start("POST", &format!("/v3/kv/{method}"), &[], 0).data(
                    1,
                    END_STREAM,
                    json.as_bytes(),
                ),
            };
        }
    }
    let mut refused = 0;
    for connection in &mut connections {
        for _ in 0..EACH {
            match connection.next_header(if port.has_grpc { "grpc-status" } else { ":status" }).as_str() {
                "0" | "200" => {}
                "8" | "429" => refused += 1,
                "503" if port.role == "HTTP proxy" => refused += 1,
                other => panic!("status {other}"),
            }
        }
    }
    println!("{refused} of {count} requests were refused");
    assert!(refused < count);
}
