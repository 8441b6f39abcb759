//! Tree writes: a commit applies its sorted changes to each tree in a single pass.
//!
//! Nothing is overwritten in place. A node with changes below it is written to new blocks, once per commit.
//! Its old blocks become free when the commit is durable and no view needs them. Adjacent rewritten nodes
//! form a *run* whose rows are redistributed, and an underfull run absorbs its next sibling.

use std::borrow::Cow;
use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::node::{
    BLOCK, Child, Encoder, KEY_HEAD_BYTES, Node, Pointer, common_prefix_len, node_blocks, row_len, separator,
};
use super::pages::{Pages, check_level, invalid};
use super::space::{Extent, Space};
use super::split::{Item, Split};
use super::{TreeOptions, cursor};
use crate::backend::{Table, no_wait};

/// A new row, or a deletion if the value is `None`.
pub(super) type Change = (Table, Bytes, Option<Bytes>);

/// Contiguous blocks are buffered up to this size before they are written.
const WRITE_BYTES: usize = 64 << 10;
/// A large commit is synced after every this many bytes. A log on the same disk waits for the data ahead of it.
const UNSYNCED_BYTES_MAX: usize = 1 << 20;
/// A run smaller than this absorbs its next sibling.
const SMALL_BYTES: usize = BLOCK / 3;
/// A run is written out when it reaches this size.
const RUN_BYTES_MAX: usize = 1 << 20;

/// A commit that is being written.
pub(super) struct Edit<'a> {
    pages: &'a Pages,
    space: &'a mut Space,
    options: TreeOptions,
    /// The extents that the last commit references and this commit does not.
    pub(super) freed: Vec<Extent>,
    /// The change of the sum of [`Table::saved_bytes`].
    pub(super) saved: i64,
    /// Whether the leaves of the table that is being changed get a prefix.
    pub(super) shares_prefixes: bool,
    /// Contiguous blocks waiting to be written, starting at block `out_first`.
    out: Vec<u8>,
    out_first: u32,
    /// The bytes written since the last sync.
    unsynced: usize,
    /// The old root of the table that is being changed.
    root: Option<Pointer>,
    /// The number of that table's changes whose leaves were requested from the disk.
    requested: usize,
}

/// Consecutive rows of a leaf that is about to be written.
#[derive(Clone)]
enum Piece {
    /// Rows from one of the run's old leaves.
    Old { leaf: usize, rows: Range<usize> },
    /// The change with this index.
    New(usize),
}

/// The new contents of a sequence of adjacent nodes.
struct Run<'c> {
    /// The lower bound of the run's keys.
    from: Bytes,
    /// All of the table's changes.
    changes: &'c [Change],
    old: Vec<Node>,
    /// For leaves: the rows, and their count in `rows`.
    pieces: Vec<Piece>,
    rows: usize,
    /// For branches: the children.
    children: Vec<Child>,
    /// The total size of the rows or children, with their whole keys.
    bytes: usize,
}

impl<'c> Run<'c> {
    fn new(changes: &'c [Change]) -> Self {
        Self {
            from: Bytes::new(),
            changes,
            old: Vec::new(),
            pieces: Vec::new(),
            rows: 0,
            children: Vec::new(),
            bytes: 0,
        }
    }

    fn is_empty(&self) -> bool {
        self.rows == 0 && self.children.is_empty()
    }

    fn is_small(&self) -> bool {
        !self.is_empty() && self.bytes < SMALL_BYTES
    }

    /// Adds unchanged rows from the old leaf that is being merged.
    fn keep_rows(&mut self, leaf: &Node, rows: Range<usize>) {
        if !rows.is_empty() {
            self.rows += rows.len();
            self.bytes += leaf.items(rows.clone()).len() + rows.len() * leaf.prefix().len();
            self.pieces.push(Piece::Old { leaf: self.old.len(), rows });
        }
    }

