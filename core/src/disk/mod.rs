//! The file abstraction of the write-ahead log and the storage engine. A [`Disk`] is one flat directory, and
//! a [`DiskFile`] is one open file.
//!
//! Both components do all their IO through these traits. The server implements them with `std::fs`, the
//! simulator with a fault-injecting disk, and tests use [`MemDisk`].
//!
//! The components rely on these guarantees only:
//! - Data is durable once [`DiskFile::sync_data`] has returned.
//! - File names are durable once [`Disk::sync_dir`] has returned.
//! - A rename is atomic.
//! - A write that a power loss interrupts damages only the blocks of [`BLOCK`] bytes that it covers.

mod mem;

use std::fmt::Debug;
use std::io;

pub use self::mem::{MemDisk, MemFile};

/// The smallest unit in which a disk writes. Two log batches never share a sector.
pub const SECTOR: u64 = 512;
/// The largest unit that a torn write or a bad sector destroys. Two synced writes to the log never share a block.
pub const BLOCK: u64 = 4096;

/// One directory.
pub trait Disk: Send + Debug {
    /// A file of this directory.
    type File: DiskFile;

    /// Returns the names of all files, in any order.
    ///
    /// # Errors
    /// The directory cannot be read.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// The file does not exist or cannot be opened.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Creates a file, or truncates an existing file.
    ///
    /// # Errors
    /// The file cannot be created.
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Renames a file, replacing any file named `to`.
    ///
    /// # Errors
    /// `from` does not exist, or the directory cannot be written.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// The file does not exist, or the directory cannot be written.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes all earlier creations, renames and removals durable.
    ///
    /// # Errors
    /// Any of those changes may or may not be durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// Syncs several files, in any order or at the same time.
    ///
    /// On a slow disk, each further sync in sequence on the log's thread would add to the p99 of writes.
    ///
    /// # Errors
    /// As [`DiskFile::sync_data`], for all of the files.
    fn sync_together(&self, files: &[&Self::File]) -> io::Result<()> {
        files.iter().try_for_each(|file| file.sync_data())
    }

    /// Returns a nonzero number that changes whenever unsynced writes may have been lost, as in a power loss.
    fn cache_id(&self) -> u64;
}

/// One open file.
#[allow(clippy::len_without_is_empty, reason = "no caller needs is_empty")]
pub trait DiskFile: Send + Sync + Debug {
    /// Returns the file's length in bytes.
    ///
    /// # Errors
    /// The file cannot be read.
    fn len(&self) -> io::Result<u64>;

    /// Reads up to `buf.len()` bytes at `offset`; 0 means the end of the file.
    ///
    /// # Errors
    /// The bytes cannot be read.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;

    /// Like [`DiskFile::read_at`], but returns `None` if the read may have to wait for the device.
    ///
    /// # Errors
    /// As [`DiskFile::read_at`].
    fn read_cached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<Option<usize>> {
        self.read_at(offset, buf).map(Some)
    }

    /// Writes all of `buf` at `offset`. A gap after the old end of the file is filled with zeros.
    ///
    /// # Errors
    /// The write failed, possibly after writing part of `buf`.
    fn write_all_at(&self, offset: u64, buf: &[u8]) -> io::Result<()>;

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// The file cannot be changed.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes all earlier writes durable, including the file length needed to read them.
    ///
    /// # Errors
    /// The durable state is unknown, even if a later sync succeeds (ATC'20). The caller must stop.
    fn sync_data(&self) -> io::Result<()>;

    /// Returns the space of a range to the file system, and keeps the file's length. The range's contents are lost.
    ///
    /// # Errors
    /// The file system cannot do that.
    fn discard(&self, _offset: u64, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns whether another process has announced that it is reading the file.
    fn has_external_reader(&self) -> bool {
        false
    }
}
