//! The queue of WAL jobs, and the thread that runs them.
//!
//! A client's thread never writes the log, even for a lone put. That would save two thread switches, but a sync that
//! stalls would hold up the reads and renewals of all its connections.
//!
//! Invariant: the WAL thread owns the WAL, so a disk that stalls blocks no thread that serves connections. While jobs
//! are queued, the WAL thread is running them or has been woken.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::node::Input;
use cairn_core::wal::{Append, Wal, WalError};
use cairn_datadir::miniature;
use cairn_datadir::wal_disk::FsDisk;

use super::wal_writer::{WalJob, Writer};
use super::{Event, Inbox};
use crate::metrics::Metrics;

/// A merge of appends checks the segment's end after each step of this size.
const MERGE_STEP_BYTES: u64 = 1 << 20;

/// The node's handle to the WAL queue. Dropping it closes the WAL after the queued jobs have run.
pub(crate) struct WalSender(Arc<WalQueue>);

impl WalSender {
    pub(super) fn send(&self, job: WalJob) {
        self.0.send(job);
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
) -> std::io::Result<(WalSender, std::thread::JoinHandle<()>)> {
    let wal_queue = Arc::new(WalQueue::default());
    let sender = WalSender(wal_queue.clone());
    let thread = std::thread::Builder::new().name("log".to_owned()).spawn(move || {
        // An error ends the thread, so that no later job is reported as durable.
        if let Err(error) = wal_queue.run(Writer::new(wal, &events, metrics), &events) {
            let _ = events.send(Event::Fatal(error.into()));
        }
    })?;
    Ok((sender, thread))
}

#[derive(Debug, Default)]
struct WalQueue {
    queue: Mutex<Queue>,
    wake: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    jobs: VecDeque<WalJob>,
    closed: bool,
    /// Whether the WAL thread waits and has not been woken.
    is_waiting: bool,
}

/// Why the WAL thread woke up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WakeReason {
    Jobs,
    Time,
    Closed,
}

impl WalQueue {
    fn send(&self, job: WalJob) {
        let mut queue = lock(&self.queue);
        queue.jobs.push_back(job);
        self.wake(queue);
    }

    fn close(&self) {
        let mut queue = lock(&self.queue);
        queue.closed = true;
        self.wake(queue);
    }

    fn wake(&self, mut queue: MutexGuard<'_, Queue>) {
        if std::mem::take(&mut queue.is_waiting) {
            drop(queue);
            self.wake.notify_one();
        }
    }

    /// The main loop of the WAL thread.
    fn run(&self, mut writer: Writer, events: &Inbox) -> Result<(), WalError> {
        loop {
            match self.wait(writer.idle_timeout()) {
                WakeReason::Jobs => self.run_next(&mut writer, events)?,
                WakeReason::Time => writer.maintain(events)?,
                WakeReason::Closed => return writer.close(),
            }
        }
    }

    /// Runs the next job, with the appends that continue it, as one group commit.
    fn run_next(&self, writer: &mut Writer, events: &Inbox) -> Result<(), WalError> {
        let Some(job) = self.pop(|append| writer.needs_cut(append)) else { return Ok(()) };
        let Some(seq) = writer.work(job, events)? else { return Ok(()) };
        let appended = Event::Input(Input::Appended { seq });
        // Queued writes take priority. If there are none, this thread applies the entries that it has written.
        let is_idle = lock(&self.queue).jobs.is_empty();
        let sent = if is_idle { events.send(appended) } else { events.send_without_running(appended) };
        if sent.is_err() {
            self.close();
        }
        Ok(())
    }

    /// Removes the next job. An append is merged with the queued appends that continue it, so that they share a sync.
    ///
    /// A large merge ends with the active segment. It would otherwise leave that segment's allocated space unused, and
    /// need new space that a full disk does not have. Votes would then wait behind it.
    fn pop(&self, needs_cut: impl Fn(&Append) -> bool) -> Option<WalJob> {
        let mut job = lock(&self.queue).jobs.pop_front()?;
        if let WalJob::Append { seq, append } = &mut job {
            let mut is_large = self.merge_step(seq, append);
            while is_large && let Some((mut later, mut more)) = self.pop_continuation(append) {
                is_large = self.merge_step(&mut later, &mut more);
                let (count, follows) = (append.entries.len(), continues(append, &more));
                append.entries.extend_from_slice(&more.entries);
                if !follows || needs_cut(append) {
                    append.entries.truncate(count);
                    lock(&self.queue).jobs.push_front(WalJob::Append { seq: later, append: more });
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
        let jobs = &mut lock(&self.queue).jobs;
        let next = jobs.iter().position(|job| !matches!(job, WalJob::Release { .. }))?;
        let joins = matches!(&jobs[next], WalJob::Append { append: more, .. } if continues(append, more));
        match joins.then(|| jobs.remove(next))?? {
            WalJob::Append { seq, append } => Some((seq, append)),
            _ => None,
        }
    }

    /// Waits for a job, for at most `limit`.
    fn wait(&self, limit: Option<Duration>) -> WakeReason {
        let mut queue = lock(&self.queue);
        if queue.jobs.is_empty() && !queue.closed {
            queue.is_waiting = true;
            let waits = |queue: &mut Queue| queue.is_waiting;
            queue = match limit {
                None => self.wake.wait_while(queue, waits).unwrap_or_else(PoisonError::into_inner),
                Some(limit) => {
                    let waited = self.wake.wait_timeout_while(queue, limit, waits);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
            };
            queue.is_waiting = false;
        }
        match (queue.jobs.is_empty(), queue.closed) {
            (false, _) => WakeReason::Jobs,
            (true, true) => WakeReason::Closed,
            (true, false) => WakeReason::Time,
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

    #[test]
    fn appends_on_both_sides_of_a_release_share_a_sync() {
        let wal_queue = WalQueue::default();
        for job in [job(2), WalJob::Release { index: Index(1) }, job(3), job(3)] {
            wal_queue.send(job);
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
        let wal_queue = WalQueue::default();
        for seq in 2..12 {
            let mut append = append(seq);
            append.entries[0].data = vec![0; MERGE_STEP_BYTES as usize / 2].into();
            wal_queue.send(WalJob::Append { seq, append });
        }
        for indexes in [2..=5, 6..=9, 10..=11] {
            let job = wal_queue.pop(|append| append.entries.len() > 5);
            let Some(WalJob::Append { seq, append: merged }) = job else { panic!("an append is queued") };
            assert_eq!((seq, merged.hard_state), (*indexes.end(), append(seq).hard_state));
            assert!(merged.entries.iter().map(|entry| entry.index.0).eq(indexes));
        }
    }

    #[test]
    fn the_queued_jobs_run_before_the_wal_closes() {
        let parent = tempfile::tempdir().unwrap();
        let disk = || FsDisk::open(&parent.path().join("wal")).unwrap();
        let wal = Wal::create(disk(), Metadata::default(), &append(1), OPTIONS).unwrap();
        let (sender, thread) = spawn(wal, Inbox::new(), Arc::new(Metrics::for_tests())).unwrap();
        (2..200).for_each(|index| sender.send(job(index)));
        drop(sender);
        thread.join().unwrap();
        let (_, recovered) = Wal::open(disk(), OPTIONS).unwrap();
        assert_eq!(recovered.entries.last().unwrap().index, Index(199));
    }
}
