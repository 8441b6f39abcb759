//! The connection limit of a kind of port. Every accepted socket holds a [`Slot`] for as long as it is open.
//!
//! A connection is idle while the server is not working on one of its requests. The client may have sent
//! nothing or half a request, or may not be reading its response.
//!
//! Invariant: a connection is closed only when all slots are taken and another connection is waiting.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use cairn_usage::{Holders, Holding};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::fair::Source;
use crate::panics::lock;

/// The time that a connection has to send its request, and to read the response, while other connections are
/// waiting.
const IDLE_MIN: Duration = Duration::from_millis(500);
/// How often a waiting connection checks for an idle connection to close.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum interval between warnings that the limit is reached.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// What happens to a new connection while all slots are taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// It waits until another connection closes, as at etcd's client ports.
    Wait,
    /// It replaces the connection that has been idle longest.
    CloseIdle,
}

/// A fixed number of connection slots, which listeners may share.
#[derive(Debug)]
pub struct Slots {
    count: usize,
    when_full: WhenFull,
    free: Arc<Semaphore>,
    /// The open connections, and some that have ended.
    taken: Mutex<Vec<Weak<Slot>>>,
    /// Each connection that waits for a slot holds a clone.
    waiting: Arc<()>,
    warned: Mutex<Option<Instant>>,
}

/// What the clients hold of a kind of port.
#[derive(Debug, Default)]
pub struct PortHoldings {
    /// The open connections.
    pub connections: Holding,
    /// The open calls, without the short ones that run in the task of an HTTP/2 connection.
    pub streams: Holding,
    /// The same for the one connection that has the most.
    pub busiest_connection: Holding,
}

/// The slot of one connection, which is freed on drop.
#[derive(Debug)]
pub struct Slot {
    source: Source,
    /// The number of requests in progress, and when the last request ended.
    requests: Mutex<(usize, Instant)>,
    /// An upgraded connection carries another protocol, and is never idle.
    is_upgraded: AtomicBool,
    /// Whether the latest request must end as soon as its client leaves.
    pub(super) ends_with_client: AtomicBool,
    _permit: OwnedSemaphorePermit,
}

/// Marks a connection as busy until it is dropped.
#[derive(Debug)]
pub struct Busy(Arc<Slot>);

impl Slots {
    /// Creates `count` slots, and at least one.
    pub fn new(count: usize, when_full: WhenFull) -> Arc<Self> {
        let count = count.clamp(1, Semaphore::MAX_PERMITS);
        let free = Arc::new(Semaphore::new(count));
        Arc::new(Self {
            count,
            when_full,
            free,
            taken: Mutex::default(),
            waiting: Arc::default(),
            warned: Mutex::default(),
        })
    }

    /// Returns the number of slots.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Counts the connections and their streams by client.
    pub fn holdings(&self) -> PortHoldings {
        let open: Vec<Arc<Slot>> = lock(&self.taken).iter().filter_map(Weak::upgrade).collect();
        let calls = |slot: &Slot| lock(&slot.requests).0 as u64;
        let sum = |slots: &[Arc<Slot>], amount: &dyn Fn(&Slot) -> u64| {
            let mut holders = Holders::default();
            for slot in slots {
                holders.add(slot.source.client(), None, amount(slot));
            }
            holders.largest()
        };
        let busiest = open.iter().max_by_key(|slot| calls(slot)).cloned();
        PortHoldings {
            connections: sum(&open, &|_| 1),
            streams: sum(&open, &calls),
            busiest_connection: sum(busiest.as_slice(), &calls),
        }
    }

    pub(super) fn closes_idle(&self) -> bool {
        self.when_full == WhenFull::CloseIdle
    }

    /// Returns whether all slots are taken and a connection waits for one.
    pub(super) fn is_awaited(&self) -> bool {
        self.free.available_permits() == 0 && Arc::strong_count(&self.waiting) > 1
    }

    /// Waits for a slot.
    pub(super) async fn take(&self, source: Source) -> Arc<Slot> {
        let _waiting = self.waiting.clone();
        let _permit = loop {
            match self.when_full {
                _ if self.free.available_permits() > 0 => {}
                WhenFull::Wait => self.warn(),
                WhenFull::CloseIdle => self.close_idle(),
            }
            if let Ok(Ok(permit)) =
                tokio::time::timeout(RETRY_INTERVAL, self.free.clone().acquire_owned()).await
            {
                break permit;
            }
        };
        let requests = Mutex::new((0, Instant::now()));
        let slot = Arc::new(Slot {
            source,
            requests,
            is_upgraded: AtomicBool::new(false),
            ends_with_client: AtomicBool::new(false),
            _permit,
        });
        let mut taken = lock(&self.taken);
        // Ended connections are removed in batches, so that a new connection takes constant time on average.
        if taken.len() >= 2 * (self.count - self.free.available_permits()) {
            taken.retain(|slot| slot.strong_count() > 0);
        }
        taken.push(Arc::downgrade(&slot));
        slot
    }

    fn warn(&self) {
        crate::refusals::connection(
            "client",
            "client connections have reached the limit on open files",
            None,
        );
        let mut warned = lock(&self.warned);
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            tracing::warn!(
                target: cairn_client::observed::OMITTED,
                "client connections have reached the limit on open files; new connections wait until others close"
            );
        }
    }

    fn close_idle(&self) {
        let taken = lock(&self.taken);
        let open = taken.iter().filter_map(Weak::upgrade).filter(|slot| !slot.is_upgraded());
        if let Some(slot) = open.min_by_key(|slot| *lock(&slot.requests))
            && let (0, since) = *lock(&slot.requests)
            && since.elapsed() >= IDLE_MIN
        {
            slot.source.close();
        }
    }
}

impl Slot {
    /// Marks the connection as busy.
    pub fn busy(self: Arc<Self>) -> Busy {
        lock(&self.requests).0 += 1;
        Busy(self)
    }

    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    pub(super) fn is_busy(&self) -> bool {
        lock(&self.requests).0 > 0
    }

    pub(super) fn is_upgraded(&self) -> bool {
        self.is_upgraded.load(Ordering::Relaxed)
    }
}

impl Busy {
    /// Records that the response upgrades the connection.
    pub(super) fn upgrade(&self) {
        self.0.is_upgraded.store(true, Ordering::Relaxed);
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut requests = lock(&self.0.requests);
        *requests = (requests.0 - 1, Instant::now());
    }
}
