//! Reads the buckets of a bbolt file page by page, in ascending key order.
//!
//! The file is untrusted input. The reader checks every page's ID, type and element bounds, the key order and
//! the tree depth, and its errors name the page.
//!
//! Invariant: no input causes a panic or an endless loop, or makes the reader hold more than one page per
//! level.

use bytes::Bytes;

use super::{
    BUCKET_HEADER_BYTES, ELEMENT_BYTES, FLAG_BRANCH, FLAG_BUCKET, FLAG_LEAF, FLAG_META, MAGIC, META_BYTES,
    META_CHECKSUMMED_BYTES, PAGE_HEADER_BYTES, VERSION, fnv1a,
};
use crate::error::{Fatal, FatalKind};

/// The maximum tree depth. No valid file reaches it.
const DEPTH_MAX: usize = 32;
/// The supported page sizes, as powers of two. If the first meta page is damaged, each size is tried to find
/// the second.
const PAGE_SIZES: std::ops::RangeInclusive<u32> = 9..=24;

/// An error while reading a bbolt file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The underlying file failed.
    #[error("reading the database file: {0}")]
    Source(Fatal),
    /// Neither meta page is readable and valid.
    #[error("not a database file: {0}")]
    Meta(Fatal),
    /// A page violates the format.
    #[error("the database file is corrupt at page {page}: {reason}")]
    Page {
        /// The page's ID.
        page: u64,
        /// The violation.
        reason: String,
    },
}

impl From<ReadError> for Fatal {
    fn from(error: ReadError) -> Self {
        let kind = match &error {
            ReadError::Source(cause) | ReadError::Meta(cause) => cause.kind,
            ReadError::Page { .. } => FatalKind::Corrupt,
        };
        Self::new(kind, error.to_string())
    }
}

/// Random access to the bytes of a file.
pub trait ReadAt {
    /// Fills `out` with the bytes at `offset`. The range is within [`ReadAt::size`].
    ///
    /// # Errors
    /// The read failed.
    fn read_at(&self, offset: u64, out: &mut [u8]) -> Result<(), Fatal>;

    /// Returns the file's length, including any trailing checksum.
    fn size(&self) -> u64;
}

impl ReadAt for [u8] {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> Result<(), Fatal> {
        let bytes = usize::try_from(offset).ok().and_then(|start| self.get(start..)?.get(..out.len()));
        out.copy_from_slice(bytes.ok_or_else(|| Fatal::corrupt("offset is past the end of the file"))?);
        Ok(())
    }

    fn size(&self) -> u64 {
        self.len() as u64
    }
}

