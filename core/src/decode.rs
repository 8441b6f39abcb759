//! Bounded decoding of bincode: log entries, database rows and peer messages.
//!
//! bincode allocates whatever length a string claims, and recurses as deep as the input nests. Either can abort the
//! process, so all decoding goes through [`from_slice`].
//!
//! Invariant: memory is proportional to the input's length, and the recursion depth has a fixed limit.

use std::cell::Cell;

use bincode::Decode as _;
use bincode::de::read::Reader;
use bincode::de::{Decoder as _, DecoderImpl};
use bincode::error::DecodeError;
use bincode::serde::Compat;
use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error as _};

/// The maximum nesting of transactions in one message, far above the limit for requests.
const DEPTH_MAX: u32 = 1024;
/// bincode counts an integer by its width in memory, even if it is encoded in one byte.
const INTEGER_BYTES_MAX: usize = size_of::<u128>();

/// Decodes the value at the start of `bytes` and returns it with its encoded length.
///
/// # Errors
/// The bytes do not start with such a value.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), DecodeError> {
    let config = bincode::config::standard().with_limit::<{ usize::MAX }>();
    let mut decoder = DecoderImpl::new(SliceReader(bytes), config, ());
    // bincode's limit is a constant. Claiming the excess in advance makes it depend on the input.
    decoder.claim_bytes_read(usize::MAX - (bytes.len() + 1).saturating_mul(INTEGER_BYTES_MAX))?;
    let Compat(value) = Compat::decode(&mut decoder)?;
    Ok((value, bytes.len() - decoder.reader().0.len()))
}

/// Limits the recursion depth. Use it with `deserialize_with` on the field that makes a type recursive.
pub(crate) fn nested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<T, D::Error> {
    // Derived implementations cannot pass state down. The depth is 0 between messages.
    thread_local!(static DEPTH: Cell<u32> = const { Cell::new(0) });
    let depth = DEPTH.get();
    if depth == DEPTH_MAX {
        return Err(D::Error::custom("transactions are nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let value = T::deserialize(input);
    DEPTH.set(depth);
    value
}

/// A slice reader that, unlike bincode's, exposes its position.
struct SliceReader<'a>(&'a [u8]);

impl Reader for SliceReader<'_> {
    #[inline]
    fn read(&mut self, out: &mut [u8]) -> Result<(), DecodeError> {
        let Some(bytes) = self.0.split_off(..out.len()) else {
            return Err(DecodeError::UnexpectedEnd { additional: out.len() - self.0.len() });
        };
        out.copy_from_slice(bytes);
        Ok(())
    }

    #[inline]
    fn peek_read(&mut self, len: usize) -> Option<&[u8]> {
        self.0.get(..len)
    }

    #[inline]
    fn consume(&mut self, len: usize) {
        self.0 = self.0.get(len..).unwrap_or_default();
    }
}
