//! A raw gRPC client that can send requests no library would, and reads only on demand.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use cairn_net::http2::hpack::Decoder;
use prost::encoding::encode_varint;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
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

fn header(name: &str, value: &str) -> Vec<u8> {
    let mut out = vec![0];
    for text in [name, value] {
        encode_varint(text.len() as u64, &mut out);
        out.extend(text.bytes());
    }
    out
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
        self.calls += 1;
        let head = [
            header(":method", "POST"),
            header(":scheme", "http"),
            header(":path", path),
            header(":authority", "127.0.0.1"),
            header("content-type", "application/grpc"),
            headers.to_vec(),
        ];
        self.send(HEADERS, 0, END_HEADERS, &head.concat());
        let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        self.send(DATA, 0, if trailers.is_empty() { END_STREAM } else { 0 }, &framed);
        self.send(HEADERS, END_STREAM, END_HEADERS, trailers);
        self
    }

    fn send(&mut self, kind: u8, first_flags: u8, last_flags: u8, payload: &[u8]) {
        let frames = payload.len().div_ceil(FRAME_BYTES);
        for (number, part) in payload.chunks(FRAME_BYTES).enumerate() {
            let kind = if kind == HEADERS && number > 0 { CONTINUATION } else { kind };
            let flags =
                if number == 0 { first_flags } else { 0 } | if number + 1 == frames { last_flags } else { 0 };
            let (len, stream) = ((part.len() as u32).to_be_bytes(), (2 * self.calls - 1).to_be_bytes());
            self.socket
                .write_all(&[&len[1..], &[kind, flags], &stream, part].concat())
                .expect("the server reads");
        }
    }

    /// Reads until a call ends, and returns its status code.
    pub(crate) fn status(&mut self) -> tonic::Code {
        loop {
            let mut head = [0; 9];
            self.socket.read_exact(&mut head).expect("the server responds");
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.socket.read_exact(&mut payload).expect("the frame is complete");
            if head[3] == HEADERS {
                let fields = self.decoder.decode(&payload, usize::MAX).expect("the headers are valid");
                if let Some(status) = fields.iter().find(|field| field.name == "grpc-status") {
                    return tonic::Code::from_bytes(&status.value);
                }
            }
        }
    }
}
