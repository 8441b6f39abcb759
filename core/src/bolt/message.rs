//! Field-by-field protobuf encoding, for the few small messages in etcd's files.
//!
//! As in proto3, zero fields are omitted and unknown fields are skipped.
//!
//! Invariant: decoding never panics, whatever the input.

const WIRE_VARINT: u64 = 0;
const WIRE_FIXED64: u64 = 1;
const WIRE_BYTES: u64 = 2;
const WIRE_FIXED32: u64 = 5;

/// Appends a varint without a field tag.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut n: u64) {
    while n >= 0x80 {
        out.push(n.to_le_bytes()[0] | 0x80);
        n >>= 7;
    }
    out.push(n.to_le_bytes()[0]);
}

/// Appends an integer field, unless it is 0.
pub fn put_int(out: &mut Vec<u8>, field: u64, n: i64) {
    if n != 0 {
        put_varint(out, field << 3 | WIRE_VARINT);
        put_varint(out, n.cast_unsigned());
    }
}

/// Appends a bytes, string or message field, unless it is empty.
pub fn put_bytes(out: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_varint(out, field << 3 | WIRE_BYTES);
        put_varint(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
}

/// A decoded field value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field<'a> {
    /// An integer, a boolean or an enum number.
    Int(i64),
    /// Bytes, a string or a message.
    Bytes(&'a [u8]),
    /// A fixed-width number, which these messages do not use.
    Other,
}

/// Calls `each` with the number and value of every field.
///
/// # Errors
/// The bytes are not a valid protobuf message.
pub fn fields<'a>(mut bytes: &'a [u8], mut each: impl FnMut(u64, Field<'a>)) -> Result<(), String> {
    while !bytes.is_empty() {
        let tag = take_varint(&mut bytes)?;
        let value = match tag & 7 {
            WIRE_VARINT => Field::Int(take_varint(&mut bytes)?.cast_signed()),
            WIRE_BYTES => {
                let len = take_varint(&mut bytes)?;
                Field::Bytes(take(&mut bytes, len)?)
            }
            WIRE_FIXED64 => take(&mut bytes, 8).map(|_| Field::Other)?,
            WIRE_FIXED32 => take(&mut bytes, 4).map(|_| Field::Other)?,
            wire => return Err(format!("unsupported protobuf wire type {wire}")),
        };
        each(tag >> 3, value);
    }
    Ok(())
}

fn take<'a>(bytes: &mut &'a [u8], len: u64) -> Result<&'a [u8], String> {
    let split = usize::try_from(len).ok().and_then(|len| bytes.split_at_checked(len));
    let (head, rest) = split.ok_or("a protobuf field is truncated")?;
    *bytes = rest;
    Ok(head)
}

fn take_varint(bytes: &mut &[u8]) -> Result<u64, String> {
    let mut n = 0;
    for shift in (0..64).step_by(7) {
        let byte = take(bytes, 1)?[0];
        n |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(n);
        }
    }
    Err("a protobuf number is too long".to_owned())
}
