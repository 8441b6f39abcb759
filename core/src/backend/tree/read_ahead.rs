//! Long scans read adjacent leaves with one system call.
//!
//! A commit writes the leaves of the history one after the other, so a scan finds most of them side by side in the file.
//!
//! **Invariant:** only blocks of the scanned commit are buffered, and they do not change while its view lives. Each
//! node is checked when it is taken out of the buffer.

use std::io;

use bytes::Bytes;

use super::node::{BLOCK, Node, Pointer};
use super::pages::{Pages, read_exact};

/// The most blocks that one call reads.
const BLOCKS_MAX: u32 = 16;

/// The buffer of one cursor.
#[derive(Default)]
pub(super) struct ReadAhead {
    first: u32,
    blocks: Vec<u8>,
    /// Nodes that were not in the cache. It reads no more blocks than that at once, so short scans waste little.
    missed: u32,
}

impl ReadAhead {
    /// A child of `branch`, whose next children are likely to be read next.
    pub(super) fn child(&mut self, pages: &Pages, branch: &Node, child: usize) -> io::Result<Node> {
        let at = branch.pointer(child);
        if let Ok(node) = pages.cache.with(at.block, Node::clone) {
            return Ok(node);
        }
        if self.buffered(at).is_none() {
            self.fill(pages, branch, child);
        }
        self.missed = BLOCKS_MAX.min(self.missed + 1);
        match self.buffered(at).map(|blocks| Node::check(Bytes::copy_from_slice(blocks), at.sum)) {
            Some(Ok(node)) => {
                pages.cache.insert(at.block, &node);
                Ok(node)
            }
            // A read of this node alone reports a failure with its exact offset.
            _ => pages.node(at),
        }
    }

    fn buffered(&self, at: Pointer) -> Option<&[u8]> {
        let start = at.block.checked_sub(self.first)? as usize * BLOCK;
        self.blocks.get(start..start + at.blocks as usize * BLOCK).filter(|blocks| !blocks.is_empty())
    }

    /// Reads the child together with those that follow it in the file, if any do.
    fn fill(&mut self, pages: &Pages, branch: &Node, child: usize) {
        let first = branch.pointer(child);
        let mut blocks = first.blocks;
        for next in (child + 1..branch.len()).map(|next| branch.pointer(next)) {
            if Some(next.block) != first.block.checked_add(blocks)
                || blocks.saturating_add(next.blocks) > self.missed
            {
                break;
            }
            blocks += next.blocks;
        }
        if blocks > first.blocks {
            self.first = first.block;
            self.blocks.resize(blocks as usize * BLOCK, 0);
            if read_exact(&*pages.file, u64::from(first.block) * BLOCK as u64, &mut self.blocks).is_err() {
                self.blocks.clear();
            }
        }
    }
}
