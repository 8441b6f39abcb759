//! Fills the current and the next segment file with zeros, in bounded steps.
//!
//! Each step ends with a sync. So that appends need not wait for it, the log can lend the next segment's file to another
//! thread. The log cannot write to the file meanwhile.

use std::io;

use super::{GROW_BYTES, SpareFile, Wal};
use crate::disk::{Disk, DiskFile};
use crate::wal::segment::write_zeros;
use crate::wal::{WalError, WalOptions};

/// The next segment's file, on loan for one step.
#[derive(Debug)]
pub struct LentSpare<F> {
    spare: SpareFile<F>,
    options: WalOptions,
    result: io::Result<()>,
}

impl<F: DiskFile> LentSpare<F> {
    /// Performs the step. [`Wal::return_spare`] reports its result.
    #[must_use]
    pub fn fill(mut self) -> Self {
        self.result = fill_step(&self.spare.file, &mut self.spare.len, self.options);
        self
    }
}

impl<D: Disk> Wal<D> {
    /// Performs one step of preallocating the current and the next segment file. Returns true if
    /// another step is needed. Preallocation is optional: without it, files grow as they are written.
    ///
    /// # Errors
    /// The disk failed. If it is only full, the log stays usable and the next step resumes. The log also
    /// stays usable if the next segment's file failed; that file is discarded.
    pub fn prepare_next(&mut self) -> Result<bool, WalError> {
        match self.lend_spare()? {
            Some(lent) => self.return_spare(lent.fill()),
            None if self.active.len < self.options.segment_bytes => self.fill_active().map(|()| true),
            None => Ok(false),
        }
    }

    /// Lends the next segment's file, if the next step of [`Wal::prepare_next`] would fill it. Return the file before an
    /// append that [needs a cut](Wal::needs_cut), which would otherwise create another file.
    ///
    /// # Errors
    /// As [`Wal::prepare_next`].
    pub fn lend_spare(&mut self) -> Result<Option<LentSpare<D::File>>, WalError> {
        self.check_poison()?;
        if self.active.len < self.options.segment_bytes || self.has_complete_spare() {
            return Ok(None);
        }
        self.ensure_spare()?;
        let spare = self.spares.remove(0);
        self.lent = Some(spare.name.clone());
        Ok(Some(LentSpare { spare, options: self.options, result: Ok(()) }))
    }

    /// Takes the file back, and returns true if another step is needed.
    ///
    /// # Errors
    /// As [`Wal::prepare_next`].
    pub fn return_spare(&mut self, mut lent: LentSpare<D::File>) -> Result<bool, WalError> {
        self.lent = None;
        // The log may have shortened the file meanwhile.
        let measured = lent.spare.file.len().map(|len| lent.spare.len = lent.spare.len.min(len));
        let result = measured.and(lent.result).map_err(WalError::io(&lent.spare.name, "fill"));
        match result {
            Ok(()) | Err(WalError::Io { kind: io::ErrorKind::StorageFull, .. }) => self.add_spare(lent.spare),
            // The removal may fail too. The next open then finds the file and reuses it.
            Err(_) => drop(self.disk.remove(&lent.spare.name)),
        }
        result.map(|()| !self.has_complete_spare())
    }

    pub(super) fn has_complete_spare(&self) -> bool {
        self.spares.first().is_some_and(|spare| spare.len >= self.options.segment_bytes)
    }

    /// Preallocates the active segment. A new log's segment starts small, and appends must keep working when
    /// other files fill the disk.
    fn fill_active(&mut self) -> Result<(), WalError> {
        let active = &mut self.active;
        let grown = fill_step(&active.file, &mut active.len, self.options);
        match grown.map_err(WalError::io(&active.segment.name, "extend")) {
            result @ (Ok(()) | Err(WalError::Io { kind: io::ErrorKind::StorageFull, .. })) => result,
            failure => self.poison_on_error(|_| failure),
        }
    }
}

fn fill_step(file: &impl DiskFile, len: &mut u64, options: WalOptions) -> io::Result<()> {
    let end = (*len + GROW_BYTES).min(options.segment_bytes);
    write_zeros(file, *len, end)?;
    if options.fsync {
        file.sync_data()?;
    }
    *len = end;
    Ok(())
}
