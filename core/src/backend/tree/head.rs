//! The file's head (superblock), which points to the roots of a commit.
//!
//! Blocks 0 and 1 each hold a head, and commits alternate between them. The previous head therefore stays
//! intact until the new head is durable. Each block stores two copies of its head in separate sectors. Losing
//! both copies is equivalent to a commit that never happened: either the log still has its entries, or
//! startup reports that they are missing.

use std::io;

use super::node::{BLOCK, Pointer, u32_at};
use super::pages::{HEAD_BLOCKS, read_exact};
use crate::backend::{RowChange, Table};
use crate::disk::{DiskFile, SECTOR};

/// The first bytes of a database file.
const MAGIC: [u8; 8] = *b"CAIRN-DB";
const LEN: usize = SECTOR as usize;
/// The offsets of the two copies within the block.
const COPY_OFFSETS: [usize; 2] = [0, BLOCK / 2];
const NUMBER_OFFSET: usize = 12;
const BLOCKS_OFFSET: usize = 20;
const MAP_OFFSET: usize = 24;
const ROOTS_OFFSET: usize = MAP_OFFSET + Pointer::LEN;
const SAVED_OFFSET: usize = CHECKSUM_OFFSET - 8;
const CHECKSUM_OFFSET: usize = LEN - 4;

/// What a file may contain. Each format includes the earlier ones, and a file's format never decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Format {
    /// No rows in newer tables ([`Table::requires_new_format`]). Release 0.1.0 can read it.
    #[default]
    Base = 2,
    AllTables = 3,
    /// Compact rows, and leaves with a prefix.
    Compact = 4,
}

impl Format {
    /// Returns the first format that allows a change.
    pub(super) fn needed_by((table, _, row): &RowChange) -> Self {
        match row {
            Some(row) if table.is_compact_row(row) => Self::Compact,
            _ if table.requires_new_format() => Self::AllTables,
            _ => Self::Base,
        }
    }
}

/// The description of one commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Head {
    /// The commit's sequence number.
    pub(super) number: u64,
    /// The file's length in blocks.
    pub(super) blocks: u32,
    pub(super) format: Format,
    /// The sum of [`Table::saved_bytes`] over all rows.
    pub(super) saved: u64,
    /// The location of the [`super::space::Space`] bitmap.
    pub(super) map: Option<Pointer>,
    pub(super) roots: [Option<Pointer>; Table::ALL.len()],
}

fn pointer(bytes: &[u8], at: usize) -> Option<Pointer> {
    // Nodes never occupy the head blocks, so such a pointer means "none".
    Some(Pointer::from_bytes(&bytes[at..at + Pointer::LEN])).filter(|pointer| pointer.block >= HEAD_BLOCKS)
}

/// Returns whether a file has this engine's format, even if the file is damaged.
pub fn is_database(file: &dyn DiskFile) -> bool {
    copy_offsets().any(|offset| {
        let mut magic = [0; MAGIC.len()];
        read_exact(file, offset, &mut magic).is_ok() && magic == MAGIC
    })
}

/// Returns whether a later release has written the file, which is then unreadable but not damaged.
pub fn is_newer_format(file: &dyn DiskFile) -> bool {
    copy_offsets().filter_map(|offset| read_copy(file, offset)).any(|bytes| {
        let is_intact = crc32fast::hash(&bytes[..CHECKSUM_OFFSET]) == u32_at(&bytes, CHECKSUM_OFFSET);
        is_intact && bytes[..8] == MAGIC && u32_at(&bytes, 8) > Format::Compact as u32
    })
}

/// Returns the file offsets of all copies of both heads.
fn copy_offsets() -> impl Iterator<Item = u64> {
    COPY_OFFSETS.into_iter().flat_map(|copy| [copy as u64, (BLOCK + copy) as u64])
}

fn read_copy(file: &dyn DiskFile, offset: u64) -> Option<[u8; LEN]> {
    let mut bytes = [0; LEN];
    read_exact(file, offset, &mut bytes).ok().map(|()| bytes)
}

impl Head {
    /// Returns whether all copies of both heads are valid.
    pub(super) fn are_intact(file: &dyn DiskFile) -> bool {
        copy_offsets().all(|offset| {
            read_copy(file, offset).is_some_and(|bytes| Self::from_bytes(&bytes, offset).is_ok())
        })
    }

    /// Returns the newest readable head, and the other head's error if it is unreadable. The unreadable head
    /// may have been the newer of the two.
    pub(super) fn find(file: &dyn DiskFile) -> io::Result<(Self, Option<String>)> {
        match [Self::read_slot(file, 0), Self::read_slot(file, BLOCK)] {
            [Ok(first), Ok(second)] => Ok((if first.number > second.number { first } else { second }, None)),
            [Ok(head), Err(error)] | [Err(error), Ok(head)] => Ok((head, Some(error.to_string()))),
            [Err(error), Err(_)] => Err(error),
        }
    }

