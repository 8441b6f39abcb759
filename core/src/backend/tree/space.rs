//! The block allocator: a bitmap of used blocks, kept in memory and written with each commit.
//!
//! Allocation is next-fit in file order, so blocks that are written together are mostly contiguous. A single block
//! first fills a hole of one block. Otherwise single blocks would use up the larger holes, and the file would grow for
//! each larger node although it has free space.

use super::node::BLOCK;

const WORD_BITS: u32 = u64::BITS;

/// A contiguous range of blocks: the first block and the count.
pub(super) type Extent = (u32, u32);

/// The allocation state of a file's blocks.
#[derive(Clone, Debug, Default)]
pub(super) struct Space {
    used: Vec<u64>,
    blocks: u32,
    used_blocks: u32,
    /// The block where the next search starts.
    cursor: u32,
    /// The word of `used` where the next search for a hole of one block starts.
    hole_cursor: usize,
}

impl Space {
    /// Decodes the output of [`Space::to_bytes`] for a file of `blocks` blocks.
    pub(super) fn from_bytes(bytes: &[u8], blocks: u32) -> Self {
        let (words, _) = bytes.as_chunks::<8>();
        let used: Vec<u64> = words.iter().map(|word| u64::from_le_bytes(*word)).collect();
        let used_blocks = used.iter().map(|word| word.count_ones()).sum();
        let mut space = Self { used, blocks: 0, used_blocks, ..Self::default() };
        space.grow(blocks);
        space
    }

    /// Writes the bitmap to `out`.
    pub(super) fn to_bytes(&self, out: &mut [u8]) {
        for (out, word) in out.as_chunks_mut::<8>().0.iter_mut().zip(&self.used) {
            *out = word.to_le_bytes();
        }
    }

    pub(super) fn is_used(&self, block: u32) -> bool {
        self.used.get((block / WORD_BITS) as usize).is_some_and(|word| word >> (block % WORD_BITS) & 1 == 1)
    }

    pub(super) fn is_all_used(&self, (first, count): Extent) -> bool {
        first.checked_add(count).is_some_and(|end| (first..end).all(|block| self.is_used(block)))
    }

    /// Returns whether a block past the end of the file is marked as used.
    pub(super) fn exceeds_file(&self) -> bool {
        self.used
            .get((self.blocks / WORD_BITS) as usize)
            .is_some_and(|word| word >> (self.blocks % WORD_BITS) != 0)
    }

    /// Makes the next search start at the first block.
    pub(super) fn reset_cursor(&mut self) {
        self.cursor = 0;
    }

    /// Returns the number of blocks that the bitmap needs, with some room for the file to grow.
    pub(super) fn map_blocks(&self) -> u32 {
        (self.blocks + self.growth(0)).div_ceil(8 * BLOCK as u32) + 1
    }

    /// Returns the file's length in blocks.
    pub(super) fn blocks(&self) -> u32 {
        self.blocks
    }

    pub(super) fn used_blocks(&self) -> u32 {
        self.used_blocks
    }

    /// Returns the number of blocks to grow the file by when `count` contiguous blocks are needed.
    pub(super) fn growth(&self, count: u32) -> u32 {
        count.max((self.blocks / 16).clamp(16, 1024))
    }

    /// Records the file's new length.
    pub(super) fn grow(&mut self, blocks: u32) {
        self.cursor = self.blocks;
        self.blocks = blocks;
        self.used.resize(blocks.div_ceil(WORD_BITS) as usize, 0);
    }

    /// Allocates `count` contiguous blocks. Returns `None` if the file must grow first.
    pub(super) fn allocate(&mut self, count: u32) -> Option<u32> {
        if count == 1
            && let Some(block) = self.find_hole()
        {
            self.mark((block, 1), true);
            return Some(block);
        }
        for _ in 0..2 {
            if let Some(first) = self.find(count) {
                self.mark((first, count), true);
                self.cursor = first + count;
                return Some(first);
            }
            self.cursor = 0;
        }
        None
    }

