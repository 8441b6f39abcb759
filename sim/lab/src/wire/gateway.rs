//! Finds the JSON objects of the gateway in the bodies of HTTP/1 (RFC 9112). Clients do not pipeline their requests.

use serde_json::Value;

use super::MESSAGE_BYTES_MAX;
use super::call::{Call, Exchange};
use super::message::Message;
use crate::step::Side;

#[derive(Default)]
pub(crate) struct Gateway {
    /// Each side has its own.
    directions: [Direction; 2],
    call: Option<Call>,
}

#[derive(Default)]
struct Direction {
    part: Part,
    line: Vec<u8>,
    /// The part that the header fields have announced.
    body: Option<Part>,
    object: Object,
}

/// What the next byte belongs to.
#[derive(Clone, Copy, Default)]
enum Part {
    #[default]
    FirstLine,
    Fields,
    /// A body with this many further bytes.
    Body(u64),
    ChunkSize,
    Chunk(u64),
}

/// A JSON object whose end has not arrived.
#[derive(Default)]
struct Object {
    start: Vec<u8>,
    depth: u64,
    is_in_string: bool,
    is_escaped: bool,
}

impl Gateway {
    pub(super) fn feed(&mut self, side: Side, bytes: &[u8]) -> Vec<Exchange> {
        let mut found = Vec::new();
        let direction = &mut self.directions[side as usize];
        for byte in bytes {
            match direction.part {
                Part::Body(_) | Part::Chunk(_) => {
                    if let (Some(text), Some(call)) = (direction.add_to_body(*byte), &self.call) {
                        found.push(describe(call, side, &text));
                    }
                }
                part if *byte == b'\n' => {
                    let line = String::from_utf8_lossy(&std::mem::take(&mut direction.line)).into_owned();
                    if let (Part::FirstLine, Side::Before, Some(path)) = (part, side, line.split(' ').nth(1))
                    {
                        self.call = Some(Call::new(path));
                    }
                    direction.handle_line(side, line.trim());
                }
                _ if direction.line.len() < MESSAGE_BYTES_MAX => direction.line.push(*byte),
                _ => {}
            }
        }
        found
    }
}

fn describe(call: &Call, side: Side, text: &[u8]) -> Exchange {
    let Ok(object) = serde_json::from_slice::<Value>(text) else { return call.describe(side, None) };
    let reasons = [&object["message"], &object["error"]["message"], &object["error"]];
    match reasons.into_iter().find_map(Value::as_str) {
        Some(reason) if side == Side::After => call.fail(reason),
        // A stream wraps each response.
        _ => call.describe(side, Some(Message::Json(object.get("result").unwrap_or(&object)))),
    }
}

impl Direction {
    fn handle_line(&mut self, side: Side, line: &str) {
        match self.part {
            // An interim response has no body, and the trailer of a chunked body has no first line.
            Part::FirstLine if !line.contains("HTTP/1.") || line.contains(" 100 ") && side == Side::After => {
            }
            Part::FirstLine => *self = Self { part: Part::Fields, ..Self::default() },
            Part::Fields if line.is_empty() => {
                // Without a length, a request has no body, and a response ends with the connection.
                let unannounced = if side == Side::Before { Part::FirstLine } else { Part::Body(u64::MAX) };
                self.part = self.body.unwrap_or(unannounced);
            }
            Part::Fields => match line.to_ascii_lowercase().split_once(':') {
                Some(("transfer-encoding", _)) => self.body = Some(Part::ChunkSize),
                Some(("content-length", digits)) => {
                    let len = digits.trim().parse().ok().filter(|len| *len > 0);
                    self.body = Some(len.map_or(Part::FirstLine, Part::Body));
                }
                _ => {}
            },
            Part::ChunkSize if !line.is_empty() => {
                let len = u64::from_str_radix(line, 16).ok().filter(|len| *len > 0);
                self.part = len.map_or(Part::FirstLine, Part::Chunk);
            }
            Part::ChunkSize | Part::Body(_) | Part::Chunk(_) => {}
        }
    }

    /// Returns the start of the object that the byte completes.
    fn add_to_body(&mut self, byte: u8) -> Option<Vec<u8>> {
        match &mut self.part {
            Part::Body(1) => self.part = Part::FirstLine,
            Part::Chunk(1) => self.part = Part::ChunkSize,
            Part::Body(left) | Part::Chunk(left) => *left -= 1,
            _ => {}
        }
        self.object.add(byte)
    }
}

impl Object {
    fn add(&mut self, byte: u8) -> Option<Vec<u8>> {
        if self.depth == 0 && byte != b'{' {
            return None;
        }
        if self.start.len() < MESSAGE_BYTES_MAX {
            self.start.push(byte);
        }
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' => self.is_escaped = true,
            b'"' => self.is_in_string = !self.is_in_string,
            b'{' if !self.is_in_string => self.depth += 1,
            b'}' if !self.is_in_string => self.depth -= 1,
            _ => {}
        }
        (self.depth == 0).then(|| std::mem::take(&mut self.start))
    }
}
