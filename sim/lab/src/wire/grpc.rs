//! Finds the messages of gRPC in the frames of HTTP/2 (RFC 9113).

use std::collections::BTreeMap;

use super::MESSAGE_BYTES_MAX;
use super::call::{Call, Exchange};
use super::hpack::Decoder;
use super::message::Message;
use crate::step::Side;

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;
/// A message begins with a flag for compression, and with its length.
const PREFIX_BYTES: usize = 5;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

#[derive(Default)]
pub(crate) struct Grpc {
    /// Each side has its own.
    directions: [Direction; 2],
    skipped_preface_bytes: usize,
    streams: BTreeMap<u32, Stream>,
}

#[derive(Default)]
struct Direction {
    /// The start of the next frame.
    unread: Vec<u8>,
    header_block: Vec<u8>,
    decoder: Decoder,
}

struct Stream {
    call: Call,
    /// The incomplete message of each side.
    partial: [Partial; 2],
}

#[derive(Default)]
struct Partial {
    /// The first bytes, with the prefix.
    start: Vec<u8>,
    len: usize,
}

impl Grpc {
    pub(super) fn feed(&mut self, side: Side, mut bytes: &[u8]) -> Vec<Exchange> {
        if side == Side::Before {
            let skipped = bytes.len().min(PREFACE_BYTES - self.skipped_preface_bytes);
            self.skipped_preface_bytes += skipped;
            bytes = &bytes[skipped..];
        }
        let mut unread = std::mem::take(&mut self.directions[side as usize].unread);
        unread.extend(bytes);
        let mut rest = &unread[..];
        let mut found = Vec::new();
        while let Some(&[a, b, c, kind, flags, id @ ..]) = rest.first_chunk::<FRAME_HEADER_BYTES>() {
            let len = u32::from_be_bytes([0, a, b, c]) as usize;
            let Some(frame) = rest.split_off(..FRAME_HEADER_BYTES + len) else { break };
            self.handle_frame(
                side,
                (kind, flags, u32::from_be_bytes(id)),
                &frame[FRAME_HEADER_BYTES..],
                &mut found,
            );
        }
        unread.drain(..unread.len() - rest.len());
        self.directions[side as usize].unread = unread;
        found
    }

    fn handle_frame(
        &mut self,
        side: Side,
        (kind, flags, id): (u8, u8, u32),
        mut payload: &[u8],
        found: &mut Vec<Exchange>,
    ) -> Option<()> {
        if matches!(kind, DATA | HEADERS) && flags & PADDED != 0 {
            let padding = usize::from(*payload.split_off_first()?);
            payload = &payload[..payload.len().checked_sub(padding)?];
        }
        if kind == HEADERS && flags & PRIORITY != 0 {
            payload.split_off(..PRIORITY_BYTES)?;
        }
        match kind {
            DATA => self.streams.get_mut(&id)?.handle_data(side, payload, found),
            HEADERS | CONTINUATION => {
                let block = &mut self.directions[side as usize].header_block;
                block.extend(payload);
                block.truncate(MESSAGE_BYTES_MAX);
                if flags & END_HEADERS != 0 {
                    found.extend(self.handle_headers(side, id));
                }
            }
            RST_STREAM => drop(self.streams.remove(&id)),
            _ => {}
        }
        Some(())
    }

    /// Starts or ends a call, and returns its error.
    fn handle_headers(&mut self, side: Side, id: u32) -> Option<Exchange> {
        let direction = &mut self.directions[side as usize];
        let block = std::mem::take(&mut direction.header_block);
        let fields = direction.decoder.decode(&block, MESSAGE_BYTES_MAX).ok()?;
        let value = |name: &str| {
            let field = fields.iter().find(|field| field.name == name)?;
            Some(String::from_utf8_lossy(&field.value))
        };
        if side == Side::Before {
            let call = Call::new(&value(":path")?);
            self.streams.insert(id, Stream { call, partial: Default::default() });
            return None;
        }
        let status = value("grpc-status")?;
        let stream = self.streams.remove(&id).filter(|_| status != "0")?;
        Some(stream.call.fail(&value("grpc-message").unwrap_or(status).replace("%20", " ")))
    }
}

impl Stream {
    fn handle_data(&mut self, side: Side, mut bytes: &[u8], found: &mut Vec<Exchange>) {
        let partial = &mut self.partial[side as usize];
        while !bytes.is_empty() {
            let (taken, rest) = bytes.split_at(bytes.len().min(partial.missing()));
            bytes = rest;
            partial.len += taken.len();
            partial.start.extend(taken);
            partial.start.truncate(MESSAGE_BYTES_MAX);
            if partial.missing() == 0 {
                let start = std::mem::take(partial).start;
                let message = (start[0] == 0).then(|| Message::Protobuf(&start[PREFIX_BYTES..]));
                found.push(self.call.describe(side, message));
            }
        }
    }
}

impl Partial {
    /// Returns the number of bytes that complete the prefix, or else the message.
    fn missing(&self) -> usize {
        let prefix = self.start.first_chunk::<PREFIX_BYTES>();
        PREFIX_BYTES + prefix.map_or(0, |[_, len @ ..]| u32::from_be_bytes(*len) as usize) - self.len
    }
}
