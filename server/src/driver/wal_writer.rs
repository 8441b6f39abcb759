//! Writes and syncs WAL appends in order, and maintains the WAL while it is idle.
//!
//! Invariant: `Appended` is reported only after the sync that covers the append. A failed write or sync is
//! fatal and never retried, because the kernel may have dropped the dirty pages (ATC'20). The space for an append
//! is therefore allocated first, and an append without space waits until a release or the operator has made room.
//! A file system that copies on write can refuse the write itself. The thread then waits inside that write.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use cairn_core::node::{Input, Shortage};
use cairn_core::types::Index;
use cairn_core::wal::{Append, Damaged, LentSpare, LogEntry, SpaceWaiter, Wal, WalError};
use cairn_datadir::miniature;
use cairn_datadir::wal_disk::{FsDisk, FsFile, sync_time};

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
/// With less room, the preparation does not wait for idle time, so that a busy WAL also finds a full disk early.
const ROOM_WANTED_BYTES: u64 = 12 << 20;
/// This much room is kept for elections and restarts.
const ROOM_KEPT_BYTES: u64 = 4 << 20;

/// A job for the WAL.
#[derive(Debug)]
pub(crate) enum WalJob {
    Append {
        seq: u64,
        append: Append,
    },
    Repair {
        seq: u64,
        entries: Vec<(Damaged, LogEntry)>,
    },
    Release {
        index: Index,
    },
    /// Whether to leave the free space to the database, which has used its reserve.
    Yield(bool),
}

/// The WAL and the state of its idle maintenance.
pub(super) struct Writer {
    wal: Wal<FsDisk>,
    metrics: Arc<Metrics>,
    sealed: bool,
    /// Bytes appended since the next segment was last known to be prepared.
    unprepared: u64,
    /// The earliest time of the next step of that preparation.
    prepare_at: Instant,
    /// The thread that performs a step beside the appends. There is none while space is short.
    filling: Option<JoinHandle<LentSpare<FsFile>>>,
    /// Whether there was no space for the next segment, which is not complete yet.
    full: bool,
    yields: bool,
    /// The appends that wait for space, and the repairs behind them. The node bounds them, as on a slow disk.
    waiting: VecDeque<WalJob>,
    reported: Shortage,
    /// Shared with the log's [`Waiter`].
    has_waited: Arc<AtomicBool>,
    /// The time of the last write.
    last: Instant,
}

/// Reports the shortage while a write waits for space, until the node stops.
struct Waiter {
    events: Inbox,
    /// Whether the node has had such a report since the writer's last one.
    has_waited: Arc<AtomicBool>,
}

impl SpaceWaiter for Waiter {
    fn wait(&mut self) -> bool {
        if !self.has_waited.swap(true, Ordering::Relaxed) {
            log_shortage(Shortage::Log, 0);
        }
        let report = Event::Input(Input::LogSpace { shortage: Shortage::Log });
        self.events.send_without_running(report).inspect(|()| thread::sleep(DISK_FULL_RETRY_INTERVAL)).is_ok()
    }
}

impl Writer {
    pub(super) fn new(mut wal: Wal<FsDisk>, events: &Inbox, metrics: Arc<Metrics>) -> Self {
        let (now, has_waited) = (Instant::now(), Arc::<AtomicBool>::default());
        wal.set_space_waiter(Waiter { events: events.clone(), has_waited: has_waited.clone() });
        Self {
            wal,
            metrics,
            sealed: true,
            unprepared: u64::MAX,
            prepare_at: now,
            filling: None,
            full: false,
            yields: false,
            waiting: VecDeque::new(),
            reported: Shortage::None,
            has_waited,
            last: now,
        }
    }

    /// Returns whether `append` belongs in the next segment.
    pub(super) fn needs_cut(&self, append: &Append) -> bool {
        self.wal.needs_cut(append)
    }

    /// Runs a job, and returns the sequence number to report as `Appended`, if any.
    pub(super) fn work(&mut self, job: WalJob, events: &Inbox) -> Result<Option<u64>, WalError> {
        let needs_spare = match &job {
            WalJob::Append { append, .. } => self.wal.needs_cut(append),
            WalJob::Yield(_) => true,
            WalJob::Release { .. } | WalJob::Repair { .. } => false,
        };
        self.finish_filling(needs_spare, events)?;
        match job {
            WalJob::Release { index } => {
                let room = self.wal.room();
                self.wal.release(index)?;
                if self.wal.room() > room {
                    self.prepare_at = Instant::now();
                }
            }
            WalJob::Yield(yields) => (self.yields, self.unprepared) = (yields, u64::MAX),
            // A write queues behind those that wait for space, because `Appended` covers all earlier numbers.
            job => self.waiting.push_back(job),
        }
        if self.yields {
            self.wal.remove_extra_spares()?;
        }
        let done = self.write_waiting()?;
        let is_urgent = self.full || self.wal.room() < miniature::on_disk(ROOM_WANTED_BYTES);
        if is_urgent && (!self.full || Instant::now() >= self.prepare_at) {
            self.prepare(events)?;
        }
        self.report_shortage(events, false);
        Ok(done)
    }

    /// Writes the waiting jobs for which there is space, and returns the last one's sequence number.
    fn write_waiting(&mut self) -> Result<Option<u64>, WalError> {
        let mut done = None;
        while let Some(job) = self.waiting.pop_front() {
            match &job {
                // The space is allocated first, because a failed allocation can be repeated and a failed append cannot.
                WalJob::Append { seq, append } => match self.wal.make_room(append) {
                    Err(WalError::Io { kind: ErrorKind::StorageFull, .. }) => {
                        self.unprepared = u64::MAX;
                        self.waiting.push_front(job);
                        break;
                    }
                    room => done = room.and_then(|()| self.append(append)).map(|()| Some(*seq))?,
                },
                WalJob::Repair { seq, entries } => done = self.wal.repair(entries).map(|_| Some(*seq))?,
                WalJob::Release { .. } | WalJob::Yield(_) => unreachable!("only writes wait"),
            }
        }
        Ok(done)
    }

