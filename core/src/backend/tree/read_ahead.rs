//! Read-ahead for large scans, which read adjacent leaves with one system call.
//!
//! A commit writes the history's leaves sequentially, so a scan finds most of them next to each other in the
//! file. A scan's nodes stay in the buffer, and only those that the cache admits are copied.
//!
//! **Invariant:** only blocks of the scanned commit are taken from the buffer, and they do not change while its view
//! exists. Each node is verified when it is taken from the buffer.

use std::io;

use bytes::Bytes;

use super::node::{BLOCK, Node, Pointer};
use super::pages::{Pages, read_exact};

/// The maximum number of blocks per read of a scan.
pub(super) const BLOCKS_MAX: u32 = 16;
/// That number for scattered nodes. A disk reads these blocks about as quickly as one.
const SPAN_BLOCKS_MAX: u32 = 32;

/// The read-ahead buffer of one cursor.
#[derive(Default)]
pub(super) struct ReadAhead {
    first: u32,
    blocks: Bytes,
    /// The buffer of the previous read. The scan has left its nodes by the time of the next read, which reuses it.
    previous: Bytes,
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
        match self.take(at) {
            Some(node) => {
                pages.cache.insert_copy(at.block, &node);
                Ok(node)
            }
            // Reading the node separately reports a failure with its exact offset.
            None => pages.node(at),
        }
    }

    /// Returns the first of `nodes`, which are in file order and will all be read. This read bypasses the cache.
    pub(super) fn first_of(&mut self, pages: &Pages, nodes: &[Pointer]) -> io::Result<Node> {
        let at = nodes[0];
        if self.buffered(at).is_none() {
            let spans = nodes[1..].iter().map(|next| (next.block - at.block).saturating_add(next.blocks));
            if let Some(blocks) = spans.take_while(|blocks| *blocks <= SPAN_BLOCKS_MAX).last() {
                self.load(pages, at.block, blocks);
            }
        }
        // The failure of a large read may belong to a block between the nodes.
        self.take(at).map_or_else(|| pages.read(at), |node| Ok(node.copy()))
    }

    /// Returns a node if it is buffered and intact.
    fn take(&self, at: Pointer) -> Option<Node> {
        Node::check(self.blocks.slice_ref(self.buffered(at)?), at.sum).ok()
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
            self.load(pages, first.block, blocks);
        }
    }

    fn load(&mut self, pages: &Pages, first: u32, blocks: u32) {
        let mut buffer = std::mem::take(&mut self.previous).try_into_mut().unwrap_or_default();
        buffer.resize(blocks as usize * BLOCK, 0);
        if read_exact(&*pages.file, u64::from(first) * BLOCK as u64, &mut buffer).is_err() {
            buffer.clear();
        }
        self.first = first;
        self.previous = std::mem::replace(&mut self.blocks, buffer.freeze());
    }
}