    /// Adds the rows of a leaf, merged with the given changes. Returns the change of the saved bytes.
    fn merge(&mut self, leaf: Option<Node>, changes: Range<usize>) -> i64 {
        let (mut next, before, mut saved) = (0, self.pieces.len(), 0);
        for number in changes {
            let (table, key, value) = &self.changes[number];
            let (at, replaced) = leaf.as_ref().map_or((0, false), |leaf| leaf.search(next, key));
            if let Some(leaf) = &leaf {
                self.keep_rows(leaf, next..at);
                if replaced {
                    saved -= i64::from(table.saved_bytes(leaf.row(at).1));
                }
            }
            if let Some(value) = value {
                saved += i64::from(table.saved_bytes(value));
                self.rows += 1;
                self.bytes += row_len(key, value);
                self.pieces.push(Piece::New(number));
            }
            next = at + usize::from(replaced);
        }
        if let Some(leaf) = leaf {
            self.keep_rows(&leaf, next..leaf.len());
            if self.pieces[before..].iter().any(|piece| matches!(piece, Piece::Old { .. })) {
                self.old.push(leaf);
            }
        }
        saved
    }

    /// Returns the rows for a split.
    fn items(&self, shares_prefixes: bool) -> Vec<Item> {
        let mut items = Vec::with_capacity(self.rows);
        let is_compressed = |row: &[u8]| self.changes[0].0.saved_bytes(row) > 0;
        for (number, piece) in self.pieces.iter().enumerate() {
            let before = self.pieces[..number].last().filter(|_| shares_prefixes);
            let shared =
                before.map_or(0, |before| common_prefix_len(&self.last_key(before), &self.first_key(piece)));
            match piece {
                Piece::Old { leaf, rows } => {
                    let (leaf, prefix_len) = (&self.old[*leaf], self.old[*leaf].prefix().len());
                    items.extend(rows.clone().zip(leaf.item_lens(rows.clone())).map(|(at, len)| {
                        let shared = match shares_prefixes && at > rows.start {
                            true => prefix_len + common_prefix_len(leaf.key(at - 1), leaf.key(at)),
                            false => shared,
                        };
                        Item { len: prefix_len + len, shared, is_compressed: is_compressed(leaf.row(at).1) }
                    }));
                }
                Piece::New(number) => {
                    let (_, key, value) = &self.changes[*number];
                    let row = value.as_deref().unwrap_or_default();
                    items.push(Item { len: row_len(key, row), shared, is_compressed: is_compressed(row) });
                }
            }
        }
        items
    }

    /// Takes `rows` rows from `next`, the run's remaining pieces in reverse order.
    fn take(next: &mut Vec<Piece>, mut rows: usize) -> Vec<Piece> {
        let mut taken = Vec::new();
        while rows > 0 {
            match next.pop().expect("the split covers exactly the rows of the run") {
                Piece::Old { leaf, rows: old_rows } if old_rows.len() > rows => {
                    let middle = old_rows.start + rows;
                    next.push(Piece::Old { leaf, rows: middle..old_rows.end });
                    taken.push(Piece::Old { leaf, rows: old_rows.start..middle });
                    rows = 0;
                }
                piece => {
                    rows -= if let Piece::Old { rows, .. } = &piece { rows.len() } else { 1 };
                    taken.push(piece);
                }
            }
        }
        taken
    }

    fn first_key(&self, piece: &Piece) -> Cow<'_, [u8]> {
        match piece {
            Piece::Old { leaf, rows } => self.old[*leaf].whole_key(rows.start),
            Piece::New(number) => Cow::Borrowed(&self.changes[*number].1),
        }
    }

    fn last_key(&self, piece: &Piece) -> Cow<'_, [u8]> {
        match piece {
            Piece::Old { leaf, rows } => self.old[*leaf].whole_key(rows.end - 1),
            Piece::New(number) => Cow::Borrowed(&self.changes[*number].1),
        }
    }
}

