//! Writes and syncs WAL appends in order, and maintains the WAL while it is idle.
//!
//! Invariant: `Appended` is reported only after the sync that covers the append. A failed write or sync is
//! fatal and never retried, because the kernel may have dropped the dirty pages (ATC'20).

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_core::node::Input;
use cairn_core::types::Index;
use cairn_core::wal::{Append, Damaged, LogEntry, Wal, WalError};
use cairn_datadir::wal_disk::{DiskTimes, FsDisk};

use super::{Event, Inbox};
use crate::metrics::{LogTimes, Metrics};

/// The idle time after which the WAL is sealed, so that damage to its tail can be distinguished from a torn
/// write after a power loss too.
const SEAL_AFTER_IDLE: Duration = Duration::from_secs(1);

/// A slower sync is logged as a warning.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_secs(1);

/// After this many appended bytes, preparation of the next segment is checked again.
const PREPARE_CHECK_BYTES: u64 = 1 << 20;
/// The idle time after which the next segment is prepared.
const PREPARE_AFTER_IDLE: Duration = Duration::from_millis(5);
/// The retry interval for that preparation while the disk is full. Each failure is reported to the node.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A job for the WAL.
#[derive(Debug)]
pub(crate) enum WalJob {
    Append { seq: u64, append: Append },
    Repair { seq: u64, entries: Vec<(Damaged, LogEntry)> },
    Release { index: Index },
}

/// The WAL and the state of its idle maintenance.
pub(super) struct Writer {
    wal: Wal<FsDisk>,
    times: Arc<DiskTimes>,
    metrics: Arc<Metrics>,
    sealed: bool,
    /// Bytes appended since the next segment was last known to be prepared.
    unprepared: u64,
    /// Whether there was no space for the next segment.
    full: bool,
    /// The time of the last write.
    last: Instant,
}

impl Writer {
    pub(super) fn new(wal: Wal<FsDisk>, times: Arc<DiskTimes>, metrics: Arc<Metrics>) -> Self {
        Self { wal, times, metrics, sealed: true, unprepared: u64::MAX, full: false, last: Instant::now() }
    }

    /// Runs a job, and returns the sequence number to report as `Appended`, if any.
    pub(super) fn work(&mut self, job: WalJob) -> Result<Option<u64>, WalError> {
        match job {
            WalJob::Release { index } => self.wal.release(index).map(|()| None),
            WalJob::Repair { seq, entries } => self.wal.repair(&entries).map(|_| Some(seq)),
            WalJob::Append { seq, append } => self.append(&append).map(|()| Some(seq)),
        }
    }

    fn append(&mut self, append: &Append) -> Result<(), WalError> {
        let (started, sync_before) = (Instant::now(), self.times.sync());
        let stats = self.wal.append(append)?;
        self.last = Instant::now();
        let sync = self.times.sync() - sync_before;
        let write = (self.last - started).saturating_sub(sync);
        if sync > SLOW_SYNC_THRESHOLD {
            tracing::warn!(
                "took" = format!("{sync:?}"),
                "expected-duration" = format!("{SLOW_SYNC_THRESHOLD:?}"),
                "slow fdatasync"
            );
        }
        self.metrics.wal_synced(LogTimes { write, sync }, stats.bytes);
        self.sealed = false;
        self.unprepared = self.unprepared.saturating_add(stats.bytes);
        Ok(())
    }

    /// Returns how much longer the WAL must stay idle before [`Writer::maintain`] has work, or `None` if it has
    /// none.
    pub(super) fn idle_timeout(&self) -> Option<Duration> {
        let after = match (self.unprepared >= PREPARE_CHECK_BYTES, self.sealed) {
            (true, _) => self.prepare_after(),
            (false, false) => SEAL_AFTER_IDLE,
            (false, true) => return None,
        };
        Some(after.saturating_sub(self.last.elapsed()))
    }

    fn prepare_after(&self) -> Duration {
        if self.full { DISK_FULL_RETRY_INTERVAL } else { PREPARE_AFTER_IDLE }
    }

    /// Uses idle time to prepare the next segment or to seal the WAL.
    pub(super) fn maintain(&mut self, events: &Inbox) -> Result<(), WalError> {
        let idle = self.last.elapsed();
        if self.unprepared >= PREPARE_CHECK_BYTES {
            if idle >= self.prepare_after() {
                if self.full && !self.sealed {
                    self.seal()?;
                }
                let more = self.prepare(events)?;
                self.unprepared = if more { self.unprepared } else { 0 };
                self.last = Instant::now();
            }
        } else if !self.sealed && idle >= SEAL_AFTER_IDLE {
            self.seal()?;
        }
        Ok(())
    }

    pub(super) fn seal(&mut self) -> Result<(), WalError> {
        self.sealed = true;
        self.wal.seal()
    }

    /// Performs one step of preparing the next segment, and returns whether more steps remain. Reports a full
    /// disk to the node.
    fn prepare(&mut self, events: &Inbox) -> Result<bool, WalError> {
        let prepared = self.wal.prepare_next();
        self.full = matches!(prepared, Err(WalError::Io { kind: ErrorKind::StorageFull, .. }));
        if self.full {
            let _ = events.send_without_running(Event::Input(Input::StorageFull));
            return Ok(true);
        }
        prepared
    }
}
