//! The node's event queue. The thread that sends an event to an idle node runs the event loop itself.
//!
//! This avoids a thread switch per call: a read completes before its caller first yields, and the WAL thread
//! applies the entries that it has just synced. A sender never waits for another thread that is running the
//! loop. It also runs the loop for a bounded time only, and then hands it to the node's dedicated thread,
//! which handles timers as well.
//!
//! While few events are pending, the node accepts all of them in order. When many are pending and one
//! connection sends far more than the others, client calls are scheduled by [`RoundRobin`], so that this
//! connection does not delay the others.
//!
//! Invariant: at most one thread owns the loop, and one thread does whenever events are pending. The thread
//! that raises the pending count from zero becomes the owner. Ownership ends when the count returns to zero,
//! or is handed to the dedicated thread.

use std::cell::Cell;
use std::hash::Hash;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use cairn_net::fair::has_many_in_flight;
use cairn_net::panics;
use crossbeam_channel::{Receiver, Sender};

use super::round_robin::RoundRobin;

/// How long a calling thread may keep running the loop for other threads' events.
const CALLER_BUDGET: Duration = Duration::from_millis(1);
/// How many calls are accepted before the outputs are dispatched, when more are pending. Their appends still
/// share a write, because the WAL thread batches appends while it waits for the disk.
const BATCH_MAX: usize = 256;
/// The batch limit while the load is spread evenly over the clients, when fair scheduling would gain nothing.
const EVEN_BATCH_MAX: usize = 4096;
/// How many calls of a batch may be urgent while other calls are waiting.
const URGENT_MAX: usize = BATCH_MAX / 4 * 3;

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
    type Client: Clone + Eq + Hash + Send + 'static;
    /// Returns the event that is due at [`Machine::next_wakeup`].
    fn wakeup() -> Self::Event;
    /// Returns the queue for an event, or `None` if the event is accepted immediately under any load.
    fn queue_key(event: &Self::Event) -> Option<QueueKey<Self::Client>>;
    /// Returns whether no client has many events pending.
    fn is_shared_evenly() -> bool {
        false
    }
    /// Handles one event.
    fn accept(&mut self, event: Self::Event);
    /// Records that `count` of the accepted events were delayed by fair scheduling.
    fn note_delayed(&mut self, count: usize);
    /// Dispatches the outputs of the accepted events.
    fn drain(&mut self);
    /// Returns when the next timer is due.
    fn next_wakeup(&self) -> Option<Instant>;
    /// Returns whether the machine has stopped. The inbox then drops it.
    fn has_stopped(&self) -> bool;
}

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
    stopped: AtomicBool,
    /// Only the loop's owner takes this lock, so it is never contended.
    machine: Mutex<Option<Running<M>>>,
    dedicated: Mutex<DedicatedThread>,
    wake: Condvar,
}

