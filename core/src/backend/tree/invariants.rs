//! A consistency check of the whole database, for tests.

use super::node::{BLOCK, Pointer};
use super::pages::HEAD_BLOCKS;
use super::pages::Pages;
use super::{TreeBackend, lock};
use crate::backend::Backend;

impl TreeBackend {
    /// Checks that the trees are balanced and have no empty nodes, and that no block has leaked: the blocks in use are
    /// exactly those of the last commit. This reads every node.
    ///
    /// # Panics
    /// Panics if a check fails or a node cannot be read.
    pub fn invariants(&self) {
        let database = self.database();
        let head = lock(&database.committed).head;
        let trees = head.roots.into_iter().flatten().map(|root| count_blocks(&database.pages, root, None));
        let blocks = HEAD_BLOCKS + head.map.map_or(0, |map| map.blocks) + trees.sum::<u32>();
        assert_eq!(u64::from(blocks) * BLOCK as u64, self.size().in_use);
    }
}

/// Returns the number of blocks in a subtree, whose root must be at `level` if that is given.
fn count_blocks(pages: &Pages, at: Pointer, level: Option<u8>) -> u32 {
    let node = pages.node(at).expect("the node is readable");
    assert!(node.len() > 0 && level.is_none_or(|level| level == node.level()));
    let Some(below) = node.level().checked_sub(1) else { return at.blocks };
    at.blocks
        + (0..node.len()).map(|child| count_blocks(pages, node.pointer(child), Some(below))).sum::<u32>()
}
