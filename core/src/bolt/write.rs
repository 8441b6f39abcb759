//! Writes a bbolt file sequentially from sorted rows, in bounded memory.
//!
//! The meta pages come first but contain the root and the page count, so writing takes two passes over the
//! rows. [`Plan::new`] computes the layout and discards the pages; [`Plan::write`] computes it again and
//! emits them. A page is emitted when it is full, children before parents. A branch therefore knows its
//! children's IDs when it is emitted, and page IDs follow file order.
//!
//! Invariants:
//! - The second pass fails unless it produces the same layout as the first.
//! - Every page is reachable, as bbolt's consistency check requires.
//! - A branch page has at least two children, as bbolt's rebalancing requires.

use super::{
    BUCKET_HEADER_BYTES, ELEMENT_BYTES, FLAG_BRANCH, FLAG_BUCKET, FLAG_FREELIST, FLAG_LEAF, FLAG_META, MAGIC,
    META_BYTES, META_CHECKSUMMED_BYTES, PAGE_HEADER_BYTES, PAGE_SIZE, VERSION, fnv1a,
};
use crate::error::{Fatal, FatalKind};

/// bbolt's limits on one row.
pub(crate) const KEY_BYTES_MAX: usize = 32_768;
const VALUE_BYTES_MAX: usize = (1 << 31) - 2;

/// The empty freelist follows the two meta pages, and the data follows the freelist.
const FREELIST_PAGE: u64 = 2;
const FIRST_PAGE: u64 = 3;
/// The transaction ID of every written file.
pub(crate) const TRANSACTION: u64 = 2;

/// An error while writing a bbolt file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The row source failed.
    #[error("reading the rows: {0}")]
    Source(Fatal),
    /// The sink failed.
    #[error("writing the file: {0}")]
    Sink(Fatal),
    /// Rows, or buckets, are not in strictly ascending order.
    #[error("key {key:02x?} of bucket {bucket:?} is not greater than the previous key")]
    Order {
        /// The bucket; empty for the list of buckets itself.
        bucket: String,
        /// The key that is out of order.
        key: Vec<u8>,
    },
    /// A key or a value that bbolt cannot hold.
    #[error("a row of bucket {bucket:?} has a key of {key} and a value of {value} bytes")]
    RowSize {
        /// The bucket.
        bucket: String,
        /// The length of the key.
        key: usize,
        /// The length of the value.
        value: usize,
    },
    /// The source returned different rows in the second pass.
    #[error("the rows changed between the two passes")]
    Changed,
}

impl From<WriteError> for Fatal {
    fn from(error: WriteError) -> Self {
        let kind = match &error {
            WriteError::Source(cause) | WriteError::Sink(cause) => cause.kind,
            _ => FatalKind::Other,
        };
        Self::new(kind, error.to_string())
    }
}

/// Receives one row. The caller must propagate an error immediately.
pub type EachRow<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), WriteError> + 'a;
/// Receives a row's key and the length of its value.
pub type EachLength<'a> = dyn FnMut(&[u8], usize) -> Result<(), WriteError> + 'a;
/// Receives the next bytes of the file.
pub type Sink<'a> = dyn FnMut(&[u8]) -> Result<(), WriteError> + 'a;

/// The source of a file's rows, typically an immutable store view.
pub trait Rows {
    /// Calls `each` for every row of the bucket, in strictly ascending key order. Every call must yield the
    /// same rows.
    ///
    /// # Errors
    /// The error that `each` returned, or [`WriteError::Source`].
    fn for_each(&self, bucket: &str, each: &mut EachRow<'_>) -> Result<(), WriteError>;

    /// Like [`Rows::for_each`], but passes only value lengths, which is all that the first pass needs.
    ///
    /// # Errors
    /// As [`Rows::for_each`].
    fn for_each_length(&self, bucket: &str, each: &mut EachLength<'_>) -> Result<(), WriteError> {
        self.for_each(bucket, &mut |key, value| each(key, value.len()))
    }

    /// Returns the bytes that the file has at [`NOTE_OFFSET`].
    fn note(&self) -> &'static [u8] {
        &[]
    }
}

/// A place in the first page that bbolt does not read. A note there changes no row and no hash.
pub const NOTE_OFFSET: usize = 256;

/// The computed layout of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    root: u64,
    pages: u64,
}

impl Plan {
    /// Runs the first pass, which lays out the buckets. `buckets` must be sorted.
    ///
    /// # Errors
    /// The source failed, or its rows are unsorted or too large.
    pub fn new(buckets: &[&str], rows: &dyn Rows) -> Result<Self, WriteError> {
        Layout { next: FIRST_PAGE, sink: None }.build(buckets, rows)
    }

    /// Returns the size of the file in bytes.
    pub fn size(&self) -> u64 {
        self.pages * PAGE_SIZE as u64
    }

