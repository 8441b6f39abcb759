//! Unusual requests get what Go's servers give them. These tests also pass with `CAIRN_BIN` set to etcd 3.7.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use cairn_client::dial::Dialer;
use cairn_client::tls::{Connector, TlsOptions};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::{Ports, free_port, http};
use flate2::read::GzDecoder;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::Code;

use crate::http2::{Connection, DATA, END_STREAM, RST_STREAM, field, framed, header};

const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

#[test]
fn calls_follow_the_rules_of_grpc_go() {
    let ports = Ports::free();
    let cluster = Side::Cairn.start_on(&[ports], &[]);
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &[]);
    let (key, timeout) = (framed(&field(1, b"k")), |value| header("grpc-timeout", value));
    let watcher = framed(&field(1, &field(1, b"k")));
    let begin_at = |port, method, path, headers: &[u8]| {
        let mut connection = Connection::open(port);
        connection.begin(method, path, headers);
        connection
    };
    for port in [ports.client, proxy.port] {
        let begin = |path, headers: &[u8]| begin_at(port, "POST", path, headers);
        assert_eq!(begin_at(port, "GET", RANGE, &[]).next_header(":status"), "405");
        assert_eq!(begin(RANGE, &timeout("5x")).next_header(":status"), "400");
        assert_eq!(begin(RANGE, &timeout("0S")).status(), Code::DeadlineExceeded);
        for path in [RANGE, "/etcdserverpb.Maintenance/Status"] {
            assert_eq!(begin(path, &[]).data(1, 0, &key).status(), Code::Ok, "{path} without an end");
            assert_eq!(begin(path, &[]).data(1, 0, &key[..3]).data(1, 0, &key[3..]).status(), Code::Ok);
            for (len, text) in [(0, "EOF"), (3, "EOF"), (6, "unexpected EOF")] {
                assert_eq!(begin(path, &[]).data(1, END_STREAM, &key[..len]).status(), Code::Unknown);
                let found = begin(path, &[]).data(1, END_STREAM, &key[..len]).next_header("grpc-message");
                assert_eq!(found.replace("%20", " "), text, "{path} with {len} bytes");
            }
        }
        let mut status = begin("/etcdserverpb.Maintenance/Status", &header("grpc-encoding", "gzip"));
        assert_eq!(status.data(1, 0, &framed(&[])).next_of(DATA)[0], 1, "the response is compressed");
        for path in [WATCH, "/etcdserverpb.Lease/LeaseKeepAlive"] {
            begin(path, &timeout("200m")).next_of(RST_STREAM);
            assert_eq!(begin(path, &[]).data(1, END_STREAM, &key[..6]).status(), Code::Internal, "{path}");
        }
    }
    let listed = Connection::open(ports.client).call("/grpc.health.v1.Health/List", &[]).next_of(DATA);
    assert!(listed.ends_with(&field(2, &[8, 1])), "{listed:?}");
    let created = begin_at(ports.client, "POST", WATCH, &header("grpc-encoding", "gzip"))
        .data(1, 0, &watcher)
        .next_of(DATA);
    let mut message = Vec::new();
    GzDecoder::new(&created[5..]).read_to_end(&mut message).unwrap();
    assert!(created[0] == 1 && message.ends_with(&[3 << 3, 1]), "{message:?}");
}

#[test]
fn probes_may_fold_headers_double_slashes_and_close_their_sending_side() {
    let ports = Ports::free();
    let _cluster = Side::Cairn.start_on(&[ports], &[]);
    let send = |port, request: &str| {
        let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.write_all(request.as_bytes()).unwrap();
        socket
    };
    for port in [ports.client, ports.peer] {
        for (path, more, expected) in [
            ("/version", "", "200 OK"),
            ("/version", "X-Cert: a\r\n\tb\r\n", "200 OK"),
            ("//a/../version?q", "", "Location: /version?q\r\n"),
        ] {
            let socket = send(port, &format!("GET {path} HTTP/1.1\r\nHost: x\r\n{more}\r\n"));
            socket.shutdown(Shutdown::Write).unwrap();
            let response = std::io::read_to_string(socket).unwrap();
            assert!(response.contains(expected), "{path} with {more:?}: {response}");
        }
    }
    let body = r#"{"create_request":{"key":"aw=="}}"#;
    let watch = send(
        ports.client,
        &format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len()),
    );
    let watchers = || http::metric(&ports.client_url(), "etcd_debugging_mvcc_watcher_total").unwrap();
    wait_until("the watcher exists", || watchers() == 1.0);
    watch.shutdown(Shutdown::Write).unwrap();
    wait_until("the watcher of a client that has left ends", || watchers() == 0.0);
}

#[tokio::test]
async fn a_tls_port_that_also_serves_http_does_not_limit_pings() {
    let (ports, url) = (Ports::free(), format!("https://127.0.0.1:{}", free_port()));
    let listen = format!("--listen-client-urls={},{url}", ports.client_url());
    let _cluster = Side::Cairn.start_on(&[ports], &[&listen, "--auto-tls"]);
    let options = TlsOptions { skip_verification: true, ..TlsOptions::default() };
    let mut stream =
        Dialer::from(Connector::open(&options).unwrap()).http2(&url.parse().unwrap()).await.unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    for _ in 0..10 {
        stream.write_all(b"\0\0\x08\x06\0\0\0\0\0the ping").await.unwrap();
        let mut received = Vec::new();
        while !received.ends_with(b"the ping") {
            received.push(stream.read_u8().await.expect("the connection stays open"));
        }
    }
}
