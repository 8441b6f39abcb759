//! The disk space that the log has allocated ahead.
//!
//! A failed append poisons the log, whereas a failed allocation does not. A caller that allocates before each append
//! can therefore wait for space on a full disk.

use super::{GROW_BYTES, SpareFile, Wal};
use crate::disk::{Disk, DiskFile, SECTOR};
use crate::rng::Rng;
use crate::wal::codec::{self, BATCHES_OFFSET, sectors};
use crate::wal::segment::write_zeros;
use crate::wal::{Append, WalError, WalOptions};

impl<D: Disk> Wal<D> {
    /// Returns about how many bytes the log can take without more disk space.
    pub fn room(&self) -> u64 {
        let reaches_spares = self.active.len >= self.options.segment_bytes;
        let spares = self.spares.iter().filter(|_| reaches_spares).map(|spare| spare.len);
        self.active.len.saturating_sub(self.active.offset) + spares.sum::<u64>()
    }

    /// Allocates the space that `append` needs, if it is the next append.
    ///
    /// # Errors
    /// The disk failed. If it is only full, the log stays usable.
    pub fn make_room(&mut self, append: &Append) -> Result<(), WalError> {
        self.check_poison()?;
        if !self.needs_cut(append) {
            let end = self.end_of(append, self.active.offset);
            let active = &mut self.active;
            return grow(&active.file, &mut active.len, end, self.options)
                .map_err(WalError::io(&active.segment.name, "extend"));
        }
        self.ensure_spare()?;
        // The header's padding may need a second block.
        let end = self.end_of(append, BATCHES_OFFSET + self.options.block_bytes);
        let spare = &mut self.spares[0];
        grow(&spare.file, &mut spare.len, end, self.options).map_err(WalError::io(&spare.name, "fill"))
    }

    /// Removes the spare files, except for the next segment's.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn remove_extra_spares(&mut self) -> Result<(), WalError> {
        for SpareFile { name, file, .. } in self.spares.split_off(self.spares.len().min(1)) {
            drop(file);
            self.remove(&name)?;
        }
        Ok(())
    }

    /// Returns whether `append` belongs in the next segment.
    pub fn needs_cut(&self, append: &Append) -> bool {
        self.end_of(append, self.active.offset) > self.cut_offset()
            && self.active.offset > BATCHES_OFFSET.max(self.options.block_bytes)
    }

    /// Returns where the active segment ends. If the next file is ready, that place is in the last quarter, and differs
    /// between members. A quorum therefore rarely waits for a cut.
    fn cut_offset(&self) -> u64 {
        let Self { metadata, active, options, .. } = self;
        if !self.has_complete_spare() {
            return options.segment_bytes;
        }
        let mut rng = Rng::derive(metadata.member_id.0, &[active.segment.seq]);
        options.segment_bytes - rng.below(options.segment_bytes / 4 + 1)
    }

    fn end_of(&self, append: &Append, offset: u64) -> u64 {
        self.len_for(sectors(codec::batch_len(append)), offset)
    }

    /// Returns the length that a segment needs for a batch of `bytes` at `offset`. The padding of a promise and the end
    /// marker each need a sector.
    pub(super) fn len_for(&self, bytes: u64, offset: u64) -> u64 {
        (offset + bytes + SECTOR).next_multiple_of(self.options.block_bytes) + SECTOR
    }
}

/// Extends a file of `len` bytes durably to at least `end`.
pub(super) fn grow(
    file: &impl DiskFile,
    len: &mut u64,
    end: u64,
    options: WalOptions,
) -> std::io::Result<()> {
    if *len < end {
        let grown = (end + GROW_BYTES).min(options.segment_bytes).max(end);
        write_zeros(file, *len, grown)?;
        if options.fsync {
            file.sync_data()?;
        }
        *len = grown;
    }
    Ok(())
}
