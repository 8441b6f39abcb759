//! The encoding of a node.
//!
//! ```text
//! node    level 1 (0 for a leaf; 0x80 is set in a wide node, which is larger than 64 KiB), prefix 1,
//!         items 2, length 4 | slots | a leaf's prefix | items | padding to the end of the last block
//! slot    item offset 2 (4 in a wide node); in a branch also the key's head 4
//! row     key length 2 (0xffff: 4 more bytes follow), key, value
//! child   block 4, blocks 4, checksum 4, lower bound of the child's keys
//! ```
//!
//! The keys of all children of a branch except the first share their first `prefix` bytes. The next four
//! bytes are the key's *head*. Most searches compare only heads, which touches just a few CPU cache lines.
//!
//! A leaf may store the common start of its keys once, and then its rows have only the rest of each key. The header has
//! the length of that prefix, or 255 for any greater length.
//!
//! A node is one 4 KiB block, or several contiguous blocks if its rows would otherwise pack badly. A row
//! larger than two blocks gets its own leaf, so that its neighbours can change without rewriting it. A node's
//! checksum is stored in its parent.
//!
//! **Invariant:** items are sorted by key. A child's key lies between the greatest key of the preceding
//! subtree and the least key of its own subtree.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use bytes::{Bytes, BytesMut};

use crate::backend::small_bytes::compare;

/// The file's unit of writing and allocation.
pub(super) const BLOCK: usize = 4096;
pub(super) const HEADER_BYTES: usize = 8;
pub(super) const SLOT_BYTES: usize = 2;
const WIDE_SLOT_BYTES: usize = 4;
/// The size of the key head in a branch's slot.
pub(super) const KEY_HEAD_BYTES: usize = 4;
/// Set in the first byte of a wide node.
const FLAG_WIDE: u8 = 0x80;
/// Replaces a key length that does not fit in two bytes.
const LARGE_KEY: u16 = u16::MAX;

/// A node's location and expected checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pointer {
    pub(super) block: u32,
    pub(super) blocks: u32,
    pub(super) sum: u32,
}

impl Pointer {
    pub(super) const LEN: usize = 12;

    pub(super) fn to_bytes(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..4].copy_from_slice(&self.block.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.blocks.to_le_bytes());
        bytes[8..].copy_from_slice(&self.sum.to_le_bytes());
        bytes
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        Self { block: u32_at(bytes, 0), blocks: u32_at(bytes, 4), sum: u32_at(bytes, 8) }
    }
}

/// A branch's reference to a child node.
#[derive(Clone, Debug)]
pub(super) struct Child {
    /// The lower bound of the child's keys.
    pub(super) from: Bytes,
    pub(super) at: Pointer,
}

impl Child {
    /// Returns the size of this item in its parent, excluding its slot.
    pub(super) fn len(&self) -> usize {
        Pointer::LEN + self.from.len()
    }
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut number = [0; 4];
    number.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(number)
}

/// Returns the first bytes of a key as an integer with the same order.
fn head(key: &[u8]) -> u32 {
    let mut head = [0; KEY_HEAD_BYTES];
    let len = key.len().min(KEY_HEAD_BYTES);
    head[..len].copy_from_slice(&key[..len]);
    u32::from_be_bytes(head)
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

/// Returns the size of a row in a leaf, excluding its slot.
pub(super) fn row_len(key: &[u8], value: &[u8]) -> usize {
    let head = if key.len() < usize::from(LARGE_KEY) { 2 } else { 6 };
    head + key.len() + value.len()
}

#[inline]
fn row(item: &[u8]) -> (&[u8], &[u8]) {
    match u16_at(item, 0) {
        LARGE_KEY => item[6..].split_at(u32_at(item, 2) as usize),
        len => item[2..].split_at(usize::from(len)),
    }
}

/// The reason why blocks do not hold the expected node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Damage {
    /// The blocks have this checksum instead.
    Checksum(u32),
    /// The checksum matches, but an offset or a length is out of bounds.
    Layout,
}

/// A node with a matching checksum and with all items in bounds.
#[derive(Clone, Debug)]
pub(super) struct Node(Bytes);

impl Node {
    /// The size of the header and of the first slot's low bytes.
    pub(super) const START_BYTES: usize = HEADER_BYTES + SLOT_BYTES;