/// An open bbolt file.
#[derive(Debug)]
pub struct Reader<'a, F: ReadAt + ?Sized> {
    file: &'a F,
    page_size: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl<'a, F: ReadAt + ?Sized> Reader<'a, F> {
    /// Opens a file at its newest valid meta page.
    ///
    /// # Errors
    /// There is no valid meta page, or the file is truncated.
    pub fn open(file: &'a F) -> Result<Self, ReadError> {
        let first = Meta::read(file, 0);
        let second = match &first {
            Ok(meta) => Meta::read(file, meta.page_size),
            Err(_) => PAGE_SIZES
                .map(|bits| 1 << bits)
                .filter_map(|size| Meta::read(file, size).ok().filter(|meta| meta.page_size == size))
                .next()
                .ok_or_else(|| Fatal::corrupt("the second meta page was not found")),
        };
        let meta = match (first, second) {
            (Ok(first), Ok(second)) if second.transaction > first.transaction => second,
            (Ok(meta), _) | (Err(_), Ok(meta)) => meta,
            (Err(reason), Err(_)) => return Err(ReadError::Meta(reason)),
        };
        let size = meta
            .pages
            .checked_mul(meta.page_size)
            .ok_or_else(|| ReadError::Meta(Fatal::corrupt("the page count is too large")))?;
        if size > file.size() {
            let reason = format!("the file has only {} of {size} bytes", file.size());
            return Err(ReadError::Meta(Fatal::corrupt(reason)));
        }
        Ok(Self {
            file,
            page_size: meta.page_size,
            root: meta.root,
            pages: meta.pages,
            transaction: meta.transaction,
        })
    }

    /// Returns the ID of the last transaction that wrote to the file.
    pub(crate) fn transaction(&self) -> u64 {
        self.transaction
    }

    /// Returns the largest key of a bucket, reading one page per level.
    ///
    /// # Errors
    /// A page is corrupt.
    pub fn last_key(&self, bucket: &str) -> Result<Option<Bytes>, ReadError> {
        let root = self.bucket(bucket)?.and_then(|mut rows| rows.0.stack.pop());
        let Some((mut page, _)) = root else { return Ok(None) };
        for _ in 0..DEPTH_MAX {
            let Some(last) = page.count.checked_sub(1) else { return Ok(None) };
            let (key, _, child) = page.element(last)?;
            if page.leaf {
                return Ok(Some(key));
            }
            page = self.page(child)?;
        }
        Err(ReadError::Page { page: page.id, reason: "the tree is too deep".to_owned() })
    }

    /// Returns the size of the database, excluding any trailing checksum.
    pub fn database_size(&self) -> u64 {
        self.pages * self.page_size
    }

    /// Returns the bucket names.
    ///
    /// # Errors
    /// A page is corrupt.
    pub fn buckets(&self) -> Result<Vec<Bytes>, ReadError> {
        let rows = self.cursor(self.page(self.root)?).with_buckets();
        rows.map(|row| row.map(|row| row.key)).collect()
    }

    /// Returns the rows of a bucket, or `None` if the bucket does not exist.
    ///
    /// # Errors
    /// A page on the path to the bucket is corrupt. Later errors come from the iterator, which then ends.
    pub fn bucket(&self, name: &str) -> Result<Option<BucketRows<'_, 'a, F>>, ReadError> {
        let mut directory = self.cursor(self.page(self.root)?).with_buckets();
        let Some(row) = directory.find(|row| row.as_ref().map_or(true, |row| row.key == name.as_bytes()))
        else {
            return Ok(None);
        };
        let row = row?;
        let broken = |reason: &str| ReadError::Page { page: row.page, reason: reason.to_owned() };
        if row.flags & FLAG_BUCKET == 0 || row.value.len() < BUCKET_HEADER_BYTES {
            return Err(broken("an entry of the root bucket is not a bucket"));
        }
        let page = match u64_at(&row.value, 0) {
            // Root page 0 marks an inline bucket, whose only page is stored in the value.
            0 => Page::parse(row.page, row.value.slice(BUCKET_HEADER_BYTES..))?,
            root => self.page(root)?,
        };
        Ok(Some(BucketRows(self.cursor(page))))
    }

    fn cursor(&self, root: Page) -> Cursor<'_, 'a, F> {
        Cursor { reader: self, stack: vec![(root, 0)], last: None, buckets: false, done: false }
    }

    fn page(&self, id: u64) -> Result<Page, ReadError> {
        let fail = |reason: String| ReadError::Page { page: id, reason };
        // Pages 0 and 1 are the meta pages.
        if id < 2 || id >= self.pages {
            return Err(fail(format!(
                "page ID is outside the valid range 2 to {}",
                self.pages.saturating_sub(1)
            )));
        }
        let mut header = [0; PAGE_HEADER_BYTES];
        self.file.read_at(id * self.page_size, &mut header).map_err(ReadError::Source)?;
        if u64_at(&header, 0) != id {
            return Err(fail(format!("page header has ID {}", u64_at(&header, 0))));
        }
        let overflow = u64::from(u32_at(&header, 12));
        if id + overflow >= self.pages {
            return Err(fail(format!("{overflow} overflow pages extend past the end of the file")));
        }
        let size =
            usize::try_from((overflow + 1) * self.page_size).map_err(|error| fail(error.to_string()))?;
        let mut bytes = vec![0; size];
        self.file.read_at(id * self.page_size, &mut bytes).map_err(ReadError::Source)?;
        Page::parse(id, bytes.into())
    }
}

/// The fields of a meta page.
struct Meta {
    page_size: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl Meta {
    fn read<F: ReadAt + ?Sized>(file: &F, offset: u64) -> Result<Self, Fatal> {
        let mut bytes = [0; PAGE_HEADER_BYTES + META_BYTES];
        if offset + bytes.len() as u64 > file.size() {
            return Err(Fatal::corrupt("the file is too short"));
        }
        file.read_at(offset, &mut bytes)?;
        let (header, meta) = bytes.split_at(PAGE_HEADER_BYTES);
        if u16_at(header, 8) & FLAG_META == 0 || u32_at(meta, 0) != MAGIC {
            return Err(Fatal::corrupt("invalid meta page flags or magic number"));
        }
        if u32_at(meta, 4) != VERSION {
            return Err(Fatal::corrupt(format!(
                "unsupported bbolt version {} (expected {VERSION})",
                u32_at(meta, 4)
            )));
        }
        if u64_at(meta, META_CHECKSUMMED_BYTES) != fnv1a(&meta[..META_CHECKSUMMED_BYTES]) {
            return Err(Fatal::corrupt("the meta page's checksum is wrong"));
        }
        let page_size = u32_at(meta, 8);
        if !page_size.is_power_of_two() || !PAGE_SIZES.contains(&page_size.trailing_zeros()) {
            return Err(Fatal::corrupt(format!("invalid page size {page_size}")));
        }
        Ok(Self {
            page_size: u64::from(page_size),
            root: u64_at(meta, 16),
            pages: u64_at(meta, 40),
            transaction: u64_at(meta, 48),
        })
    }
}

/// A branch or leaf page. Its header is validated, but its elements are validated only on access.
#[derive(Debug)]
struct Page {
    id: u64,
    leaf: bool,
    count: usize,
    bytes: Bytes,
}

impl Page {
    fn parse(id: u64, bytes: Bytes) -> Result<Self, ReadError> {
        let fail = |reason: String| ReadError::Page { page: id, reason };
        if bytes.len() < PAGE_HEADER_BYTES {
            return Err(fail("page is truncated".to_owned()));
        }
        let leaf = match u16_at(&bytes, 8) {
            FLAG_LEAF => true,
            FLAG_BRANCH => false,
            flags => return Err(fail(format!("page flags {flags:#x} indicate neither a leaf nor a branch"))),
        };
        let count = usize::from(u16_at(&bytes, 10));
        if PAGE_HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return Err(fail(format!("{count} elements do not fit in the page")));
        }
        if count == 0 && !leaf {
            return Err(fail("branch page has no children".to_owned()));
        }
        Ok(Self { id, leaf, count, bytes })
    }

