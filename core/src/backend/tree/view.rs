//! Read-only views of one commit.

use std::fmt;
use std::io;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use super::cursor::{self, Cursor};
use super::database::Database;
use super::node::{BLOCK, Node};
use super::{fatal, read_ahead};
use crate::backend::overlay::no_keys_between;
use crate::backend::{Row, Table, View, Visit};
use crate::error::Fatal;

/// A view of one commit. Its blocks are not reused until the view is dropped.
pub(super) struct TreeView {
    number: u64,
    roots: [Option<Node>; Table::ALL.len()],
    database: Arc<Database>,
}

impl Drop for TreeView {
    fn drop(&mut self) {
        self.database.release(self.number);
    }
}

impl fmt::Debug for TreeView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TreeView({})", self.number)
    }
}

/// Builds the error for a failed read at or after `key`.
fn unreadable(table: Table, location: &str, key: &[u8], error: &io::Error) -> Fatal {
    fatal(&format!("reading table {table:?}, {location} {}", key.escape_ascii()), error)
}

/// Returns the start key of a range.
fn key_of(start: Bound<&[u8]>) -> &[u8] {
    match start {
        Bound::Included(key) | Bound::Excluded(key) => key,
        Bound::Unbounded => b"",
    }
}

/// Returns the number of rows in the leaf up to the end of the range.
fn rows_until(leaf: &Node, end: Bound<&[u8]>) -> usize {
    let (key, inclusive) = match end {
        Bound::Unbounded => return leaf.len(),
        Bound::Included(key) => (key, true),
        Bound::Excluded(key) => (key, false),
    };
    let (at, equal) = leaf.search(0, key);
    at + usize::from(equal && inclusive)
}

/// Copies a value so that it does not keep its buffer alive. A value of half that buffer's usual size or more is shared
/// instead.
fn copy_or_share(leaf: &Node, value: &[u8], buffer_blocks: u32) -> Bytes {
    if value.len() >= buffer_blocks as usize * BLOCK / 2 {
        leaf.share(value)
    } else {
        Bytes::copy_from_slice(value)
    }
}

impl TreeView {
    /// Opens a view of the last commit.
    pub(super) fn new(database: Arc<Database>) -> io::Result<Self> {
        let head = database.pin();
        let mut view = Self { number: head.number, roots: Default::default(), database };
        for (table, root) in head.roots.iter().enumerate() {
            view.roots[table] = root.map(|root| view.database.pages.node(root)).transpose()?;
        }
        Ok(view)
    }

    /// Calls `take` with a row's leaf and value.
    fn find<T>(
        &self,
        table: Table,
        key: &[u8],
        take: impl FnOnce(&Node, &[u8]) -> T,
    ) -> Result<Option<T>, Fatal> {
        (self.database.options.pause)();
        let Some(root) = &self.roots[table as usize] else { return Ok(None) };
        let inspect = |leaf: &Node| {
            let (at, found) = leaf.search(0, key);
            found.then(|| take(leaf, leaf.row(at).1))
        };
        cursor::with_leaf(&self.database.pages, root, key, inspect)
            .map_err(|error| unreadable(table, "key", key, &error))
    }

