//! The threads that run the jobs of the core's [`Scheduler`].
//!
//! There is one thread at rest. A thread that takes a job starts another thread if none is left, so the event loop never
//! starts one. The event loop also wakes only one thread for a batch of jobs, and each thread wakes the next one. The thread
//! that ran last is woken first, so that surplus threads stay idle and exit.
//!
//! Invariant: while a job can start, a thread is on its way to the scheduler, unless no thread could be created.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use cairn_core::api::Tenant;
use cairn_core::backend::no_wait::{self, Supervisor};
use cairn_core::error::Fatal;
use cairn_core::scheduler::{Budgets, Lane, Scheduler, Slot};
use cairn_datadir::open_reads::{hand_over_misses, mark_thread_as_fetching};
use cairn_net::fair::Source;

use super::fairness::Client;

/// A surplus thread exits after this time without a job.
const IDLE_TIME_MAX: Duration = Duration::from_secs(10);

/// The party that waits for a job.
pub(super) trait Awaited: Send + Sync {
    /// Returns whether the result is no longer needed.
    fn is_gone(&self) -> bool;
    /// Reports that the job has ended without a result.
    fn give_up(&self);
}

/// A job, before its turn.
pub(super) struct Queued {
    pub(super) lane: Lane,
    /// The limited prefix whose turns the job takes, instead of those of its address.
    pub(super) tenant: Option<Tenant>,
    /// Whether the job starts with a wait for the disk and computes little, so that it needs no supervisor.
    pub(super) is_cold: bool,
    /// `None` if the job must run in any case.
    pub(super) requester: Option<Arc<dyn Awaited>>,
    /// The latest start of a job that has a requester.
    pub(super) deadline: Option<Instant>,
    pub(super) run: Box<dyn FnOnce(&Turn) + Send>,
}

/// The slots of a running job.
pub(super) struct Turn(Rc<Running>);

struct Running {
    shared: Arc<Shared>,
    slot: RefCell<Slot>,
    is_cold: bool,
    requester: Option<Arc<dyn Awaited>>,
}

/// The threads exit when this value is dropped.
pub(super) struct ReadThreads(Arc<Shared>);

struct Shared(Mutex<State>);

struct State {
    scheduler: Scheduler<Client, Queued>,
    /// The parked threads, with the most recent one last.
    idle: Vec<Thread>,
    /// The number of threads that were woken or created, and have not asked the scheduler yet.
    coming: usize,
    is_closed: bool,
}

impl Queued {
    /// Creates a job that must run in any case.
    pub(super) fn new(lane: Lane, run: impl FnOnce(&Turn) + Send + 'static) -> Self {
        Self { lane, tenant: None, is_cold: false, requester: None, deadline: None, run: Box::new(run) }
    }

    fn is_over(&self, now: Instant) -> bool {
        let is_late = self.deadline.is_some_and(|deadline| deadline <= now);
        self.requester.as_ref().is_some_and(|requester| is_late || requester.is_gone())
    }

    fn give_up(self) {
        self.requester.iter().for_each(|requester| requester.give_up());
    }
}

impl Turn {
    /// Runs a read, which lends its CPU slot while it waits for the disk. Returns `None` if the requester has left.
    pub(super) fn read<T>(&self, read: impl FnOnce() -> Result<T, Fatal>) -> Result<Option<T>, Fatal> {
        if self.0.is_cold { read().map(Some) } else { no_wait::supervise(self.0.clone(), read) }
    }
}

impl Supervisor for Running {
    fn is_abandoned(&self) -> bool {
        self.requester.as_ref().is_some_and(|requester| requester.is_gone())
    }

    fn begin_wait(&self) {
        let mut state = self.shared.lock();
        state.scheduler.begin_wait(&mut self.slot.borrow_mut());
        wake_next(state);
    }

    fn end_wait(&self) {
        self.shared.lock().scheduler.end_wait(&mut self.slot.borrow_mut());
    }
}

impl ReadThreads {
    pub(super) fn start(budgets: Budgets) -> io::Result<Self> {
        let state =
            State { scheduler: Scheduler::new(budgets), idle: Vec::new(), coming: 1, is_closed: false };
        let shared = Arc::new(Shared(Mutex::new(state)));
        shared.spawn()?;
        Ok(Self(shared))
    }

    /// Queues a job of a connection, or of the member itself.
    pub(super) fn submit(&self, source: Option<&Source>, job: Queued) {
        let client =
            job.tenant.map_or_else(|| Client::Address(source.and_then(Source::address)), Client::Tenant);
        let connection = source.map_or(0, Source::number);
        let mut state = self.0.lock();
        state.scheduler.submit(job.lane, client, connection, job);
        wake_next(state);
    }

    /// Ends the queued jobs whose requester is gone or whose deadline has passed. Their turn may never come on a hung disk.
    pub(super) fn sweep(&self, now: Instant) {
        let removed = self.0.lock().scheduler.remove(|job| job.is_over(now));
        removed.into_iter().for_each(Queued::give_up);
    }

    pub(super) fn waiting(&self, lane: Lane) -> usize {
        self.0.lock().scheduler.waiting(lane)
    }
}

impl Drop for ReadThreads {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        state.idle.iter().for_each(Thread::unpark);
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spawn(self: &Arc<Self>) -> io::Result<()> {
        let shared = self.clone();
        thread::Builder::new().name("read".to_owned()).spawn(move || shared.work()).map(drop)
    }

