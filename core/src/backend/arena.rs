//! An arena for many small byte strings that share a lifetime, such as the values of one response.
//!
//! A separate allocation would cost more than the copy itself, and freeing it on another thread would cost as
//! much again. The copies are therefore slices of shared blocks.
//!
//! **Invariant:** a copy keeps its whole block alive, so data that outlives the response must not come from
//! the arena.

use bytes::{Bytes, BytesMut};

/// The size of the first block. Block sizes double, so a small response uses little memory.
const BLOCK_MIN: usize = 256;
/// The largest size that the allocator serves without a lock.
const BLOCK_MAX: usize = 32 << 10;
/// Larger strings get their own allocation.
const SMALL_MAX: usize = BLOCK_MAX / 8;

/// Copies byte strings into shared blocks.
#[derive(Debug, Default)]
pub(crate) struct CopyArena {
    /// The unused part of the last block.
    free: BytesMut,
    block_bytes: usize,
}

impl CopyArena {
    pub(crate) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.is_empty() || bytes.len() > SMALL_MAX {
            return Bytes::copy_from_slice(bytes);
        }
        if self.free.capacity() < bytes.len() {
            self.block_bytes = (self.block_bytes * 2).clamp(BLOCK_MIN, BLOCK_MAX);
            self.free = BytesMut::with_capacity(self.block_bytes.max(bytes.len()));
        }
        self.free.extend_from_slice(bytes);
        self.free.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_of_any_length_equal_their_originals() {
        let mut arena = CopyArena::default();
        let originals: Vec<Vec<u8>> = (0..2000_usize).map(|n| vec![n as u8; n * n % 5000]).collect();
        let copied: Vec<Bytes> = originals.iter().map(|bytes| arena.copy(bytes)).collect();
        assert!(originals.iter().eq(copied.iter()));
    }
}
