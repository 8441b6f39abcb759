//! A client that sends requests at a fixed rate without waiting for responses.
//!
//! The client implements only as much HTTP/2 as it needs, to be cheap: requests are encoded in advance, and
//! responses are only counted. When the client falls behind, it sends as fast as the socket allows. The
//! backlog is a counter and uses no memory.
//!
//! Invariant: one thread writes and another thread reads, so sending never waits for a response.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use cairn_net::proto::etcdserverpb as pb;
use prost::Message;

use crate::Failure;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ACK: u8 = 1;
const HEADER_BYTES: usize = 9;
/// HTTP/2's initial flow-control window of a connection.
const WINDOW: i64 = 65_535;
/// Requests per write to the socket.
const TOGETHER: usize = 32;
/// The number of distinct requests: a put and a get for each key.
const KEYS: usize = 1_000;
/// How long the writer sleeps when no request is due or the window is too small.
const PAUSE: Duration = Duration::from_millis(1);

/// A running greedy client.
pub(super) struct Flood {
    stream: TcpStream,
    counted: Arc<Counted>,
    begin: Instant,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Counted {
    answered: AtomicU64,
    /// The bytes of DATA frames that the server's flow-control window still allows.
    window: AtomicI64,
    /// Whether the server has closed the connection.
    ended: AtomicBool,
}

/// The statistics of a stopped [`Flood`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Flooded {
    pub(super) answered: u64,
    pub(super) took: Duration,
    pub(super) ended: bool,
}

impl Flooded {
    /// Returns the responses per second.
    pub(super) fn rate(&self) -> f64 {
        self.answered as f64 / self.took.as_secs_f64().max(1e-9)
    }
}

impl Flood {
    /// Starts to send alternating puts and gets to `url` at `rate` per second, or as fast as possible without
    /// a rate.
    pub(super) fn start(url: &str, rate: Option<f64>) -> Result<Self, Failure> {
        let address = url.trim_start_matches("http://").to_owned();
        let mut stream = TcpStream::connect(&address)?;
        stream.set_nodelay(true)?;
        let counted = Arc::new(Counted { window: AtomicI64::new(WINDOW), ..Counted::default() });
        let mut hello = PREFACE.to_vec();
        hello.extend(frame(SETTINGS, 0, 0, &[]));
        // The window is large enough for all responses of a run.
        hello.extend(frame(WINDOW_UPDATE, 0, 0, &(i32::MAX as u32 - WINDOW as u32).to_be_bytes()));
        hello.extend(frame(SETTINGS, ACK, 0, &[]));
        stream.write_all(&hello)?;
        let reader = {
            let (stream, counted) = (stream.try_clone()?, counted.clone());
            thread::Builder::new().name("flood-read".to_owned()).spawn(move || read(stream, &counted))?
        };
        let begin = Instant::now();
        let writer = {
            let (stream, counted) = (stream.try_clone()?, counted.clone());
            let write = move || write(stream, &counted, &address, rate);
            thread::Builder::new().name("flood-write".to_owned()).spawn(write)?
        };
        Ok(Self { stream, counted, begin, threads: vec![reader, writer] })
    }

    /// Stops the client and returns its statistics.
    pub(super) fn stop(self) -> Flooded {
        let took = self.begin.elapsed();
        let answered = self.counted.answered.load(Ordering::Relaxed);
        let flooded = Flooded { answered, took, ended: self.counted.ended.load(Ordering::Relaxed) };
        // Both threads exit when the connection closes.
        let _ = self.stream.shutdown(Shutdown::Both);
        self.threads.into_iter().for_each(|thread| thread.join().expect("a client does not panic"));
        flooded
    }
}

