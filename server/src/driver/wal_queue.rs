//! The queue of WAL jobs, and the choice of the thread that runs them.
//!
//! The WAL thread normally runs the jobs. The exception is a single write to an idle WAL: the calling thread
//! may write and sync it inline, because switching to another thread and back takes as long as the write. The
//! caller does so after it has released the event loop, so the node keeps running during the sync. It also
//! does so only while the disk is fast, because the caller's other connections wait in the meantime.
//!
//! Invariant: one thread at a time uses the WAL, and jobs run in order. While jobs are queued, a thread is
//! running them or the WAL thread has been woken.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::{Duration, Instant};

use cairn_core::node::Input;
use cairn_core::wal::{Append, Wal};
use cairn_datadir::miniature;
use cairn_datadir::wal_disk::FsDisk;
use cairn_net::fair::thresholds::INLINE_WRITE_MAX;
use cairn_net::panics;

use super::wal_writer::{WalJob, Writer};
use super::{Event, Inbox};
use crate::metrics::Metrics;

/// A merge of appends checks the segment's end after each step of this size.
const MERGE_STEP_BYTES: u64 = 1 << 20;

thread_local! {
    /// Whether this thread has offered to write inline, and whether a write has taken the offer.
    static OFFER: Cell<Offer> = const { Cell::new(Offer::None) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Offer {
    None,
    Made,
    Taken,
}

/// A handle to the WAL's job queue and writer. Clones share both.
#[derive(Clone)]
pub(crate) struct WalQueue(Arc<Shared>);

struct Shared {
    events: Inbox,
    queue: Mutex<Queue>,
    wake: Condvar,
    /// `None` once the WAL is closed.
    writer: Mutex<Option<Writer>>,
    /// The longest write that still allows the next write to run inline.
    inline_max: Duration,
    /// Whether the last write exceeded that limit.
    slow: AtomicBool,
}

#[derive(Debug, Default)]
struct Queue {
    jobs: VecDeque<WalJob>,
    closed: bool,
    thread: Thread,
}

/// The state of the WAL thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Thread {
    #[default]
    Running,
    /// Waiting for a job, with a timeout.
    Waiting,
    WaitingForever,
}

/// Why the WAL thread woke up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WakeReason {
    Jobs,
    Time,
    Closed,
}

/// The node's handle to the WAL queue. Dropping it closes the WAL.
pub(crate) struct WalSender(WalQueue);

impl WalSender {
    /// Queues a job. `lone` means that no other write is in flight.
    pub(super) fn send(&self, job: WalJob, lone: bool) {
        self.0.send(job, lone);
    }
}

impl Drop for WalSender {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Starts the WAL thread, which exits when the sender is dropped.
pub(crate) fn spawn(
    wal: Wal<FsDisk>,
    events: Inbox,
    metrics: Arc<Metrics>,
) -> std::io::Result<(WalQueue, WalSender, std::thread::JoinHandle<()>)> {
    let wal_queue = WalQueue::new(Writer::new(wal, metrics), events, INLINE_WRITE_MAX);
    let for_thread = wal_queue.clone();
    let thread = std::thread::Builder::new().name("log".to_owned()).spawn(move || for_thread.run())?;
    Ok((wal_queue.clone(), WalSender(wal_queue), thread))
}

impl WalQueue {
    pub(super) fn new(writer: Writer, events: Inbox, inline_max: Duration) -> Self {
        Self(Arc::new(Shared {
            events,
            queue: Mutex::default(),
            wake: Condvar::new(),
            writer: Mutex::new(Some(writer)),
            inline_max,
            slow: AtomicBool::new(false),
        }))
    }

    /// Queues a job. `lone` means that no other write is in flight, so the calling thread may run the job
    /// inline.
    pub(super) fn send(&self, job: WalJob, lone: bool) {
        let mut queue = lock(&self.0.queue);
        let inline = lone && queue.jobs.is_empty() && OFFER.get() == Offer::Made;
        queue.jobs.push_back(job);
        if inline {
            OFFER.set(Offer::Taken);
        } else {
            self.wake(queue);
        }
    }

