//! A cache of recently read nodes.
//!
//! Each block maps to one of many small sets. A set has its own lock and evicts its least frequently used
//! entry. Branches stay longer than leaves, because every read passes through some of them and they make up
//! only a hundredth of a tree. A leaf is admitted only on its second recent read, so random reads and scans
//! of a large tree do not evict hot entries. Each set also keeps the last small leaf that it has not admitted, because a
//! command reads its leaves twice: in its prefetch, and when it is applied.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::node::{BLOCK, Node};

/// The capacity of a set, in blocks.
const SET_BLOCKS: usize = 16;
/// The largest leaf that a set keeps without admitting it.
const LAST_BLOCKS_MAX: usize = 3;
/// The cap on a node's use count.
const LEAF_USES_MAX: u8 = 3;
const BRANCH_USES_MAX: u8 = 15;

#[derive(Debug)]
struct Entry {
    uses: u8,
    node: Node,
}

#[derive(Debug, Default)]
struct Set {
    /// The block of each entry.
    blocks: [u32; SET_BLOCKS],
    entries: Vec<Entry>,
    /// The number of blocks that the entries occupy.
    size: usize,
    /// A ring of leaves that were read but not admitted. `oldest` is the next slot to overwrite.
    seen: [u32; SET_BLOCKS],
    oldest: usize,
    /// The last of those leaves, with its block.
    last: Option<(u32, Node)>,
}

#[derive(Debug)]
pub(super) struct Cache {
    sets: Vec<Mutex<Set>>,
}

fn uses_max(node: &Node) -> u8 {
    if node.level() == 0 { LEAF_USES_MAX } else { BRANCH_USES_MAX }
}

impl Set {
    fn find(&self, block: u32) -> Option<usize> {
        self.blocks[..self.entries.len()].iter().position(|there| *there == block)
    }

    fn remove(&mut self, at: usize) {
        let gone = self.entries.swap_remove(at);
        self.blocks[at] = self.blocks[self.entries.len()];
        self.size -= gone.node.blocks();
    }

    /// Evicts the least used entry, and ages the others by subtracting its use count.
    fn evict_one(&mut self) {
        let least = self.entries.iter().enumerate().min_by_key(|(_, entry)| entry.uses);
        if let Some((at, uses)) = least.map(|(at, entry)| (at, entry.uses)) {
            self.entries.iter_mut().for_each(|entry| entry.uses -= uses);
            self.remove(at);
        }
    }

    /// Returns whether a node that was just read seems worth caching.
    fn wants(&mut self, block: u32, node: &Node) -> bool {
        node.blocks() <= SET_BLOCKS / 2
            && self.find(block).is_none()
            && (node.level() > 0 || self.has_seen(block))
    }

    fn admit(&mut self, block: u32, node: Node) {
        while self.size + node.blocks() > SET_BLOCKS {
            self.evict_one();
        }
        self.size += node.blocks();
        self.blocks[self.entries.len()] = block;
        let uses = if node.level() == 0 { 1 } else { BRANCH_USES_MAX / 2 };
        self.entries.push(Entry { uses, node });
    }

    /// Returns whether the leaf was read recently, and records this read.
    fn has_seen(&mut self, block: u32) -> bool {
        if self.seen.contains(&block) {
            return true;
        }
        self.seen[self.oldest] = block;
        self.oldest = (self.oldest + 1) % SET_BLOCKS;
        false
    }
}

impl Cache {
    pub(super) fn new(bytes: usize) -> Self {
        Self { sets: (0..bytes / (SET_BLOCKS * BLOCK)).map(|_| Mutex::default()).collect() }
    }

    /// Locks the block's set. Returns `None` if the cache is disabled.
    fn set(&self, block: u32) -> Option<MutexGuard<'_, Set>> {
        let spread = u64::from(block.wrapping_mul(0x9e37_79b1));
        let set = self.sets.get(((spread * self.sets.len() as u64) >> 32) as usize)?;
        Some(set.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Calls `inspect` with the cached node of this block. On a miss, returns `inspect` unused.
    pub(super) fn with<T>(
        &self,
        block: u32,
        inspect: impl FnOnce(&Node) -> T,
    ) -> Result<T, impl FnOnce(&Node) -> T> {
        let Some(mut set) = self.set(block) else { return Err(inspect) };
        let Some(at) = set.find(block) else {
            return match &set.last {
                Some((last, node)) if *last == block => Ok(inspect(node)),
                _ => Err(inspect),
            };
        };
        let entry = &mut set.entries[at];
        entry.uses = (entry.uses + 1).min(uses_max(&entry.node));
        Ok(inspect(&entry.node))
    }

    /// Admits a node that was just read, if it seems worth caching. Returns a node whose buffer may be reusable.
    pub(super) fn insert(&self, block: u32, node: Node) -> Option<Node> {
        let Some(mut set) = self.set(block) else { return Some(node) };
        if set.wants(block, &node) {
            set.admit(block, node);
            return None;
        }
        if node.blocks() > LAST_BLOCKS_MAX || set.find(block).is_some() {
            return Some(node);
        }
        set.last.replace((block, node)).map(|(_, replaced)| replaced)
    }

    /// Admits a copy of a node that lies in a larger buffer, if it seems worth caching.
    pub(super) fn insert_copy(&self, block: u32, node: &Node) {
        if let Some(mut set) = self.set(block)
            && set.wants(block, node)
        {
            set.admit(block, node.copy());
        }
    }

    /// Drops the entry for a block that is about to be reused.
    pub(super) fn remove(&self, block: u32) {
        let Some(mut set) = self.set(block) else { return };
        set.last.take_if(|(last, _)| *last == block);
        if let Some(at) = set.find(block) {
            set.remove(at);
        }
    }
}
