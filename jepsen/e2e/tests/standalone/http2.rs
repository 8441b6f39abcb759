//! A raw gRPC client that can send requests no library would, and reads only on demand.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use cairn_net::listener::http2::hpack::Decoder;
use prost::encoding::encode_varint;

pub(crate) const DATA: u8 = 0;
const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
pub(crate) const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const FRAME_BYTES: usize = 16 << 10;

/// Encodes a length-delimited protobuf field.
pub(crate) fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    prost::encoding::bytes::encode(number, &content.to_vec(), &mut field);
    field
}

/// Encodes `count` header fields with distinct names.
pub(crate) fn metadata(count: usize) -> Vec<u8> {
    (0..count).flat_map(|number| header(&format!("m{number}"), "v")).collect()
}

/// Encodes a header field. Name and value must be shorter than 127 bytes.
pub(crate) fn header(name: &str, value: &str) -> Vec<u8> {
    let mut out = vec![0];
    for text in [name, value] {
        encode_varint(text.len() as u64, &mut out);
        out.extend(text.bytes());
    }
    out
}

/// Adds the gRPC prefix to a message.
pub(crate) fn framed(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// An HTTP/2 connection that never extends the server's flow-control window of 64 KiB.
pub(crate) struct Connection {
    socket: TcpStream,
    calls: u32,
    decoder: Decoder,
}

impl Connection {
    pub(crate) fn open(port: u16) -> Self {
        let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
        socket.set_read_timeout(Some(Duration::from_secs(60))).expect("the timeout is not zero");
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").expect("the server reads");
        Self { socket, calls: 0, decoder: Decoder::default() }
    }

    /// Sends a request of less than 64 KiB.
    pub(crate) fn call(&mut self, path: &str, message: &[u8]) -> &mut Self {
        self.call_with(path, &[], message, &[])
    }

    /// Sends a request with additional encoded headers, and with trailers.
    pub(crate) fn call_with(
        &mut self,
        path: &str,
        headers: &[u8],
        message: &[u8],
        trailers: &[u8],
    ) -> &mut Self {
        self.begin("POST", path, headers);
        self.send(DATA, 0, if trailers.is_empty() { END_STREAM } else { 0 }, &framed(message));
        self.send(HEADERS, END_STREAM, END_HEADERS, trailers);
        self
    }

    /// Sends only the headers of a gRPC call.
    pub(crate) fn begin(&mut self, method: &str, path: &str, headers: &[u8]) -> &mut Self {
        self.start(method, path, &[&header("content-type", "application/grpc"), headers].concat(), 0)
    }

    /// Sends the headers of any request.
    pub(crate) fn start(&mut self, method: &str, path: &str, headers: &[u8], flags: u8) -> &mut Self {
        self.calls += 1;
        let head = [(":method", method), (":scheme", "http"), (":path", path), (":authority", "127.0.0.1")];
        let head = head.map(|(name, value)| header(name, value)).concat();
        self.send(HEADERS, flags, END_HEADERS, &[&head, headers].concat());
        self
    }

    /// Sends `count` equal DATA frames on the latest stream.
    pub(crate) fn data(&mut self, count: usize, flags: u8, payload: &[u8]) -> &mut Self {
        let frames = frame(DATA, flags, 2 * self.calls - 1, payload).repeat(count);
        self.socket.write_all(&frames).expect("the server reads");
        self
    }

    /// Acknowledges the server's settings, after which its windows apply.
    pub(crate) fn settle(&mut self) -> &mut Self {
        self.next_of(SETTINGS);
        self.socket.write_all(&frame(SETTINGS, 1, 0, &[])).expect("the server reads");
        self
    }

    /// Leaves the server no room for the body of any response.
    pub(crate) fn shut_windows(&mut self) -> &mut Self {
        self.socket.write_all(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])).expect("the server reads");
        self
    }

    /// Extends the connection's window by the window of one stream.
    pub(crate) fn widen(&mut self) -> &mut Self {
        self.socket.write_all(&frame(WINDOW_UPDATE, 0, 0, &[0, 1, 0, 0])).expect("the server reads");
        self
    }

    /// Returns once the server has handled all earlier frames.
    pub(crate) fn ping(&mut self) {
        self.socket.write_all(&frame(PING, 0, 0, &[0; 8])).expect("the server reads");
        self.next_of(PING);
    }

    /// Returns once the server has closed the connection.
    pub(crate) fn wait_closed(&mut self) {
        if let Err(error) = std::io::copy(&mut self.socket, &mut std::io::sink()) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        }
    }

    fn send(&mut self, kind: u8, first_flags: u8, last_flags: u8, payload: &[u8]) {
        let frames = payload.len().div_ceil(FRAME_BYTES);
        for (number, part) in payload.chunks(FRAME_BYTES).enumerate() {
            let kind = if kind == HEADERS && number > 0 { CONTINUATION } else { kind };
            let flags =
                if number == 0 { first_flags } else { 0 } | if number + 1 == frames { last_flags } else { 0 };
            self.socket.write_all(&frame(kind, flags, 2 * self.calls - 1, part)).expect("the server reads");
        }
    }

    /// Reads until a call ends, and returns its status code.
    pub(crate) fn status(&mut self) -> tonic::Code {
        tonic::Code::from_bytes(self.next_header("grpc-status").as_bytes())
    }

    /// Reads until a header with this name arrives, and returns its value.
    pub(crate) fn next_header(&mut self, name: &str) -> String {
        loop {
            let payload = self.next_of(HEADERS);
            let fields = self.decoder.decode(&payload, usize::MAX).expect("the headers are valid");
            if let Some(field) = fields.iter().find(|field| field.name == name) {
                return String::from_utf8_lossy(&field.value).into_owned();
            }
        }
    }

    /// Skips frames of other kinds, and returns the payload of the next frame of this kind.
    pub(crate) fn next_of(&mut self, kind: u8) -> Vec<u8> {
        loop {
            let mut head = [0; 9];
            self.socket.read_exact(&mut head).expect("the server responds");
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.socket.read_exact(&mut payload).expect("the frame is complete");
            assert_ne!(head[3], GOAWAY, "{:?}", String::from_utf8_lossy(&payload));
            if head[3] == kind {
                return payload;
            }
        }
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}