    /// Returns whether the first item follows the slots and the prefix, which rules out most other data without reading further.
    pub(super) fn may_start_with(start: &[u8; Self::START_BYTES]) -> bool {
        let items_offset = HEADER_BYTES + usize::from(u16_at(start, 2)) * slot_len(start[0]);
        let prefix_len = u16_at(start, HEADER_BYTES).wrapping_sub(items_offset as u16);
        prefix_len.min(255) == if start[0] & !FLAG_WIDE == 0 { start[1].into() } else { 0 }
    }

    /// Verifies and wraps the node in `blocks`, which must contain at least one block.
    pub(super) fn check(blocks: Bytes, sum: u32) -> Result<Self, Damage> {
        let len = u32_at(&blocks, 4) as usize;
        let used = blocks.get(..len).filter(|used| used.len() > HEADER_BYTES);
        let found = crc32fast::hash(used.unwrap_or(&blocks));
        if used.is_none() || found != sum {
            return Err(Damage::Checksum(found));
        }
        Some(Self(blocks)).filter(Self::is_in_bounds).ok_or(Damage::Layout)
    }

    /// Returns whether the accessors can slice every item. Keys are not compared, because every uncached read
    /// would pay for that.
    fn is_in_bounds(&self) -> bool {
        let (count, is_leaf) = (self.len(), self.level() == 0);
        let used = &self.0[..self.start(count)];
        let slots_end = HEADER_BYTES + count * slot_len(used[0]);
        if count == 0 || slots_end > used.len() {
            return false;
        }
        let mut start = self.start(0);
        if start.checked_sub(slots_end).map(short_len) != Some(if is_leaf { used[1] } else { 0 }) {
            return false;
        }
        for end in self.ends(0..count) {
            let fits = match used.get(start..end) {
                Some(child) if !is_leaf => child.len() >= Pointer::LEN,
                Some([0xff, 0xff, rest @ ..]) => {
                    rest.len() >= 4 && u32_at(rest, 0) as usize <= rest.len() - 4
                }
                Some([low, high, rest @ ..]) => usize::from(u16::from_le_bytes([*low, *high])) <= rest.len(),
                _ => false,
            };
            if !fits {
                return false;
            }
            start = end;
        }
        is_leaf || count == 1 || usize::from(used[1]) <= self.key(1).len()
    }

    /// Returns the same node in a buffer of its own.
    pub(super) fn copy(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }

    /// Returns the node's buffer for reuse, unless it is shared.
    pub(super) fn into_blocks(self) -> Option<BytesMut> {
        self.0.try_into_mut().ok()
    }

    /// Returns the height above the leaves, which have level 0.
    pub(super) fn level(&self) -> u8 {
        self.0[0] & !FLAG_WIDE
    }

    /// Returns the number of rows or children, which is never 0.
    pub(super) fn len(&self) -> usize {
        usize::from(u16_at(&self.0, 2))
    }

    pub(super) fn blocks(&self) -> usize {
        self.0.len() / BLOCK
    }

    #[inline]
    fn start(&self, at: usize) -> usize {
        self.starts()(at)
    }

    /// Returns a function from an item's number to its offset. A loop over the items then decodes the header only once.
    #[inline(always)]
    fn starts(&self) -> impl Fn(usize) -> usize {
        let (bytes, count) = (&self.0[..], self.len());
        let (slot_len, is_wide) = (slot_len(bytes[0]), bytes[0] & FLAG_WIDE != 0);
        #[inline(always)]
        move |at| match HEADER_BYTES + at * slot_len {
            _ if at == count => u32_at(bytes, 4) as usize,
            slot if is_wide => u32_at(bytes, slot) as usize,
            slot => usize::from(u16_at(bytes, slot)),
        }
    }

    /// Returns the offsets at which these items end.
    #[inline(always)]
    fn ends(&self, items: Range<usize>) -> impl Iterator<Item = usize> {
        (items.start + 1..items.end + 1).map(self.starts())
    }

    /// Returns the sizes of these items.
    #[inline]
    pub(super) fn item_lens(&self, items: Range<usize>) -> impl Iterator<Item = usize> {
        let mut start = self.start(items.start);
        self.ends(items).map(move |end| end - std::mem::replace(&mut start, end))
    }

