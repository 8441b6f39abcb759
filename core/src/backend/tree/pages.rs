//! Reads nodes from the file, verifies them and caches them.
//!
//! **Invariant:** a read returns the data that was last written there, or an error with the file offset. A
//! node's checksum is stored in its parent, and a root's checksum in the head. This detects lost and
//! misdirected writes as well as flipped bits.

use std::io;
use std::sync::{Mutex, MutexGuard, OnceLock};

use bytes::BytesMut;

use super::cache::Cache;
use super::node::{BLOCK, Damage, Node, Pointer};
use crate::backend::no_wait;
use crate::disk::DiskFile;

/// The number of blocks at the start of the file that the two heads occupy.
pub(super) const HEAD_BLOCKS: u32 = 2;
/// The number of buffers of each size that are kept for reuse, and the largest such size in blocks.
const SPARE_MAX: usize = 4;
const SPARE_BLOCKS_MAX: usize = 3;
/// The size of a larger node is checked against the file's length before memory is allocated for it.
const UNCHECKED_BLOCKS_MAX: u32 = 1024;

#[derive(Debug)]
pub(super) struct Pages {
    pub(super) file: Box<dyn DiskFile>,
    pub(super) cache: Cache,
    /// The first error of a block in use.
    pub(super) damage: OnceLock<io::Error>,
    spare: [Mutex<Vec<BytesMut>>; SPARE_BLOCKS_MAX],
}

/// Fills `out` from the file.
pub(super) fn read_exact(file: &dyn DiskFile, offset: u64, out: &mut [u8]) -> io::Result<()> {
    let mut at = 0;
    while at < out.len() {
        match no_wait::read_at(file, offset + at as u64, &mut out[at..]) {
            Ok(0) => {
                let end = offset + at as u64;
                let text =
                    format!("the file is truncated: it ends at offset {end}, within a block that is in use");
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
            Ok(read) => at += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(io::Error::new(error.kind(), format!("at offset {offset}: {error}"))),
        }
    }
    Ok(())
}

fn damaged(at: Pointer, found: u32) -> io::Error {
    invalid(at.block, &format!("its checksum is {found:08x}, not {:08x}", at.sum))
}

/// Checks the level of the node at `at`. Levels descend by one, which rules out cycles.
pub(super) fn check_level(at: Pointer, found: u8, expected: u8) -> io::Result<()> {
    if found == expected {
        Ok(())
    } else {
        Err(invalid(at.block, "the node's level does not match its parent's level"))
    }
}

#[cold]
pub(super) fn invalid(block: u32, what: &str) -> io::Error {
    let offset = u64::from(block) * BLOCK as u64;
    let text = format!("the block at offset {offset} of the file is damaged: {what}");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

impl Pages {
    pub(super) fn new(file: Box<dyn DiskFile>, cache_bytes: usize) -> Self {
        Self { file, cache: Cache::new(cache_bytes), damage: OnceLock::new(), spare: Default::default() }
    }

    /// Reads the blocks that a pointer refers to, without verifying them.
    fn blocks(&self, at: Pointer) -> io::Result<BytesMut> {
        let too_large =
            at.blocks > UNCHECKED_BLOCKS_MAX && u64::from(at.blocks) * BLOCK as u64 > self.file.len()?;
        if at.block < HEAD_BLOCKS || at.blocks == 0 || too_large {
            return Err(invalid(at.block, "the block pointer is out of bounds"));
        }
        let spare = self.spare(at.blocks as usize).and_then(|mut spare| spare.pop());
        let mut blocks = spare.unwrap_or_else(|| BytesMut::zeroed(at.blocks as usize * BLOCK));
        read_exact(&*self.file, u64::from(at.block) * BLOCK as u64, &mut blocks)?;
        Ok(blocks)
    }

    /// Locks the unused buffers of this size.
    fn spare(&self, blocks: usize) -> Option<MutexGuard<'_, Vec<BytesMut>>> {
        self.spare.get(blocks - 1).map(super::lock)
    }

    /// Reads and verifies a node, without the cache.
    pub(super) fn read(&self, at: Pointer) -> io::Result<Node> {
        let node = self.blocks(at).and_then(|blocks| {
            Node::check(blocks.freeze(), at.sum).map_err(|damage| match damage {
                Damage::Checksum(found) => damaged(at, found),
                Damage::Layout => invalid(at.block, "an item is out of bounds"),
            })
        });
        node.inspect_err(|error| self.record(error))
    }

    /// Reads and verifies the map of used blocks.
    pub(super) fn read_map(&self, at: Pointer) -> io::Result<BytesMut> {
        let map = self.blocks(at).and_then(|bytes| match crc32fast::hash(&bytes) {
            found if found == at.sum => Ok(bytes),
            found => Err(damaged(at, found)),
        });
        map.inspect_err(|error| self.record(error))
    }

    #[cold]
    fn record(&self, error: &io::Error) {
        if !no_wait::has_missed() {
            self.damage.get_or_init(|| io::Error::new(error.kind(), error.to_string()));
        }
    }

    /// Calls `inspect` with the node at `at`.
    pub(super) fn with<T>(&self, at: Pointer, inspect: impl FnOnce(&Node) -> T) -> io::Result<T> {
        let inspect = match self.cache.with(at.block, inspect) {
            Ok(seen) => return Ok(seen),
            Err(inspect) => inspect,
        };
        let node = self.read(at)?;
        let seen = inspect(&node);
        if let Some(blocks) = self.cache.insert(at.block, node).and_then(Node::into_blocks)
            && let Some(mut spare) = self.spare(blocks.len() / BLOCK).filter(|spare| spare.len() < SPARE_MAX)
        {
            spare.push(blocks);
        }
        Ok(seen)
    }

    pub(super) fn node(&self, at: Pointer) -> io::Result<Node> {
        self.with(at, Node::clone)
    }

    /// Returns a node that is about to be replaced, without adding it to the cache.
    pub(super) fn read_for_update(&self, at: Pointer) -> io::Result<Node> {
        self.cache.with(at.block, Node::clone).or_else(|_| self.read(at))
    }
}
