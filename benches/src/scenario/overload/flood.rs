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

use cairn_client::proto::etcdserverpb as pb;
use cairn_harness::Result;

use crate::frames::{
    ACK, DATA, END_HEADERS, END_STREAM, FRAME_HEADER_BYTES, GOAWAY, HEADERS, PREFACE, SETTINGS, WINDOW_BYTES,
    WINDOW_UPDATE, frame, grpc_message,
};

/// Requests per write to the socket.
const BATCH: usize = 32;
/// The number of distinct requests: a put and a get for each key.
const REQUESTS: usize = 1_000;
/// How long the writer sleeps when no request is due or the window is too small.
const PAUSE: Duration = Duration::from_millis(1);

/// A running greedy client.
pub(super) struct Flood {
    stream: TcpStream,
    counters: Arc<Counters>,
    begin: Instant,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Counters {
    responses: AtomicU64,
    /// The bytes of DATA frames that the server's flow-control window still allows.
    window: AtomicI64,
    /// Whether the server has closed the connection.
    closed: AtomicBool,
}

/// The statistics of a stopped [`Flood`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FloodStats {
    pub(super) responses: u64,
    pub(super) elapsed: Duration,
    pub(super) closed: bool,
}

impl FloodStats {
    /// Returns the responses per second.
    pub(super) fn rate(&self) -> f64 {
        self.responses as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }
}

impl Flood {
    /// Starts to send alternating puts and gets to `url` at `rate` per second, or as fast as possible without
    /// a rate.
    pub(super) fn start(url: &str, rate: Option<f64>) -> Result<Self> {
        let address = url.trim_start_matches("http://").to_owned();
        let mut stream = TcpStream::connect(&address)?;
        stream.set_nodelay(true)?;
        let counters = Arc::new(Counters { window: AtomicI64::new(WINDOW_BYTES), ..Counters::default() });
        let mut hello = PREFACE.to_vec();
        frame(&mut hello, SETTINGS, 0, 0, &[]);
        // The window is large enough for all responses of a run.
        frame(&mut hello, WINDOW_UPDATE, 0, 0, &(i32::MAX as u32 - WINDOW_BYTES as u32).to_be_bytes());
        frame(&mut hello, SETTINGS, ACK, 0, &[]);
        stream.write_all(&hello)?;
        let reader = {
            let (stream, counters) = (stream.try_clone()?, counters.clone());
            thread::Builder::new().name("flood-read".to_owned()).spawn(move || read(stream, &counters))?
        };
        let begin = Instant::now();
        let writer = {
            let (stream, counters) = (stream.try_clone()?, counters.clone());
            let write = move || write(stream, &counters, &address, rate);
            thread::Builder::new().name("flood-write".to_owned()).spawn(write)?
        };
        Ok(Self { stream, counters, begin, threads: vec![reader, writer] })
    }

    /// Stops the client and returns its statistics.
    pub(super) fn stop(self) -> FloodStats {
        let elapsed = self.begin.elapsed();
        let responses = self.counters.responses.load(Ordering::Relaxed);
        let stats = FloodStats { responses, elapsed, closed: self.counters.closed.load(Ordering::Relaxed) };
        // Both threads exit when the connection closes.
        let _ = self.stream.shutdown(Shutdown::Both);
        self.threads.into_iter().for_each(|thread| thread.join().expect("a client does not panic"));
        stats
    }
}

fn write(mut stream: TcpStream, counters: &Counters, address: &str, rate: Option<f64>) {
    let requests: Vec<Vec<u8>> = (0..REQUESTS).map(|number| request(address, number)).collect();
    let (begin, mut sent, mut bytes) = (Instant::now(), 0usize, Vec::new());
    loop {
        let due = rate.map_or(usize::MAX, |rate| (begin.elapsed().as_secs_f64() * rate) as usize);
        if due < sent + BATCH || counters.window.load(Ordering::Relaxed) < 4 * WINDOW_BYTES / 10 {
            if counters.closed.load(Ordering::Relaxed) {
                return;
            }
            thread::sleep(PAUSE);
            continue;
        }
        bytes.clear();
        let mut data = 0;
        for _ in 0..BATCH {
            let (request, stream) = (&requests[sent % REQUESTS], (2 * sent as u32 + 1).to_be_bytes());
            let first = bytes.len();
            bytes.extend_from_slice(request);
            // Set the stream ID in the HEADERS frame and in the DATA frame.
            let second = first + FRAME_HEADER_BYTES + length(&request[..FRAME_HEADER_BYTES]);
            for at in [first, second] {
                bytes[at + 5..at + FRAME_HEADER_BYTES].copy_from_slice(&stream);
            }
            data += length(&bytes[second..]);
            sent += 1;
        }
        counters.window.fetch_sub(data as i64, Ordering::Relaxed);
        if stream.write_all(&bytes).is_err() {
            return;
        }
    }
}

fn read(mut stream: TcpStream, counters: &Counters) {
    let (mut buffer, mut filled) = (vec![0; 1 << 18], 0);
    loop {
        match stream.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(_) => break,
        }
        let mut rest = &buffer[..filled];
        while rest.len() >= FRAME_HEADER_BYTES && rest.len() >= FRAME_HEADER_BYTES + length(rest) {
            let (frame, next) = rest.split_at(FRAME_HEADER_BYTES + length(rest));
            let (kind, flags, payload) = (frame[3], frame[4], &frame[FRAME_HEADER_BYTES..]);
            rest = next;
            match kind {
                DATA | HEADERS if flags & END_STREAM != 0 => {
                    counters.responses.fetch_add(1, Ordering::Relaxed);
                }
                GOAWAY => counters.closed.store(true, Ordering::Relaxed),
                WINDOW_UPDATE if frame[5..FRAME_HEADER_BYTES] == [0; 4] => {
                    let more = payload.try_into().map_or(0, u32::from_be_bytes);
                    counters.window.fetch_add(i64::from(more), Ordering::Relaxed);
                }
                _ => {}
            }
        }
        let left = rest.len();
        buffer.copy_within(filled - left..filled, 0);
        filled = left;
    }
    counters.closed.store(true, Ordering::Relaxed);
}

/// Returns the length of a frame's payload.
fn length(frame: &[u8]) -> usize {
    usize::from(frame[0]) << 16 | usize::from(frame[1]) << 8 | usize::from(frame[2])
}

/// Encodes the frames of a put or a get, with a stream ID of zero.
fn request(address: &str, number: usize) -> Vec<u8> {
    let key = format!("flood/{:04}", number / 2).into_bytes();
    let (path, message) = if number.is_multiple_of(2) {
        let put = pb::PutRequest { key: key.into(), value: vec![b'v'; 64].into(), ..Default::default() };
        ("/etcdserverpb.KV/Put", grpc_message(&put))
    } else {
        let range = pb::RangeRequest { key: key.into(), ..Default::default() };
        ("/etcdserverpb.KV/Range", grpc_message(&range))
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
    let mut frames = Vec::new();
    frame(&mut frames, HEADERS, END_HEADERS, 0, &headers);
    frame(&mut frames, DATA, END_STREAM, 0, &message);
    frames
}