/// The machine, and the received events that fair scheduling has postponed.
struct Running<M: Machine> {
    machine: M,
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
        let (sender, events) = crossbeam_channel::unbounded();
        // This first event reserves the loop for the dedicated thread.
        let _ = sender.send(M::wakeup());
        Self(Arc::new(Shared {
            sender,
            events,
            pending: AtomicUsize::new(1),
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
            match BATCHING.get() {
                // The loop runs at the end of the batch.
                Some((inbox, _)) if inbox == self.address() => BATCHING.set(Some((inbox, true))),
                _ => self.0.run_on_caller(),
            }
        }
        Ok(())
    }

    /// Runs `work`, which must not block, and then handles the events that it sent as one batch. If another
    /// thread owns the loop, that thread handles them.
    pub(crate) fn batch(&self, work: &mut dyn FnMut()) {
        let outer = BATCHING.replace(Some((self.address(), false)));
        panics::finally(work, || {
            if let Some((_, true)) = BATCHING.replace(outer) {
                self.0.run_on_caller();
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

    /// Runs the loop on the calling thread, or hands it over if the caller's connection has many requests in
    /// flight.
    fn run_on_caller(&self) {
        if has_many_in_flight() { self.hand_over() } else { panics::fatal(|| self.run(Some(CALLER_BUDGET))) }
    }

    /// Runs the loop until no event is pending. With a `budget`, hands the loop over when that time is used
    /// up.
    fn run(&self, budget: Option<Duration>) {
        let started = Instant::now();
        loop {
            let pending = self.pending.load(Ordering::Acquire);
            let done = self.work(pending);
            if self.pending.fetch_sub(done, Ordering::AcqRel) == done {
                return;
            }
            // A calling thread does not work through a backlog of other threads' events.
            if budget.is_some_and(|budget| done < pending || started.elapsed() >= budget) {
                return self.hand_over();
            }
        }
    }

    /// Runs one batch out of the `pending` events, and returns how many events it handled.
    fn work(&self, pending: usize) -> usize {
        let mut slot = lock(&self.machine);
        let Some(running) = slot.as_mut() else {
            // The machine has stopped. Dropping the events closes their reply channels, which notifies the
            // callers.
            self.events.iter().take(pending).for_each(drop);
            return pending;
        };
        let mut done = running.accept_batch(&self.events, pending);
        let machine = &mut running.machine;
        machine.drain();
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
        done
    }

    fn hand_over(&self) {
        lock(&self.dedicated).handed_over = true;
        self.wake.notify_one();
    }

    fn run_dedicated_thread(&self) {
        let mut dedicated = lock(&self.dedicated);
        while !dedicated.stopped || dedicated.handed_over {
            if std::mem::take(&mut dedicated.handed_over) {
                drop(dedicated);
                self.run(None);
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
                        self.run(None);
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
        let arrived = events.iter().take(pending - self.waiting());
        let batch_max = if M::is_shared_evenly() { EVEN_BATCH_MAX } else { BATCH_MAX };
        if pending <= batch_max && self.waiting() == 0 {
            arrived.for_each(|event| self.machine.accept(event));
            return pending;
        }
        self.batch_number += 1;
        let (mut done, mut delayed) = (0, 0);
        for event in arrived {
            match M::queue_key(&event) {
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::mpsc;

    use super::*;

    /// Checks that each source's numbers arrive in order, and forwards them.
    struct Counting {
        last: BTreeMap<u64, u64>,
        batch: Vec<(u64, u64)>,
        done: mpsc::Sender<(u64, u64)>,
        wakeup: Option<Instant>,
        delayed: usize,
        stopped: bool,
    }

    enum Event {
        Wakeup,
        Number(u64, u64),
        WakeAt(Instant),
        Stop,
    }

    impl Machine for Counting {
        type Event = Event;
        type Client = u64;
        fn wakeup() -> Event {
            Event::Wakeup
        }
        fn queue_key(event: &Event) -> Option<QueueKey<u64>> {
            let Event::Number(source, _) = event else { return None };
            Some(QueueKey { client: source % 2, connection: *source, urgent: *source == 3 })
        }
        fn note_delayed(&mut self, count: usize) {
            self.delayed += count;
        }
        fn accept(&mut self, event: Event) {
            match event {
                Event::Wakeup => {
                    if self.wakeup.take_if(|at| *at <= Instant::now()).is_some() {
                        self.batch.push((u64::MAX, 0));
                    }
                }
                Event::Number(source, number) => self.batch.push((source, number)),
                Event::WakeAt(at) => self.wakeup = Some(at),
                Event::Stop => self.stopped = true,
            }
        }
        fn drain(&mut self) {
            for (source, number) in self.batch.drain(..) {
                let last = self.last.insert(source, number);
                assert!(last.is_none_or(|last| last < number || source == u64::MAX), "{source}: {number}");
                self.done.send((source, number)).unwrap();
            }
        }
        fn next_wakeup(&self) -> Option<Instant> {
            self.wakeup
        }
        fn has_stopped(&self) -> bool {
            self.stopped
        }
    }

    fn start() -> (Inbox<Counting>, mpsc::Receiver<(u64, u64)>, thread::JoinHandle<()>) {
        start_with([])
    }

    /// Starts a machine with these events already queued.
    fn start_with(
        events: impl IntoIterator<Item = Event>,
    ) -> (Inbox<Counting>, mpsc::Receiver<(u64, u64)>, thread::JoinHandle<()>) {
        let (done, results) = mpsc::channel();
        let last = BTreeMap::new();
        let inbox = Inbox::new();
        events.into_iter().for_each(|event| inbox.send(event).unwrap());
        let machine = Counting { last, batch: Vec::new(), done, wakeup: None, delayed: 0, stopped: false };
        let thread = inbox.start("machine", machine).unwrap();
        (inbox, results, thread)
    }

    #[test]
    fn every_event_is_handled_once_and_in_its_senders_order() {
        const SOURCES: u64 = 4;
        const NUMBERS: u64 = 20_000;
        let (inbox, results, dedicated) = start();
        let sources: Vec<_> = (1..=SOURCES)
            .map(|source| {
                let inbox = inbox.clone();
                thread::spawn(move || {
                    for number in 0..NUMBERS {
                        let event = Event::Number(source, number);
                        let sent = if number % 7 == 0 {
                            inbox.send_without_running(event)
                        } else {
                            inbox.send(event)
                        };
                        sent.unwrap();
                    }
                })
            })
            .collect();
        for source in sources {
            source.join().unwrap();
        }
        assert_eq!(results.iter().take((SOURCES * NUMBERS) as usize).count() as u64, SOURCES * NUMBERS);
        inbox.send(Event::Stop).unwrap();
        dedicated.join().unwrap();
        assert!(inbox.send(Event::Number(1, NUMBERS)).is_err());
        assert!(results.recv().is_err(), "the machine is dropped when it has stopped");
    }

    #[test]
    fn a_batch_also_handles_events_from_other_threads() {
        let (inbox, results, dedicated) = start();
        inbox.batch(&mut || {
            inbox.send(Event::Number(1, 1)).unwrap();
            inbox.send(Event::Number(1, 2)).unwrap();
            let other = inbox.clone();
            thread::spawn(move || other.send(Event::Number(2, 1)).unwrap()).join().unwrap();
            inbox.batch(&mut || inbox.send(Event::Number(1, 3)).unwrap());
        });
        let mut done: Vec<_> = results.iter().take(4).collect();
        done.sort_unstable();
        assert_eq!(done, [(1, 1), (1, 2), (1, 3), (2, 1)]);
        inbox.send(Event::Stop).unwrap();
        dedicated.join().unwrap();
    }

    #[test]
    fn a_backlog_delays_only_its_own_connection() {
        const BACKLOG: u64 = 10 * BATCH_MAX as u64;
        let waiting = [(1, BACKLOG), (2, 3), (3, 3)];
        let waiting =
            waiting.map(|(source, count)| (1..=count).map(move |number| Event::Number(source, number)));
        let (inbox, results, dedicated) = start_with(waiting.into_iter().flatten());
        let done: Vec<_> = results.iter().take(BACKLOG as usize + 6).collect();
        assert_eq!(done[..3], [(3, 1), (3, 2), (3, 3)], "urgent events go first");
        assert_eq!(done[3..9], [(1, 1), (2, 1), (1, 2), (2, 2), (1, 3), (2, 3)]);
        inbox.send(Event::Stop).unwrap();
        dedicated.join().unwrap();
    }

    #[test]
    fn pending_events_are_dropped_when_the_machine_stops() {
        let numbers = (1..=10 * BATCH_MAX as u64).map(|number| Event::Number(1, number));
        let (inbox, results, dedicated) = start_with(numbers.chain([Event::Stop]));
        dedicated.join().unwrap();
        assert_eq!(results.iter().count(), BATCH_MAX);
        assert!(inbox.send(Event::Number(1, u64::MAX)).is_err());
    }

    #[test]
    fn an_earlier_wakeup_replaces_a_later_one() {
        let (inbox, results, dedicated) = start();
        inbox.send(Event::WakeAt(Instant::now() + Duration::from_secs(600))).unwrap();
        inbox.send(Event::WakeAt(Instant::now() + Duration::from_millis(5))).unwrap();
        assert_eq!(results.recv().unwrap(), (u64::MAX, 0));
        inbox.send(Event::Stop).unwrap();
        dedicated.join().unwrap();
    }
}