    /// Returns the bytes of an item.
    #[inline]
    pub(super) fn item(&self, at: usize) -> &[u8] {
        &self.0[self.start(at)..self.start(at + 1)]
    }

    /// Returns the bytes of consecutive items.
    pub(super) fn items(&self, items: Range<usize>) -> &[u8] {
        &self.0[self.start(items.start)..self.start(items.end)]
    }

    /// Returns the start of a leaf's keys that its rows leave out.
    #[inline]
    pub(super) fn prefix(&self) -> &[u8] {
        if self.0[1] == 0 {
            &[]
        } else {
            &self.0[HEADER_BYTES + self.len() * slot_len(self.0[0])..self.start(0)]
        }
    }

    /// Returns the whole key of a leaf's row.
    pub(super) fn whole_key(&self, at: usize) -> Cow<'_, [u8]> {
        match (self.prefix(), self.key(at)) {
            ([], key) => key.into(),
            (prefix, rest) => [prefix, rest].concat().into(),
        }
    }

    /// Returns the key after the [prefix](Self::prefix), and the value, of a leaf's row.
    pub(super) fn row(&self, at: usize) -> (&[u8], &[u8]) {
        row(self.item(at))
    }

    /// Converts a slice of this node into [`Bytes`] that share the node's memory.
    pub(super) fn share(&self, piece: &[u8]) -> Bytes {
        self.0.slice_ref(piece)
    }

    /// Returns a child's key, or a row's key after the [prefix](Self::prefix).
    pub(super) fn key(&self, at: usize) -> &[u8] {
        let item = self.item(at);
        if self.level() == 0 { row(item).0 } else { &item[Pointer::LEN..] }
    }

    /// Returns the pointer to a branch's child.
    pub(super) fn pointer(&self, at: usize) -> Pointer {
        Pointer::from_bytes(self.item(at))
    }

    pub(super) fn child(&self, at: usize) -> Child {
        Child { from: self.share(self.key(at)), at: self.pointer(at) }
    }

    /// Returns the first row of a leaf at or after `from` whose key is at least `key`, and whether the keys are equal.
    pub(super) fn search(&self, from: usize, key: &[u8]) -> (usize, bool) {
        let (mut low, mut high) = (from, self.len());
        let Some(key) = key.strip_prefix(self.prefix()) else {
            return (if key < self.prefix() { low } else { high }, false);
        };
        while low < high {
            let middle = low.midpoint(high);
            match compare(self.key(middle), key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return (middle, true),
                Ordering::Greater => high = middle,
            }
        }
        (low, false)
    }

    /// Returns the index of the child that would contain `key`.
    pub(super) fn child_of(&self, key: &[u8]) -> usize {
        let children = self.len();
        if children == 1 {
            return 0;
        }
        let prefix = &self.key(1)[..usize::from(self.0[1])];
        if !key.starts_with(prefix) {
            return if key < prefix { 0 } else { children - 1 };
        }
        let head = head(&key[prefix.len()..]);
        let slot_len = slot_len(self.0[0]);
        let slots = &self.0[HEADER_BYTES..HEADER_BYTES + children * slot_len];
        let head_of = |child: usize| {
            let slot = &slots[child * slot_len..][..slot_len];
            u32_at(slot, slot_len - KEY_HEAD_BYTES)
        };
        // Find the first child with a greater key.
        let (mut low, mut high) = (1, children);
        while low < high {
            let middle = low.midpoint(high);
            let greater = match head_of(middle).cmp(&head) {
                Ordering::Equal => self.key(middle) > key,
                order => order.is_gt(),
            };
            if greater { high = middle } else { low = middle + 1 }
        }
        low - 1
    }
}

/// Returns a prefix's length as a header stores it.
fn short_len(len: usize) -> u8 {
    u8::try_from(len).unwrap_or(u8::MAX)
}

/// Returns the slot size of a node with this first byte.
fn slot_len(first: u8) -> usize {
    let offset = if first & FLAG_WIDE == 0 { SLOT_BYTES } else { WIDE_SLOT_BYTES };
    if first & !FLAG_WIDE == 0 { offset } else { offset + KEY_HEAD_BYTES }
}

/// Returns the length and the first byte of a node whose items total `bytes`.
fn node_len(level: u8, items: usize, bytes: usize) -> (usize, u8) {
    let len = |first| HEADER_BYTES + items * slot_len(first) + bytes;
    let first = if len(level) <= usize::from(u16::MAX) { level } else { level | FLAG_WIDE };
    (len(first), first)
}

