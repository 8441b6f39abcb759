//! Thousands of connections that never finish their handshake.

use std::io::{Read, Write};
use std::net::TcpStream;

use cairn_e2e::process::Ports;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::server::{Server, output};

const CONNECTIONS: usize = 2000;
/// What each of them may cost the server.
const BYTES_MAX: u64 = 20 << 10;

fn resident_bytes(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("the process runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("Linux tells it");
    let kilobytes: u64 = line.trim().trim_end_matches(" kB").parse().expect("it is a number");
    kilobytes << 10
}

#[test]
fn half_open_connections_leave_others_alone() {
    // The server inherits it.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("up to the hard limit");

    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let ports = Ports::free();
    let url = format!("https://127.0.0.1:{}", ports.client);
    let peer = ports.peer_url();
    let mut server = Server::start(
        folder,
        &[
            ("LISTEN_CLIENT_URLS", &url),
            ("ADVERTISE_CLIENT_URLS", &url),
            ("LISTEN_PEER_URLS", &peer),
            ("INITIAL_ADVERTISE_PEER_URLS", &peer),
            ("INITIAL_CLUSTER", &format!("default={peer}")),
            // No files at all: the member makes its certificate.
            ("AUTO_TLS", "true"),
        ],
    );
    server.await_ready();
    let page = format!("{url}/health");
    let ask = || output("curl", folder, &["-fsS", "--insecure", "--max-time", "20", &page]);
    ask();
    let before = resident_bytes(server.id());
    let mut silent = Vec::new();
    for number in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(("127.0.0.1", ports.client)).expect("the server accepts");
        if number % 2 == 0 {
            // The head of a handshake whose body never comes.
            stream.write_all(&[0x16, 3, 1, 2, 0]).expect("the server reads");
        }
        silent.push(stream);
        if number % 100 == 0 {
            assert!(ask().contains("true"));
        }
    }
    assert!(ask().contains("true"));
    let grown = resident_bytes(server.id()).saturating_sub(before);
    assert!(grown < CONNECTIONS as u64 * BYTES_MAX, "{grown} bytes");
    // None of them waits for ever.
    let mut rest = Vec::new();
    let first = silent.first_mut().expect("there are many");
    first.set_read_timeout(Some(std::time::Duration::from_secs(60))).expect("a time-out is set");
    assert!(first.read_to_end(&mut rest).is_ok(), "the server closes it");
}
