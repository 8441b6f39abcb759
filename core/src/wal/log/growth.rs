//! How a segment file gets longer.
//!
//! The first sync of a block that is only allocated also writes the file's metadata, which doubles the time of a small append.
//! Zeros prevent that, but double the bytes of a large append. The size of the recent appends therefore decides.

use std::io;

use super::Wal;
use crate::disk::{BLOCK, Disk, DiskFile};
use crate::wal::WalOptions;
use crate::wal::segment::{GROW_BYTES, write_zeros};

/// From this mean size of an append, zeros would cost several times the metadata that they save.
const LARGE_APPEND_BYTES: u64 = 4 * BLOCK;
/// The number of appends that the mean follows.
const RECENT_APPENDS: u64 = 8;

/// The way in which the log extends its files now.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    options: WalOptions,
    only_allocates: bool,
}

impl<D: Disk> Wal<D> {
    pub(super) fn growth(&self) -> Growth {
        Growth { options: self.options, only_allocates: self.mean_append_bytes >= LARGE_APPEND_BYTES }
    }

    pub(super) fn record_append_size(&mut self, bytes: u64) {
        self.mean_append_bytes = (self.mean_append_bytes * (RECENT_APPENDS - 1) + bytes) / RECENT_APPENDS;
    }
}

impl Growth {
    /// Extends a file of `len` bytes durably to at least `end`.
    pub(super) fn reach(self, file: &impl DiskFile, len: &mut u64, end: u64) -> io::Result<()> {
        if *len >= end {
            return Ok(());
        }
        self.extend(file, len, (end + GROW_BYTES).min(self.options.segment_bytes).max(end))
    }

    /// Extends a file of `len` bytes durably by one step towards the size of a segment.
    pub(super) fn step(self, file: &impl DiskFile, len: &mut u64) -> io::Result<()> {
        self.extend(file, len, (*len + GROW_BYTES).min(self.options.segment_bytes))
    }

    fn extend(self, file: &impl DiskFile, len: &mut u64, end: u64) -> io::Result<()> {
        match self.only_allocates.then(|| file.allocate(*len, end - *len)) {
            Some(Err(error)) if error.kind() == io::ErrorKind::Unsupported => write_zeros(file, *len, end)?,
            Some(allocated) => allocated?,
            None => write_zeros(file, *len, end)?,
        }
        if self.options.fsync {
            file.sync_data()?;
        }
        *len = end;
        Ok(())
    }
}