    /// Runs `work`. If `work` queues a single write to an idle WAL, this thread then performs that write.
    pub(crate) fn with_inline_write(&self, work: impl FnOnce()) {
        if OFFER.get() != Offer::None || self.0.slow.load(Ordering::Relaxed) {
            return work();
        }
        OFFER.set(Offer::Made);
        panics::finally(work, || {
            if OFFER.replace(Offer::None) == Offer::Taken {
                self.run_inline();
            }
        });
    }

    /// Closes the WAL after the queued jobs have run.
    pub(super) fn close(&self) {
        let mut queue = lock(&self.0.queue);
        queue.closed = true;
        self.wake(queue);
    }

    fn wake(&self, mut queue: MutexGuard<'_, Queue>) {
        if queue.thread != Thread::Running {
            queue.thread = Thread::Running;
            drop(queue);
            self.0.wake.notify_one();
        }
    }

    fn run_inline(&self) {
        match self.0.writer.try_lock() {
            Ok(writer) => self.run_next(writer),
            Err(TryLockError::Poisoned(poisoned)) => self.run_next(poisoned.into_inner()),
            // The thread that holds the writer may miss the job, so the WAL thread is woken below.
            Err(TryLockError::WouldBlock) => {}
        }
        let queue = lock(&self.0.queue);
        // After a write, the WAL thread needs a timer for sealing the log and preparing the next segment.
        if !queue.jobs.is_empty() || queue.thread == Thread::WaitingForever {
            self.wake(queue);
        }
    }

    /// Runs the next job, with the appends that continue it, as one group commit. Reports the result after
    /// releasing the writer.
    fn run_next(&self, mut slot: MutexGuard<'_, Option<Writer>>) {
        let Some(writer) = slot.as_mut() else { return };
        let started = Instant::now();
        // The job leaves the queue only while the writer is held, so that two threads cannot reorder jobs.
        let done = match self.pop(|append| writer.needs_cut(append)) {
            None => return,
            Some(job) => writer.work(job, &self.0.events),
        };
        self.0.slow.store(started.elapsed() > self.0.inline_max, Ordering::Relaxed);
        if done.is_err() {
            // The writer is closed before its lock is released, so that no later job is reported as durable.
            *slot = None;
        }
        // The report may run the node on this thread, and the next write must not wait for that.
        drop(slot);
        let sent = match done {
            // Queued writes take priority. If there are none, this thread applies the entries that it has
            // written.
            Ok(Some(seq)) => {
                let appended = Event::Input(Input::Appended { seq });
                let is_idle = lock(&self.0.queue).jobs.is_empty();
                if is_idle {
                    self.0.events.send(appended)
                } else {
                    self.0.events.send_without_running(appended)
                }
            }
            Ok(None) => Ok(()),
            Err(error) => self.0.events.send(Event::Fatal(error.into())),
        };
        if sent.is_err() {
            lock(&self.0.queue).closed = true;
        }
    }

    /// Removes the next job. An append is merged with the queued appends that continue it, so that they share a sync.
    ///
    /// A large merge ends with the active segment. It would otherwise leave that segment's allocated space unused, and
    /// need new space that a full disk does not have. Votes would then wait behind it.
    fn pop(&self, needs_cut: impl Fn(&Append) -> bool) -> Option<WalJob> {
        let mut job = lock(&self.0.queue).jobs.pop_front()?;
        if let WalJob::Append { seq, append } = &mut job {
            let mut is_large = self.merge_step(seq, append);
            while is_large && let Some((mut later, mut more)) = self.pop_continuation(append) {
                is_large = self.merge_step(&mut later, &mut more);
                let (count, follows) = (append.entries.len(), continues(append, &more));
                append.entries.extend_from_slice(&more.entries);
                if !follows || needs_cut(append) {
                    append.entries.truncate(count);
                    lock(&self.0.queue).jobs.push_front(WalJob::Append { seq: later, append: more });
                    break;
                }
                (*seq, append.hard_state) = (later, more.hard_state.or(append.hard_state));
            }
        }
        Some(job)
    }

