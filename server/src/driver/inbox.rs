//! The node's event queue. The thread that sends an event to an idle node runs the event loop itself.
//!
//! This avoids a thread switch per call: a read from memory completes on its caller's thread, and the WAL thread
//! applies the entries that it has just synced. A sender never waits for another thread that is running the
//! loop. It also runs the loop for a bounded time only, and then hands it to the node's dedicated thread,
//! which handles timers as well.
//!
//! A thread that serves clients or tasks also hands over each batch that may wait for a disk. That thread can then still
//! refer its clients while the loop is blocked.
//!
//! While few events are pending, the node accepts all of them in order. When many are pending and one
//! connection sends far more than the others, client calls are scheduled by [`RoundRobin`], so that this
//! connection does not delay the others.
//!
//! Invariant: at most one thread owns the loop, and one thread does whenever events are pending. The thread
//! that raises the pending count from zero becomes the owner. Ownership ends when the count returns to zero,
//! or is handed to the dedicated thread.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use cairn_core::scheduler::RoundRobin;
use cairn_net::fair::thresholds::{BATCH_MAX, CALLER_BUDGET, EVEN_BATCH_MAX, URGENT_MAX};
use cairn_net::panics;

use super::sync::{
    AtomicBool, AtomicUsize, Condvar, Instant, Mutex, MutexGuard, Receiver, Sender, thread, thread_local,
    unbounded,
};

thread_local! {
    /// The address of the inbox for which this thread is batching events, and whether the thread now owns its
    /// loop.
    static BATCHING: Cell<Option<(usize, bool)>> = const { Cell::new(None) };
}

/// The state machine that an inbox drives.
pub(crate) trait Machine: Send + 'static {
    /// The machine's input.
    type Event: Send + 'static;
    /// Identifies a client for fair scheduling.
    type Client: Clone + Ord + Send + 'static;
    /// Returns the event that is due at [`Machine::next_wakeup`].
    fn wakeup() -> Self::Event;
    /// Returns the queue for an event, or `None` if the event is accepted immediately under any load.
    fn queue_key(&self, event: &Self::Event) -> Option<QueueKey<Self::Client>>;
    /// Returns whether no client has many events pending.
    fn is_shared_evenly() -> bool {
        false
    }
    /// Returns whether the current thread may wait for a disk.
    fn may_block_thread() -> bool {
        true
    }
    /// Returns whether a batch of these events needs a thread that may wait for a disk.
    fn needs_own_thread(&self, _events: &[Self::Event]) -> bool {
        false
    }
    /// Returns whether the events of [`Inbox::send_lazily`] may wait for the next batch.
    fn may_defer(&self) -> bool {
        false
    }
    /// Handles one event.
    fn accept(&mut self, event: Self::Event);
    /// Records that `count` of the accepted events were delayed by fair scheduling.
    fn note_delayed(&mut self, count: usize);
    /// Dispatches the outputs of the accepted events.
    fn drain(&mut self);
    /// Takes the sends that `drain` has left. They need no ownership, so the last batch's sends overlap the next batch.
    fn take_sends(&mut self) -> Option<Sends> {
        None
    }
    /// Returns when the next timer is due.
    fn next_wakeup(&self) -> Option<Instant>;
    /// Returns whether the machine has stopped. The inbox then drops it.
    fn has_stopped(&self) -> bool;
}

/// Performs the system calls that pass a batch's messages and replies on.
pub(crate) type Sends = Box<dyn FnOnce()>;

/// Selects the queue in which an event waits under load.
#[derive(Debug)]
pub(crate) struct QueueKey<C> {
    pub(crate) client: C,
    /// Events with the same client, connection and urgency are accepted in order.
    pub(crate) connection: u64,
    /// Urgent events are accepted before the others.
    pub(crate) urgent: bool,
}

/// The machine has stopped, and the event was dropped.
#[derive(Debug)]
pub(crate) struct Stopped;

