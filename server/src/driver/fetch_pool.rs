//! A pool of threads that wait for the disk, so that many small reads overlap.
//!
//! The pool has one thread at rest. A thread that takes a task starts another thread if none is idle, so the event loop
//! never starts one. Connections take turns, so one client's backlog delays only that client.
//!
//! The event loop wakes only one thread for a batch of tasks, and each thread wakes the next one.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use cairn_net::fair::Source;

use super::round_robin::RoundRobin;

/// The number of reads that may wait for the disk together.
pub(super) const THREADS_MAX: usize = 128;
/// Reservations leave the other threads to tasks that overtake them.
const RESERVABLE_MAX: usize = 96;
/// A surplus thread exits after this time without a task.
const IDLE_TIME_MAX: Duration = Duration::from_secs(10);

type Task = Box<dyn FnOnce() + Send>;

/// The threads exit when the pool is dropped.
pub(super) struct FetchPool(Arc<Shared>);

/// Announces a task that should not wait for a thread.
#[derive(Debug)]
pub(super) struct Reservation {
    _counted: Arc<()>,
}

struct Shared {
    /// Has one more reference than there are reservations.
    reservations: Arc<()>,
    name: &'static str,
    state: Mutex<State>,
    wake: Condvar,
}

#[derive(Default)]
struct State {
    tasks: RoundRobin<Option<IpAddr>, u64, Task>,
    threads: usize,
    busy: usize,
    is_closed: bool,
}

impl FetchPool {
    pub(super) fn start(name: &'static str) -> io::Result<Self> {
        let state = Mutex::new(State { threads: 1, ..State::default() });
        let shared = Arc::new(Shared { reservations: Arc::default(), name, state, wake: Condvar::new() });
        shared.spawn()?;
        Ok(Self(shared))
    }

    /// Returns the number of tasks that run or wait for a thread. The caller bounds that number.
    pub(super) fn unfinished(&self) -> usize {
        let state = self.0.lock();
        state.busy + state.tasks.len()
    }

    /// Returns a reservation if threads remain after all current and announced tasks.
    pub(super) fn reserve(&self) -> Option<Reservation> {
        let needed = self.unfinished() + Arc::strong_count(&self.0.reservations);
        (needed <= RESERVABLE_MAX).then(|| Reservation { _counted: self.0.reservations.clone() })
    }

    pub(super) fn run(&self, source: Option<&Source>, task: impl FnOnce() + Send + 'static) {
        let (address, connection) = (source.and_then(Source::address), source.map_or(0, Source::number));
        let mut state = self.0.lock();
        state.tasks.push(address, connection, Box::new(task));
        let needs_wakeup = state.tasks.len() == 1;
        drop(state);
        if needs_wakeup {
            self.0.wake.notify_one();
        }
    }
}

impl Drop for FetchPool {
    fn drop(&mut self) {
        self.0.lock().is_closed = true;
        self.0.wake.notify_all();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spawn(self: &Arc<Self>) -> io::Result<()> {
        let shared = self.clone();
        thread::Builder::new().name(self.name.to_owned()).spawn(move || shared.work()).map(drop)
    }

    fn work(self: Arc<Self>) {
        while let Some((task, needs_thread)) = self.next_task() {
            if needs_thread && self.spawn().is_err() {
                // The existing threads serve the queue, with less overlap.
                self.lock().threads -= 1;
            }
            task();
            self.lock().busy -= 1;
        }
    }

    /// Waits for a task. Also returns whether the caller must start a thread, which is already counted.
    fn next_task(&self) -> Option<(Task, bool)> {
        let mut state = self.lock();
        loop {
            let is_idle = |state: &mut State| state.tasks.is_empty() && !state.is_closed;
            let woken = self.wake.wait_timeout_while(state, IDLE_TIME_MAX, is_idle);
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
            if let Some(task) = state.tasks.pop() {
                state.busy += 1;
                let needs_thread = state.busy == state.threads && state.threads < THREADS_MAX;
                state.threads += usize::from(needs_thread);
                let needs_wakeup = !state.tasks.is_empty();
                drop(state);
                if needs_wakeup {
                    self.wake.notify_one();
                }
                return Some((task, needs_thread));
            }
            if state.is_closed || state.threads > state.busy + 1 {
                state.threads -= 1;
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_pool_grants_no_more_reservations_than_it_has_threads() {
        let pool = FetchPool::start("fetch").unwrap();
        for _ in 0..2 {
            let granted: Vec<_> = (0..2 * THREADS_MAX).filter_map(|_| pool.reserve()).collect();
            assert_eq!(granted.len(), RESERVABLE_MAX);
        }
    }

    #[test]
    fn tasks_overlap_up_to_the_limit_and_the_others_follow() {
        let pool = FetchPool::start("fetch").unwrap();
        let (start, started) = crossbeam_channel::unbounded();
        let (release, released) = crossbeam_channel::unbounded::<()>();
        for _ in 0..THREADS_MAX + 5 {
            let (start, released) = (start.clone(), released.clone());
            pool.run(None, move || {
                start.send(()).unwrap();
                released.recv().unwrap_err();
            });
        }
        let await_starts =
            |count| (0..count).for_each(|_| started.recv_timeout(Duration::from_secs(60)).unwrap());
        await_starts(THREADS_MAX);
        assert_eq!(pool.0.lock().threads, THREADS_MAX);
        assert_eq!(pool.unfinished(), THREADS_MAX + 5);
        assert!(pool.reserve().is_none());
        drop(release);
        await_starts(5);
    }
}
