//! Counts the rows of an encoded `RangeResponse` without decoding them.
//!
//! The generator shares the machine's cores with the servers and does not need the rows. Decoding 10,000 rows
//! takes as long as a server needs to send them, and that time would be attributed to the server.

/// Protobuf wire types.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;
/// The tag of the `kvs` field.
const ROW: u64 = 2 << 3 | LENGTH_DELIMITED;

/// Returns the number of rows in a message, or `None` if the message is truncated or malformed.
pub(crate) fn count(mut message: &[u8]) -> Option<u64> {
    let mut rows = 0;
    while !message.is_empty() {
        let field = varint(&mut message)?;
        rows += u64::from(field == ROW);
        let len = match field & 7 {
            VARINT => {
                varint(&mut message)?;
                0
            }
            LENGTH_DELIMITED => usize::try_from(varint(&mut message)?).ok()?,
            FIXED_64 => 8,
            FIXED_32 => 4,
            _ => return None,
        };
        message = message.get(len..)?;
    }
    Some(rows)
}

/// Reads a varint from the front of `message`.
fn varint(message: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = message.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_counted_and_a_truncated_message_is_rejected() {
        let row = [&b"\x12\xb1\x02\x0a\x01k\x2a\xab\x02"[..], &[0x12; 299]].concat();
        for rows in [0, 1, 100] {
            let mut message = b"\x0a\x03\x18\xac\x02".to_vec();
            message.extend(row.repeat(rows));
            assert_eq!(count(&message), Some(rows as u64));
            assert_eq!(count(&message[..message.len() - 1]), None);
            message.extend_from_slice(b"\x18\x01\x20\x90\x4e");
            assert_eq!(count(&message), Some(rows as u64));
        }
        assert_eq!(count(b"\x0b"), None, "groups are not supported");
    }
}
