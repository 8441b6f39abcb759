//! Segment files: their names, and the bookkeeping that appending and replaying share.

use std::collections::VecDeque;
use std::io;

use super::Append;
use super::codec::Link;
use super::extent::Extent;
use crate::disk::{Disk, DiskFile};
use crate::types::Index;

/// One page. Linux caches a larger write as one large page, which every small append would then dirty as a whole.
static ZEROS: [u8; 4096] = [0; 4096];
pub(super) const SEGMENT_SUFFIX: &str = ".wal";
/// The number of zero bytes that are preallocated per step.
pub(super) const GROW_BYTES: u64 = 1 << 20;

/// A segment's name and the range of entries that it holds.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) name: String,
    pub(super) seq: u64,
    /// The highest index of this segment's entries that are still part of the log.
    pub(super) index_max: Index,
}

impl Segment {
    /// Records that the segment holds the append. `extent` must already include the append.
    pub(super) fn record_append(&mut self, append: &Append, extent: &Extent) {
        let last = extent.last.index;
        self.index_max = if append.entries.is_empty() { self.index_max.min(last) } else { last };
    }
}

/// The segment that is being written.
#[derive(Debug)]
pub(super) struct ActiveSegment<F> {
    pub(super) file: F,
    pub(super) segment: Segment,
    /// The file's length. All bytes before it have been written at least once.
    pub(super) len: u64,
    /// The offset of the next batch.
    pub(super) offset: u64,
    /// The link of the next batch.
    pub(super) link: Link,
}

/// Returns a segment's file name, which, as in etcd, consists of its sequence number and the first index that
/// it may hold.
pub(super) fn segment_name(seq: u64, first_index: Index) -> String {
    format!("{seq:016x}-{first_index:016x}{SEGMENT_SUFFIX}")
}

/// Parses the output of [`segment_name`].
pub(super) fn parse_segment_name(name: &str) -> Option<(u64, Index)> {
    let (seq, index) = name.strip_suffix(SEGMENT_SUFFIX)?.split_once('-')?;
    let parsed = (u64::from_str_radix(seq, 16).ok()?, Index(u64::from_str_radix(index, 16).ok()?));
    (segment_name(parsed.0, parsed.1) == name).then_some(parsed)
}

/// Returns the sorted names of the files with the segment suffix.
pub(super) fn segment_names<D: Disk>(disk: &D) -> io::Result<Vec<String>> {
    let mut names = disk.list()?;
    names.retain(|name| name.ends_with(SEGMENT_SUFFIX));
    names.sort_unstable();
    Ok(names)
}

/// Lowers `index_max` of the full segments to exclude the entries that the append replaces.
pub(super) fn void_replaced(full: &mut VecDeque<Segment>, append: &Append) {
    let kept = match (append.log_start, append.entries.first()) {
        (Some(start), _) => start.index,
        (None, Some(first)) => first.index - 1,
        (None, None) => return,
    };
    for segment in full {
        segment.index_max = segment.index_max.min(kept);
    }
}

/// Fills `start..end` with zeros.
pub(super) fn write_zeros<F: DiskFile>(file: &F, mut start: u64, end: u64) -> io::Result<()> {
    while start < end {
        let len = (end - start).min(ZEROS.len() as u64);
        file.write_all_at(start, &ZEROS[..len as usize])?;
        start += len;
    }
    Ok(())
}

/// Reads `len` bytes, or fewer at the end of the file.
pub(super) fn read_up_to<F: DiskFile>(file: &F, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    let mut filled = 0;
    while filled < len {
        match file.read_at(offset + filled as u64, &mut bytes[filled..]) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.truncate(filled);
    Ok(bytes)
}
