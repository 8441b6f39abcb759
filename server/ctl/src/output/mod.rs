//! Output helpers for all commands: the formats, the response header, and Go's notations for bytes and sizes.
//!
//! Output is built in memory and written at once, so that the reader of a pipe sees complete records.

pub(crate) mod json;
pub(crate) mod table;

use std::fmt::Write as _;
use std::io::{ErrorKind, Write as _};

use cairn_client::proto::etcdserverpb::ResponseHeader;
use cairn_client::proto::mvccpb::KeyValue;
pub(crate) use cairn_core::go::{format_size as size, quote};
use prost::Message;

use crate::compat::Compat;
use crate::error::{CtlError, EXIT_BAD_FEATURE, EXIT_ERROR, Outcome};
use crate::terminal;

/// The value of `--write-out`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Plain lines, for people and shell scripts.
    Simple,
    /// One JSON document per response.
    Json,
    /// `"Name" : value` lines.
    Fields,
    /// The encoded response.
    Protobuf,
    /// An ASCII table.
    Table,
}

impl Format {
    /// Parses a format name. The error is etcdctl's.
    pub(crate) fn named(name: &str) -> Outcome<Self> {
        match name {
            "simple" => Ok(Self::Simple),
            "json" => Ok(Self::Json),
            "fields" => Ok(Self::Fields),
            "protobuf" => Ok(Self::Protobuf),
            "table" => Ok(Self::Table),
            _ => Err(CtlError::new(EXIT_BAD_FEATURE, "unsupported output format")),
        }
    }

    /// Returns the error for a command that does not support this format.
    pub(crate) fn unsupported(self) -> CtlError {
        let name = match self {
            Self::Simple => "simple",
            Self::Json => "json",
            Self::Fields => "fields",
            Self::Protobuf => "protobuf",
            Self::Table => "table",
        };
        CtlError::new(EXIT_BAD_FEATURE, format!("{name} not supported as output format"))
    }
}

/// Writes to stdout and flushes. At a terminal, control characters are escaped.
pub(crate) fn print(bytes: &[u8]) -> Outcome {
    print_styled(&terminal::output(bytes))
}

/// Writes output that has its own escape sequences, and whose other text the caller has made printable. As in etcdctl, a
/// reader that has left, such as `head`, ends the command without a message.
pub(crate) fn print_styled(bytes: &[u8]) -> Outcome {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(CtlError::silent(EXIT_ERROR)),
        written => Ok(written?),
    }
}

/// Prints a string and a newline.
pub(crate) fn print_line(line: &str) -> Outcome {
    print(format!("{line}\n").as_bytes())
}

/// Prints a response that contains only a header; the `simple` format prints `line` instead.
pub(crate) fn print_done(
    format: Format,
    hex: bool,
    header: &Option<ResponseHeader>,
    reply: &impl Message,
    line: &str,
) -> Outcome {
    match format {
        Format::Simple => print_line(line),
        Format::Json => print_line(&json::Object::new().header(header).end()),
        Format::Fields => {
            let mut out = String::new();
            push_header(&mut out, &header.unwrap_or_default(), hex);
            print(out.as_bytes())
        }
        Format::Protobuf => print(&reply.encode_to_vec()),
        Format::Table => Err(format.unsupported()),
    }
}

/// Appends a key or value in the `simple` format: raw, or each byte as `\xNN` with `--hex`.
pub(crate) fn push_bytes(out: &mut Vec<u8>, bytes: &[u8], hex: bool) {
    if hex {
        for byte in bytes {
            out.extend_from_slice(format!("\\x{byte:02x}").as_bytes());
        }
    } else {
        out.extend_from_slice(bytes);
    }
}

/// Appends the key line and the value line of the `simple` format.
pub(crate) fn push_kv(out: &mut Vec<u8>, kv: &KeyValue, hex: bool, value_only: bool) {
    if !value_only {
        push_bytes(out, &if hex { kv.key[..].into() } else { terminal::key(&kv.key) }, hex);
        out.push(b'\n');
    }
    push_bytes(out, &kv.value, hex);
    out.push(b'\n');
}

/// Appends the header in the `fields` format.
pub(crate) fn push_header(out: &mut String, header: &ResponseHeader, hex: bool) {
    let _ = writeln!(out, "\"ClusterID\" : {}", id_field(header.cluster_id, hex));
    let _ = writeln!(out, "\"MemberID\" : {}", id_field(header.member_id, hex));
    if header.revision > 0 || !Compat::V3_6.applies() {
        let _ = writeln!(out, "\"Revision\" : {}", header.revision);
    }
    let _ = writeln!(out, "\"RaftTerm\" : {}", header.raft_term);
}

/// Appends a key-value pair in the `fields` format; `prefix` is empty or `Prev`.
pub(crate) fn push_kv_fields(out: &mut String, prefix: &str, kv: &KeyValue, hex: bool) {
    let _ = writeln!(out, "\"{prefix}Key\" : {}", quote(&kv.key));
    let _ = writeln!(out, "\"{prefix}CreateRevision\" : {}", kv.create_revision);
    let _ = writeln!(out, "\"{prefix}ModRevision\" : {}", kv.mod_revision);
    let _ = writeln!(out, "\"{prefix}Version\" : {}", kv.version);
    let _ = writeln!(out, "\"{prefix}Value\" : {}", quote(&kv.value));
    let _ = writeln!(out, "\"{prefix}Lease\" : {}", lease_field(kv.lease, hex));
}

/// Formats a member or cluster ID for the `fields` format, to which `--hex` applies since 3.6.
pub(crate) fn id_field(id: u64, hex: bool) -> String {
    if hex && Compat::V3_6.applies() { format!("{id:x}") } else { id.to_string() }
}

/// Formats a lease ID for the `fields` format.
pub(crate) fn lease_field(id: i64, hex: bool) -> String {
    if hex && Compat::V3_6.applies() { format!("{id:016x}") } else { id.to_string() }
}

/// Formats a name or a message for the `fields` format. Unlike etcdctl, the default mode quotes it.
pub(crate) fn text_field(text: &str) -> String {
    if Compat::V3_4.applies() { text.to_owned() } else { quote(text) }
}