impl<'a> Edit<'a> {
    pub(super) fn new(pages: &'a Pages, space: &'a mut Space, options: TreeOptions) -> Self {
        Self {
            pages,
            space,
            options,
            freed: Vec::new(),
            saved: 0,
            shares_prefixes: false,
            out: Vec::new(),
            out_first: 0,
            unsynced: 0,
            root: None,
            requested: 0,
        }
    }

    /// Applies a table's changes, sorted by key, to its tree and returns the new root.
    pub(super) fn update(
        &mut self,
        root: Option<Pointer>,
        changes: &[Change],
        dense: bool,
    ) -> io::Result<Option<Pointer>> {
        let mut run = Run::new(changes);
        let mut level = 0;
        self.root = root;
        self.requested = 0;
        match root {
            None => self.saved += run.merge(None, 0..changes.len()),
            Some(root) => {
                let from = Child { from: Bytes::new(), at: root };
                level = self.add(&mut run, from, None, 0..changes.len(), dense)?;
            }
        }
        // A root with a single child is replaced by that child.
        if let [only] = &run.children[..] {
            return Ok(Some(only.at));
        }
        let mut nodes = Vec::new();
        self.finish(&mut run, level, dense, &mut nodes)?;
        while nodes.len() > 1 {
            level += 1;
            run.children = std::mem::take(&mut nodes);
            self.finish(&mut run, level, dense, &mut nodes)?;
        }
        Ok(nodes.pop().map(|root| root.at))
    }

    /// Adds a node's updated contents to the run and returns the node's level. `expected` is `None` only for
    /// the root.
    fn add(
        &mut self,
        run: &mut Run<'_>,
        child: Child,
        expected: Option<u8>,
        changes: Range<usize>,
        dense: bool,
    ) -> io::Result<u8> {
        (self.options.pause)();
        let node = match no_wait::attempt(|| self.pages.read_for_update(child.at))? {
            Some(node) => node,
            None => {
                self.request_leaves(run.changes, changes.start)?;
                self.pages.read_for_update(child.at)?
            }
        };
        self.freed.push((child.at.block, child.at.blocks));
        let level = node.level();
        check_level(child.at, level, expected.unwrap_or(level))?;
        if run.is_empty() {
            run.from = child.from.clone();
        }
        if level == 0 {
            self.saved += run.merge(Some(node), changes);
        } else {
            let children = self.update_children(&node, child.from, run.changes, changes, dense)?;
            run.bytes += children.iter().map(Child::len).sum::<usize>();
            run.children.extend(children);
        }
        Ok(level)
    }

    /// Lets the disk start on the leaves of the changes from `first` on. A flush or a compaction would otherwise wait for
    /// thousands of scattered leaves one after another, and writes would in the end wait for the flush.
    fn request_leaves(&mut self, changes: &[Change], first: usize) -> io::Result<()> {
        let Some(root) = self.root else { return Ok(()) };
        let root = self.pages.node(root)?;
        let end = changes.len().min(first + no_wait::OVERLAP_MAX);
        for (_, key, _) in changes[..end].iter().skip(first.max(self.requested)) {
            if let Some(leaf) = cursor::find_leaf(self.pages, &root, key)? {
                no_wait::attempt(|| self.pages.read_for_update(leaf))?;
            }
        }
        self.requested = end;
        Ok(())
    }

