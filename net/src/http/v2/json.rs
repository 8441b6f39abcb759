//! Writes the v2 API's JSON as Go does: fields in etcd's order, empty fields omitted, and strings that need
//! not be valid UTF-8, which the usual encoders reject.

use std::io::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use cairn_client::date::{self, Precision};
use cairn_core::v2::{Event, KeyNode, UnixNanos, V2Error};

/// Appends a quoted string. `<`, `>`, `&` and invalid UTF-8 are escaped as in Go.
pub(super) fn string(out: &mut Vec<u8>, text: &[u8]) {
    out.reserve(text.len() + 2);
    out.push(b'"');
    // Most strings need no escaping. The check has no branches, so that the compiler can vectorize it.
    let is_plain = |byte: u8| {
        (b' '..=b'~').contains(&byte)
            & (byte != b'"')
            & (byte != b'\\')
            & (byte != b'<')
            & (byte != b'>')
            & (byte != b'&')
    };
    if text.iter().fold(true, |plain, &byte| plain & is_plain(byte)) {
        out.extend_from_slice(text);
        out.push(b'"');
        return;
    }
    for chunk in text.utf8_chunks() {
        for char in chunk.valid().chars() {
            match char {
                '"' => out.extend(b"\\\""),
                '\\' => out.extend(b"\\\\"),
                '\n' => out.extend(b"\\n"),
                '\r' => out.extend(b"\\r"),
                '\t' => out.extend(b"\\t"),
                '\0'..=' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' if char != ' ' => {
                    out.extend(format!("\\u{:04x}", u32::from(char)).into_bytes());
                }
                char => out.extend(char.encode_utf8(&mut [0; 4]).bytes()),
            }
        }
        chunk.invalid().iter().for_each(|_| out.extend(b"\\ufffd"));
    }
    out.push(b'"');
}

/// Formats a time like Go's `RFC3339Nano`, without trailing zeros.
pub(super) fn timestamp(at: UnixNanos) -> String {
    date::rfc3339(UNIX_EPOCH + Duration::from_nanos(at.max(0).unsigned_abs()), Precision::Nanos)
}

/// Formats an event as a line; `quiet` omits the nodes.
pub(super) fn event(event: &Event, quiet: bool) -> Vec<u8> {
    let mut out = Vec::with_capacity(256 + event.bytes());
    out.extend(b"{\"action\":\"");
    out.extend(event.action.name().as_bytes());
    out.push(b'"');
    if !quiet {
        out.extend(b",\"node\":");
        node(&mut out, &event.node);
        if let Some(prev) = &event.prev_node {
            out.extend(b",\"prevNode\":");
            node(&mut out, prev);
        }
    }
    out.extend(b"}\n");
    out
}

fn node(out: &mut Vec<u8>, node: &KeyNode) {
    let start = out.len();
    let name = |out: &mut Vec<u8>, name: &str| {
        let first = out.len() == start;
        out.extend(if first { b"{\"" } else { b",\"" });
        out.extend(name.as_bytes());
        out.extend(b"\":");
    };
    if !node.key.is_root() {
        name(out, "key");
        string(out, node.key.as_bytes());
    }
    if let Some(value) = &node.value {
        name(out, "value");
        string(out, value);
    }
    if node.dir {
        name(out, "dir");
        out.extend(b"true");
    }
    if let Some(at) = node.expires {
        name(out, "expiration");
        string(out, timestamp(at).as_bytes());
    }
    if node.ttl != 0 {
        name(out, "ttl");
        // Writing to a vector cannot fail.
        let _ = write!(out, "{}", node.ttl);
    }
    if !node.nodes.is_empty() {
        name(out, "nodes");
        for (at, child) in node.nodes.iter().enumerate() {
            out.push(if at == 0 { b'[' } else { b',' });
            self::node(out, child);
        }
        out.push(b']');
    }
    for (field, index) in [("modifiedIndex", node.modified_index), ("createdIndex", node.created_index)] {
        if index != 0 {
            name(out, field);
            let _ = write!(out, "{index}");
        }
    }
    if out.len() == start {
        out.push(b'{');
    }
    out.push(b'}');
}

/// Formats an error as a line.
pub(super) fn error(error: &V2Error) -> Vec<u8> {
    let mut out = format!("{{\"errorCode\":{},\"message\":", error.code as u16).into_bytes();
    string(&mut out, error.code.message().as_bytes());
    if !error.cause.is_empty() {
        out.extend(b",\"cause\":");
        string(&mut out, &error.cause);
    }
    out.extend(format!(",\"index\":{}}}\n", error.index).into_bytes());
    out
}
