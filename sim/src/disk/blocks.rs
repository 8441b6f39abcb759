//! A byte vector whose clones share their unmodified blocks, so that copying a disk is cheap.

use std::ops::{Index, IndexMut, Range};
use std::sync::{Arc, LazyLock};

/// The size of a block. It is a multiple of the sector size.
const BLOCK: usize = 16 << 10;

static ZEROS: LazyLock<Arc<[u8; BLOCK]>> = LazyLock::new(|| Arc::new([0; BLOCK]));

/// **Invariant:** the bytes after `len` are zero.
#[derive(Clone, Debug, Default)]
pub(super) struct Blocks {
    blocks: Vec<Arc<[u8; BLOCK]>>,
    len: usize,
}

/// Splits a range at the boundaries of blocks.
fn parts(Range { start, end }: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    (start / BLOCK..end.div_ceil(BLOCK))
        .map(move |block| start.max(block * BLOCK)..end.min((block + 1) * BLOCK))
}

impl Blocks {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Truncates the bytes, or extends them with zeros.
    pub(super) fn resize(&mut self, len: usize) {
        if len < self.len {
            self[len..len.next_multiple_of(BLOCK)].fill(0);
        }
        let count = len.div_ceil(BLOCK);
        if count > self.blocks.len() {
            self.blocks.resize(count, ZEROS.clone());
        }
        self.blocks.truncate(count);
        self.len = len;
    }

    pub(super) fn read(&self, start: usize, out: &mut [u8]) {
        for part in parts(start..start + out.len()) {
            out[part.start - start..part.end - start].copy_from_slice(&self[part]);
        }
    }

    pub(super) fn write(&mut self, start: usize, data: &[u8]) {
        for part in parts(start..start + data.len()) {
            let source = &data[part.start - start..part.end - start];
            if self[part.clone()] != *source {
                self[part].copy_from_slice(source);
            }
        }
    }
}

/// The range must lie within one block, as a sector does.
impl Index<Range<usize>> for Blocks {
    type Output = [u8];

    fn index(&self, range: Range<usize>) -> &[u8] {
        if range.is_empty() {
            return &[];
        }
        &self.blocks[range.start / BLOCK][range.start % BLOCK..][..range.len()]
    }
}

impl IndexMut<Range<usize>> for Blocks {
    fn index_mut(&mut self, range: Range<usize>) -> &mut [u8] {
        if range.is_empty() {
            return &mut [];
        }
        &mut Arc::make_mut(&mut self.blocks[range.start / BLOCK])[range.start % BLOCK..][..range.len()]
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::rng::Rng;

    use super::*;

    #[test]
    fn blocks_and_their_clones_behave_like_vectors() {
        let rng = &mut Rng::derive(1, &[]);
        let mut copies = vec![(Blocks::default(), Vec::new())];
        for step in 0..=u8::MAX {
            let (mut blocks, mut model) = copies[rng.below(copies.len() as u64) as usize].clone();
            let len = rng.below(7) as usize * BLOCK / 2 + rng.below(2) as usize;
            blocks.resize(len);
            model.resize(len, 0);
            let start = rng.below(len as u64 + 1) as usize;
            let data = vec![step; rng.below((len - start) as u64 + 1) as usize];
            blocks.write(start, &data);
            model[start..start + data.len()].copy_from_slice(&data);
            copies.push((blocks, model));
        }
        for (blocks, model) in copies {
            let mut bytes = vec![1; blocks.len()];
            blocks.read(0, &mut bytes);
            assert_eq!(bytes, model);
        }
    }
}