    /// Applies changes to a branch's children and returns the new children.
    fn update_children(
        &mut self,
        branch: &Node,
        from: Bytes,
        all: &[Change],
        changes: Range<usize>,
        dense: bool,
    ) -> io::Result<Vec<Child>> {
        let level = branch.level() - 1;
        let mut nodes = Vec::with_capacity(branch.len() + 2);
        let mut run = Run::new(all);
        let (mut next, mut done) = (0, changes.start);
        while next < branch.len() {
            let changed = if done < changes.end { branch.child_of(&all[done].1) } else { branch.len() };
            if changed < next {
                return Err(invalid(
                    branch.pointer(changed).block,
                    "the parent node's keys are out of order",
                ));
            }
            for at in next..changed {
                let child = branch.child(at);
                if run.is_small() && child.at.blocks == 1 {
                    self.add(&mut run, child, Some(level), done..done, dense)?;
                } else {
                    self.finish(&mut run, level, dense, &mut nodes)?;
                    nodes.push(child);
                }
            }
            if changed == branch.len() {
                break;
            }
            next = changed + 1;
            let end = if next < branch.len() {
                let limit = branch.key(next);
                done + all[done..changes.end].iter().take_while(|change| &change.1[..] < limit).count()
            } else {
                changes.end
            };
            self.add(&mut run, branch.child(changed), Some(level), done..end, dense)?;
            done = end;
            if run.bytes >= RUN_BYTES_MAX {
                self.finish(&mut run, level, dense, &mut nodes)?;
            }
        }
        self.finish(&mut run, level, dense, &mut nodes)?;
        // The first child keeps the branch's lower bound, even if its first keys were deleted.
        if let Some(first) = nodes.first_mut() {
            first.from = from;
        }
        Ok(nodes)
    }

    /// Writes the run as nodes of this level and resets it.
    fn finish(
        &mut self,
        run: &mut Run<'_>,
        level: u8,
        dense: bool,
        nodes: &mut Vec<Child>,
    ) -> io::Result<()> {
        if run.is_empty() {
            return Ok(());
        }
        if level == 0 {
            self.write_leaves(run, dense, nodes)?;
        } else {
            let item =
                |child: &Child| Item { len: child.len() + KEY_HEAD_BYTES, shared: 0, is_compressed: false };
            for range in (Split { dense, items_min: 2 }).apply(&Vec::from_iter(run.children.iter().map(item)))
            {
                let children = &run.children[range];
                let at = self.write_branch(level, children)?;
                nodes.push(Child { from: children[0].from.clone(), at });
            }
        }
        *run = Run::new(run.changes);
        Ok(())
    }

    fn write_leaves(&mut self, run: &mut Run<'_>, dense: bool, nodes: &mut Vec<Child>) -> io::Result<()> {
        let (prefix, bytes) = self.share_prefix(run, &run.pieces, run.rows, run.bytes);
        if node_blocks(0, run.rows, bytes) == 1 {
            let at = self.write_leaf(run, &run.pieces, &prefix, run.rows, bytes)?;
            nodes.push(Child { from: run.from.clone(), at });
            return Ok(());
        }
        let items = run.items(self.shares_prefixes);
        let mut next = std::mem::take(&mut run.pieces);
        next.reverse();
        let mut from = run.from.clone();
        for rows in (Split { dense, items_min: 1 }).apply(&items) {
            (self.options.pause)();
            let bytes = items[rows.clone()].iter().map(|item| item.len).sum();
            let pieces = Run::take(&mut next, rows.len());
            let (prefix, bytes) = self.share_prefix(run, &pieces, rows.len(), bytes);
            let at = self.write_leaf(run, &pieces, &prefix, rows.len(), bytes)?;
            nodes.push(Child { from, at });
            from = match (pieces.last(), next.last()) {
                (Some(last), Some(next)) => {
                    Bytes::copy_from_slice(separator(&run.last_key(last), &run.first_key(next)))
                }
                _ => break,
            };
        }
        Ok(())
    }

    /// Returns the prefix of a leaf whose rows have `bytes` with their whole keys, and the leaf's bytes with that prefix.
    fn share_prefix(&self, run: &Run<'_>, pieces: &[Piece], rows: usize, bytes: usize) -> (Vec<u8>, usize) {
        let Some((first, last)) =
            pieces.first().zip(pieces.last()).filter(|_| self.shares_prefixes && rows > 1)
        else {
            return (Vec::new(), bytes);
        };
        let mut prefix = run.first_key(first).into_owned();
        prefix.truncate(common_prefix_len(&prefix, &run.last_key(last)));
        let bytes = bytes - (rows - 1) * prefix.len();
        (prefix, bytes)
    }

