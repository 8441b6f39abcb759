//! The register of the readers that hold a view while they wait, usually for their clients.
//!
//! A view keeps blocks from reuse and flushed rows in memory. A reader therefore *parks* whatever holds its view before each
//! wait, and gets it back afterwards. In between, the member can end the reader by dropping that state.
//!
//! **Invariant:** no state is dropped under the lock, because it may hold other parked states.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A backup's destination may pause, and on a slow link the socket's buffers hide its progress for seconds.
const SNAPSHOT_GRACE: Duration = Duration::from_secs(30);

/// The waiting readers of one member. Clones share them.
#[derive(Clone, Default)]
pub struct Readers(Arc<Mutex<Register>>);

#[derive(Default)]
struct Register {
    /// Advances with the member's ticks, so a pause of the member adds to no wait.
    clock: Duration,
    last_ticket: u64,
    /// By ticket, so the longest wait comes first.
    waiting: BTreeMap<u64, Waiting>,
}

struct Waiting {
    /// The revision of the view.
    revision: i64,
    since: Duration,
    /// A shorter wait does not count.
    grace: Duration,
    state: Box<dyn Any + Send>,
}

/// The state of a waiting reader. Dropping this value drops the state.
pub struct Parked<T> {
    readers: Readers,
    ticket: u64,
    state: PhantomData<fn() -> T>,
}

impl Register {
    /// Returns the tickets and the waits that count, the longest first.
    fn waits(&self) -> impl Iterator<Item = (u64, Duration)> {
        let counting = self.waiting.iter().filter(|(_, it)| self.clock - it.since >= it.grace);
        counting.map(|(ticket, it)| (*ticket, self.clock - it.since))
    }
}

impl Readers {
    /// Registers a reader that starts to wait. `state` must own all its references to a view of `revision`.
    pub fn park<T: Send + 'static>(&self, revision: i64, state: T) -> Parked<T> {
        self.park_with(Duration::ZERO, revision, state)
    }

    /// Like [`Self::park`], for the download of a snapshot.
    pub fn park_snapshot<T: Send + 'static>(&self, revision: i64, state: T) -> Parked<T> {
        self.park_with(SNAPSHOT_GRACE, revision, state)
    }

    fn park_with<T: Send + 'static>(&self, grace: Duration, revision: i64, state: T) -> Parked<T> {
        let mut register = self.lock();
        register.last_ticket += 1;
        let (ticket, since) = (register.last_ticket, register.clock);
        register.waiting.insert(ticket, Waiting { revision, since, grace, state: Box::new(state) });
        Parked { readers: self.clone(), ticket, state: PhantomData }
    }

    pub(crate) fn advance_clock(&self, elapsed: Duration) {
        self.lock().clock += elapsed;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().waiting.is_empty()
    }

    /// Returns the two longest waits.
    pub(crate) fn longest_waits(&self) -> [Option<Duration>; 2] {
        let register = self.lock();
        let mut waits = register.waits().map(|(_, wait)| wait);
        [waits.next(), waits.next()]
    }

    /// Ends the older half of the readers that have waited for `wait_min`, or the only such reader. Returns their number.
    pub(crate) fn end_stalled(&self, wait_min: Duration) -> usize {
        self.end(|register| {
            let stalled = register.waits().take_while(|(_, wait)| *wait >= wait_min);
            let mut tickets: Vec<u64> = stalled.map(|(ticket, _)| ticket).collect();
            tickets.truncate((tickets.len() / 2).max(1));
            tickets
        })
    }

    /// Ends the readers with the oldest view, and returns their number.
    pub fn end_oldest(&self) -> usize {
        self.end(|register| {
            let oldest = register.waiting.values().map(|waiting| waiting.revision).min();
            let readers = register.waiting.iter().filter(|(_, waiting)| Some(waiting.revision) == oldest);
            readers.map(|(ticket, _)| *ticket).collect()
        })
    }

    fn end(&self, select: impl FnOnce(&Register) -> Vec<u64>) -> usize {
        let mut register = self.lock();
        let tickets = select(&register);
        let ended: Vec<Waiting> =
            tickets.iter().filter_map(|ticket| register.waiting.remove(ticket)).collect();
        drop(register);
        ended.len()
    }

    fn take(&self, ticket: u64) -> Option<Waiting> {
        self.lock().waiting.remove(&ticket)
    }

    fn lock(&self) -> MutexGuard<'_, Register> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Send + 'static> Parked<T> {
    /// Ends the wait and returns the state, unless the member has ended the reader.
    pub fn resume(self) -> Option<T> {
        self.take().map(|(.., state)| state)
    }

    /// Uses the state and starts another wait, unless the member has ended the reader.
    pub fn with<R>(&mut self, work: impl FnOnce(&mut T) -> R) -> Option<R> {
        let (grace, revision, mut state) = self.take()?;
        let result = work(&mut state);
        *self = self.readers.park_with(grace, revision, state);
        Some(result)
    }

    fn take(&self) -> Option<(Duration, i64, T)> {
        let Waiting { grace, revision, state, .. } = self.readers.take(self.ticket)?;
        Some((grace, revision, *state.downcast().expect("a ticket has the type of its state")))
    }
}

impl<T> Drop for Parked<T> {
    fn drop(&mut self) {
        self.readers.take(self.ticket);
    }
}

impl fmt::Debug for Readers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Readers")
    }
}

impl<T> fmt::Debug for Parked<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Parked({})", self.ticket)
    }
}
