//! The storage thread's handling of a full disk.
//!
//! A commit that finds the disk full gets the reserve, and so do a defragmentation and an incoming snapshot. Between jobs the thread takes back
//! what is left, and returns the database's free blocks to the file system. The node refuses new data until the
//! reserve is complete again, which a compaction usually achieves.

use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, Instant};

use cairn_core::backend::{Backend as _, Batch};
use cairn_core::error::FatalKind;
use cairn_core::node::Input;

use super::{Interrupt, StorageJob, Worker};

/// The interval of retries and reports while the disk is full.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// With less free space, the log may be unable to allocate its next segments.
const TIGHT_BYTES: u64 = 32 << 20;
/// Fewer free blocks stay in the database, where the next commits use them.
const TRIM_BYTES_MIN: u64 = 1 << 20;
/// How often the thread checks whether readers have let go of the space that a job has freed.
const RECLAIM_INTERVAL: Duration = Duration::from_millis(50);

impl Worker {
    /// Commits a batch, and retries while the disk is full.
    pub(super) fn commit(&mut self, batch: &Batch) -> Result<(), Interrupt> {
        let mut waits = 0;
        while let Err(fatal) = self.storage.backend.commit(batch) {
            if fatal.kind != FatalKind::Full {
                return Err(fatal.into());
            }
            if waits == 0 {
                // The node learns of the shortage before the reserve is released, so that new data does not use it up.
                self.report_shortage()?;
            }
            if self.storage.reserve.release() {
                continue;
            }
            // During the first wait, the log gives up its spare files and readers finish.
            if waits == 1 {
                self.storage.reserve.record_used_up();
                self.log_full_disk("the reserve is used up: remove other files, or the volume must grow");
            }
            if waits >= 1 {
                self.report(Input::StorageFull)?;
            }
            waits += 1;
            let retry = Instant::now() + RETRY_INTERVAL;
            while self.receive_until(retry)? {}
            // The allocator cannot tell a free block that has disk space from one that has none.
            if waits == 1 {
                self.trim();
            }
        }
        Ok(())
    }

    /// Takes back the reserve, and tells the node if it is incomplete or complete again.
    pub(super) fn keep_reserve(&mut self) -> Result<(), Interrupt> {
        // The state of a peer needs the space.
        if self.storage.dir.is_suspect() || self.storage.dir.backend_with_suffix("incoming").exists() {
            self.storage.reserve.release();
            return Ok(());
        }
        if !self.storage.reserve.refill() {
            if self.shortage_reported.is_some_and(|at| at.elapsed() < RETRY_INTERVAL) {
                return Ok(());
            }
            self.trim();
            if !self.storage.reserve.refill() {
                return self.report_shortage();
            }
        }
        if self.shortage_reported.take().is_some() {
            tracing::info!(path = %self.storage.dir.backend().display(), "there is space on the device again");
            self.report(Input::DatabaseSpace { has_reserve: true })?;
        }
        Ok(())
    }

    /// Makes room for the copy of a defragmentation.
    pub(super) fn lend_reserve(&mut self) {
        if self.storage.reserve.free_bytes() < self.storage.backend.size().in_use + TIGHT_BYTES {
            self.trim();
        }
        self.storage.reserve.release();
    }

    /// On a nearly full disk, waits for the space that a compaction or a defragmentation has freed. The operator's next
    /// step may be to disarm the alarm, which would otherwise be raised again.
    pub(super) fn reclaim(&mut self) -> Result<(), Interrupt> {
        let is_tight = |this: &mut Self| {
            !this.storage.reserve.refill() || this.storage.reserve.free_bytes() < TIGHT_BYTES
        };
        if is_tight(self) {
            // The node's view holds the old blocks.
            self.report(Input::CompactionAdvanced { size: self.storage.backend.size() })?;
        }
        let (mut free_max, mut gained_at) = (0, Instant::now());
        while is_tight(self) && gained_at.elapsed() < RETRY_INTERVAL {
            match self.receive_until(Instant::now() + RECLAIM_INTERVAL) {
                Err(Interrupt::Install) => {
                    self.deferred.push_front(StorageJob::Install);
                    break;
                }
                received => received?,
            };
            self.trim();
            let free = self.storage.reserve.usable_bytes();
            if free > free_max {
                (free_max, gained_at) = (free, Instant::now());
            }
        }
        self.keep_reserve()
    }

    fn trim(&self) {
        let allocated = self.storage.dir.backend().metadata().map_or(0, |file| file.blocks() * 512);
        if allocated >= self.storage.backend.size().in_use + TRIM_BYTES_MIN
            && let Err(error) = self.storage.backend.trim()
        {
            tracing::debug!(%error, "cannot return the free blocks of the database to the file system");
        }
    }

    fn report_shortage(&mut self) -> Result<(), Interrupt> {
        if self.shortage_reported.replace(Instant::now()).is_none() {
            self.log_full_disk("only the reserve is left: compact and defragment, or enlarge the volume");
        }
        self.report(Input::DatabaseSpace { has_reserve: false })
    }

    fn log_full_disk(&self, advice: &str) {
        tracing::error!(
            path = %self.storage.dir.backend().display(),
            advice,
            "no space left on device: nothing more can be stored until there is space again"
        );
    }
}