    /// Returns the readable heads.
    pub(super) fn all(file: &dyn DiskFile) -> impl Iterator<Item = Self> {
        [0, BLOCK].into_iter().filter_map(|start| Self::read_slot(file, start).ok())
    }

    /// Returns the newer copy of the head in the block at `start`. The copies can differ after a crash.
    fn read_slot(file: &dyn DiskFile, start: usize) -> io::Result<Self> {
        let [first, second] = COPY_OFFSETS.map(|copy| {
            let (offset, mut sector) = ((start + copy) as u64, [0; LEN]);
            read_exact(file, offset, &mut sector)?;
            let head = Self::from_bytes(&sector, offset).and_then(|head| {
                let expected = head.offset();
                let elsewhere =
                    || format!("the head at offset {offset} of the file belongs at offset {expected}");
                if expected == start as u64 { Ok(head) } else { Err(elsewhere()) }
            });
            head.map_err(|what| io::Error::new(io::ErrorKind::InvalidData, what))
        });
        match (first, second) {
            (Ok(first), Ok(second)) if second.number > first.number => Ok(second),
            (Ok(head), _) | (Err(_), Ok(head)) => Ok(head),
            (Err(error), Err(_)) => Err(error),
        }
    }

    /// Returns the file offset of this head's block.
    pub(super) fn offset(&self) -> u64 {
        self.number % u64::from(HEAD_BLOCKS) * BLOCK as u64
    }

    pub(super) fn to_block(self) -> [u8; BLOCK] {
        let mut block = [0; BLOCK];
        COPY_OFFSETS.iter().for_each(|copy| block[*copy..copy + LEN].copy_from_slice(&self.to_bytes()));
        block
    }

    fn to_bytes(self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..NUMBER_OFFSET].copy_from_slice(&(self.format as u32).to_le_bytes());
        bytes[SAVED_OFFSET..CHECKSUM_OFFSET].copy_from_slice(&self.saved.to_le_bytes());
        bytes[NUMBER_OFFSET..BLOCKS_OFFSET].copy_from_slice(&self.number.to_le_bytes());
        bytes[BLOCKS_OFFSET..MAP_OFFSET].copy_from_slice(&self.blocks.to_le_bytes());
        for (at, pointer) in [self.map].iter().chain(&self.roots).enumerate() {
            if let Some(pointer) = pointer {
                bytes[MAP_OFFSET + at * Pointer::LEN..][..Pointer::LEN].copy_from_slice(&pointer.to_bytes());
            }
        }
        let sum = crc32fast::hash(&bytes[..CHECKSUM_OFFSET]);
        bytes[CHECKSUM_OFFSET..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// Decodes the sector that was read at `offset`, or describes what is wrong with it.
    fn from_bytes(bytes: &[u8; LEN], offset: u64) -> Result<Self, String> {
        if bytes[..8] != MAGIC {
            return Err(format!(
                "the file is not a Cairn database: at offset {offset} its magic number is \"{}\", not \"{}\"",
                bytes[..8].escape_ascii(),
                MAGIC.escape_ascii()
            ));
        }
        let format = match u32_at(bytes, 8) {
            2 => Format::Base,
            3 => Format::AllTables,
            4 => Format::Compact,
            other => {
                return Err(format!(
                    "unsupported format {other} at offset {} (supported: 2, 3, 4)",
                    offset + 8
                ));
            }
        };
        let (found, expected) = (crc32fast::hash(&bytes[..CHECKSUM_OFFSET]), u32_at(bytes, CHECKSUM_OFFSET));
        if found != expected {
            return Err(format!(
                "the head at offset {offset} of the file is damaged: its checksum is {found:08x}, not {expected:08x}"
            ));
        }
        let u64_at = |at| u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << u32::BITS;
        let mut head = Self {
            number: u64_at(NUMBER_OFFSET),
            blocks: u32_at(bytes, BLOCKS_OFFSET),
            format,
            saved: u64_at(SAVED_OFFSET),
            map: pointer(bytes, MAP_OFFSET),
            ..Self::default()
        };
        if head.number > u64::MAX / 2 {
            return Err(format!(
                "the commit number in the head at offset {offset} of the file is out of range"
            ));
        }
        for (at, root) in head.roots.iter_mut().enumerate() {
            *root = pointer(bytes, ROOTS_OFFSET + at * Pointer::LEN);
        }
        Ok(head)
    }
}
