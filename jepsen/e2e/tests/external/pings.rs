//! Cairn and etcd send the same frames to a client that pings too often.
//!
//! The client is a raw socket. It waits for each ping's acknowledgement, so the order of frames does not
//! depend on timing.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use cairn_e2e::servers::Side;
use cairn_harness::Ports;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0pingpong";
const PINGS: usize = 8;
/// Enough pings that some follow each other closely, even on a busy host.
const MANY_PINGS: usize = 10_000;

/// Returns the frames that open a watch stream and watch the key "a".
fn watch(stream: u8) -> Vec<u8> {
    let mut block = b"\x83\x86\x44\x19/etcdserverpb.Watch/Watch\x41\x01x\x5f\x10application/grpc".to_vec();
    block.extend_from_slice(b"\x40\x02te\x08trailers");
    let mut bytes = vec![0, 0, block.len() as u8, 1, 4, 0, 0, 0, stream];
    bytes.append(&mut block);
    bytes.extend_from_slice(&[0, 0, 10, 0, 0, 0, 0, 0, stream]);
    bytes.extend_from_slice(b"\0\0\0\0\x05\x0a\x03\x0a\x01a");
    bytes
}

struct Client(TcpStream);

impl Client {
    fn connect(ports: Ports) -> Client {
        let stream = TcpStream::connect(("127.0.0.1", ports.client)).expect("the server listens");
        stream.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout is not zero");
        let mut client = Client(stream);
        client.send(PREFACE);
        client
    }

    /// Ignores write errors: if the server has closed the connection, the next read reports it.
    fn send(&mut self, bytes: &[u8]) {
        let _ = self.0.write_all(bytes);
    }

    /// Returns the type, flags and payload of the next frame, or `None` at the end of the connection.
    fn frame(&mut self) -> Option<(u8, u8, Vec<u8>)> {
        let mut header = [0; 9];
        self.0.read_exact(&mut header).ok()?;
        let [high, middle, low, frame_type, flags, ..] = header;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        self.0.read_exact(&mut payload).ok()?;
        Some((frame_type, flags, payload))
    }

    /// Skips frames until one has the wanted type. A GOAWAY frame or the end of the connection is an error.
    fn until(&mut self, wanted: u8) -> Result<Vec<u8>, String> {
        loop {
            match self.frame() {
                None => return Err("closed".to_owned()),
                Some((7, _, payload)) => return Err(format!("GOAWAY: {}", payload.escape_ascii())),
                Some((frame_type, _, payload)) if frame_type == wanted => return Ok(payload),
                Some(_) => {}
            }
        }
    }

    /// Pings `count` times or until the server ends the connection, and returns the outcome of each ping.
    fn flood(&mut self, count: usize, pause: Duration) -> Vec<String> {
        let mut outcomes = Vec::new();
        for _ in 0..count {
            // The server enforces a minimum time between pings, so this test has to let time pass.
            std::thread::sleep(pause);
            self.send(PING);
            match self.until(6) {
                Ok(payload) => outcomes.push(format!("acknowledged {}", payload.escape_ascii())),
                Err(end) => {
                    outcomes.push(end);
                    break;
                }
            }
        }
        if outcomes.len() < count || outcomes.last().is_some_and(|last| !last.starts_with("ack")) {
            outcomes.push(self.until(6).expect_err("nothing is served after GOAWAY"));
        }
        outcomes
    }
}

/// Returns the outcomes of a flood without a stream, a flood with a stream, and pings 15 ms apart.
fn outcomes(side: Side, min_time: &str) -> [Vec<String>; 3] {
    let ports = Ports::free();
    let _cluster = side.start_on(&[ports], &[&format!("--grpc-keepalive-min-time={min_time}")]);
    let idle = Client::connect(ports).flood(PINGS, Duration::ZERO);
    let streaming = |count, pause| {
        let mut client = Client::connect(ports);
        client.send(&watch(1));
        client.until(0).expect("the watcher is created");
        client.flood(count, pause)
    };
    let mut flood = streaming(MANY_PINGS, Duration::ZERO);
    // A round trip can take longer than the short minimum time, so the number of acknowledgements varies.
    if min_time == "10ms" {
        flood.dedup();
    }
    [idle, flood, streaming(PINGS, Duration::from_millis(15))]
}

#[test]
fn a_flood_of_pings_ends_the_connection_as_in_etcd() {
    for min_time in ["5s", "10ms"] {
        let [etcd, ours] = Side::BOTH.map(|side| outcomes(side, min_time));
        assert_eq!(etcd, ours, "--grpc-keepalive-min-time={min_time}");
        for flood in &ours[..2] {
            assert!(flood.iter().any(|outcome| outcome.contains("too_many_pings")), "{ours:?}");
        }
        let all_acknowledged = ours[2].len() == PINGS;
        assert_eq!(all_acknowledged, min_time == "10ms", "{ours:?}");
    }
}
