//! Compresses single values with Zstandard and a built-in dictionary.
//!
//! A compressed value is one frame, after as many zeros as [`RATIO_MAX`] requires. It depends on no other value.
//! Members may compress a value differently, so no response and no replicated decision may depend on these bytes.
//!
//! **Invariant:** a stored byte stands for at most [`RATIO_MAX`] plain bytes. Every budget of stored bytes, such as the
//! quota, therefore also bounds the plain bytes.

use std::cell::RefCell;
use std::sync::LazyLock;

use zstd_safe::{CCtx, CDict, DCtx, DDict};

use crate::work;

/// The greatest ratio of a value's length to its stored length.
pub const RATIO_MAX: usize = 8;
/// Shorter values stay plain.
pub const VALUE_BYTES_MIN: usize = 128;
/// This level replaces repeated text, and leaves the other bytes as they are. Level 1 stores a seventh less, but decodes
/// half as fast, which costs a list a third more CPU time.
const LEVEL: i32 = -1;
/// Part of the format: no byte of it may ever change. `docs/internals/formats.md` says how it was made.
const DICTIONARY: &[u8] = include_bytes!("kubernetes.dict");

static ENCODING: LazyLock<CDict<'static>> = LazyLock::new(|| CDict::create(DICTIONARY, LEVEL));
static DECODING: LazyLock<DDict<'static>> = LazyLock::new(|| DDict::create(DICTIONARY));

thread_local! {
    // A context is only working memory, and each call starts afresh.
    static ENCODER: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECODER: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// The bytes are not a compressed value of the expected length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a compressed value cannot be decoded")]
pub struct Undecodable;

/// Compresses a value, unless it is short or would shrink by less than an eighth.
pub fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    if plain.len() < VALUE_BYTES_MIN {
        return None;
    }
    work::add(plain.len() / 32);
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
    ENCODER
        .with_borrow_mut(|encoder| encoder.compress_using_cdict(&mut frame, plain, &ENCODING))
        .expect("the buffer has room for any frame");
    let padding = plain.len().div_ceil(RATIO_MAX).saturating_sub(frame.len());
    frame.splice(..0, std::iter::repeat_n(0, padding));
    (frame.len() <= plain.len() - plain.len() / 8).then_some(frame)
}

/// Returns the value of `len` bytes that [`compress`] has turned into `stored`.
///
/// # Errors
/// The bytes are damaged. At most [`RATIO_MAX`] times their length was allocated.
pub fn decompress(stored: &[u8], len: usize) -> Result<Vec<u8>, Undecodable> {
    if len <= stored.len() || len.div_ceil(RATIO_MAX) > stored.len() {
        return Err(Undecodable);
    }
    work::add(len / 256);
    let frame = &stored[stored.iter().position(|byte| *byte != 0).ok_or(Undecodable)?..];
    let mut plain = Vec::with_capacity(len);
    let decoded =
        DECODER.with_borrow_mut(|decoder| decoder.decompress_using_ddict(&mut plain, frame, &DECODING));
    if decoded == Ok(len) { Ok(plain) } else { Err(Undecodable) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    const POD: &[u8] = br#"{"apiVersion":"v1","kind":"Pod","metadata":{"creationTimestamp":"2027-01-01T00:00:00Z","labels":{"app.kubernetes.io/name":"a"},"name":"a"}}"#;

    #[test]
    fn values_survive_and_keep_to_the_ratio() {
        for seed in 0..300 {
            let mut rng = Rng::new(seed);
            let (len, period) = (rng.below(1 << (seed % 18)) as usize, 1 << rng.below(18));
            let pattern: Vec<u8> = (0..period.min(len)).map(|_| rng.next_u64() as u8).collect();
            let plain: Vec<u8> = pattern.into_iter().cycle().take(len).collect();
            let Some(stored) = compress(&plain) else {
                assert!(len < VALUE_BYTES_MIN || period > (len / 4).min(1000), "seed {seed}");
                continue;
            };
            assert!(stored.len() < plain.len() && stored.len() * RATIO_MAX >= plain.len(), "seed {seed}");
            assert_eq!(decompress(&stored, plain.len()).as_ref(), Ok(&plain));
            for wrong in [0, plain.len() - 1, plain.len() + 1, usize::MAX] {
                assert_eq!(decompress(&stored, wrong), Err(Undecodable));
            }
            assert_eq!(decompress(&stored[..stored.len() - 1], plain.len()), Err(Undecodable));
        }
    }

    #[test]
    fn a_frame_without_its_padding_is_refused() {
        let stored = compress(&[b'a'; 1 << 20]).unwrap();
        assert_eq!(stored.len(), (1 << 20) / RATIO_MAX);
        assert_eq!(decompress(&stored[1..], 1 << 20), Err(Undecodable));
    }

    /// Stored values outlive releases, and need this dictionary.
    #[test]
    fn the_format_is_pinned() {
        assert_eq!((DICTIONARY.len(), crc32fast::hash(DICTIONARY)), (32_768, 0x4a72_1583));
        let frame = b"\x28\xb5\x2f\xfd\x23\x29\x4f\x8b\x1b\x8b\x75\x01\x00\x23\xc1\x03\x3c\x78\x6c\x5a\x73\xdc\x88\xe3\
            \x46\x1c\xd7\xd3\x75\x34\x27\x09\xfc\x0d\xf8\x7a\xfb\xbc\x90\x88\x3f\x20\x00\x04\x32\x0c\x49\xc5\
            \x23\x6f\x86\xf2\xcd\xba\x0d\xa0\xc3\x82\xad";
        assert_eq!(decompress(frame, POD.len()).as_deref(), Ok(POD));
    }
}