/// Returns the number of blocks that such a node occupies.
pub(super) fn node_blocks(level: u8, items: usize, bytes: usize) -> u32 {
    let (len, _) = node_len(level, items, bytes);
    u32::try_from(len.div_ceil(BLOCK)).expect("the request size is limited")
}

/// Writes a node. The caller must add exactly the announced number and size of items.
pub(super) struct Encoder<'a> {
    node: &'a mut [u8],
    slot: usize,
    at: usize,
    prefix_len: usize,
}

impl<'a> Encoder<'a> {
    /// Starts a node in zeroed blocks.
    pub(super) fn new(node: &'a mut [u8], level: u8, items: usize, bytes: usize) -> Self {
        let (len, first) = node_len(level, items, bytes);
        node[0] = first;
        let count = u16::try_from(items).expect("a node's slots are 64 KiB at most");
        node[2..4].copy_from_slice(&count.to_le_bytes());
        let total = u32::try_from(len).expect("the request size is limited");
        node[4..8].copy_from_slice(&total.to_le_bytes());
        Self { node, slot: HEADER_BYTES, at: len - bytes, prefix_len: 0 }
    }

    /// Starts a leaf with a prefix that all its keys have. The prefix counts among the announced bytes.
    pub(super) fn prefix(&mut self, prefix: &[u8]) {
        (self.node[1], self.prefix_len) = (short_len(prefix.len()), prefix.len());
        self.put(prefix);
    }

    fn put(&mut self, bytes: &[u8]) {
        self.node[self.at..self.at + bytes.len()].copy_from_slice(bytes);
        self.at += bytes.len();
    }

    /// Fills the next slot with the item offset `at`.
    fn begin(&mut self, at: usize) {
        let at = (at as u32).to_le_bytes();
        let width = if self.node[0] & FLAG_WIDE == 0 { SLOT_BYTES } else { WIDE_SLOT_BYTES };
        self.node[self.slot..self.slot + width].copy_from_slice(&at[..width]);
        self.slot += slot_len(self.node[0]);
    }

    /// Copies rows from another leaf.
    pub(super) fn rows(&mut self, leaf: &Node, rows: Range<usize>) {
        if leaf.prefix().len() != self.prefix_len {
            let mut key = leaf.prefix().to_vec();
            return rows.map(|at| leaf.row(at)).for_each(|(rest, value)| {
                key.splice(leaf.prefix().len().., rest.iter().copied());
                self.row(&key, value);
            });
        }
        let (from, to) = (leaf.start(rows.start), self.at);
        self.put(leaf.items(rows.clone()));
        if (self.node[0] | leaf.0[0]) & FLAG_WIDE == 0 {
            let old = &leaf.0[HEADER_BYTES + rows.start * SLOT_BYTES..HEADER_BYTES + rows.end * SLOT_BYTES];
            let new = &mut self.node[self.slot..self.slot + old.len()];
            for (new, old) in
                new.as_chunks_mut::<SLOT_BYTES>().0.iter_mut().zip(old.as_chunks::<SLOT_BYTES>().0)
            {
                // Both offsets are below 64 KiB, so wrapping arithmetic gives the right result.
                let offset = u16::from_le_bytes(*old).wrapping_sub(from as u16).wrapping_add(to as u16);
                *new = offset.to_le_bytes();
            }
            self.slot += old.len();
        } else {
            rows.for_each(|row| self.begin(leaf.start(row) - from + to));
        }
    }

    pub(super) fn row(&mut self, key: &[u8], value: &[u8]) {
        let key = &key[self.prefix_len..];
        self.begin(self.at);
        match u16::try_from(key.len()) {
            Ok(len) if len != LARGE_KEY => self.put(&len.to_le_bytes()),
            _ => {
                self.put(&LARGE_KEY.to_le_bytes());
                self.put(&(key.len() as u32).to_le_bytes());
            }
        }
        self.put(key);
        self.put(value);
    }

