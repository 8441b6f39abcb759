//! The rules for splitting rows or children into nodes.

use std::ops::Range;

use super::node::{BLOCK, HEADER_BYTES, SLOT_BYTES};

/// A row larger than this gets its own leaf.
const LARGE_ROW_BYTES: usize = 2 * BLOCK;
const LEAF_BYTES_MAX: usize = 3 * BLOCK;
const ROOM: usize = BLOCK - HEADER_BYTES;

/// A row or a child.
#[derive(Clone, Copy, Debug)]
pub(super) struct Item {
    /// The size with the whole key, and without the slot.
    pub(super) len: usize,
    /// The length of the prefix that the node may share between this key and the previous one.
    pub(super) shared: usize,
    /// A compressed value may have a fuller and larger leaf, whose read still moves about the value's plain size.
    pub(super) is_compressed: bool,
}

/// How to split items.
pub(super) struct Split {
    /// Fill nodes completely, because no rows will be inserted between existing rows.
    pub(super) dense: bool,
    /// The minimum number of items in every node but the last. With one child per branch, the tree would grow
    /// without end.
    pub(super) items_min: usize,
}

impl Split {
    /// Splits items into nodes and returns each node's item range.
    pub(super) fn apply(&self, items: &[Item]) -> Vec<Range<usize>> {
        let (nodes, total) = self.fill(items, ROOM);
        if self.dense || total <= ROOM {
            return nodes;
        }
        // Aim for nodes of equal size, each with a tenth left free for later inserts.
        self.fill(items, total.div_ceil(total.div_ceil(ROOM / 10 * 9))).0
    }

    /// Fills nodes of one block up to `target` bytes. Also returns the size of all items in these nodes.
    fn fill(&self, items: &[Item], target: usize) -> (Vec<Range<usize>>, usize) {
        let (mut nodes, mut total) = (Vec::new(), 0);
        let (mut first, mut size, mut prefix) = (0, HEADER_BYTES, 0);
        for (at, item) in items.iter().enumerate() {
            let (len, blocks) = (item.len + SLOT_BYTES, size.div_ceil(BLOCK));
            // A shorter prefix lengthens the earlier rows.
            let (new_prefix, regained) = match at - first {
                0 => (0, 0),
                1 => (item.shared, 0),
                rows => (prefix.min(item.shared), (rows - 1) * prefix.saturating_sub(item.shared)),
            };
            let mut growth = len - new_prefix + regained;
            let is_large = size > LARGE_ROW_BYTES && (!item.is_compressed || at - first == 1);
            let full = if is_large || len > LARGE_ROW_BYTES {
                true
            } else if size + growth <= blocks * BLOCK {
                blocks == 1 && size - HEADER_BYTES + growth / 2 > target
            } else if item.is_compressed {
                size * 8 >= blocks * BLOCK * 7 || size + growth > LEAF_BYTES_MAX
            } else {
                // Extend the node by a block if more than a quarter of it would otherwise stay empty.
                // Fuller leaves would make a database about 15% smaller, but each read of a 3 KB value
                // would move 16 KiB.
                regained > 0 || size * 4 >= blocks * BLOCK * 3
            };
            if full && at >= first + self.items_min {
                nodes.push(first..at);
                (first, size, growth) = (at, HEADER_BYTES, len);
            }
            (size, total, prefix) = (size + growth, total + growth, new_prefix);
        }
        if first < items.len() {
            nodes.push(first..items.len());
        }
        (nodes, total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(lens: &[usize], shared: usize) -> Vec<Item> {
        lens.iter().map(|len| Item { len: *len, shared, is_compressed: false }).collect()
    }

    #[test]
    fn rows_are_split_so_that_blocks_are_full() {
        let split = |dense, lens: &[usize]| Split { dense, items_min: 1 }.apply(&items(lens, 0));
        assert_eq!(split(true, &[]), []);
        assert_eq!(split(true, &[1000; 9]), [0..4, 4..8, 8..9]);
        assert_eq!(split(false, &[1000; 5]), [0..3, 3..5], "halves");
        // Rows slightly larger than half a block are packed three to two blocks.
        assert_eq!(split(true, &[2100; 6]), [0..3, 3..6]);
        assert_eq!(split(false, &[10, 10, 9000, 10, 10]), [0..2, 2..3, 3..5], "a large row is alone");
        let branches = Split { dense: false, items_min: 2 };
        assert_eq!(branches.apply(&items(&[9000; 5], 0)), [0..2, 2..4, 4..5]);
    }

    #[test]
    fn compressed_values_get_fuller_leaves() {
        let (split, mut rows) = (Split { dense: true, items_min: 1 }, items(&[1100; 8], 0));
        assert_eq!(split.apply(&rows), [0..3, 3..6, 6..8]);
        rows.iter_mut().for_each(|row| row.is_compressed = true);
        assert_eq!(split.apply(&rows), [0..7, 7..8]);
    }

    #[test]
    fn a_prefix_counts_once_and_a_leaf_ends_where_it_would_lose_its_prefix() {
        let (split, mut rows) = (Split { dense: true, items_min: 1 }, items(&[298; 50], 200));
        assert_eq!(split.apply(&rows), [0..38, 38..50]);
        rows[20].shared = 1;
        assert_eq!(split.apply(&rows), [0..20, 20..50]);
    }
}