    /// Runs the second pass, which emits the file sequentially in whole pages.
    ///
    /// # Errors
    /// The source or the sink failed, or the rows differ from the first pass.
    pub fn write(&self, buckets: &[&str], rows: &dyn Rows, sink: &mut Sink<'_>) -> Result<(), WriteError> {
        let mut first = self.meta_page(0, TRANSACTION);
        first[NOTE_OFFSET..][..rows.note().len()].copy_from_slice(rows.note());
        sink(&first)?;
        sink(&self.meta_page(1, TRANSACTION - 1))?;
        sink(&page_header(FREELIST_PAGE, FLAG_FREELIST, 0, PAGE_SIZE))?;
        let written = Layout { next: FIRST_PAGE, sink: Some(sink) }.build(buckets, rows)?;
        if written == *self { Ok(()) } else { Err(WriteError::Changed) }
    }

    /// Encodes a meta page. bbolt uses the meta page with the higher transaction ID and overwrites the other
    /// next.
    fn meta_page(&self, id: u64, transaction: u64) -> Vec<u8> {
        let mut page = page_header(id, FLAG_META, 0, PAGE_SIZE);
        let mut meta = Vec::with_capacity(META_BYTES);
        for word in [MAGIC, VERSION, PAGE_SIZE as u32, 0] {
            meta.extend_from_slice(&word.to_le_bytes());
        }
        for word in [self.root, 0, FREELIST_PAGE, self.pages, transaction] {
            meta.extend_from_slice(&word.to_le_bytes());
        }
        assert_eq!(meta.len(), META_CHECKSUMMED_BYTES, "the checksum covers the whole body");
        meta.extend_from_slice(&fnv1a(&meta).to_le_bytes());
        page[PAGE_HEADER_BYTES..PAGE_HEADER_BYTES + META_BYTES].copy_from_slice(&meta);
        page
    }
}

/// One pass over the rows. It assigns page IDs and, if it has a sink, emits the pages.
struct Layout<'a, 'b> {
    next: u64,
    sink: Option<&'a mut Sink<'b>>,
}

impl Layout<'_, '_> {
    fn build(mut self, buckets: &[&str], rows: &dyn Rows) -> Result<Plan, WriteError> {
        let mut directory = Tree::new("");
        for bucket in buckets {
            let mut tree = Tree::new(bucket);
            if self.sink.is_some() {
                rows.for_each(bucket, &mut |key, value| tree.push(&mut self, 0, key, Value::Bytes(value)))?;
            } else {
                rows.for_each_length(bucket, &mut |key, length| {
                    tree.push(&mut self, 0, key, Value::Length(length))
                })?;
            }
            let root = tree.finish(&mut self)?;
            let mut header = [0; BUCKET_HEADER_BYTES];
            header[..8].copy_from_slice(&root.to_le_bytes());
            directory.push(&mut self, FLAG_BUCKET, bucket.as_bytes(), Value::Bytes(&header))?;
        }
        let root = directory.finish(&mut self)?;
        Ok(Plan { root, pages: self.next })
    }

    fn emit(&mut self, node: &Node, flag: u16) -> Result<u64, WriteError> {
        let id = self.next;
        let pages = node.size().div_ceil(PAGE_SIZE);
        self.next += pages as u64;
        match &mut self.sink {
            Some(sink) => sink(&node.encode(id, flag, pages)).map(|()| id),
            None => Ok(id),
        }
    }
}

/// The right edge of a bucket's tree: the page being filled at each level, leaf first.
struct Tree<'a> {
    bucket: &'a str,
    levels: Vec<Node>,
    last: Option<Vec<u8>>,
}

impl<'a> Tree<'a> {
    fn new(bucket: &'a str) -> Self {
        Self { bucket, levels: vec![Node::default()], last: None }
    }

    fn push(
        &mut self,
        layout: &mut Layout<'_, '_>,
        flags: u32,
        key: &[u8],
        value: Value<'_>,
    ) -> Result<(), WriteError> {
        if key.is_empty() || key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
            let bucket = self.bucket.to_owned();
            return Err(WriteError::RowSize { bucket, key: key.len(), value: value.len() });
        }
        if self.last.as_deref().is_some_and(|last| last >= key) {
            return Err(WriteError::Order { bucket: self.bucket.to_owned(), key: key.to_vec() });
        }
        let last = self.last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(key);