    fn work(self: Arc<Self>) {
        mark_thread_as_fetching();
        let mut state = self.lock();
        state.coming -= 1;
        loop {
            let Some((mut slot, job)) = state.scheduler.start() else {
                let Some(woken) = self.rest(state) else { return };
                state = woken;
                continue;
            };
            if job.is_cold {
                state.scheduler.begin_wait(&mut slot);
            }
            let needs_thread = state.idle.is_empty() && state.coming == 0;
            state.coming += usize::from(needs_thread);
            wake_next(state);
            if needs_thread && self.spawn().is_err() {
                // The existing threads serve the queue, with less overlap.
                self.lock().coming -= 1;
            }
            let slot = self.run(slot, job);
            state = self.lock();
            state.scheduler.finish(slot);
        }
    }

    fn run(self: &Arc<Self>, slot: Slot, job: Queued) -> Slot {
        // An overloaded disk must not spend its time on reads whose clients have given up.
        if job.is_over(Instant::now()) {
            job.give_up();
            return slot;
        }
        let Queued { is_cold, requester, run, .. } = job;
        let turn = Turn(Rc::new(Running { shared: self.clone(), slot: slot.into(), is_cold, requester }));
        run(&turn);
        // The job's remaining misses must not count for the next job.
        hand_over_misses();
        Rc::into_inner(turn.0).expect("the supervision ends with the read").slot.into_inner()
    }

    /// Parks this thread until it is needed. Returns `None` if the thread should exit.
    fn rest<'a>(&'a self, mut state: MutexGuard<'a, State>) -> Option<MutexGuard<'a, State>> {
        let (thread, since) = (thread::current(), Instant::now());
        state.idle.push(thread.clone());
        while let Some(position) = state.idle.iter().rposition(|idle| idle.id() == thread.id()) {
            if state.is_closed || state.idle.len() > 1 && since.elapsed() >= IDLE_TIME_MAX {
                state.idle.remove(position);
                return None;
            }
            drop(state);
            thread::park_timeout(IDLE_TIME_MAX);
            state = self.lock();
        }
        state.coming -= 1;
        Some(state)
    }
}

/// Releases the lock, and wakes a thread if a job can start and no thread is on its way.
fn wake_next(mut state: MutexGuard<'_, State>) {
    let is_needed = state.coming == 0 && state.scheduler.can_start();
    let Some(thread) = state.idle.pop_if(|_| is_needed) else { return };
    state.coming += 1;
    drop(state);
    thread.unpark();
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use cairn_core::scheduler::DISK_SLOTS;
    use crossbeam_channel::{Receiver, unbounded};

    use super::*;

    /// Queues jobs that hang until `released` is closed. Returns a channel that reports their starts.
    fn hang(threads: &ReadThreads, lane: Lane, count: usize, released: &Receiver<()>) -> Receiver<()> {
        let (start, started) = unbounded();
        for _ in 0..count {
            let (start, released) = (start.clone(), released.clone());
            let run = move |turn: &Turn| {
                turn.0.begin_wait();
                start.send(()).unwrap();
                released.recv().unwrap_err();
                turn.0.end_wait();
            };
            threads.submit(None, Queued::new(lane, run));
        }
        started
    }

    fn await_starts(started: &Receiver<()>, count: usize) {
        (0..count).for_each(|_| started.recv_timeout(Duration::from_secs(60)).unwrap());
    }

    #[test]
    fn jobs_that_wait_overlap_up_to_their_budget_and_the_others_follow() {
        let budgets = Budgets::for_cores(2);
        let threads = ReadThreads::start(budgets).unwrap();
        let (release, released) = unbounded();
        let mut queued = Vec::new();
        for lane in [Lane::List, Lane::Small, Lane::Command] {
            let started = hang(&threads, lane, budgets.disk_slots(lane) + 5, &released);
            await_starts(&started, budgets.disk_slots(lane));
            assert_eq!(threads.waiting(lane), budgets.disk_slots(lane));
            queued.push(started);
        }
        drop(release);
        queued.iter().for_each(|started| await_starts(started, 5));
    }

    #[derive(Default)]
    struct Client {
        is_gone: bool,
        has_no_result: AtomicBool,
    }

    impl Awaited for Client {
        fn is_gone(&self) -> bool {
            self.is_gone
        }

        fn give_up(&self) {
            self.has_no_result.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn behind_hung_jobs_a_job_ends_at_its_deadline_or_without_its_requester() {
        let threads = ReadThreads::start(Budgets::for_cores(2)).unwrap();
        let (_release, released) = unbounded();
        await_starts(&hang(&threads, Lane::Small, DISK_SLOTS, &released), DISK_SLOTS);
        let now = Instant::now();
        let clients = [(true, None), (false, Some(now)), (false, None)].map(|(is_gone, deadline)| {
            let client = Arc::new(Client { is_gone, ..Client::default() });
            let requester = Some(client.clone() as Arc<dyn Awaited>);
            threads.submit(None, Queued { requester, deadline, ..Queued::new(Lane::Small, |_| {}) });
            client
        });
        threads.sweep(now);
        assert_eq!(clients.map(|client| client.has_no_result.load(Ordering::Relaxed)), [true, true, false]);
    }
}