    fn write_leaf(
        &mut self,
        run: &Run<'_>,
        pieces: &[Piece],
        prefix: &[u8],
        rows: usize,
        bytes: usize,
    ) -> io::Result<Pointer> {
        let blocks = node_blocks(0, rows, bytes);
        let (block, node) = self.allocate(blocks)?;
        let mut encoder = Encoder::new(node, 0, rows, bytes);
        encoder.prefix(prefix);
        for piece in pieces {
            match piece {
                Piece::Old { leaf, rows } => encoder.rows(&run.old[*leaf], rows.clone()),
                Piece::New(number) => {
                    let (_, key, value) = &run.changes[*number];
                    encoder.row(key, value.as_deref().unwrap_or_default());
                }
            }
        }
        Ok(Pointer { block, blocks, sum: encoder.sum() })
    }

    fn write_branch(&mut self, level: u8, children: &[Child]) -> io::Result<Pointer> {
        let bytes = children.iter().map(Child::len).sum();
        let blocks = node_blocks(level, children.len(), bytes);
        let (block, node) = self.allocate(blocks)?;
        let mut encoder = Encoder::new(node, level, children.len(), bytes);
        encoder.children(children);
        let sum = encoder.sum();
        if let Ok(node) = Node::check(Bytes::copy_from_slice(node), sum) {
            self.pages.cache.insert(block, node);
        }
        Ok(Pointer { block, blocks, sum })
    }

    /// Allocates blocks and returns a zeroed buffer for them. Contiguous blocks are written together.
    pub(super) fn allocate(&mut self, blocks: u32) -> io::Result<(u32, &mut [u8])> {
        let first = match self.space.allocate(blocks) {
            Some(first) => first,
            None => {
                let len = self.space.blocks() + self.space.growth(blocks);
                self.pages.file.set_len(u64::from(len) * BLOCK as u64)?;
                self.space.grow(len);
                self.space.allocate(blocks).expect("the file has just grown by enough blocks")
            }
        };
        self.pages.cache.remove(first);
        let buffered_end = u64::from(self.out_first) * BLOCK as u64 + self.out.len() as u64;
        if self.out.len() >= WRITE_BYTES || buffered_end != u64::from(first) * BLOCK as u64 {
            self.write_out()?;
            self.out_first = first;
        }
        let start = self.out.len();
        self.out.resize(start + blocks as usize * BLOCK, 0);
        Ok((first, &mut self.out[start..]))
    }

    /// Writes and returns the bitmap of the blocks that this commit references. It excludes `waiting`, the
    /// extents that only views of earlier commits need.
    pub(super) fn write_map<'e>(
        &'e mut self,
        waiting: impl Iterator<Item = &'e Extent>,
    ) -> io::Result<(Pointer, Space)> {
        let blocks = self.space.map_blocks();
        let (block, _) = self.allocate(blocks)?;
        let mut needs = self.space.clone();
        for extent in waiting.chain(&self.freed) {
            if !needs.is_all_used(*extent) {
                return Err(invalid(extent.0, "the block is referenced twice or is marked as free"));
            }
            needs.free(*extent);
        }
        let start = self.out.len() - blocks as usize * BLOCK;
        let map = &mut self.out[start..];
        needs.to_bytes(map);
        Ok((Pointer { block, blocks, sum: crc32fast::hash(map) }, needs))
    }

    /// Writes the buffered blocks to the file.
    pub(super) fn write_out(&mut self) -> io::Result<()> {
        if !self.out.is_empty() {
            if self.options.fsync && self.unsynced >= UNSYNCED_BYTES_MAX {
                self.pages.file.sync_data()?;
                self.unsynced = 0;
            }
            self.unsynced += self.out.len();
            self.pages.file.write_all_at(u64::from(self.out_first) * BLOCK as u64, &self.out)?;
            self.out.clear();
        }
        Ok(())
    }
}