    /// Returns an element's key, its value (empty in a branch), and its flags or child page.
    fn element(&self, index: usize) -> Result<(Bytes, Bytes, u64), ReadError> {
        let at = PAGE_HEADER_BYTES + index * ELEMENT_BYTES;
        let word = |n: usize| u32_at(&self.bytes, at + 4 * n) as usize;
        let (position, key, value, tag) = if self.leaf {
            (word(1), word(2), word(3), word(0) as u64)
        } else {
            (word(0), word(1), 0, u64_at(&self.bytes, at + 8))
        };
        let start = at + position;
        let ends = start.checked_add(key).and_then(|middle| Some((middle, middle.checked_add(value)?)));
        match ends {
            Some((middle, end)) if end <= self.bytes.len() && key > 0 => {
                Ok((self.bytes.slice(start..middle), self.bytes.slice(middle..end), tag))
            }
            _ => {
                let reason = format!("element {index} is out of bounds or has no key");
                Err(ReadError::Page { page: self.id, reason })
            }
        }
    }
}

/// An iterator over a bucket's rows in ascending order. It ends after the first error.
#[derive(Debug)]
pub struct BucketRows<'r, 'a, F: ReadAt + ?Sized>(Cursor<'r, 'a, F>);

impl<F: ReadAt + ?Sized> Iterator for BucketRows<'_, '_, F> {
    type Item = Result<(Bytes, Bytes), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|row| row.map(|row| (row.key, row.value)))
    }
}

/// A leaf element and the ID of its page.
struct LeafRow {
    page: u64,
    flags: u32,
    key: Bytes,
    value: Bytes,
}

/// An in-order tree traversal. `stack` is the path from the root, with the next element to visit on each
/// page.
#[derive(Debug)]
struct Cursor<'r, 'a, F: ReadAt + ?Sized> {
    reader: &'r Reader<'a, F>,
    stack: Vec<(Page, usize)>,
    last: Option<Bytes>,
    /// Whether nested buckets are allowed. The root contains only buckets; elsewhere they are an error.
    buckets: bool,
    done: bool,
}

impl<F: ReadAt + ?Sized> Cursor<'_, '_, F> {
    fn with_buckets(mut self) -> Self {
        self.buckets = true;
        self
    }

    fn step(&mut self) -> Result<Option<LeafRow>, ReadError> {
        while let Some((page, next)) = self.stack.last_mut() {
            if *next == page.count {
                self.stack.pop();
                continue;
            }
            let index = *next;
            *next += 1;
            let (key, value, tag) = page.element(index)?;
            let id = page.id;
            let fail = |reason: &str| Err(ReadError::Page { page: id, reason: reason.to_owned() });
            if !page.leaf {
                if self.stack.len() == DEPTH_MAX {
                    return fail("the tree is too deep");
                }
                let child = self.reader.page(tag)?;
                // Strictly ascending keys guarantee that the traversal ends, so every page must have a key.
                if child.count == 0 {
                    return fail("child page is empty");
                }
                self.stack.push((child, 0));
                continue;
            }
            if self.last.as_ref().is_some_and(|last| *last >= key) {
                return fail("keys are out of order");
            }
            self.last = Some(key.clone());
            let flags = u32::try_from(tag).expect("a leaf element's flags were read from 32 bits");
            if flags & FLAG_BUCKET != 0 && !self.buckets {
                return fail("nested buckets are not supported");
            }
            return Ok(Some(LeafRow { page: id, flags, key, value }));
        }
        Ok(None)
    }
}

impl<F: ReadAt + ?Sized> Iterator for Cursor<'_, '_, F> {
    type Item = Result<LeafRow, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        let step = self.step().transpose();
        self.done = !matches!(step, Some(Ok(_)));
        step
    }
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes were sliced"))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes were sliced"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes were sliced"))
}