/// A handle for sending events to a machine. Clones share the queue.
pub(crate) struct Inbox<M: Machine>(Arc<Shared<M>>);

struct Shared<M: Machine> {
    sender: Sender<M::Event>,
    events: Receiver<M::Event>,
    /// The number of events that were sent but not yet handled. The thread that raises it from zero owns the
    /// loop.
    pending: AtomicUsize,
    /// The events that start no batch. `None` while the machine waits for such events.
    deferred: Mutex<Option<Vec<M::Event>>>,
    stopped: AtomicBool,
    /// Only the loop's owner takes this lock, so it is never contended.
    machine: Mutex<Option<Running<M>>>,
    dedicated: Mutex<DedicatedThread>,
    wake: Condvar,
}

/// The machine, and the received events that fair scheduling has postponed.
struct Running<M: Machine> {
    machine: M,
    /// The events that were received for inspection. They precede those in the channel.
    inspected: Vec<M::Event>,
    /// Each event is stored with the number of the batch in which it arrived.
    urgent: RoundRobin<M::Client, u64, (u64, M::Event)>,
    others: RoundRobin<M::Client, u64, (u64, M::Event)>,
    batch_number: u64,
}

/// The conditions that wake the dedicated thread.
#[derive(Debug, Default)]
struct DedicatedThread {
    wakeup: Option<Instant>,
    /// Whether the loop was handed to the dedicated thread.
    handed_over: bool,
    stopped: bool,
}

impl<M: Machine> Clone for Inbox<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M: Machine> Inbox<M> {
    /// Creates an inbox, which queues events until [`Inbox::start`] is called.
    pub(crate) fn new() -> Self {
        let (sender, events) = unbounded();
        // This first event reserves the loop for the dedicated thread.
        let _ = sender.send(M::wakeup());
        Self(Arc::new(Shared {
            sender,
            events,
            pending: AtomicUsize::new(1),
            deferred: Mutex::new(None),
            stopped: AtomicBool::new(false),
            machine: Mutex::new(None),
            dedicated: Mutex::default(),
            wake: Condvar::new(),
        }))
    }

    /// Starts the machine and its dedicated thread, which exits when the machine has stopped.
    pub(crate) fn start(&self, name: &str, machine: M) -> std::io::Result<thread::JoinHandle<()>> {
        *lock(&self.0.machine) = Some(Running {
            machine,
            inspected: Vec::new(),
            urgent: RoundRobin::default(),
            others: RoundRobin::default(),
            batch_number: 0,
        });
        lock(&self.0.dedicated).handed_over = true;
        let shared = self.0.clone();
        thread::Builder::new().name(name.to_owned()).spawn(move || shared.run_dedicated_thread())
    }

    /// Sends an event, and runs the loop on this thread if no other thread owns it.
    pub(crate) fn send(&self, event: M::Event) -> Result<(), Stopped> {
        if self.0.push(event)? {
            match BATCHING.with(Cell::get) {
                // The loop runs at the end of the batch.
                Some((inbox, _)) if inbox == self.address() => {
                    BATCHING.with(|batching| batching.set(Some((inbox, true))))
                }
                _ => self.0.run_on_caller(M::may_block_thread()),
            }
        }
        Ok(())
    }

    /// Like [`Inbox::send`], but leaves the event to the start of the next batch if the machine allows that.
    pub(crate) fn send_lazily(&self, event: M::Event) -> Result<(), Stopped> {
        self.defer(event).map_or(Ok(()), |event| self.send(event))
    }

    /// Leaves an event to the start of the next batch. Returns the event if the machine does not allow that.
    pub(crate) fn defer(&self, event: M::Event) -> Option<M::Event> {
        let Some(deferred) = &mut *lock(&self.0.deferred) else { return Some(event) };
        deferred.push(event);
        None
    }

    /// Runs `work`, which must not block, and then handles the events that it sent as one batch. If another
    /// thread owns the loop, that thread handles them.
    pub(crate) fn batch(&self, work: &mut dyn FnMut()) {
        self.run_batch(work, M::may_block_thread);
    }

