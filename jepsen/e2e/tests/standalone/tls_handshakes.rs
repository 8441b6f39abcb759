//! Thousands of connections that never finish their TLS handshake.

use std::io::{Read, Write};
use std::net::TcpStream;

use cairn_client::tls::{Connector, TlsOptions};
use cairn_e2e::servers::{await_ready, spawn_with_variables};
use cairn_harness::{Ports, http};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const CONNECTIONS: usize = 2000;
/// The server memory that each connection may use.
const BYTES_MAX: u64 = 20 << 10;

fn resident_bytes(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("the process runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    let kilobytes: u64 = line.trim().trim_end_matches(" kB").parse().unwrap();
    kilobytes << 10
}

#[test]
fn unfinished_handshakes_do_not_affect_other_clients() {
    // The server inherits this limit.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();

    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let ports = Ports::free();
    let url = format!("https://127.0.0.1:{}", ports.client);
    let peer = ports.peer_url();
    let mut server = spawn_with_variables(
        directory,
        &[
            ("LISTEN_CLIENT_URLS", &url),
            ("ADVERTISE_CLIENT_URLS", &url),
            ("LISTEN_PEER_URLS", &peer),
            ("INITIAL_ADVERTISE_PEER_URLS", &peer),
            ("INITIAL_CLUSTER", &format!("default={peer}")),
            // The member generates its own certificate.
            ("AUTO_TLS", "true"),
        ],
    );
    await_ready(&mut server);
    let options = TlsOptions { skip_verification: true, ..TlsOptions::default() };
    let (dialer, request) =
        (Connector::open(&options).unwrap().into(), http::Request::new("GET", &format!("{url}/health")));
    let health = || http::send_via(&dialer, &request).unwrap().text();
    health();
    let before = resident_bytes(server.pid());
    let mut silent = Vec::new();
    for number in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(("127.0.0.1", ports.client)).expect("the server accepts");
        if number % 2 == 0 {
            // The header of a handshake record whose body never arrives.
            stream.write_all(&[0x16, 3, 1, 2, 0]).expect("the server reads");
        }
        silent.push(stream);
        if number % 100 == 0 {
            assert!(health().contains("true"));
        }
    }
    assert!(health().contains("true"));
    let grown = resident_bytes(server.pid()).saturating_sub(before);
    assert!(grown < CONNECTIONS as u64 * BYTES_MAX, "{grown} bytes");
    // The server times out the handshakes.
    let mut rest = Vec::new();
    let first = silent.first_mut().unwrap();
    first.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
    assert!(first.read_to_end(&mut rest).is_ok(), "the server must close the connection");
}