    /// Merges queued appends into `append` until it has [`MERGE_STEP_BYTES`]. Returns whether it has reached that size.
    fn merge_step(&self, seq: &mut u64, append: &mut Append) -> bool {
        let size = |append: &Append| append.entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        let mut bytes = size(append);
        while bytes < miniature::on_disk(MERGE_STEP_BYTES) {
            let Some((later, more)) = self.pop_continuation(append) else { return false };
            bytes += size(&more);
            (*seq, append.hard_state) = (later, more.hard_state.or(append.hard_state));
            append.entries.extend(more.entries);
        }
        true
    }

    /// Removes the next write if it is an append that continues `append`. A release can wait, and would cost that
    /// write a sync of its own.
    fn pop_continuation(&self, append: &Append) -> Option<(u64, Append)> {
        let jobs = &mut lock(&self.0.queue).jobs;
        let next = jobs.iter().position(|job| !matches!(job, WalJob::Release { .. }))?;
        let joins = matches!(&jobs[next], WalJob::Append { append: more, .. } if continues(append, more));
        match joins.then(|| jobs.remove(next))?? {
            WalJob::Append { seq, append } => Some((seq, append)),
            _ => None,
        }
    }

    /// Waits for a job, for at most `limit`.
    fn wait(&self, limit: Option<Duration>) -> WakeReason {
        let mut queue = lock(&self.0.queue);
        if queue.jobs.is_empty() && !queue.closed {
            queue.thread = if limit.is_some() { Thread::Waiting } else { Thread::WaitingForever };
            let waits = |queue: &mut Queue| queue.thread != Thread::Running;
            queue = match limit {
                None => self.0.wake.wait_while(queue, waits).unwrap_or_else(PoisonError::into_inner),
                Some(limit) => {
                    let waited = self.0.wake.wait_timeout_while(queue, limit, waits);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
            };
            queue.thread = Thread::Running;
        }
        match (queue.jobs.is_empty(), queue.closed) {
            (false, _) => WakeReason::Jobs,
            (true, true) => WakeReason::Closed,
            (true, false) => WakeReason::Time,
        }
    }

    /// The main loop of the WAL thread.
    pub(super) fn run(&self) {
        loop {
            let Some(limit) = lock(&self.0.writer).as_ref().map(Writer::idle_timeout) else { return };
            let woken = self.wait(limit);
            let mut slot = lock(&self.0.writer);
            let Some(writer) = slot.as_mut() else { return };
            let result = match woken {
                WakeReason::Jobs => {
                    self.run_next(slot);
                    continue;
                }
                WakeReason::Time => writer.maintain(&self.0.events),
                WakeReason::Closed => slot.take().map_or(Ok(()), Writer::close),
            };
            if let Err(error) = result {
                *slot = None;
                let _ = self.0.events.send(Event::Fatal(error.into()));
            }
        }
    }
}

/// Returns whether `more` can be merged into `append` as its tail.
fn continues(append: &Append, more: &Append) -> bool {
    let follows = match (append.entries.last(), more.entries.first()) {
        (Some(last), Some(first)) => first.index == last.index + 1,
        (_, None) => true,
        (None, Some(_)) => append.log_start.is_none(),
    };
    more.log_start.is_none() && more.promised.is_none() && follows
}

/// Locks a mutex, ignoring poisoning: a panic in the WAL aborts the process.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use cairn_core::types::{Index, MemberId, Term};
    use cairn_core::wal::{HardState, LogEntry, Metadata, WalOptions};

    use super::*;

    const OPTIONS: WalOptions = WalOptions { segment_bytes: 64 << 10, block_bytes: 4096, fsync: true };

    fn append(index: u64) -> Append {
        let entry = LogEntry {
            term: Term(1),
            index: Index(index),
            data: vec![index as u8; 10].into(),
            ..LogEntry::default()
        };
        let hard_state = HardState { term: Term(1), vote: MemberId(2), commit: Index(index - 1) };
        Append { entries: vec![entry], hard_state: Some(hard_state), ..Append::default() }
    }

    fn job(index: u64) -> WalJob {
        WalJob::Append { seq: index, append: append(index) }
    }