    fn cursor(&self, table: Table, start: Bound<&[u8]>, leaf_blocks_max: u32) -> Result<Cursor<'_>, Fatal> {
        let root = self.roots[table as usize].as_ref();
        let cursor = Cursor::new(&self.database.pages, root, start, leaf_blocks_max);
        cursor.map_err(|error| unreadable(table, "from key", key_of(start), &error))
    }

    /// Passes the rows of a cursor that begins at `start` to `visit`.
    fn visit_rows(
        &self,
        table: Table,
        mut cursor: Cursor<'_>,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fatal> {
        let (mut last, mut whole) = (None::<Node>, Vec::new());
        loop {
            (self.database.options.pause)();
            let next = cursor.leaf().map_err(|error| {
                let last = last.as_ref().map_or(key_of(start).into(), |leaf| leaf.whole_key(leaf.len() - 1));
                unreadable(table, "after key", &last, &error)
            })?;
            let Some((leaf, at)) = next else { return Ok(()) };
            let (until, prefix) = (rows_until(&leaf, end), leaf.prefix());
            prefix.clone_into(&mut whole);
            for at in at..until {
                let (mut key, value) = leaf.row(at);
                if !prefix.is_empty() {
                    whole.truncate(prefix.len());
                    whole.extend_from_slice(key);
                    key = &whole;
                }
                if let ControlFlow::Break(()) = visit(key, value)? {
                    return Ok(());
                }
            }
            if until < leaf.len() {
                return Ok(());
            }
            last = Some(leaf);
        }
    }
}

/// An iterator over the rows of a range.
struct Rows<'a> {
    table: Table,
    cursor: Cursor<'a>,
    end: Bound<Bytes>,
    /// The current leaf, the index of the next row, and the index of the first row past the range.
    leaf: Option<(Node, usize, usize)>,
    pause: fn(),
}

impl Rows<'_> {
    /// Advances to the next leaf, if there is one.
    fn next_leaf(&mut self) -> Result<(), Fatal> {
        (self.pause)();
        let next = self.cursor.leaf();
        let last = self.leaf.take();
        let next = next.map_err(|error| {
            let key = last.as_ref().map(|(leaf, ..)| leaf.whole_key(leaf.len() - 1));
            unreadable(self.table, "after key", &key.unwrap_or_default(), &error)
        })?;
        let end = self.end.as_ref().map(Bytes::as_ref);
        self.leaf = next.map(|(leaf, at)| {
            let until = rows_until(&leaf, end);
            (leaf, at, until)
        });
        Ok(())
    }
}

impl Iterator for Rows<'_> {
    type Item = Row;

    fn next(&mut self) -> Option<Row> {
        loop {
            let (leaf, at, until) = self.leaf.as_mut()?;
            if *at < *until {
                let value = copy_or_share(leaf, leaf.row(*at).1, read_ahead::BLOCKS_MAX);
                let row = (leaf.whole_key(*at).into_owned().into(), value);
                *at += 1;
                return Some(Ok(row));
            }
            if *until < leaf.len() {
                return None;
            }
            if let Err(fatal) = self.next_leaf() {
                return Some(Err(fatal));
            }
        }
    }
}

impl View for TreeView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.find(table, key, |leaf, value| copy_or_share(leaf, value, 1))
    }

    fn inspect(&self, table: Table, key: &[u8], inspect: &mut dyn FnMut(&[u8])) -> Result<(), Fatal> {
        self.find(table, key, |_, value| inspect(value)).map(drop)
    }

    fn range<'a>(
        &'a self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Row> + 'a>, Fatal> {
        if no_keys_between(start, end) {
            return Ok(Box::new(std::iter::empty()));
        }
        let cursor = self.cursor(table, start, u32::MAX)?;
        let pause = self.database.options.pause;
        let mut rows = Rows { table, cursor, end: end.map(Bytes::copy_from_slice), leaf: None, pause };
        rows.next_leaf()?;
        Ok(Box::new(rows))
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fatal> {
        if no_keys_between(start, end) {
            return Ok(());
        }
        self.visit_rows(table, self.cursor(table, start, u32::MAX)?, start, end, visit)
    }

    fn scan_small(
        &self,
        table: Table,
        start: &[u8],
        bytes_max: usize,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fatal> {
        let (start, blocks_max) =
            (Bound::Excluded(start), u32::try_from(bytes_max / BLOCK).unwrap_or(u32::MAX));
        self.visit_rows(table, self.cursor(table, start, blocks_max)?, start, Bound::Unbounded, visit)
    }

    fn pause(&self) {
        (self.database.options.pause)();
    }
}