    fn append(&mut self, append: &Append) -> Result<(), WalError> {
        let (started, sync_before) = (Instant::now(), sync_time());
        let stats = self.wal.append(append)?;
        self.last = Instant::now();
        let sync = sync_time() - sync_before;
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
        let due = self.prepare_due().into_iter().chain(self.seal_due()).min()?;
        Some(due.saturating_duration_since(Instant::now()))
    }

    fn prepare_due(&self) -> Option<Instant> {
        (self.unprepared >= miniature::on_disk(PREPARE_CHECK_BYTES))
            .then(|| self.prepare_at.max(self.last + PREPARE_AFTER_IDLE))
    }

    fn seal_due(&self) -> Option<Instant> {
        (!self.sealed).then(|| self.last + SEAL_AFTER_IDLE)
    }

    /// Uses idle time to prepare the next segment or to seal the WAL.
    pub(super) fn maintain(&mut self, events: &Inbox) -> Result<(), WalError> {
        self.finish_filling(false, events)?;
        let now = Instant::now();
        if self.prepare_due().is_some_and(|due| due <= now) {
            if let Some(seq) = self.write_waiting()? {
                let _ = events.send_without_running(Event::Input(Input::Appended { seq }));
            }
            self.prepare(events)?;
        }
        if self.seal_due().is_some_and(|due| due <= now) {
            self.seal()?;
        }
        self.report_shortage(events, false);
        Ok(())
    }

    pub(super) fn close(self) -> Result<(), WalError> {
        // The directory may be opened again, so no thread may still write to it.
        drop(self.filling.map(JoinHandle::join));
        self.wal.close()
    }

    fn seal(&mut self) -> Result<(), WalError> {
        self.sealed = true;
        self.wal.seal()
    }

    /// Performs or starts one step of preparing the next segment.
    fn prepare(&mut self, events: &Inbox) -> Result<(), WalError> {
        let prepared = if self.filling.is_some() {
            Ok(true)
        } else if self.yields && self.wal.room() >= miniature::on_disk(ROOM_WANTED_BYTES) {
            Ok(false)
        } else if self.yields || self.full || !self.waiting.is_empty() {
            self.wal.prepare_next()
        } else {
            self.start_filling()
        };
        self.record_step(prepared, events)
    }

    /// Like [`Wal::prepare_next`], but leaves a step on the next segment's file to another thread.
    fn start_filling(&mut self) -> Result<bool, WalError> {
        let Some(lent) = self.wal.lend_spare()? else { return self.wal.prepare_next() };
        // The file is sent afterwards, because a thread that cannot start would drop it.
        let (sender, receiver) = crossbeam_channel::bounded::<LentSpare<FsFile>>(1);
        let fill = move || receiver.recv().expect("the file is always sent").fill();
        self.filling = thread::Builder::new().name("log-fill".to_owned()).spawn(fill).ok();
        sender.send(lent).map_or_else(|unsent| self.wal.return_spare(unsent.0.fill()), |()| Ok(true))
    }

    /// Takes the next segment's file back, if its step has finished or if `wait` is set.
    fn finish_filling(&mut self, wait: bool, events: &Inbox) -> Result<(), WalError> {
        let Some(thread) = self.filling.take_if(|thread| wait || thread.is_finished()) else { return Ok(()) };
        let prepared = self.wal.return_spare(thread.join().expect("a panic aborts the process"));
        self.record_step(prepared, events)
    }

    /// Schedules the next step, and reports a full disk to the node.
    fn record_step(&mut self, prepared: Result<bool, WalError>, events: &Inbox) -> Result<(), WalError> {
        let (failed, more) = match prepared {
            Err(WalError::Io { kind: ErrorKind::StorageFull, .. }) => (true, true),
            // An append that is larger than a segment waits even though the preparation is complete.
            Ok(false) if !self.waiting.is_empty() => (true, true),
            prepared => (false, prepared?),
        };
        self.full = failed || self.full && more;
        self.unprepared = if more { u64::MAX } else { 0 };
        self.prepare_at = Instant::now() + if failed { DISK_FULL_RETRY_INTERVAL } else { PREPARE_AFTER_IDLE };
        self.report_shortage(events, failed);
        Ok(())
    }

    /// Tells the node the WAL's shortage if it has changed, or if `repeat` is set.
    fn report_shortage(&mut self, events: &Inbox, repeat: bool) {
        if self.has_waited.swap(false, Ordering::Relaxed) {
            (self.reported, self.unprepared) = (Shortage::Log, u64::MAX);
        }
        let shortage = if !self.waiting.is_empty()
            || self.full && self.wal.room() < miniature::on_disk(ROOM_KEPT_BYTES)
        {
            Shortage::Log
        } else if self.full {
            Shortage::Reserve
        } else {
            Shortage::None
        };
        let before = std::mem::replace(&mut self.reported, shortage);
        if shortage > before {
            log_shortage(shortage, self.wal.room());
        }
        if repeat || shortage != before {
            let _ = events.send_without_running(Event::Input(Input::LogSpace { shortage }));
        }
    }
}

fn log_shortage(shortage: Shortage, room_bytes: u64) {
    let advice = match shortage {
        Shortage::Log => "remove other files, or the volume must grow",
        _ => "compact and defragment, or enlarge the volume",
    };
    tracing::error!("room-bytes" = room_bytes, advice, "no space left on device for the write-ahead log");
}