        let leaf = &self.levels[0];
        if !leaf.elements.is_empty() && leaf.size() + ELEMENT_BYTES + key.len() + value.len() > PAGE_SIZE {
            let mut full = std::mem::take(&mut self.levels[0]);
            let child = layout.emit(&full, FLAG_LEAF)?;
            self.push_child(layout, 1, full.first_key(), child)?;
            full.clear();
            self.levels[0] = full;
        }
        match value {
            Value::Bytes(value) => self.levels[0].push(key, value, u64::from(flags)),
            Value::Length(length) => self.levels[0].count(key, length),
        }
        Ok(())
    }

    fn push_child(
        &mut self,
        layout: &mut Layout<'_, '_>,
        level: usize,
        key: &[u8],
        child: u64,
    ) -> Result<(), WriteError> {
        if self.levels.len() == level {
            self.levels.push(Node::default());
        }
        let branch = &mut self.levels[level];
        if branch.elements.len() >= 3 && branch.size() + ELEMENT_BYTES + key.len() > PAGE_SIZE {
            // Move the last child to the next page, so that no page ends up with a single child.
            let mut full = std::mem::take(branch);
            let (carried_key, carried) = full.pop();
            branch.push(&carried_key, &[], carried);
            let id = layout.emit(&full, FLAG_BRANCH)?;
            self.push_child(layout, level + 1, full.first_key(), id)?;
        }
        self.levels[level].push(key, &[], child);
        Ok(())
    }

    /// Emits the remaining pages and returns the root page's ID.
    fn finish(mut self, layout: &mut Layout<'_, '_>) -> Result<u64, WriteError> {
        let mut level = 0;
        loop {
            let node = std::mem::take(&mut self.levels[level]);
            let flag = if level == 0 { FLAG_LEAF } else { FLAG_BRANCH };
            let id = layout.emit(&node, flag)?;
            level += 1;
            if level == self.levels.len() {
                return Ok(id);
            }
            self.push_child(layout, level, node.first_key(), id)?;
        }
    }
}

/// A row's value, or only its length in the first pass.
#[derive(Clone, Copy)]
enum Value<'a> {
    Bytes(&'a [u8]),
    Length(usize),
}

impl Value<'_> {
    fn len(self) -> usize {
        match self {
            Self::Bytes(value) => value.len(),
            Self::Length(length) => length,
        }
    }
}

/// A page under construction. `data` holds the keys and values back to back.
#[derive(Default)]
struct Node {
    elements: Vec<Element>,
    data: Vec<u8>,
    /// The size of rows that belong to the page but are only counted, not stored.
    counted_bytes: usize,
}

struct Element {
    key: usize,
    value: usize,
    /// A leaf element's flags, or a branch element's child.
    tag: u64,
}

impl Node {
    fn size(&self) -> usize {
        PAGE_HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len() + self.counted_bytes
    }

    /// Empties the page and keeps its buffers for the next one.
    fn clear(&mut self) {
        self.elements.clear();
        self.data.clear();
        self.counted_bytes = 0;
    }

    /// Counts a row in the first pass. Only the page's first key is needed later.
    fn count(&mut self, key: &[u8], value: usize) {
        if self.elements.is_empty() {
            self.push(key, &[], 0);
            self.counted_bytes = value;
        } else {
            self.counted_bytes += ELEMENT_BYTES + key.len() + value;
        }
    }

    fn push(&mut self, key: &[u8], value: &[u8], tag: u64) {
        self.elements.push(Element { key: key.len(), value: value.len(), tag });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    /// Removes and returns the last element of a branch.
    fn pop(&mut self) -> (Vec<u8>, u64) {
        let element = self.elements.pop().expect("only a full branch is popped");
        (self.data.split_off(self.data.len() - element.key), element.tag)
    }

    fn first_key(&self) -> &[u8] {
        self.elements.first().map_or(&[], |first| &self.data[..first.key])
    }

    fn encode(&self, id: u64, flag: u16, pages: usize) -> Vec<u8> {
        let count = u16::try_from(self.elements.len()).expect("a page has fewer than 2^16 elements");
        let mut page = page_header(id, flag, count, pages * PAGE_SIZE);
        let mut at = PAGE_HEADER_BYTES;
        let mut data = PAGE_HEADER_BYTES + self.elements.len() * ELEMENT_BYTES;
        let small = |n: usize| u32::try_from(n).expect("rows are limited to what bbolt holds").to_le_bytes();
        for element in &self.elements {
            // An element's position is relative to the element itself.
            let words = if flag == FLAG_LEAF {
                let tag = u32::try_from(element.tag).expect("flags have 32 bits").to_le_bytes();
                [tag, small(data - at), small(element.key), small(element.value)]
            } else {
                let [a, b, c, d, e, f, g, h] = element.tag.to_le_bytes();
                [small(data - at), small(element.key), [a, b, c, d], [e, f, g, h]]
            };
            page[at..at + ELEMENT_BYTES].copy_from_slice(words.as_flattened());
            at += ELEMENT_BYTES;
            data += element.key + element.value;
        }
        page[at..data].copy_from_slice(&self.data);
        page
    }
}

/// Returns a zeroed page with its header filled in.
fn page_header(id: u64, flag: u16, count: u16, size: usize) -> Vec<u8> {
    let overflow = u32::try_from(size / PAGE_SIZE - 1).expect("a page holds at most one large row");
    let mut page = vec![0; size];
    page[..8].copy_from_slice(&id.to_le_bytes());
    page[8..10].copy_from_slice(&flag.to_le_bytes());
    page[10..12].copy_from_slice(&count.to_le_bytes());
    page[12..16].copy_from_slice(&overflow.to_le_bytes());
    page
}
