//! Limits the number of concurrent handshakes. At the limit, a new handshake evicts the oldest.
//!
//! Normal clients finish within milliseconds, so the oldest handshake belongs to a client that sends nothing.
//! Rejecting the newest instead would let a few thousand silent connections lock out all clients.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::oneshot;

/// The handshakes in progress, ordered by age.
#[derive(Debug, Default)]
pub(super) struct Pending {
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    next: u64,
    open: BTreeMap<u64, oneshot::Sender<()>>,
}

/// One handshake's slot, which is freed on drop.
#[derive(Debug)]
pub(super) struct Slot {
    number: u64,
    pending: Arc<Pending>,
    evicted: oneshot::Receiver<()>,
}

impl Pending {
    /// Takes one of `max` slots, evicting the oldest handshake if none is free.
    pub(super) fn enter(self: &Arc<Self>, max: usize) -> Slot {
        let (hold, evicted) = oneshot::channel();
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let number = waiting.next;
        waiting.next += 1;
        waiting.open.insert(number, hold);
        if waiting.open.len() > max.max(1) {
            waiting.open.pop_first();
        }
        Slot { number, pending: self.clone(), evicted }
    }
}

impl Slot {
    /// Resolves when a newer handshake has evicted this handshake.
    pub(super) async fn evicted(&mut self) {
        // No value is ever sent; eviction drops the sender.
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.pending.waiting.lock().unwrap_or_else(PoisonError::into_inner).open.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn the_oldest_handshake_is_evicted_at_the_limit() {
        let pending = Arc::new(Pending::default());
        let (mut first, mut second) = (pending.enter(2), pending.enter(2));
        assert!(first.evicted().now_or_never().is_none());
        let third = pending.enter(2);
        assert!(first.evicted().now_or_never().is_some());
        assert!(second.evicted().now_or_never().is_none());
        drop((first, third));
        let _fourth = pending.enter(2);
        assert!(second.evicted().now_or_never().is_none(), "the dropped slot was reused");
    }
}
