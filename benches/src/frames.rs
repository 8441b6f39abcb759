//! HTTP/2 and gRPC framing for the generator's own clients.

use prost::Message;

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(crate) const FRAME_HEADER_BYTES: usize = 9;
/// The initial flow-control window of a connection and of a stream.
pub(crate) const WINDOW_BYTES: i64 = 65_535;
/// The length of a gRPC message's prefix: a compression flag and the message length.
pub(crate) const PREFIX_BYTES: usize = 5;

// Frame types.
pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

// Frame flags.
pub(crate) const ACK: u8 = 1;
pub(crate) const END_STREAM: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;
pub(crate) const PADDED: u8 = 8;
pub(crate) const PRIORITY: u8 = 0x20;

/// Appends a frame to `out`.
pub(crate) fn frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let len = u32::try_from(payload.len()).expect("a frame is small");
    out.extend_from_slice(&len.to_be_bytes()[1..]);
    out.extend([kind, flags]);
    out.extend(stream.to_be_bytes());
    out.extend_from_slice(payload);
}

/// Encodes a message with its gRPC prefix.
pub(crate) fn grpc_message(message: &impl Message) -> Vec<u8> {
    let mut body = Vec::with_capacity(PREFIX_BYTES + message.encoded_len());
    body.push(0);
    body.extend(u32::try_from(message.encoded_len()).expect("a message is below 4 GiB").to_be_bytes());
    message.encode(&mut body).expect("encoding into a Vec cannot fail");
    body
}
