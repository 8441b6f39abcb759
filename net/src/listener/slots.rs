//! A small connection limit that closes idle connections to make room for new ones.
//!
//! A connection is idle while the server is not working on one of its requests. The client may have sent
//! nothing or half a request, or may not be reading its response.
//!
//! Invariant: a connection is closed only when all slots are taken and another connection is waiting.

use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::fair::Source;
use crate::panics::lock;

/// The time that a connection has to send its request, and to read the response, while other connections are
/// waiting.
const IDLE_MIN: Duration = Duration::from_millis(500);
/// How often a waiting connection checks for an idle connection to close.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A fixed number of connection slots.
#[derive(Debug)]
pub struct Slots {
    free: Arc<Semaphore>,
    taken: Mutex<Vec<Weak<Slot>>>,
}

/// The slot of one connection, which is freed on drop.
#[derive(Debug)]
pub struct Slot {
    source: Source,
    /// The number of requests in progress, and when the last request ended.
    requests: Mutex<(usize, Instant)>,
    _permit: OwnedSemaphorePermit,
}

impl Slots {
    /// Creates `count` slots.
    pub fn new(count: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), taken: Mutex::default() }
    }

    /// Waits for a slot. If none is free, closes the connection that has been idle longest.
    pub async fn take(&self, source: Source) -> Arc<Slot> {
        let _permit = loop {
            if self.free.available_permits() == 0 {
                self.close_idle();
            }
            if let Ok(Ok(permit)) =
                tokio::time::timeout(RETRY_INTERVAL, self.free.clone().acquire_owned()).await
            {
                break permit;
            }
        };
        let slot = Arc::new(Slot { source, requests: Mutex::new((0, Instant::now())), _permit });
        let mut taken = lock(&self.taken);
        taken.retain(|slot| slot.strong_count() > 0);
        taken.push(Arc::downgrade(&slot));
        slot
    }

    fn close_idle(&self) {
        let taken = lock(&self.taken);
        let idlest = taken.iter().filter_map(Weak::upgrade).min_by_key(|slot| *lock(&slot.requests));
        if let Some(slot) = idlest
            && let (0, since) = *lock(&slot.requests)
            && since.elapsed() >= IDLE_MIN
        {
            slot.source.close();
        }
    }
}

impl Slot {
    /// Marks the connection as busy until the result is dropped.
    pub fn busy(self: Arc<Self>) -> impl Send {
        struct BusyGuard(Arc<Slot>);
        impl Drop for BusyGuard {
            fn drop(&mut self) {
                let mut requests = lock(&self.0.requests);
                *requests = (requests.0 - 1, Instant::now());
            }
        }
        lock(&self.requests).0 += 1;
        BusyGuard(self)
    }
}
