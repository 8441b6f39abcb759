//! HTTP/2 connections through all layers of the listener, and the HPACK decoder alone.

use std::sync::LazyLock;

use bytes::Bytes;
use cairn_net::admit::Policy;
use cairn_net::listener::http2::hpack::{self, Decoder};
use cairn_net::routes::{Port, RouteTable};

use super::Format;
use super::connection::{
    DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, Server, frame, frames, post, with_length,
};
use super::input::{damage, join, split};

/// The first part has two numbers and the edits for [`damage`]. Each further part is a frame without its
/// length. The numbers are the count of writes that send the bytes, and how often each CONTINUATION frame
/// inside a header block is repeated.
pub(super) const CONNECTION: Format = Format { seeds: connection_seeds, run: connect };
/// The header blocks of one connection.
pub(super) const HPACK: Format = Format { seeds: hpack_seeds, run: decode };

const CONTINUATION: u8 = 9;
/// RFC 7541, C.4.1 and C.4.2: Huffman strings and the dynamic table.
const BLOCKS: [&[u8]; 2] = [
    b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff",
    b"\x82\x86\x84\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf",
];

static SERVER: LazyLock<Server> = LazyLock::new(|| {
    Server::start(|listener, options| {
        let mut routes = RouteTable::default();
        routes.http("/", Policy::Public, Port::HTTP, axum::routing::any(async |body: Bytes| body));
        let (pages, grpc) = routes.for_port(Port::Client);
        listener.serve(pages, grpc, options).unwrap()
    })
});

fn connection_seeds() -> Vec<Vec<u8>> {
    let seed = |authority: &str| {
        let block = post(&[(":path", b"/"), (":authority", authority.as_bytes())]);
        let padded_with_priority = [&[2, 0, 0, 0, 0, 9], &block[..], &[0, 0]].concat();
        let (reset, settings, ping, window_update) = (3, 4, 6, 8);
        join(&[
            vec![2, 0, 0, 0, 0, 0],
            frame(settings, 0, 0, &[0, 4, 0, 0, 1, 0]),
            frame(HEADERS, 0x28, 1, &padded_with_priority),
            frame(CONTINUATION, 0, 1, &[0x90; 8]),
            frame(CONTINUATION, END_HEADERS, 1, b"\x0f\x10\x10application/grpc"),
            frame(ping, 0, 0, &[0; 8]),
            frame(HEADERS, END_HEADERS, 3, BLOCKS[0]),
            frame(DATA, END_STREAM, 3, b"body"),
            frame(HEADERS, END_HEADERS, 5, BLOCKS[1]),
            frame(ping, 0, 0, &[0; 8]),
            frame(window_update, 0, 0, &[0, 0, 1, 0]),
            frame(reset, 0, 5, &[0, 0, 0, 8]),
        ])
    };
    // The second authority makes the listener rewrite all header blocks.
    vec![seed("host:2379"), seed("http://host:2379")]
}

/// Returns whether any request got a response.
fn connect(input: &[u8]) -> bool {
    let parts = split(input);
    let [writes, repeats, edits @ ..] = parts[0] else { return false };
    let mut bytes = PREFACE.to_vec();
    for part in &parts[1..] {
        let repeat = part.starts_with(&[CONTINUATION, 0])
            && bytes.len() + part.len() * usize::from(*repeats) < 64 << 10;
        bytes.append(&mut with_length(part).repeat(if repeat { 1 + usize::from(*repeats) } else { 1 }));
    }
    damage(std::slice::from_mut(&mut bytes), edits);
    let response = SERVER.exchange(&bytes, 1 + bytes.len() / usize::from(1 + writes % 16), |_| true);
    frames(&response).any(|(kind, _)| kind == HEADERS)
}

fn hpack_seeds() -> Vec<Vec<u8>> {
    let resize_table = b"\x3f\x21\x40\x01a\x01b\x10\x01c\x01d".to_vec();
    vec![join(&[BLOCKS[0].into(), BLOCKS[1].into(), resize_table, post(&[("long", &[b'x'; 130])])])]
}

/// Decoded fields respect the size limit and survive encoding.
fn decode(input: &[u8]) -> bool {
    const BYTES_MAX: usize = 8 << 10;
    let mut decoder = Decoder::default();
    split(input).into_iter().all(|block| {
        let Ok(fields) = decoder.decode(block, BYTES_MAX) else { return false };
        let mut encoded = Vec::new();
        fields.iter().for_each(|field| hpack::encode(field, &mut encoded));
        assert!(encoded.len() <= BYTES_MAX);
        assert_eq!(Decoder::default().decode(&encoded, BYTES_MAX), Ok(fields));
        true
    })
}