    /// Like [`Inbox::batch`], for a thread that has nothing else to do while the loop waits for a disk.
    pub(crate) fn batch_blocking(&self, work: &mut dyn FnMut()) {
        self.run_batch(work, || true);
    }

    fn run_batch(&self, work: &mut dyn FnMut(), may_block: fn() -> bool) {
        let outer = BATCHING.with(|batching| batching.replace(Some((self.address(), false))));
        panics::finally(work, || {
            if let Some((_, true)) = BATCHING.with(|batching| batching.replace(outer)) {
                self.0.run_on_caller(may_block());
            }
        });
    }

    /// Takes the events that were sent to a machine that has not started.
    #[cfg(test)]
    pub(crate) fn take_waiting(&self) -> Vec<M::Event> {
        self.0.events.try_iter().collect()
    }

    fn address(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    /// Sends an event without running the loop on this thread. If the node is idle, its dedicated thread is
    /// woken.
    pub(crate) fn send_without_running(&self, event: M::Event) -> Result<(), Stopped> {
        if self.0.push(event)? {
            self.0.hand_over();
        }
        Ok(())
    }
}

impl<M: Machine> Shared<M> {
    /// Queues an event. Returns true if the caller now owns the loop.
    fn push(&self, event: M::Event) -> Result<bool, Stopped> {
        if self.stopped.load(Ordering::Acquire) {
            return Err(Stopped);
        }
        self.sender.send(event).map_err(|_| Stopped)?;
        Ok(self.pending.fetch_add(1, Ordering::AcqRel) == 0)
    }

    fn run_on_caller(&self, may_block: bool) {
        panics::fatal(|| self.run_and_send(Some(CALLER_BUDGET), may_block));
    }

    fn run_and_send(&self, budget: Option<Duration>, may_block: bool) {
        if let Some(sends) = self.run(budget, may_block) {
            sends();
        }
    }

    /// Runs the loop until no event is pending. With a `budget`, hands the loop over when that time is used
    /// up. `cairn-bench table` finds the loop's share of a profile by this function.
    #[inline(never)]
    fn run(&self, budget: Option<Duration>, may_block: bool) -> Option<Sends> {
        let started = Instant::now();
        loop {
            let pending = self.pending.load(Ordering::Acquire);
            if !may_block && self.needs_own_thread(pending) {
                self.hand_over();
                return None;
            }
            let (done, sends) = self.work(pending);
            if self.pending.fetch_sub(done, Ordering::AcqRel) == done {
                return sends;
            }
            // A calling thread does not work through a backlog of other threads' events.
            if budget.is_some_and(|budget| done < pending || started.elapsed() >= budget) {
                self.hand_over();
                return sends;
            }
            if let Some(sends) = sends {
                sends();
            }
        }
    }

    fn needs_own_thread(&self, pending: usize) -> bool {
        let mut slot = lock(&self.machine);
        let Some(running) = slot.as_mut() else { return false };
        // A calling thread hands a backlog over, so all pending events are still in the channel.
        running.inspected.extend(self.events.iter().take(pending));
        running.machine.needs_own_thread(&running.inspected)
    }

