//! Reads what is left of a damaged database, for a salvage. It needs no particular block, and never writes.
//!
//! **Invariant:** every row of the commit is either returned intact or lies in a reported gap. The rows of a gap may
//! still be found in a [`Stray`].

use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::head::Head;
use super::node::{BLOCK, Pointer};
use super::pages::{Pages, check_level};
use super::read_ahead::ReadAhead;
use super::space::Space;
use super::strays::{self, Stray};
use crate::backend::Table;
use crate::disk::DiskFile;
use crate::error::Fatal;

/// The sizes of a leaf that has several blocks and several rows.
const SHARED_LEAF_BLOCKS: RangeInclusive<u32> = 2..=16;

/// A range of a table's keys whose rows cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The first key, which is empty at the start of the table.
    pub from: Bytes,
    /// The first key after the gap, or `None` at the end of the table.
    pub to: Option<Bytes>,
    /// The error, with its file offset.
    pub error: String,
    /// The unreadable nodes.
    nodes: Vec<Pointer>,
}

impl Gap {
    /// Returns whether the gap contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.from.as_ref() <= key && self.to.as_ref().is_none_or(|to| key < to.as_ref())
    }
}

/// One commit of a database that may be damaged.
#[derive(Clone, Debug)]
pub struct Remains {
    pages: Arc<Pages>,
    /// The commit's head, or the reason why each table is one gap.
    head: Result<Head, String>,
    strays: Arc<OnceLock<Vec<Stray>>>,
}

type Visit<'a> = dyn FnMut(Bytes, Bytes) -> Result<(), Fatal> + 'a;

impl Remains {
    /// Opens the last commit that has a readable head.
    pub fn open(file: impl DiskFile + 'static) -> Self {
        let head = Head::find(&file).map(|(head, _)| head).map_err(|error| error.to_string());
        Self { pages: Arc::new(Pages::new(Box::new(file), 0)), head, strays: Arc::default() }
    }

    /// Returns the commit of the older head.
    pub fn previous(&self) -> Option<Self> {
        let number = self.head.as_ref().ok()?.number;
        Head::all(&*self.pages.file).find(|head| head.number < number).map(|head| self.at(Ok(head)))
    }

    /// Returns whether a node that the last commit has written is damaged, while the commit before it is still in the file.
    /// Only those nodes are read. Damage to any other node affects both commits.
    pub fn needs_previous(&self) -> bool {
        let previous = self.previous().and_then(|previous| previous.head.ok());
        let (Ok(last), Some(previous)) = (&self.head, previous) else { return false };
        // An interrupted commit has begun to overwrite the older commit if its map is unreadable.
        let Some(map) = previous.map.and_then(|map| self.pages.read_map(map).ok()) else { return false };
        let shared = Space::from_bytes(&map, previous.blocks);
        let mut level: Vec<Pointer> = last.roots.iter().flatten().copied().collect();
        while !level.is_empty() {
            level.retain(|at| !shared.is_used(at.block));
            // Each start waits for these reads, which a cold disk delivers quickly only in large pieces.
            level.sort_unstable_by_key(|at| at.block);
            let (mut ahead, mut below) = (ReadAhead::default(), Vec::new());
            for position in 0..level.len() {
                let Ok(node) = ahead.first_of(&self.pages, &level[position..]) else { return true };
                if node.level() > 0 {
                    below.extend((0..node.len()).map(|item| node.pointer(item)));
                }
            }
            level = below;
        }
        false
    }

    /// Returns the same file without its heads, so that all of its leaves are strays.
    pub fn without_heads(&self, reason: &str) -> Self {
        self.at(Err(reason.to_owned()))
    }

    fn at(&self, head: Result<Head, String>) -> Self {
        Self { pages: self.pages.clone(), head, strays: Arc::default() }
    }

    /// Returns why the commit has no head.
    pub fn missing_head(&self) -> Option<&str> {
        self.head.as_ref().err().map(String::as_str)
    }

    /// Passes a table's readable rows to `visit` in ascending order, and returns the gaps between them.
    ///
    /// # Errors
    /// The error that `visit` returns.
    pub fn rows(&self, table: Table, visit: &mut Visit<'_>) -> Result<Vec<Gap>, Fatal> {
        let mut gaps = Vec::new();
        match self.head.as_ref().map(|head| head.roots[table as usize]) {
            Ok(Some(root)) => self.walk((root, None), (b"", None), visit, &mut gaps)?,
            Ok(None) => {}
            Err(error) => {
                gaps.push(Gap { from: Bytes::new(), to: None, error: error.clone(), nodes: Vec::new() })
            }
        }
        Ok(gaps)
    }

    /// Returns the leaves that the commit's readable branches do not lead to. The first call reads the whole file.
    pub fn strays(&self) -> &[Stray] {
        self.strays.get_or_init(|| strays::find(&self.pages, self.head.as_ref().ok()))
    }

    /// Returns the rows of a stray in ascending order. There are none if the leaf has become unreadable.
    pub fn stray_rows(&self, stray: &Stray) -> Vec<(Bytes, Bytes)> {
        let Ok(leaf) = self.pages.read(stray.at) else { return Vec::new() };
        (0..leaf.len())
            .map(|at| (leaf.whole_key(at).into_owned().into(), leaf.share(leaf.row(at).1)))
            .collect()
    }

    /// Returns the bytes of those nodes of a gap in which some rows may be intact. Unreadable blocks read as zeros.
    pub fn damaged_leaves<'a>(&'a self, gap: &'a Gap) -> impl Iterator<Item = Bytes> + 'a {
        gap.nodes.iter().filter(|at| SHARED_LEAF_BLOCKS.contains(&at.blocks)).map(|at| {
            let mut bytes = vec![0; at.blocks as usize * BLOCK];
            for (number, block) in (u64::from(at.block)..).zip(bytes.chunks_mut(BLOCK)) {
                if self.pages.file.read_at(number * BLOCK as u64, block).ok() != Some(BLOCK) {
                    block.fill(0);
                }
            }
            bytes.into()
        })
    }

    fn walk(
        &self,
        (at, level): (Pointer, Option<u8>),
        (from, to): (&[u8], Option<&[u8]>),
        visit: &mut Visit<'_>,
        gaps: &mut Vec<Gap>,
    ) -> Result<(), Fatal> {
        let read = self
            .pages
            .read(at)
            .and_then(|node| check_level(at, node.level(), level.unwrap_or(node.level())).map(|()| node));
        let node = match read {
            Ok(node) => node,
            Err(error) => {
                let (from, to) = (Bytes::copy_from_slice(from), to.map(Bytes::copy_from_slice));
                match gaps.last_mut() {
                    Some(last) if last.to.as_ref() == Some(&from) => {
                        last.to = to;
                        last.nodes.push(at);
                    }
                    _ => gaps.push(Gap { from, to, error: error.to_string(), nodes: vec![at] }),
                }
                return Ok(());
            }
        };
        for item in 0..node.len() {
            if let Some(below) = node.level().checked_sub(1) {
                let from = if item == 0 { from } else { node.key(item) };
                let to = if item + 1 < node.len() { Some(node.key(item + 1)) } else { to };
                self.walk((node.pointer(item), Some(below)), (from, to), visit, gaps)?;
            } else {
                visit(node.whole_key(item).into_owned().into(), Bytes::copy_from_slice(node.row(item).1))?;
            }
        }
        Ok(())
    }
}
