//! The prefix of a gRPC message.

use bytes::BufMut;

/// The size of the prefix: a compression flag, and the message's length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// Appends the prefix of an uncompressed message of `len` bytes.
pub(crate) fn put_prefix(out: &mut impl BufMut, len: u32) {
    out.put_u8(0);
    out.put_u32(len);
}