    /// Creates a queue without a WAL thread.
    fn wal_queue(path: &Path, inline_max: Duration) -> WalQueue {
        let disk = FsDisk::open(path).unwrap();
        let wal = Wal::create(disk, Metadata::default(), &append(1), OPTIONS).unwrap();
        let metrics = Arc::new(Metrics::for_tests());
        WalQueue::new(Writer::new(wal, metrics), Inbox::new(), inline_max)
    }

    /// Returns the index of the last entry that would survive a crash now.
    fn written(path: &Path) -> u64 {
        let copy = tempfile::tempdir().unwrap();
        for file in std::fs::read_dir(path).unwrap() {
            let file = file.unwrap();
            std::fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
        }
        let (_, recovered) = Wal::open(FsDisk::open(copy.path()).unwrap(), OPTIONS).unwrap();
        recovered.entries.last().unwrap().index.0
    }

    #[test]
    fn writes_to_a_slow_disk_are_left_to_the_wal_thread() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("wal");
        let wal_queue = wal_queue(&path, Duration::ZERO);
        wal_queue.with_inline_write(|| wal_queue.send(job(2), true));
        assert_eq!(written(&path), 2, "the first write runs inline");
        wal_queue.with_inline_write(|| wal_queue.send(job(3), true));
        assert_eq!(written(&path), 2, "after a slow write, the next is queued");
    }

    #[test]
    fn appends_on_both_sides_of_a_release_share_a_sync() {
        let parent = tempfile::tempdir().unwrap();
        let wal_queue = wal_queue(&parent.path().join("wal"), Duration::ZERO);
        for job in [job(2), WalJob::Release { index: Index(1) }, job(3), job(3)] {
            wal_queue.send(job, false);
        }
        assert!(
            matches!(wal_queue.pop(|_| true), Some(WalJob::Append { seq: 3, append }) if append.entries.len() == 2)
        );
        assert!(matches!(wal_queue.pop(|_| true), Some(WalJob::Release { .. })));
        assert!(
            matches!(wal_queue.pop(|_| true), Some(WalJob::Append { .. })),
            "a replacement is not merged"
        );
    }

    #[test]
    fn a_large_merge_ends_with_the_segment() {
        let parent = tempfile::tempdir().unwrap();
        let wal_queue = wal_queue(&parent.path().join("wal"), Duration::ZERO);
        for seq in 2..12 {
            let mut append = append(seq);
            append.entries[0].data = vec![0; MERGE_STEP_BYTES as usize / 2].into();
            wal_queue.send(WalJob::Append { seq, append }, false);
        }
        for indexes in [2..=5, 6..=9, 10..=11] {
            let job = wal_queue.pop(|append| append.entries.len() > 5);
            let Some(WalJob::Append { seq, append: merged }) = job else { panic!("an append is queued") };
            assert_eq!((seq, merged.hard_state), (*indexes.end(), append(seq).hard_state));
            assert!(merged.entries.iter().map(|entry| entry.index.0).eq(indexes));
        }
    }

    #[test]
    fn only_a_lone_write_runs_inline() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("wal");
        let wal_queue = wal_queue(&path, Duration::MAX);
        wal_queue.with_inline_write(|| {
            wal_queue.send(job(2), true);
            assert_eq!(written(&path), 1, "not before the work is done");
        });
        assert_eq!(written(&path), 2);
        wal_queue.send(job(3), true);
        assert_eq!(written(&path), 2, "no thread offered to write inline");
        wal_queue.with_inline_write(|| wal_queue.send(job(4), true));
        assert_eq!(written(&path), 2, "earlier jobs are queued");
        let (for_thread, for_caller) = (wal_queue.clone(), wal_queue.clone());
        let thread = std::thread::spawn(move || for_thread.run());
        let caller = std::thread::spawn(move || {
            for index in 5..200 {
                for_caller.with_inline_write(|| for_caller.send(job(index), index % 3 > 0));
            }
        });
        caller.join().unwrap();
        wal_queue.close();
        thread.join().unwrap();
        assert_eq!(written(&path), 199);
        wal_queue.with_inline_write(|| wal_queue.send(job(200), true));
        assert_eq!(written(&path), 199, "the WAL is closed");
    }
}
