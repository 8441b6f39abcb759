//! Read-ahead for large scans, which read adjacent leaves with one system call.
//!
//! A commit writes the history's leaves sequentially, so a scan finds most of them next to each other in the
//! file.
//!
//! **Invariant:** only blocks of the scanned commit are buffered, and they do not change while its view
//! exists. Each node is verified when it is taken from the buffer.

use std::io;

use bytes::Bytes;

use super::node::{BLOCK, Node, Pointer};
use super::pages::{Pages, read_exact};

/// The maximum number of blocks per read.
const BLOCKS_MAX: u32 = 16;

/// The read-ahead buffer of one cursor.
#[derive(Default)]
pub(super) struct ReadAhead {
    first: u32,
    blocks: Vec<u8>,
    /// The number of cache misses so far. A read fetches at most this many blocks, so short scans
    /// waste little.
    missed: u32,
}

impl ReadAhead {
    /// Returns a child of `branch`, expecting that the following children will be read next.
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
                pages.cache.insert(at.block, node.clone());
                Ok(node)
            }
            // Reading the node separately reports a failure with its exact offset.
            _ => pages.node(at),
        }
    }

    fn buffered(&self, at: Pointer) -> Option<&[u8]> {
        let start = at.block.checked_sub(self.first)? as usize * BLOCK;
        self.blocks.get(start..start + at.blocks as usize * BLOCK).filter(|blocks| !blocks.is_empty())
    }

    /// Reads the child together with any siblings that directly follow it in the file.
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
