//! Changes of the log that a full disk refuses although their space is allocated.
//!
//! A file system that copies on write needs free space for each overwrite, so the log's room is of no use to it. The log
//! therefore returns that room bit by bit, and pays for its writes with it. Without any room, the log waits for space.
//!
//! Only writes and changes of names are repeated. The kernel has refused those, whereas a failed sync may have dropped
//! data that the kernel had accepted (ATC'20).
//!
//! Invariant: no file gets shorter than the write in progress needs.

use std::{fmt, io};

use super::Wal;
use crate::disk::{BLOCK, Disk, DiskFile};
use crate::wal::codec::BATCHES_OFFSET;

/// Holds up a log that has no room left to pay for a write.
pub trait SpaceWaiter: Send {
    /// Blocks until the write is worth another attempt. Returns false if the write must fail instead.
    fn wait(&mut self) -> bool;
}

impl fmt::Debug for dyn SpaceWaiter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("SpaceWaiter")
    }
}

impl<D: Disk> Wal<D> {
    /// Lets the log wait for space where it would otherwise fail and become poisoned.
    pub fn set_space_waiter(&mut self, waiter: impl SpaceWaiter + 'static) {
        self.waiter = Some(Box::new(waiter));
    }

    /// Repeats `change` while the disk refuses it for a lack of space.
    pub(super) fn with_space(&mut self, change: impl Fn(&Self) -> io::Result<()>) -> io::Result<()> {
        // The steps start small, because other writers take what is left over. They grow, because a file system may free
        // only whole extents.
        let mut step = BLOCK;
        loop {
            match change(self) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    if self.return_room(step)? {
                        step = step.saturating_mul(2);
                    } else if !self.waiter.as_mut().is_some_and(|waiter| waiter.wait()) {
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
    }

    /// Shortens the file that is needed last by up to `bytes`. Returns false if no file has room.
    fn return_room(&mut self, bytes: u64) -> io::Result<bool> {
        let spare_min = self.len_for(self.claimed_bytes, BATCHES_OFFSET + self.options.block_bytes);
        for spare in self.spares.iter_mut().rev() {
            if let Some(len) = shorten(&spare.file, bytes, spare_min)? {
                spare.len = spare.len.min(len);
                return Ok(true);
            }
        }
        // The other thread only writes zeros, and the file is measured when it comes back.
        if let Some(name) = &self.lent
            && shorten(&self.disk.open(name)?, bytes, spare_min)?.is_some()
        {
            return Ok(true);
        }
        let active_min = self.len_for(self.claimed_bytes, self.active.offset);
        let Some(len) = shorten(&self.active.file, bytes, active_min)? else { return Ok(false) };
        self.active.len = self.active.len.min(len);
        Ok(true)
    }
}

/// Cuts about `bytes` off a file that is longer than `len_min`, and returns its new length.
fn shorten(file: &impl DiskFile, bytes: u64, len_min: u64) -> io::Result<Option<u64>> {
    // An extension that a full disk has interrupted leaves the file longer than the log knows.
    let before = file.len()?;
    // A cut inside a block would have to rewrite that block.
    let len = (before.saturating_sub(bytes) / BLOCK * BLOCK).max(len_min.next_multiple_of(BLOCK));
    if len >= before {
        return Ok(None);
    }
    match file.set_len(len) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(None),
        result => result.map(|()| Some(len)),
    }
}