fn write(mut stream: TcpStream, counted: &Counted, address: &str, rate: Option<f64>) {
    let requests: Vec<Vec<u8>> = (0..KEYS).map(|number| request(address, number)).collect();
    let (begin, mut sent, mut bytes) = (Instant::now(), 0usize, Vec::new());
    loop {
        let due = rate.map_or(usize::MAX, |rate| (begin.elapsed().as_secs_f64() * rate) as usize);
        if due < sent + TOGETHER || counted.window.load(Ordering::Relaxed) < 4 * WINDOW / 10 {
            if counted.ended.load(Ordering::Relaxed) {
                return;
            }
            thread::sleep(PAUSE);
            continue;
        }
        bytes.clear();
        let mut data = 0;
        for _ in 0..TOGETHER {
            let (request, stream) = (&requests[sent % KEYS], (2 * sent as u32 + 1).to_be_bytes());
            let first = bytes.len();
            bytes.extend_from_slice(request);
            // Set the stream id in the HEADERS frame and in the DATA frame.
            let second = first + HEADER_BYTES + length(&request[..HEADER_BYTES]);
            for at in [first, second] {
                bytes[at + 5..at + HEADER_BYTES].copy_from_slice(&stream);
            }
            data += length(&bytes[second..]);
            sent += 1;
        }
        counted.window.fetch_sub(data as i64, Ordering::Relaxed);
        if stream.write_all(&bytes).is_err() {
            return;
        }
    }
}

fn read(mut stream: TcpStream, counted: &Counted) {
    let (mut buffer, mut filled) = (vec![0; 1 << 18], 0);
    loop {
        match stream.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(_) => break,
        }
        let mut rest = &buffer[..filled];
        while rest.len() >= HEADER_BYTES && rest.len() >= HEADER_BYTES + length(rest) {
            let (frame, next) = rest.split_at(HEADER_BYTES + length(rest));
            let (kind, flags, payload) = (frame[3], frame[4], &frame[HEADER_BYTES..]);
            rest = next;
            match kind {
                DATA | HEADERS if flags & END_STREAM != 0 => {
                    counted.answered.fetch_add(1, Ordering::Relaxed);
                }
                GOAWAY => counted.ended.store(true, Ordering::Relaxed),
                WINDOW_UPDATE if frame[5..HEADER_BYTES] == [0; 4] => {
                    let more = payload.try_into().map_or(0, u32::from_be_bytes);
                    counted.window.fetch_add(i64::from(more), Ordering::Relaxed);
                }
                _ => {}
            }
        }
        let left = rest.len();
        buffer.copy_within(filled - left..filled, 0);
        filled = left;
    }
    counted.ended.store(true, Ordering::Relaxed);
}

/// Returns the length of a frame's payload.
fn length(frame: &[u8]) -> usize {
    usize::from(frame[0]) << 16 | usize::from(frame[1]) << 8 | usize::from(frame[2])
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend_from_slice(&[kind, flags]);
    frame.extend_from_slice(&stream.to_be_bytes());
    frame.extend_from_slice(payload);
    frame
}

/// Encodes the frames of a put or a get, with a stream id of zero.
fn request(address: &str, number: usize) -> Vec<u8> {
    let key = format!("flood/{:04}", number / 2).into_bytes();
    let (path, message) = if number.is_multiple_of(2) {
        let put = pb::PutRequest { key: key.into(), value: vec![b'v'; 64].into(), ..Default::default() };
        ("/etcdserverpb.KV/Put", put.encode_to_vec())
    } else {
        let range = pb::RangeRequest { key: key.into(), ..Default::default() };
        ("/etcdserverpb.KV/Range", range.encode_to_vec())
    };
    // HPACK: the static entries for POST and http, then literals without indexing.
    let mut headers = vec![0x83, 0x86];
    let mut literal = |name: &[u8], value: &str| {
        headers.extend_from_slice(name);
        headers.push(value.len() as u8);
        headers.extend_from_slice(value.as_bytes());
    };
    literal(&[0x04], path);
    literal(&[0x01], address);
    literal(&[0x0f, 0x10], "application/grpc");
    literal(b"\x00\x02te", "trailers");
    let mut body = vec![0];
    body.extend_from_slice(&(message.len() as u32).to_be_bytes());
    body.extend_from_slice(&message);
    let mut frames = frame(HEADERS, END_HEADERS, 0, &headers);
    frames.extend(frame(DATA, END_STREAM, 0, &body));
    frames
}