    /// Writes all items of a branch.
    pub(super) fn children(&mut self, children: &[Child]) {
        let prefix = match children {
            [_, second, .., last] => common_prefix_len(&second.from, &last.from).min(usize::from(u8::MAX)),
            _ => 0,
        };
        self.node[1] = prefix as u8;
        for (at, child) in children.iter().enumerate() {
            self.begin(self.at);
            if at > 0 {
                let head = head(child.from.get(prefix..).unwrap_or_default()).to_le_bytes();
                self.node[self.slot - KEY_HEAD_BYTES..self.slot].copy_from_slice(&head);
            }
            self.put(&child.at.to_bytes());
            self.put(&child.from);
        }
    }

    /// Returns the checksum of the finished node.
    pub(super) fn sum(self) -> u32 {
        debug_assert_eq!(u32_at(self.node, 4) as usize, self.at, "the items have the announced length");
        crc32fast::hash(&self.node[..self.at])
    }
}

/// Returns the length of the common prefix of two keys.
pub(super) fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

/// Returns the shortest key that is greater than `last` and at most `next`.
pub(super) fn separator<'a>(last: &[u8], next: &'a [u8]) -> &'a [u8] {
    &next[..next.len().min(common_prefix_len(last, next) + 1)]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::rng::Rng;

    #[test]
    fn a_separator_is_short_and_between() {
        for (last, next, expected) in
            [("", "a", "a"), ("abc", "abd", "abd"), ("ab", "abcd", "abc"), ("abz", "b9", "b")]
        {
            assert_eq!(separator(last.as_bytes(), next.as_bytes()), expected.as_bytes());
        }
    }

    #[test]
    fn a_leaf_round_trips() {
        for (keys, key_len, value_len) in [(1, 0, 0), (60, 9, 50), (2, 70_000, 3), (2, 65_535, 0)] {
            let key = |number: usize| [vec![b'k'; key_len], number.to_be_bytes().to_vec()].concat();
            let rows: Vec<(Vec<u8>, Vec<u8>)> =
                (0..keys).map(|number| (key(number), vec![number as u8; value_len])).collect();
            let bytes = rows.iter().map(|(key, value)| row_len(key, value)).sum();
            let mut blocks = vec![0; node_blocks(0, keys, bytes) as usize * BLOCK];
            let mut encoder = Encoder::new(&mut blocks, 0, keys, bytes);
            rows.iter().for_each(|(key, value)| encoder.row(key, value));
            let sum = encoder.sum();
            assert!(Node::check(Bytes::from(blocks.clone()), sum ^ 1).is_err());
            let node = Node::check(Bytes::from(blocks), sum).unwrap();
            assert_eq!((node.level(), node.len()), (0, keys));
            for (at, (key, value)) in rows.iter().enumerate() {
                assert_eq!(node.row(at), (&key[..], &value[..]));
                assert_eq!(node.search(0, key), (at, true));
                assert_eq!(node.search(0, &[key, &b"\0"[..]].concat()), (at + 1, false));
            }
        }
    }

    #[test]
    fn a_branch_leads_to_the_last_child_whose_key_is_not_greater() {
        for seed in 0..300 {
            let mut rng = Rng::new(seed);
            let any_key = |rng: &mut Rng| {
                let text = [&b"aaaaaa"[..], b"ab", b"", b"prefix"][rng.below(4) as usize];
                let rest = (0..rng.below(7)).map(|_| [0, 1, b'a', 255][rng.below(4) as usize]);
                Bytes::from(text.iter().copied().chain(rest).collect::<Vec<u8>>())
            };
            let keys: BTreeSet<Bytes> = (0..1 + rng.below(60)).map(|_| any_key(&mut rng)).collect();
            let at = Pointer { block: 7, blocks: 1, sum: 3 };
            let children: Vec<Child> = keys.iter().map(|from| Child { from: from.clone(), at }).collect();
            let bytes = children.iter().map(Child::len).sum();
            let mut blocks = vec![0; node_blocks(1, children.len(), bytes) as usize * BLOCK];
            let mut encoder = Encoder::new(&mut blocks, 1, children.len(), bytes);
            encoder.children(&children);
            let sum = encoder.sum();
            let node = Node::check(Bytes::from(blocks), sum).unwrap();
            for _ in 0..200 {
                let key = any_key(&mut rng);
                let expected = keys.iter().rposition(|from| *from <= key).unwrap_or(0);
                assert_eq!(node.child_of(&key), expected, "seed {seed}: {key:?} in {keys:?}");
            }
        }
    }
}
