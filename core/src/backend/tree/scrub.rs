//! Verifies the checksum of every block in use, in small steps.
//!
//! A step reads from the file, never from the node cache. It pins the last commit only while it runs, so a
//! slow pass does not keep blocks from being reused.
//!
//! **Invariant:** a pass reads every node that is in use from its start to its end.

use std::io;

use bytes::Bytes;

use super::head::Head;
use super::node::{BLOCK, Pointer};
use super::pages::{Pages, check_level};
use super::{TreeBackend, fatal};
use crate::backend::Table;
use crate::error::Fatal;

/// The progress of one pass over the database.
#[derive(Clone, Debug, Default)]
pub struct Scrub {
    /// The position in [`Table::ALL`], and the key at which that table continues.
    table: usize,
    from: Bytes,
    /// The value of `bytes` at which the table ends early. New rows could otherwise keep a pass going forever.
    table_end: Option<u64>,
    bytes: u64,
}

impl Scrub {
    /// Returns the number of bytes that this pass has verified.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether the pass is complete.
    pub fn is_done(&self) -> bool {
        self.table == Table::ALL.len()
    }

    fn step(&mut self, pages: &Pages, head: &Head, bytes_max: u64) -> io::Result<()> {
        let end = self.bytes.saturating_add(bytes_max);
        if let Some(map) = head.map.filter(|_| self.bytes == 0) {
            self.bytes += pages.read_map(map)?.len() as u64;
        }
        while !self.is_done() {
            let file_bytes = u64::from(head.blocks) * BLOCK as u64;
            let table_end = *self.table_end.get_or_insert(self.bytes + 2 * file_bytes);
            let root = head.roots[self.table];
            let next = root.map_or(Ok(None), |root| self.visit(pages, root, None, end.min(table_end)))?;
            if let Some(from) = next.filter(|_| self.bytes < table_end) {
                self.from = from;
                break;
            }
            *self = Self { table: self.table + 1, bytes: self.bytes, ..Self::default() };
        }
        Ok(())
    }

    /// Verifies a subtree from `self.from` until `self.bytes` reaches `end`. Returns the key to continue at,
    /// or `None` at the end of the subtree.
    fn visit(
        &mut self,
        pages: &Pages,
        at: Pointer,
        level: Option<u8>,
        end: u64,
    ) -> io::Result<Option<Bytes>> {
        let node = pages.read(at)?;
        check_level(at, node.level(), level.unwrap_or(node.level()))?;
        self.bytes += (node.blocks() * BLOCK) as u64;
        let Some(below) = node.level().checked_sub(1) else { return Ok(None) };
        let first = node.child_of(&self.from);
        for child in first..node.len() {
            if child > first && self.bytes >= end {
                return Ok(Some(Bytes::copy_from_slice(node.key(child))));
            }
            if let Some(next) = self.visit(pages, node.pointer(child), Some(below), end)? {
                return Ok(Some(next));
            }
        }
        Ok(None)
    }
}

impl TreeBackend {
    /// Continues a pass for about `bytes_max` bytes. The first step also rewrites damaged copies of the heads.
    ///
    /// # Errors
    /// A block is damaged or unreadable, or a head cannot be written.
    pub fn scrub(&self, pass: &mut Scrub, bytes_max: u64) -> Result<(), Fatal> {
        let database = self.database();
        if pass.bytes == 0 {
            database.mend_heads().map_err(|error| fatal("rewriting a head", &error))?;
        }
        let head = database.pin();
        let result = pass.step(&database.pages, &head, bytes_max);
        database.release(head.number);
        result.map_err(|error| fatal(&format!("verifying table {:?}", Table::ALL[pass.table]), &error))
    }

    /// Runs a whole pass at once.
    ///
    /// # Errors
    /// As [`TreeBackend::scrub`].
    pub fn verify(&self) -> Result<(), Fatal> {
        self.scrub(&mut Scrub::default(), u64::MAX)
    }
}