    /// Runs one batch out of the `pending` events, and returns how many events it handled.
    fn work(&self, pending: usize) -> (usize, Option<Sends>) {
        let mut slot = lock(&self.machine);
        let Some(running) = slot.as_mut() else {
            // The machine has stopped. Dropping the events closes their reply channels, which notifies the
            // callers.
            self.events.iter().take(pending).for_each(drop);
            return (pending, None);
        };
        let deferred = lock(&self.deferred).replace(Vec::new());
        deferred.into_iter().flatten().for_each(|event| running.machine.accept(event));
        let mut done = running.accept_batch(&self.events, pending);
        let machine = &mut running.machine;
        machine.drain();
        if machine.has_stopped() || !machine.may_defer() {
            // The machine may be waiting for an event that was deferred during this batch.
            let late = lock(&self.deferred).take().unwrap_or_default();
            if !late.is_empty() && !machine.has_stopped() {
                late.into_iter().for_each(|event| machine.accept(event));
                machine.drain();
            }
        }
        let sends = machine.take_sends();
        let wakeup = machine.next_wakeup();
        let stopped = machine.has_stopped();
        if stopped {
            done += running.waiting();
            self.stopped.store(true, Ordering::Release);
            *slot = None;
        }
        let mut dedicated = lock(&self.dedicated);
        let earlier = wakeup.is_some_and(|next| dedicated.wakeup.is_none_or(|known| next < known));
        dedicated.wakeup = wakeup;
        dedicated.stopped = stopped;
        if earlier || stopped {
            self.wake.notify_one();
        }
        (done, sends)
    }

    fn hand_over(&self) {
        let mut dedicated = lock(&self.dedicated);
        if dedicated.stopped {
            // The dedicated thread may have exited. The loop only drops the remaining events.
            drop(dedicated);
            return self.run_and_send(None, true);
        }
        dedicated.handed_over = true;
        drop(dedicated);
        self.wake.notify_one();
    }

    fn run_dedicated_thread(&self) {
        let mut dedicated = lock(&self.dedicated);
        while !dedicated.stopped || dedicated.handed_over {
            if std::mem::take(&mut dedicated.handed_over) {
                drop(dedicated);
                self.run_and_send(None, true);
                dedicated = lock(&self.dedicated);
                continue;
            }
            let now = Instant::now();
            dedicated = match dedicated.wakeup {
                None => self.wake.wait(dedicated).unwrap_or_else(PoisonError::into_inner),
                Some(at) if at > now => {
                    self.wake.wait_timeout(dedicated, at - now).unwrap_or_else(PoisonError::into_inner).0
                }
                Some(_) => {
                    // The loop's owner sets the next wakeup.
                    dedicated.wakeup = None;
                    drop(dedicated);
                    if let Ok(true) = self.push(M::wakeup()) {
                        self.run_and_send(None, true);
                    }
                    lock(&self.dedicated)
                }
            };
        }
    }
}

impl<M: Machine> Running<M> {
    fn waiting(&self) -> usize {
        self.urgent.len() + self.others.len()
    }

    /// Accepts one batch out of the `pending` events, which include the postponed events. Returns the batch's
    /// size.
    fn accept_batch(&mut self, events: &Receiver<M::Event>, pending: usize) -> usize {
        // An event is counted only after it is queued, so these receives do not block.
        let waiting = self.waiting();
        let arrived = self.inspected.drain(..).chain(events.iter()).take(pending - waiting);
        let batch_max = if M::is_shared_evenly() { EVEN_BATCH_MAX } else { BATCH_MAX };
        if pending <= batch_max && waiting == 0 {
            arrived.for_each(|event| self.machine.accept(event));
            return pending;
        }
        self.batch_number += 1;
        let (mut done, mut delayed) = (0, 0);
        for event in arrived {
            match self.machine.queue_key(&event) {
                None => {
                    self.machine.accept(event);
                    done += 1;
                }
                Some(QueueKey { client, connection, urgent }) => {
                    let queue = if urgent { &mut self.urgent } else { &mut self.others };
                    queue.push(client, connection, (self.batch_number, event));
                }
            }
        }
        for taken in 0..BATCH_MAX {
            let urgent = taken < URGENT_MAX || self.others.is_empty();
            let next = if urgent { self.urgent.pop() } else { None };
            let Some((batch_number, event)) = next.or_else(|| self.others.pop()) else { break };
            self.machine.accept(event);
            done += 1;
            delayed += usize::from(batch_number < self.batch_number);
        }
        self.machine.note_delayed(delayed);
        done
    }
}

/// Locks a mutex, ignoring poisoning: a panic in the loop aborts the process.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
