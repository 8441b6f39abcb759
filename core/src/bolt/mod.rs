//! A codec for etcd's snapshot file, which is a bbolt database.
//!
//! `etcdctl snapshot save` receives such a file from a member, and `snapshot restore` and `snapshot status`
//! expect one. The format is therefore part of the API, although Cairn does not use it for its own storage.
//! [`write`](mod@write) turns sorted rows into pages, [`read`] turns pages into sorted rows, and [`rows`]
//! encodes the contents of etcd 3.4's buckets.
//!
//! The file consists of equally sized pages, with all integers little-endian. A page starts with its ID (8
//! bytes), flags (2), element count (2) and the number of overflow pages that follow (4). Pages 0 and 1 are
//! meta pages; the valid meta page with the higher transaction ID points to the root bucket. A bucket is a B+
//! tree of branch and leaf pages. The root bucket's values are the headers of the named buckets.
//!
//! Invariant: reading and writing hold at most one page per tree level in memory.

pub mod message;
pub mod read;
pub mod rows;
pub mod text;
pub mod write;

#[cfg(test)]
mod tests;

/// The page size of written files.
pub const PAGE_SIZE: usize = 4096;

/// The size of a page header.
const PAGE_HEADER_BYTES: usize = 16;
/// The size of a branch or leaf element, excluding its key and value.
const ELEMENT_BYTES: usize = 16;
/// The size of a bucket header: the root page (0 for an inline bucket) and a sequence number.
const BUCKET_HEADER_BYTES: usize = 16;
/// The size of a meta page's body without its checksum. `META_BYTES` includes the checksum.
const META_CHECKSUMMED_BYTES: usize = 56;
const META_BYTES: usize = META_CHECKSUMMED_BYTES + 8;

const FLAG_BRANCH: u16 = 0x01;
const FLAG_LEAF: u16 = 0x02;
const FLAG_META: u16 = 0x04;
const FLAG_FREELIST: u16 = 0x10;
/// Marks a leaf element whose value is a bucket header.
const FLAG_BUCKET: u32 = 0x01;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// Returns whether a file of this length ends with the 32-byte SHA-256 that `etcdctl snapshot save` appends
/// to the database.
pub fn has_checksum(len: u64) -> bool {
    len % 512 == 32
}

/// Computes 64-bit FNV-1a, the checksum of meta pages.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
