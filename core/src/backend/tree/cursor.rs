//! Tree reads: point lookups and leaf-by-leaf scans.

use std::io;
use std::ops::Bound;

use super::node::{Node, Pointer};
use super::pages::{Pages, check_level, invalid};
use super::read_ahead::ReadAhead;

/// Calls `inspect` with the leaf that would contain `key`.
pub(super) fn with_leaf<T>(
    pages: &Pages,
    root: &Node,
    key: &[u8],
    inspect: impl FnOnce(&Node) -> T,
) -> io::Result<T> {
    let Some(at) = find_leaf(pages, root, key)? else { return Ok(inspect(root)) };
    pages.with(at, |node| check_level(at, node.level(), 0).map(|()| inspect(node)))?
}

/// Returns the pointer to the leaf that would contain `key`, or `None` if the root is that leaf.
#[inline]
pub(super) fn find_leaf(pages: &Pages, root: &Node, key: &[u8]) -> io::Result<Option<Pointer>> {
    if root.level() == 0 {
        return Ok(None);
    }
    let child = |branch: &Node| branch.pointer(branch.child_of(key));
    let mut at = child(root);
    for level in (1..root.level()).rev() {
        at = pages.with(at, |node| check_level(at, node.level(), level).map(|()| child(node)))??;
    }
    Ok(Some(at))
}

/// A position in a tree.
pub(super) struct Cursor<'a> {
    pages: &'a Pages,
    /// The branches above the next leaf, each with the index of the next child to visit.
    above: Vec<(Node, usize)>,
    /// The leaf where the scan starts, with the index of its first row in the range.
    next: Option<(Node, usize)>,
    /// The last leaf that the scan moved to. Leaves must ascend, or shared subtrees could make a scan endless.
    previous: Option<Node>,
    ahead: ReadAhead,
    leaf_blocks_max: u32,
}

impl<'a> Cursor<'a> {
    /// Creates a cursor positioned before the first row in the range that begins at `start`. The cursor skips the leaves
    /// of more than `leaf_blocks_max` blocks without reading them.
    pub(super) fn new(
        pages: &'a Pages,
        root: Option<&Node>,
        start: Bound<&[u8]>,
        leaf_blocks_max: u32,
    ) -> io::Result<Self> {
        let (above, ahead) = (Vec::new(), ReadAhead::default());
        let mut cursor = Self { pages, above, next: None, previous: None, ahead, leaf_blocks_max };
        let Some(mut node) = root.cloned() else { return Ok(cursor) };
        let (key, after) = match start {
            Bound::Included(key) => (key, false),
            Bound::Excluded(key) => (key, true),
            Bound::Unbounded => (&b""[..], false),
        };
        while node.level() > 0 {
            let at = node.child_of(key);
            if node.level() == 1 && node.pointer(at).blocks > leaf_blocks_max {
                cursor.above.push((node, at + 1));
                return Ok(cursor);
            }
            let child = pages.node(node.pointer(at))?;
            check_level(node.pointer(at), child.level(), node.level() - 1)?;
            cursor.above.push((node, at + 1));
            node = child;
        }
        let (at, equal) = node.search(0, key);
        cursor.next = Some((node, at + usize::from(equal && after)));
        Ok(cursor)
    }

    /// Returns the next leaf and the index of its first row in the range.
    pub(super) fn leaf(&mut self) -> io::Result<Option<(Node, usize)>> {
        if let Some((leaf, at)) = self.next.take()
            && at < leaf.len()
        {
            return Ok(Some((leaf, at)));
        }
        while let Some((branch, at)) = self.above.last_mut() {
            if *at == branch.len() {
                self.above.pop();
                continue;
            }
            let pointer = branch.pointer(*at);
            if branch.level() == 1 && pointer.blocks > self.leaf_blocks_max {
                *at += 1;
                continue;
            }
            let child = self.ahead.child(self.pages, branch, *at)?;
            check_level(pointer, child.level(), branch.level() - 1)?;
            *at += 1;
            if child.level() == 0 {
                if self
                    .previous
                    .replace(child.clone())
                    .is_some_and(|leaf| leaf.whole_key(0) >= child.whole_key(0))
                {
                    return Err(invalid(pointer.block, "keys are out of order"));
                }
                return Ok(Some((child, 0)));
            }
            self.above.push((child, 0));
        }
        Ok(None)
    }
}
