//! Nodes that were read lately.
//!
//! Each block belongs to one of many small sets, which have a lock each and forget what was used least.
//! Branches stay longer than leaves: each read passes by some of them, and they are a hundredth of a tree. A
//! leaf is taken in when it is read for the second time within a while, so that reads all over a large tree,
//! and a scan of it, leave what is used often where it is.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::node::{BLOCK, Node};

/// Blocks that a set may hold.
const SET_BLOCKS: usize = 16;
/// How often a node may have been used to be taken for one that is used more.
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
    /// How many blocks the entries take.
    size: usize,
    /// Leaves that were read and not taken in, the next to be forgotten at `oldest`.
    seen: [u32; SET_BLOCKS],
    oldest: usize,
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

    /// Forgets the entry that was used least; all others have been used less by as much.
    fn evict_one(&mut self) {
        let least = self.entries.iter().enumerate().min_by_key(|(_, entry)| entry.uses);
        if let Some((at, uses)) = least.map(|(at, entry)| (at, entry.uses)) {
            self.entries.iter_mut().for_each(|entry| entry.uses -= uses);
            self.remove(at);
        }
    }

    /// Whether the leaf was seen lately; it is from now on.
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

    /// The block's set; none without a cache.
    fn set(&self, block: u32) -> Option<MutexGuard<'_, Set>> {
        let spread = u64::from(block.wrapping_mul(0x9e37_79b1));
        let set = self.sets.get(((spread * self.sets.len() as u64) >> 32) as usize)?;
        Some(set.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Shows the node in this block, if it is here.
    pub(super) fn with<T>(
        &self,
        block: u32,
        inspect: impl FnOnce(&Node) -> T,
    ) -> Result<T, impl FnOnce(&Node) -> T> {
        let Some(mut set) = self.set(block) else { return Err(inspect) };
        let Some(at) = set.find(block) else { return Err(inspect) };
        let entry = &mut set.entries[at];
        entry.uses = (entry.uses + 1).min(uses_max(&entry.node));
        Ok(inspect(&entry.node))
    }

    /// Takes a node in that was read, if it seems to be worth it.
    pub(super) fn insert(&self, block: u32, node: &Node) {
        let Some(mut set) = self.set(block) else { return };
        let size = node.blocks();
        if size > SET_BLOCKS / 2 || set.find(block).is_some() || node.level() == 0 && !set.has_seen(block) {
            return;
        }
        while set.size + size > SET_BLOCKS {
            set.evict_one();
        }
        set.size += size;
        let at = set.entries.len();
        set.blocks[at] = block;
        let uses = if node.level() == 0 { 1 } else { BRANCH_USES_MAX / 2 };
        set.entries.push(Entry { uses, node: node.clone() });
    }

    /// The block is about to hold something else.
    pub(super) fn remove(&self, block: u32) {
        let Some(mut set) = self.set(block) else { return };
        if let Some(at) = set.find(block) {
            set.remove(at);
        }
    }
}
