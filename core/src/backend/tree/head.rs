//! The file's head: where the trees of the last commit begin.
//!
//! There are two, in the first and in the second block, and commits write them in turn. So the one before the
//! last stays whole until the last one is durable, whatever becomes of it. Each has two copies in its block, in
//! sectors of their own. If both are lost that is as good as a commit that never came: the log has what was in
//! it, or the start says that it has not.

use std::io;

use super::node::{BLOCK, Pointer, u32_at};
use super::pages::read_exact;
use crate::backend::Table;
use crate::disk::{DiskFile, SECTOR};

/// What a file of ours begins with.
const MAGIC: [u8; 8] = *b"CAIRN-DB";
/// The layout of a file without rows in tables that are new ([`Table::requires_new_format`]): commit `2c6059b` reads it.
const FORMAT_BASE: u32 = 2;
/// The same layout for all tables.
const FORMAT_ALL_TABLES: u32 = 3;
/// Blocks that the two of them take.
pub(super) const HEADS: u32 = 2;
const LEN: usize = SECTOR as usize;
/// Where the copies begin in the block.
const COPIES: [usize; 2] = [0, BLOCK / 2];
const NUMBER: usize = 12;
const BLOCKS: usize = 20;
const MAP: usize = 24;
const ROOTS: usize = MAP + Pointer::LEN;
const SUM: usize = LEN - 4;

/// A commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Head {
    /// Commits are numbered.
    pub(super) number: u64,
    /// The file's length.
    pub(super) blocks: u32,
    /// Whether there may be rows in new tables; true for good, once it is.
    pub(super) all_tables: bool,
    /// The bits of [`super::space::Space`].
    pub(super) map: Option<Pointer>,
    pub(super) roots: [Option<Pointer>; Table::ALL.len()],
}

fn pointer(bytes: &[u8], at: usize) -> Option<Pointer> {
    // No node is where the heads are.
    Some(Pointer::from_bytes(&bytes[at..at + Pointer::LEN])).filter(|pointer| pointer.block >= HEADS)
}

/// Whether a file has this engine's format, even if the file is damaged.
pub fn is_database(file: &dyn DiskFile) -> bool {
    COPIES.into_iter().flat_map(|copy| [copy, BLOCK + copy]).any(|offset| {
        let mut magic = [0; MAGIC.len()];
        read_exact(file, offset as u64, &mut magic).is_ok() && magic == MAGIC
    })
}

impl Head {
    /// The last commit of a file, and what is wrong with the other head if that is lost. It may have been the
    /// newer one.
    pub(super) fn find(file: &dyn DiskFile) -> io::Result<(Self, Option<String>)> {
        match [Self::read_slot(file, 0), Self::read_slot(file, BLOCK)] {
            [Ok(first), Ok(second)] => Ok((if first.number > second.number { first } else { second }, None)),
            [Ok(head), Err(error)] | [Err(error), Ok(head)] => Ok((head, Some(error.to_string()))),
            [Err(error), Err(_)] => Err(error),
        }
    }

    /// The newer copy of the head in the block at `start`: a crash may have come between them.
    fn read_slot(file: &dyn DiskFile, start: usize) -> io::Result<Self> {
        let [first, second] = COPIES.map(|copy| {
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

    /// Where its block begins.
    pub(super) fn offset(&self) -> u64 {
        self.number % u64::from(HEADS) * BLOCK as u64
    }

    pub(super) fn to_block(self) -> [u8; BLOCK] {
        let mut block = [0; BLOCK];
        COPIES.iter().for_each(|copy| block[*copy..copy + LEN].copy_from_slice(&self.to_bytes()));
        block
    }

    fn to_bytes(self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        bytes[..8].copy_from_slice(&MAGIC);
        let format = if self.all_tables { FORMAT_ALL_TABLES } else { FORMAT_BASE };
        bytes[8..NUMBER].copy_from_slice(&format.to_le_bytes());
        bytes[NUMBER..BLOCKS].copy_from_slice(&self.number.to_le_bytes());
        bytes[BLOCKS..MAP].copy_from_slice(&self.blocks.to_le_bytes());
        for (at, pointer) in [self.map].iter().chain(&self.roots).enumerate() {
            if let Some(pointer) = pointer {
                bytes[MAP + at * Pointer::LEN..][..Pointer::LEN].copy_from_slice(&pointer.to_bytes());
            }
        }
        let sum = crc32fast::hash(&bytes[..SUM]);
        bytes[SUM..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// The head in the sector at `offset`, or what is wrong with it.
    fn from_bytes(bytes: &[u8; LEN], offset: u64) -> Result<Self, String> {
        if bytes[..8] != MAGIC {
            return Err(format!(
                "the file is not a Cairn database: at offset {offset} its magic number is \"{}\", not \"{}\"",
                bytes[..8].escape_ascii(),
                MAGIC.escape_ascii()
            ));
        }
        let format = u32_at(bytes, 8);
        if ![FORMAT_BASE, FORMAT_ALL_TABLES].contains(&format) {
            return Err(format!(
                "the file says at offset {} that its format is {format}, and this program reads formats \
                 {FORMAT_BASE} and {FORMAT_ALL_TABLES} only",
                offset + 8
            ));
        }
        let (found, expected) = (crc32fast::hash(&bytes[..SUM]), u32_at(bytes, SUM));
        if found != expected {
            return Err(format!(
                "the head at offset {offset} of the file is damaged: its checksum is {found:08x}, not {expected:08x}"
            ));
        }
        let mut number = [0; 8];
        number.copy_from_slice(&bytes[NUMBER..BLOCKS]);
        let mut head = Self {
            number: u64::from_le_bytes(number),
            blocks: u32_at(bytes, BLOCKS),
            all_tables: format == FORMAT_ALL_TABLES,
            map: pointer(bytes, MAP),
            ..Self::default()
        };
        if head.number > u64::MAX / 2 {
            return Err(format!(
                "the commit number in the head at offset {offset} of the file is out of range"
            ));
        }
        for (at, root) in head.roots.iter_mut().enumerate() {
            *root = pointer(bytes, ROOTS + at * Pointer::LEN);
        }
        Ok(head)
    }
}