    /// Returns a free block between two used blocks.
    fn find_hole(&mut self) -> Option<u32> {
        while let Some(word) = self.used.get(self.hole_cursor) {
            let before = self.hole_cursor.checked_sub(1).map_or(0, |at| self.used[at] >> (WORD_BITS - 1));
            let after = self.used.get(self.hole_cursor + 1).map_or(0, |next| next << (WORD_BITS - 1));
            let holes = !word & (word << 1 | before) & (word >> 1 | after);
            if holes != 0 {
                return Some(self.hole_cursor as u32 * WORD_BITS + holes.trailing_zeros());
            }
            self.hole_cursor += 1;
        }
        None
    }

    fn find(&self, count: u32) -> Option<u32> {
        let mut first = self.next(self.cursor, false)?;
        loop {
            let end = self.next(first, true).unwrap_or(self.blocks);
            if end - first >= count {
                return Some(first);
            }
            first = self.next(end, false)?;
        }
    }

    /// Returns the free extents in file order.
    pub(super) fn free_extents(&self) -> impl Iterator<Item = Extent> {
        let extent = |from| {
            let first = self.next(from, false)?;
            Some((first, self.next(first, true).unwrap_or(self.blocks) - first))
        };
        std::iter::successors(extent(0), move |(first, count)| extent(first + count))
    }

    /// Returns the first block at or after `from` whose bit equals `used`.
    fn next(&self, from: u32, used: bool) -> Option<u32> {
        let mut at = from;
        while at < self.blocks {
            let word = self.used[(at / WORD_BITS) as usize];
            let wanted = (if used { word } else { !word }) >> (at % WORD_BITS);
            if wanted != 0 {
                return Some(at + wanted.trailing_zeros()).filter(|at| *at < self.blocks);
            }
            at = (at / WORD_BITS + 1) * WORD_BITS;
        }
        None
    }

    fn mark(&mut self, (first, count): Extent, used: bool) {
        for block in first..first + count {
            let (word, bit) = (&mut self.used[(block / WORD_BITS) as usize], 1 << (block % WORD_BITS));
            assert_eq!(*word & bit == 0, used, "block {block} is allocated or freed twice");
            *word ^= bit;
        }
        self.used_blocks = if used { self.used_blocks + count } else { self.used_blocks - count };
    }

    /// Frees an extent.
    pub(super) fn free(&mut self, extent: Extent) {
        self.mark(extent, false);
        self.hole_cursor = self.hole_cursor.min((extent.0 / WORD_BITS) as usize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_allocated_once_and_reused_when_freed() {
        let mut space = Space::default();
        assert_eq!(space.allocate(1), None);
        space.grow(200);
        assert_eq!(
            (space.allocate(2), space.allocate(70), space.allocate(128)),
            (Some(0), Some(2), Some(72))
        );
        assert_eq!(space.allocate(1), None);
        space.free((63, 3));
        space.free((0, 2));
        assert_eq!((space.allocate(3), space.allocate(3)), (Some(63), None));
        assert_eq!(space.allocate(1), Some(0));
        space.grow(300);
        assert_eq!((space.allocate(1), space.used_blocks()), (Some(200), 200));
        let mut bytes = vec![0; space.map_blocks() as usize * BLOCK];
        [(0, 1), (72, 128)].into_iter().for_each(|extent| space.free(extent));
        assert!(space.is_used(2) && !space.is_used(0) && !space.is_used(1 << 20));
        space.to_bytes(&mut bytes);
        let mut again = Space::from_bytes(&bytes, 300);
        assert_eq!(again.used_blocks(), 200 - 129);
        again.reset_cursor();
        assert_eq!((again.allocate(1), again.allocate(1), again.allocate(9)), (Some(0), Some(1), Some(72)));
    }

    #[test]
    fn single_blocks_leave_larger_holes_to_larger_nodes() {
        let mut space = Space::default();
        space.grow(200);
        space.allocate(200);
        [(10, 2), (63, 1), (100, 2), (128, 1), (150, 1)].into_iter().for_each(|extent| space.free(extent));
        let allocated = [1, 1, 1, 2, 2, 1].map(|count| space.allocate(count));
        assert_eq!(allocated, [Some(63), Some(128), Some(150), Some(10), Some(100), None]);
    }
}
